//! Masters that join and leave the group, and masters that lost their data.

use std::collections::BTreeMap;

use crate::scenario::frames::*;
use crate::scenario::group::{Group, SECONDS, job, master};
use master::core::state::Membership;
use master::core::{Core, Event, Recovered};
use proptest::prelude::*;
use wire::change::{MasterStep, NewMaster};
use wire::{BootNonce, ChangeMaster, ClientKey, Duration, FixedPart, Record};

fn change(request: u64, n: usize, step: MasterStep) -> Vec<u8> {
    ChangeMaster {
        request,
        subject: master(n),
        ..ChangeMaster::DEFAULT
    }
    .frame(CLIENT, &step.to_record())
}

fn add_at(request: u64, n: usize, raft_endpoint: String) -> Vec<u8> {
    let new = NewMaster {
        public_key: ClientKey::default(),
        name: format!("m{n}"),
        endpoint: String::new(),
        raft_endpoint,
    };
    change(request, n, MasterStep::Add(new))
}

fn add(request: u64, n: usize) -> Vec<u8> {
    add_at(request, n, format!("tcp://m{n}:7002"))
}

/// A group of `initial_masters` masters, plus `waiting` masters that have not joined it yet.
fn a_group(initial_masters: usize, waiting: usize) -> Group {
    let mut group = Group::new(initial_masters);
    group.wait_outside(waiting);
    group.run(SECONDS);
    group
}

/// Sends a request to the leader and returns the answer.
fn asks(group: &mut Group, frame: &[u8]) -> String {
    let leader = group.leader();
    group.ask(leader, frame);
    group.run(SECONDS);
    let answers = group.answers();
    assert_eq!(answers.len(), 1, "{answers:?}");
    answers[0].1.clone()
}

fn voters(group: &Group, n: usize) -> Vec<usize> {
    let members = &group.core(n).state().members;
    assert!(
        members
            .values()
            .all(|standing| *standing == Membership::Voter),
        "{members:?}"
    );
    (0..group.members.len())
        .filter(|n| members.contains_key(&master(*n)))
        .collect()
}

fn halted(group: &Group, n: usize) -> &str {
    group.members[n].halted.as_deref().unwrap_or("no")
}

#[test]
fn a_new_master_catches_up_and_becomes_a_voter() {
    let mut group = a_group(3, 1);
    assert!(!group.core(3).follows(), "it has not joined yet");
    assert_eq!(
        asks(&mut group, &submit(1, J1, &a_spec(3))),
        "1: job_accepted #1 number 1"
    );
    assert_eq!(asks(&mut group, &add(2, 3)), "1: committed #2 changed 1");
    group.check_equal();
    assert_eq!(voters(&group, 3), [0, 1, 2, 3]);
    assert!(group.core(3).state().jobs.contains_key(&J1));
    assert_eq!(
        asks(&mut group, &add(3, 3)),
        "1: committed #3 changed 0",
        "it is a member already"
    );

    // Three of four are a majority, so the new master is needed.
    let followers: Vec<usize> = (0..3).filter(|n| *n != group.leader()).collect();
    group.crash(followers[0]);
    assert_eq!(
        asks(&mut group, &submit(4, J2, &a_spec(1))),
        "1: job_accepted #4 number 2"
    );
    group.cut.insert(3);
    let leader = group.leader();
    group.ask(leader, &submit(5, job(5), &a_spec(1)));
    group.run(Duration::from_millis(100));
    assert_eq!(group.answers(), []);
}

#[test]
fn a_master_that_joined_restarts_from_its_own_disk() {
    let mut group = a_group(3, 1);
    asks(&mut group, &add(1, 3));
    group.crash(3);
    asks(&mut group, &submit(2, J1, &a_spec(1)));
    group.start(3);
    group.run(SECONDS);
    assert_eq!(voters(&group, 3), [0, 1, 2, 3]);
    group.check_equal();
}

#[test]
fn a_single_master_can_be_extended_to_a_group() {
    let mut group = a_group(1, 2);
    asks(&mut group, &submit(1, J1, &a_spec(1)));
    for n in [1, 2] {
        assert_eq!(asks(&mut group, &add(1, n)), "1: committed #1 changed 1");
    }
    group.check_equal();
    assert_eq!(voters(&group, 2), [0, 1, 2]);
    group.crash(0);
    group.run(SECONDS);
    assert_eq!(
        asks(&mut group, &submit(2, J2, &a_spec(1))),
        "1: job_accepted #2 number 2"
    );
}

