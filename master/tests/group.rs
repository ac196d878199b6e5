//! Groups of masters, and the loss of leaders, followers, messages and data.

use crate::scenario::WALL;
use crate::scenario::frames::*;
use crate::scenario::group::{Group, SECONDS, job, master};
use master::core::{Event, Recovered};
use wire::job::{Invocation, JobSpec};
use wire::limit::BLOCK_SIZE;
use wire::query::{ListJobs, TypedQuery};
use wire::{Duration, FixedPart, LoadBalancerHeartbeat, NodeId, Role};

#[test]
fn three_masters_elect_one_and_agree() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let leader = group.leader();
    group.ask(leader, &submit(1, J1, &a_spec(3)));
    assert_eq!(
        group.answers(),
        [],
        "no acknowledgement before a majority has the entry"
    );
    group.run(Duration::from_millis(1));
    assert_eq!(
        group.answers(),
        [(leader, "1: job_accepted #1 number 1".into())]
    );
    group.run(SECONDS);
    group.check_equal();
    assert!(group.core(group.follower()).state().jobs.contains_key(&J1));
}

#[test]
fn a_leader_without_followers_acknowledges_nothing() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let leader = group.leader();
    (0..3).filter(|n| *n != leader).for_each(|n| group.crash(n));
    group.ask(leader, &submit(1, J1, &a_spec(3)));
    group.run(Duration::from_millis(100));
    assert_eq!(group.answers(), []);
    group.run(SECONDS);
    // The leader has noticed that it has no followers, and refuses waiting and new requests.
    assert_eq!(
        group.answers(),
        [(leader, "1: error not_leader #1: ".into())]
    );
    group.ask(leader, &submit(2, J1, &a_spec(3)));
    assert_eq!(
        group.answers(),
        [(leader, "1: error not_leader #2: ".into())]
    );
}

#[test]
fn an_acknowledgement_contains_index_and_term_of_the_entry() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let old = group.leader();
    group.ask(old, &submit(1, J1, &a_spec(3)));
    group.run(Duration::from_millis(1));
    let [first] = group.positions[..] else {
        panic!("expected one acknowledgement")
    };
    assert_eq!(first.0, group.core(old).term());
    group.crash(old);
    group.run(SECONDS);
    let new = group.leader();
    let term = group.core(new).term();
    assert!(term > first.0);
    // The client repeats the request because the answer was lost.
    group.ask(new, &submit(2, J1, &a_spec(3)));
    group.ask(new, &cancel(3, J1, 0, 1));
    group.run(Duration::from_millis(1));
    assert_eq!(
        group.positions,
        [first, first, (term, group.core(new).state().index)]
    );
}

#[test]
fn a_follower_redirects_clients_to_the_leader() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let (leader, follower) = (group.leader(), group.follower());
    for frame in [
        submit(1, J1, &a_spec(3)),
        ListJobs::default().frame(CLIENT, 1, 0),
        watch(1, 0, None, false),
    ] {
        group.ask(follower, &frame);
        let key = wire::z85(&[leader as u8 + 1; 32]);
        assert_eq!(
            group.answers(),
            [(
                follower,
                format!("1: error not_leader #1: tcp://m{leader} {key}")
            )]
        );
    }
}

#[test]
fn a_replaced_leader_answers_no_queries() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let old = group.leader();
    group.cut.insert(old);
    // The others will elect a new leader within a second, and the old leader cannot detect this.
    group.ask(old, &ListJobs::default().frame(CLIENT, 1, 0));
    group.ask(old, &cancel(2, J1, 0, u32::MAX));
    group.run(Duration::from_millis(50));
    assert_eq!(group.answers(), [], "the old leader may be outdated");
    group.run(SECONDS);
    let refused: Vec<String> = group
        .answers()
        .into_iter()
        .map(|(_, replies)| replies)
        .collect();
    assert_eq!(
        refused,
        ["1: error not_leader #1: ", "1: error not_leader #2: "]
    );

    let new = group.leader();
    group.ask(new, &submit(3, J1, &a_spec(3)));
    group.run(SECONDS);
    assert_eq!(
        group.answers(),
        [(new, "1: job_accepted #3 number 1".into())]
    );
    group.cut.clear();
    group.run(SECONDS);
    assert_ne!(group.leader(), old, "the old leader follows");
    group.check_equal();
}

