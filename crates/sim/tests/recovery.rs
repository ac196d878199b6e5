//! A restarted master rebuilds the same state from its snapshot, its log and the leader's entries.
//!
//! The checkers compare that state with their own.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::world::{MASTER, Settings};
use wire::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn with_snapshots_every(entries: u64, masters: usize) -> Scenario {
    Scenario::new(Settings {
        masters,
        workers: 1,
        snapshot_entries: Some(entries),
        ..Settings::default()
    })
}

fn without_snapshots(masters: usize) -> Scenario {
    with_snapshots_every(1_000_000, masters)
}

fn run_job(cluster: &mut Scenario) {
    let job = cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.until_ended(job);
}

#[test]
fn a_restart_replays_the_log() {
    let mut cluster = without_snapshots(1);
    run_job(&mut cluster);

    cluster.crash(MASTER);
    cluster.restart(MASTER);
    cluster.settle();
}

#[test]
fn a_follower_applies_all_entries_that_it_missed() {
    let mut cluster = without_snapshots(3);
    let late = cluster.followers()[0];
    cluster.crash(late);
    for _ in 0..3 {
        run_job(&mut cluster);
    }

    cluster.restart(late);
    cluster.settle();
}

#[test]
fn a_replay_gives_the_same_state_at_any_time() {
    let mut cluster = without_snapshots(1);
    run_job(&mut cluster);

    for _ in 0..3 {
        cluster.crash(MASTER);
        cluster.run(SECOND);
        cluster.restart(MASTER);
        cluster.settle();
    }
}

#[test]
fn a_restart_from_a_snapshot_keeps_ended_jobs() {
    let mut cluster = with_snapshots_every(20, 1);
    run_job(&mut cluster);
    let ended_at = cluster.index();
    while cluster.master().disk.snapshot_index < ended_at {
        run_job(&mut cluster);
    }

    cluster.crash(MASTER);
    cluster.restart(MASTER);
    cluster.settle();
}

#[test]
fn a_job_that_arrives_during_a_snapshot_survives_the_compaction() {
    let mut cluster = with_snapshots_every(20, 1);
    cluster.slow_disk(MASTER, SECOND / 20);
    // These jobs end later, so each entry until then is a submit.
    while !cluster.master().disk.is_snapshot_next() {
        cluster.submit(JobPlan::new(1, Behaviour::lasting(3 * SECOND)));
    }

    cluster.submit(JobPlan::new(1, Behaviour::default()));
    cluster.run(SECOND / 2);
    assert!(cluster.master().disk.snapshot_index < cluster.index());

    cluster.crash(MASTER);
    cluster.restart(MASTER);
    cluster.settle();
}

#[test]
fn an_entry_that_a_crash_garbled_is_fetched_again() {
    let mut cluster = without_snapshots(3);
    let leader = cluster.leader().expect("a master leads");
    let follower = cluster.followers()[0];

    // Only some crashes garble an entry.
    loop {
        cluster
            .world
            .change(FaultStep::CrashOnWrite { host: follower });
        run_job(&mut cluster);
        let torn = cluster.master_disk(follower).torn_entry();
        let is_garbled =
            torn.is_some_and(|torn| cluster.master_disk(leader).entry(torn.index) != Some(torn));

        cluster.restart(follower);
        cluster.settle();
        if is_garbled {
            break;
        }
    }
}