#[test]
fn a_learner_does_not_count_before_it_has_caught_up() {
    let mut group = a_group(3, 1);
    group.cut.insert(3);
    assert_eq!(asks(&mut group, &add(1, 3)), "1: committed #1 changed 1");
    let leader = group.leader();
    assert_eq!(
        group.core(leader).state().members[&master(3)],
        Membership::Learner
    );
    // Two of three voters are still a majority.
    let follower = (0..3).find(|n| *n != leader).unwrap();
    group.crash(follower);
    assert_eq!(
        asks(&mut group, &submit(2, J1, &a_spec(1))),
        "1: job_accepted #2 number 1"
    );
    group.cut.clear();
    group.run(SECONDS);
    assert_eq!(
        group.core(leader).state().members[&master(3)],
        Membership::Voter
    );
}

#[test]
fn a_removed_master_stops_and_cannot_be_added_again() {
    let mut group = a_group(3, 0);
    let gone = group.follower();
    assert_eq!(
        asks(&mut group, &change(1, gone, MasterStep::Remove)),
        "1: committed #1 changed 1"
    );
    assert!(
        halted(&group, gone).contains("removed from the group at entry"),
        "{}",
        halted(&group, gone)
    );
    let leader = group.leader();
    assert_eq!(
        voters(&group, leader),
        (0..3).filter(|n| *n != gone).collect::<Vec<_>>()
    );
    assert!(
        !group.core(leader).state().nodes.contains_key(&master(gone)),
        "it is not listed any more"
    );
    assert_eq!(
        asks(&mut group, &change(2, gone, MasterStep::Remove)),
        "1: committed #2 changed 0"
    );

    let refused = asks(&mut group, &add(3, gone));
    assert!(
        refused.contains("was removed at entry") && refused.contains("cannot be added again"),
        "{refused}"
    );
    // If the removed master restarts, it stops again.
    group.members[gone].halted = None;
    group.start(gone);
    group.run(SECONDS);
    assert!(
        halted(&group, gone).contains("removed"),
        "{}",
        halted(&group, gone)
    );
    assert_eq!(group.leader(), leader);
}

#[test]
fn a_master_removed_while_disconnected_stops_when_it_reconnects() {
    let mut group = a_group(3, 0);
    let gone = group.follower();
    group.cut.insert(gone);
    assert_eq!(
        asks(&mut group, &change(1, gone, MasterStep::Remove)),
        "1: committed #1 changed 1"
    );
    assert_eq!(
        asks(&mut group, &submit(2, J1, &a_spec(1))),
        "1: job_accepted #2 number 1"
    );
    let term = group.core(group.leader()).term();
    group.cut.clear();
    group.run(SECONDS);
    let why = halted(&group, gone);
    assert!(
        why.contains("has excluded this master") && why.contains("removed from the group"),
        "{why}"
    );
    assert_eq!(
        group.core(group.leader()).term(),
        term,
        "no election was started"
    );
}

#[test]
fn a_removed_master_runs_until_its_removal_is_durable() {
    let mut group = a_group(2, 0);
    let (leader, gone) = (group.leader(), group.follower());
    group.ask(leader, &change(1, gone, MasterStep::Remove));
    group.run(Duration::from_millis(1));
    assert_eq!(
        group.answers(),
        [(leader, "1: committed #1 changed 1".into())]
    );
    assert_eq!(
        group.core(gone).state().members.len(),
        1,
        "the removed master has applied its removal"
    );
    // The leader's disk has the entry, but no record that it was committed.
    group.crash(leader);
    group.members[leader].disk.snapshot = None;
    group.start(leader);
    group.run(SECONDS);
    assert_eq!(voters(&group, group.leader()), [leader]);
    assert!(
        halted(&group, gone).contains("removed"),
        "{}",
        halted(&group, gone)
    );
}