#[test]
fn a_replaced_leader_answers_no_watches_from_later_indexes() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let old = group.leader();
    group.cut.insert(old);
    // The watcher has already read a later index from the new leader.
    let ahead = group.core(old).state().index + 1;
    group.ask(old, &watch(1, ahead, None, false));
    group.ask(old, &watch(2, ahead, None, true));
    group.run(Duration::from_millis(50));
    assert_eq!(group.answers(), [], "the old leader may be outdated");
    group.run(SECONDS);
    let refused: Vec<String> = group
        .answers()
        .into_iter()
        .map(|(_, replies)| replies)
        .collect();
    assert_eq!(
        refused,
        ["1: error not_leader #1: ", "1: error not_leader #2: "]
    );
}

#[test]
fn entries_without_a_majority_are_replaced() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let old = group.leader();
    group.cut.insert(old);
    group.ask(old, &submit(1, J1, &a_spec(3)));
    group.write_one(old);
    group.crash(old);
    group.run(SECONDS);
    let new = group.leader();
    group.ask(new, &submit(2, J2, &a_spec(3)));
    group.run(SECONDS);
    assert_eq!(
        group.answers(),
        [(new, "1: job_accepted #2 number 1".into())]
    );
    group.cut.clear();
    group.start(old);
    group.run(SECONDS);
    group.check_equal();
    assert_eq!(
        group.core(old).state().jobs.keys().collect::<Vec<_>>(),
        [&J2]
    );
    // The repeated request is accepted for the first time.
    let leader = group.leader();
    group.ask(leader, &submit(1, J1, &a_spec(3)));
    group.run(SECONDS);
    assert_eq!(
        group.answers(),
        [(leader, "1: job_accepted #1 number 2".into())]
    );
}

#[test]
fn a_follower_that_lags_far_behind_gets_a_snapshot() {
    let mut group = Group::with(3, |config| {
        config.timings.snapshot_entries = 20;
        config.limits.log_entries_kept = 2;
    });
    group.run(SECONDS);
    let (leader, late) = (group.leader(), group.follower());
    group.crash(late);
    for n in 1..=100 {
        group.ask(leader, &submit(n, job(n), &a_spec(2)));
        group.run(Duration::from_millis(30));
    }
    assert_eq!(group.answers().len(), 100);
    group.start(late);
    group.run(SECONDS);
    group.check_equal();
    assert_eq!(group.core(late).state().jobs.len(), 100);
    // Afterwards it is a normal member: it restarts from its own disk and counts for the majority.
    group.crash(late);
    group.start(late);
    let third = (0..3)
        .find(|n| *n != leader && *n != late)
        .expect("there are three masters");
    group.crash(third);
    group.run(SECONDS);
    let leader = group.leader();
    group.ask(leader, &submit(101, job(101), &a_spec(2)));
    group.run(SECONDS);
    assert_eq!(
        group.answers(),
        [(leader, "1: job_accepted #101 number 101".into())]
    );
    group.check_equal();
}

