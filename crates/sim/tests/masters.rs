//! A change of leader loses nothing and repeats nothing, and masters do not depend on other roles.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::world::{MASTER, STORAGE, Settings};
use wire::{ChunkState, Duration, Kind};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn result_sent_to_two_leaders_counts_once() {
    let mut cluster = Scenario::with_three_masters(1);
    let w1 = cluster.world.worker(1);
    let confirmed = cluster.world.lose(move |envelope| {
        envelope.to == w1 && envelope.frames[0][0] == Kind::ResultConfirmed as u8
    });
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(SECOND)));
    cluster.until("the result is in the log", |cluster| {
        cluster.ended(job, 0).is_some()
    });
    let old = cluster.leader().expect("a master leads");
    cluster.crash(old);
    cluster.until("another master leads", |cluster| cluster.leader().is_some());
    let new = cluster.leader().expect("a master leads");
    cluster.until("the new leader receives the result", |cluster| {
        !cluster.sent_results(w1, new).is_empty()
    });
    assert!(!cluster.sent_results(w1, old).is_empty());
    cluster.release(confirmed);
    cluster.settle();
    assert_eq!(cluster.history(job, 0), [(w1, 1)]);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
    assert_eq!(
        cluster.world.checker.history.state.jobs[&job]
            .results
            .count(),
        1
    );
}

#[test]
fn a_master_that_is_far_behind_fetches_a_snapshot_from_a_master() {
    let mut cluster = Scenario::with_three_masters(1);
    cluster.crash(STORAGE);
    let late = cluster.followers()[0];
    cluster.crash(late);
    let before = cluster.index();
    cluster.world.settings.invariants_every = 500;
    // Each job adds at least one entry. After this many, the log has been compacted.
    for _ in 0..500 {
        cluster.submit(JobPlan::new(1, Behaviour::default()));
    }
    assert!(cluster.index() > before + 500);
    cluster.restart(late);
    cluster.until("the late master has caught up", |cluster| {
        cluster.applied(late) == cluster.index()
    });
    let sent = cluster
        .world
        .sent
        .as_ref()
        .expect("scenarios keep sent messages");
    let pieces = sent
        .iter()
        .filter(|sent| sent.from == late && sent.frame[0] == Kind::FileRequest as u8);
    assert!(pieces.clone().count() > 0 && pieces.clone().all(|sent| sent.to != STORAGE));
    cluster.settle();
}

#[test]
fn a_master_whose_state_differs_from_the_majority_halts() {
    let mut cluster = Scenario::with_three_masters(1);
    let corrupt = cluster.followers()[0];
    cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.until("all masters have applied the job", |cluster| {
        cluster.applied(corrupt) == cluster.index()
    });
    cluster.crash(corrupt);
    cluster.world.machines[corrupt.0].corrupt_log();
    cluster.restart(corrupt);
    // Hashes are compared every 1024 entries, and each job adds at least one.
    cluster.world.settings.invariants_every = 500;
    while cluster.index() < 1024 {
        cluster.submit(JobPlan::new(1, Behaviour::default()));
    }
    cluster.until("the corrupt master has halted", |cluster| {
        !cluster.world.machine(corrupt).is_up()
    });
    let next = cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.until_ended(next);
    cluster.run(SECOND);
    let others = cluster
        .world
        .masters()
        .into_iter()
        .filter(|master| *master != corrupt);
    assert!(
        others
            .into_iter()
            .all(|master| cluster.world.machine(master).is_up()),
        "a correct master halted"
    );
}

#[test]
fn a_master_with_a_wiped_disk_cannot_vote() {
    let mut cluster = Scenario::with_three_masters(1);
    let leader = cluster.leader().expect("a master leads");
    let [wiped, late] = cluster.followers()[..] else {
        panic!("there are two followers")
    };
    // The job is on two disks, one of which is then wiped.
    cluster.crash(late);
    let job = cluster.submit(JobPlan::new(1, Behaviour::lasting(30 * SECOND)));
    cluster.crash(leader);
    cluster.crash(wiped);
    cluster.world.machines[wiped.0].wipe();
    cluster.restart(late);
    cluster.restart(wiped);
    // Neither of the running masters has the job.
    cluster.until("the wiped master has halted", |cluster| {
        !cluster.world.machine(wiped).is_up()
    });
    let end = cluster.world.now + 10 * SECOND;
    while cluster.world.now < end {
        assert_eq!(
            cluster.leader(),
            None,
            "a master leads without the accepted job"
        );
        cluster.run(SECOND / 10);
    }
    cluster.restart(leader);
    cluster.until("a master leads again", |cluster| cluster.leader().is_some());
    cluster.until("the late master has caught up", |cluster| {
        cluster.applied(late) == cluster.index()
    });
    cluster.until_ended(job);
    assert_eq!(cluster.ended(job, 0), Some(ChunkState::Finished));
}

#[test]
fn masters_missing_from_the_settings_are_discovered() {
    let mut cluster = Scenario::new(Settings {
        masters: 3,
        masters_named: 1,
        workers: 1,
        ..Settings::default()
    });
    if cluster.leader() == Some(MASTER) {
        cluster
            .followers()
            .into_iter()
            .for_each(|other| cluster.cut(MASTER, other));
        cluster.until("another master leads", |cluster| {
            cluster.leader().is_some_and(|leader| leader != MASTER)
        });
        cluster.heal();
    }
    let leader = cluster.leader().expect("a master leads");
    let run_job = |cluster: &mut Scenario| {
        let job = cluster.submit(JobPlan::new(
            2,
            Behaviour {
                output_per_mille: 1_000,
                ..Behaviour::default()
            },
        ));
        cluster.until_ended(job);
        job
    };
    run_job(&mut cluster);
    // By now, all nodes have discovered all masters.
    cluster.crash(MASTER);
    let job = run_job(&mut cluster);
    assert_eq!(
        (cluster.ended(job, 0), cluster.leader()),
        (Some(ChunkState::Finished), Some(leader))
    );
    // After a restart, a node again has only the first master's address.
    cluster.restart(MASTER);
    for host in [STORAGE, cluster.world.worker(1)] {
        cluster.crash(host);
        cluster.restart(host);
    }
    cluster.until_ready();
    run_job(&mut cluster);
}