#[test]
fn a_leader_transfers_leadership_before_it_is_removed() {
    let mut group = a_group(3, 0);
    let old = group.leader();
    let refused = asks(&mut group, &change(1, old, MasterStep::Remove));
    assert!(
        refused.contains("not_ready") && refused.contains("try again"),
        "{refused}"
    );
    assert_ne!(group.leader(), old);
    assert_eq!(
        asks(&mut group, &change(2, old, MasterStep::Remove)),
        "1: committed #2 changed 1"
    );
    assert!(
        halted(&group, old).contains("removed"),
        "{}",
        halted(&group, old)
    );
    assert_eq!(
        asks(&mut group, &submit(3, J1, &a_spec(1))),
        "1: job_accepted #3 number 1"
    );
}

#[test]
fn a_master_needed_for_the_majority_cannot_be_removed() {
    let mut group = a_group(3, 0);
    let followers: Vec<usize> = (0..3).filter(|n| *n != group.leader()).collect();
    group.crash(followers[0]);
    group.run(Duration::from_millis(700));
    let refused = asks(&mut group, &change(1, followers[1], MasterStep::Remove));
    assert!(
        refused.contains("only 1 of the 2 remaining masters"),
        "{refused}"
    );
    assert_eq!(
        asks(&mut group, &change(2, followers[0], MasterStep::Remove)),
        "1: committed #2 changed 1"
    );

    let mut lone = a_group(1, 0);
    let refused = asks(&mut lone, &change(1, 0, MasterStep::Remove));
    assert!(refused.contains("only master"), "{refused}");
}

#[test]
fn invalid_changes_are_refused_with_the_reason() {
    let mut group = a_group(3, 0);
    let refused = asks(&mut group, &change(1, 7, MasterStep::Remove));
    assert!(
        refused.contains("is not a master of this group"),
        "{refused}"
    );
    let refused = asks(&mut group, &change(2, 1, MasterStep::Promote));
    assert!(refused.contains("not_allowed"), "{refused}");
    let unknown = ChangeMaster {
        request: 3,
        subject: master(1),
        ..ChangeMaster::DEFAULT
    }
    .frame(CLIENT, &[9 << 2, 1]);
    let refused = asks(&mut group, &unknown);
    assert!(refused.contains("does not know"), "{refused}");
    let refused = asks(&mut group, &add_at(4, 9, "10.0.0.9:7002".into()));
    assert!(
        refused.contains("'10.0.0.9:7002'") && refused.contains("tcp://HOST:PORT"),
        "{refused}"
    );
}

#[test]
fn masters_change_one_at_a_time() {
    let mut group = a_group(3, 2);
    let leader = group.leader();
    group.step(
        leader,
        Event::Received {
            from: crate::scenario::CLIENT_PEER,
            role: None,
            key: ClientKey::default(),
            frame: &add(1, 3),
        },
    );
    group.step(
        leader,
        Event::Received {
            from: crate::scenario::W1_PEER,
            role: None,
            key: ClientKey::default(),
            frame: &add(1, 4),
        },
    );
    group.run(SECONDS);
    let answers: Vec<String> = group
        .answers()
        .into_iter()
        .map(|(_, answers)| answers)
        .collect();
    assert_eq!(answers.len(), 2, "{answers:?}");
    assert!(
        answers.contains(&"1: committed #1 changed 1".into()),
        "{answers:?}"
    );
    assert!(
        answers
            .iter()
            .any(|answers| answers.contains("busy") && answers.contains("in progress")),
        "{answers:?}"
    );
    assert_eq!(asks(&mut group, &add(2, 4)), "1: committed #2 changed 1");
    assert_eq!(voters(&group, 4), [0, 1, 2, 3, 4]);
}

/// Replaces the data directory of a master with a new one that has the same uuid.
fn wiped(group: &mut Group, n: usize) {
    group.crash(n);
    group.members[n].disk = Recovered::default();
    group.members[n].config.boot = BootNonce::new(1, 0x1234);
}