#[test]
fn a_large_snapshot_arrives_although_parts_are_lost_or_damaged() {
    let mut group = Group::with(3, |config| {
        config.timings.snapshot_entries = 8;
        config.limits.log_entries_kept = 0;
    });
    group.run(SECONDS);
    let (leader, late) = (group.leader(), group.follower());
    group.crash(late);
    // The leader keeps its log for a follower until it notices that the follower is down.
    group.run(SECONDS);
    for n in 1..=8 {
        // Incompressible arguments.
        let noise =
            (0..15_000u64).flat_map(|part| content::hash_bytes(&(n << 32 | part).to_le_bytes()).0);
        let arguments = vec![b"true".to_vec(), noise.map(|byte| byte.max(1)).collect()];
        group.ask(
            leader,
            &submit(
                n,
                job(n),
                &JobSpec {
                    command: Invocation {
                        arguments,
                        ..a_spec(1).command
                    },
                    ..a_spec(1)
                },
            ),
        );
        group.run(Duration::from_millis(30));
    }
    let snapshot = group.members[leader]
        .disk
        .snapshot
        .as_ref()
        .expect("a snapshot");
    assert!(snapshot.len() > 2 * BLOCK_SIZE, "{} bytes", snapshot.len());

    // The first response is the outline. Of the blocks, the first is lost and the third is damaged.
    let mut responses = 0;
    group.start(late);
    group.run_with(SECONDS * 4, |message| {
        if message.payload.is_empty() {
            return true;
        }
        responses += 1;
        message.payload[0] ^= u8::from(responses == 4);
        responses != 2
    });
    assert!(responses > 4, "{responses} responses");
    group.check_equal();
    assert_eq!(group.core(late).state().jobs.len(), 8);
}

#[test]
fn a_master_that_lost_acknowledged_entries_stops() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let (leader, wiped) = (group.leader(), group.follower());
    group.ask(leader, &submit(1, J1, &a_spec(2)));
    group.run(SECONDS);
    group.crash(wiped);
    // The leader must not notice the restart, or it would send entries from the start.
    group.members[wiped].disk = Recovered::default();
    group.start(wiped);
    group.run(SECONDS);
    let why = group.members[wiped]
        .halted
        .clone()
        .expect("the master has stopped");
    assert!(why.contains("lost entries that it acknowledged"), "{why}");
}

#[test]
fn a_stopping_leader_transfers_leadership() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let old = group.leader();
    group.step(old, Event::Stop);
    group.run(Duration::from_millis(5));
    assert_ne!(group.leader(), old);
}

#[test]
fn a_leader_with_a_full_disk_transfers_leadership() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let full = group.leader();
    group.step(full, Event::DiskFull);
    group.ask(full, &submit(1, J1, &a_spec(2)));
    assert_eq!(
        group.answers(),
        [(
            full,
            "1: error not_ready #1: the disk of the master is full: another master takes over"
                .into()
        )]
    );
    group.run(Duration::from_millis(100));
    let leader = group.leader();
    assert_ne!(leader, full);
    group.ask(leader, &submit(1, J1, &a_spec(2)));
    group.run(SECONDS);
    assert_eq!(
        group.answers(),
        [(leader, "1: job_accepted #1 number 1".into())]
    );
    group.check_equal();
    group.crash(leader);
    group.run(SECONDS);
    let third = (0..3)
        .find(|n| *n != leader && *n != full)
        .expect("there are three masters");
    assert!(
        [full, third].contains(&group.leader()),
        "one of the other two leads"
    );
}

#[test]
fn a_crash_while_a_snapshot_is_installed_leaves_no_gap_in_the_log() {
    let mut group = Group::with(3, |config| {
        config.timings.snapshot_entries = 5;
        config.limits.log_entries_kept = 0;
    });
    group.run(SECONDS);
    let (leader, late) = (group.leader(), group.follower());
    group.crash(late);
    for n in 1..20 {
        group.ask(leader, &submit(n, job(n), &a_spec(1)));
        group.run(Duration::from_millis(50));
    }
    let snapshot = group.members[leader].disk.snapshot.clone();
    assert!(snapshot.is_some());
    group.members[late].disk.snapshot = snapshot;
    let mut last = group.core(leader).state().index;
    for n in 20..23 {
        group.start(late);
        group.run(SECONDS);
        let leader = group.leader();
        group.ask(leader, &submit(n, job(n), &a_spec(1)));
        group.run(SECONDS);
        group.check_equal();
        assert!(group.core(late).state().index > last);
        last = group.core(late).state().index;
        let entries = &group.members[late].disk.entries;
        assert!(
            entries
                .windows(2)
                .all(|pair| pair[0].index + 1 == pair[1].index),
            "the log has no gap"
        );
        group.crash(late);
    }
}