#[test]
fn a_master_with_an_emptied_directory_cannot_vote() {
    for joins in [false, true] {
        let mut group = a_group(3, 0);
        let (leader, wiped_one) = (group.leader(), group.follower());
        let other = (0..3).find(|n| ![leader, wiped_one].contains(n)).unwrap();
        // The third master lacks an acknowledged entry.
        group.cut.insert(other);
        group.ask(leader, &submit(1, J1, &a_spec(1)));
        group.run(Duration::from_millis(50));
        assert_eq!(
            group.answers(),
            [(leader, "1: job_accepted #1 number 1".into())]
        );
        group.crash(leader);
        group.cut.clear();
        wiped(&mut group, wiped_one);
        if joins {
            group.members[wiped_one].config.members = Vec::new();
        }
        group.start(wiped_one);
        group.run(SECONDS);
        assert!(
            !group.core(other).is_ready(),
            "the emptied master must not vote"
        );
        let why = halted(&group, wiped_one);
        assert!(
            joins || why.contains("another process runs as this master"),
            "{why}"
        );
        group.start(leader);
        group.run(SECONDS);
        assert!(group.core(group.leader()).state().jobs.contains_key(&J1));
    }
}

#[test]
fn one_of_two_copies_of_a_master_stops() {
    let mut group = a_group(3, 0);
    let (original, leader) = (group.follower(), group.leader());
    asks(&mut group, &submit(1, J1, &a_spec(1)));
    // The copy has the same boot count as the original, as if both were started from one disk
    // image.
    let copy = group.members.len();
    let (mut config, disk) = (
        group.members[original].config.clone(),
        group.members[original].disk.clone(),
    );
    config.boot = BootNonce(config.boot.0 ^ 1);
    group.impersonate(copy, original, config.clone(), disk.clone());
    group.run(SECONDS);
    assert!(
        halted(&group, copy).contains("a copy"),
        "{}",
        halted(&group, copy)
    );
    assert_eq!((halted(&group, original), group.leader()), ("no", leader));

    // A copy that starts later replaces the original.
    config.boot = BootNonce::new(config.boot.start_counter() + 1, 7);
    group.impersonate(copy, original, config, disk);
    group.run(SECONDS);
    assert_eq!(halted(&group, copy), "no");
    assert!(
        halted(&group, original).contains("another process"),
        "{}",
        halted(&group, original)
    );
}

#[test]
fn masters_of_other_groups_are_ignored() {
    let mut group = a_group(3, 1);
    // Master 3 was configured as an initial master of another group.
    group.crash(3);
    group.members[3].config.members = (0..4).map(master).collect();
    group.start(3);
    group.run(SECONDS);
    let leader = group.leader();
    assert!(leader < 3);
    assert_eq!(voters(&group, leader), [0, 1, 2]);
    assert!(!group.core(3).is_ready() && !group.core(3).follows());
}

/// A random step of a test.
#[derive(Clone, Copy, Debug)]
enum Step {
    Deliver(usize),
    Lose(usize),
    /// Delivers a message and keeps it, so that it can arrive again.
    Repeat(usize),
    /// Disconnects a master from all others.
    Cut(usize),
    /// Reconnects all masters.
    Fix,
    Write(usize),
    Wait(u64),
    Crash(usize),
    Start(usize),
    Add(usize),
    Remove(usize),
    Submit,
    /// Delivers all messages and finishes all writes for this many milliseconds.
    Run(u64),
}

const MASTERS: usize = 6;
const INITIAL_MASTERS: usize = 3;

fn a_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        40 => (0..16usize).prop_map(Step::Deliver),
        3 => (0..16usize).prop_map(Step::Lose),
        3 => (0..16usize).prop_map(Step::Repeat),
        1 => (0..MASTERS).prop_map(Step::Cut),
        2 => Just(Step::Fix),
        30 => (0..MASTERS).prop_map(Step::Write),
        20 => (1..60u64).prop_map(Step::Wait),
        2 => (0..MASTERS).prop_map(Step::Crash),
        5 => (0..MASTERS).prop_map(Step::Start),
        3 => (0..MASTERS).prop_map(Step::Add),
        3 => (0..MASTERS).prop_map(Step::Remove),
        10 => Just(Step::Submit),
        5 => (1..1500u64).prop_map(Step::Run),
    ]
}