#[test]
fn a_new_leader_replaces_a_primary_that_died_with_the_old_leader() {
    const BEAT: Duration = Duration::from_millis(200);
    let mut group = Group::new(3);
    group.run(SECONDS);
    let dead = group.leader();
    let mut both = vec![BALANCER, W1];
    for (request, node) in (1..).zip(&both) {
        group.ask(dead, &hello(request, &a_node(*node, Role::LoadBalancer, 1)));
    }
    let beat = |group: &mut Group, masters: &[usize], who: &[NodeId]| {
        for node in who {
            let fixed = LoadBalancerHeartbeat {
                boot: boot(1),
                ..LoadBalancerHeartbeat::DEFAULT
            };
            masters
                .iter()
                .for_each(|master| group.ask(*master, &fixed.frame(*node, b"")));
        }
        group.run(BEAT);
    };
    (0..5).for_each(|_| beat(&mut group, &[0, 1, 2], &both));
    let primary = group.core(dead).state().epoch.load_balancer;
    both.retain(|node| *node != primary);
    let left: Vec<usize> = (0..3).filter(|master| *master != dead).collect();
    group.crash(dead);
    let is_replaced = |group: &Group| group.core(left[0]).state().epoch.load_balancer == both[0];
    let beats = (1..20).find(|_| {
        beat(&mut group, &left, &both);
        is_replaced(&group)
    });
    assert!(
        beats.is_some_and(|beats| beats <= 5),
        "after {beats:?} of {BEAT:?}"
    );
}

#[test]
fn a_wrong_clock_deletes_nothing_and_is_reported() {
    const DAYS_40: i64 = 40 * 86_400 * 1_000_000;
    for error in [DAYS_40, -DAYS_40] {
        let mut group = Group::new(3);
        group.clocks_ahead.insert(0, error);
        group.run(SECONDS);
        let leader = group.leader();
        group.ask(leader, &submit(1, J1, &a_spec(3)));
        group.ask(leader, &cancel(2, J1, 0, 3));
        group.run(SECONDS);
        let mut led = 0;
        while led < 2 {
            let leader = group.leader();
            led += usize::from(leader == 0);
            group.ask(leader, &submit(3, job(led as u64), &a_spec(3)));
            group.run(SECONDS);
            let (state, now) = (group.core(leader).state(), WALL + group.now.0);
            assert!(
                state.jobs.contains_key(&J1),
                "an ended job is kept for days"
            );
            assert!(
                state.stamp.0.abs_diff(now) < 60_000_000,
                "{} s",
                (state.stamp.0 as i64 - now as i64) / 1_000_000
            );
            let wrong = group.core(leader).status(group.now).clocks_wrong;
            assert_eq!(wrong, [(master(0), (error / 1_000_000) as i32)]);
            group.crash(leader);
            group.run(SECONDS);
            group.start(leader);
            group.run(SECONDS);
        }
    }
}

#[test]
fn a_leader_with_a_stalled_disk_hands_over() {
    let mut group = Group::new(3);
    group.run(SECONDS);
    let old = group.leader();
    group.stalled.insert(old);
    group.ask(old, &submit(1, J1, &a_spec(3)));
    group.run(SECONDS);
    assert_eq!((group.leader(), group.answers()), (old, vec![]));
    group.run(SECONDS);
    let new = group.leader();
    assert_ne!(new, old);
    group.ask(new, &submit(2, J1, &a_spec(3)));
    group.run(SECONDS);
    assert_eq!(
        group.answers().last(),
        Some(&(new, "1: job_accepted #2 number 1".into()))
    );
    group.stalled.clear();
    group.run(SECONDS);
    group.check_equal();
}