/// Runs the steps, then restores all connections and masters. Every acknowledged job must exist,
/// with the number in its acknowledgement, and all members must have the same state.
fn run_steps(steps: &[Step]) {
    let mut group = Group::with(INITIAL_MASTERS, |config| {
        config.timings.snapshot_entries = 9;
        config.limits.log_entries_kept = 1;
    });
    group.wait_outside(MASTERS - INITIAL_MASTERS);
    group.run(SECONDS);

    let (mut submitted, mut requests) = (0, 1_000_000);
    let mut numbers: BTreeMap<u64, String> = BTreeMap::new();
    let leaders = |group: &Group| -> Vec<usize> {
        (0..MASTERS)
            .filter(|n| group.members[*n].core.as_ref().is_some_and(Core::is_ready))
            .collect()
    };

    for step in steps {
        match *step {
            Step::Deliver(_) | Step::Lose(_) | Step::Repeat(_) if group.messages.is_empty() => {}
            Step::Deliver(at) => {
                let message = group
                    .messages
                    .remove(at % group.messages.len())
                    .expect("the index is valid");
                group.deliver(&message);
            }
            Step::Lose(at) => drop(group.messages.remove(at % group.messages.len())),
            Step::Repeat(at) => {
                let message = group
                    .messages
                    .remove(at % group.messages.len())
                    .expect("the index is valid");
                group.deliver(&message);
                group.messages.push_back(message);
            }
            Step::Cut(n) => drop(group.cut.insert(n)),
            Step::Fix => group.cut.clear(),
            Step::Write(n) => group.write_one(n),
            Step::Wait(ms) => {
                group.now = group.now + Duration::from_millis(ms);
                (0..MASTERS).for_each(|n| group.step(n, Event::Tick));
            }
            Step::Run(ms) => group.run(Duration::from_millis(ms)),
            Step::Crash(n) => group.crash(n),
            Step::Start(n)
                if group.members[n].core.is_none() && group.members[n].halted.is_none() =>
            {
                group.start(n);
            }
            Step::Start(_) => {}
            Step::Add(n) | Step::Remove(n) => {
                requests += 1;
                for leader in leaders(&group) {
                    group.ask(
                        leader,
                        &if matches!(step, Step::Add(_)) {
                            add(requests, n)
                        } else {
                            change(requests, n, MasterStep::Remove)
                        },
                    );
                }
            }
            Step::Submit => {
                submitted += 1;
                for leader in leaders(&group) {
                    group.ask(leader, &submit(submitted, job(submitted), &a_spec(2)));
                }
            }
        }
        group.note(&mut numbers);
    }

    group.cut.clear();
    for n in 0..MASTERS {
        if group.members[n].core.is_none() && group.members[n].halted.is_none() {
            group.start(n);
        }
    }
    group.run(Duration::from_secs(20));
    group.note(&mut numbers);

    for member in &group.members {
        let why = member.halted.as_deref().unwrap_or("removed");
        assert!(why.contains("removed"), "{why}");
    }

    let leader = group.leader();
    let members = &group.core(leader).state().members;
    for n in (0..MASTERS).filter(|n| members.contains_key(&master(*n))) {
        let [state, of_leader] = [n, leader].map(|n| group.core(n).state());
        assert!(
            state == of_leader,
            "m{n} is at {}, m{leader}, which leads, at {}",
            state.index,
            of_leader.index
        );
    }

    for (n, number) in numbers {
        let known = group
            .core(leader)
            .state()
            .jobs
            .get(&job(n))
            .expect("acknowledged jobs exist");
        assert_eq!(format!("number {}", known.number), number);
    }
}

#[test]
fn a_follower_accepts_a_snapshot_from_an_unknown_leader() {
    use Step::{Add, Crash, Deliver, Run, Submit};
    let some = |count| std::iter::repeat_n(Deliver(0), count);
    let mut steps = vec![
        Add(3),
        Submit,
        Deliver(0),
        Deliver(0),
        Crash(1),
        Deliver(0),
        Add(0),
        Submit,
    ];
    steps.extend(
        [Deliver(0), Deliver(0), Submit]
            .into_iter()
            .chain(some(3))
            .chain([Add(4), Run(60)]),
    );
    steps.extend(some(6).chain([Crash(0), Deliver(0)]));
    run_steps(&steps);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    #[ignore = "ci"]
    fn no_acknowledged_request_is_lost(steps in proptest::collection::vec(a_step(), 1..500)) {
        run_steps(&steps);
    }
}
