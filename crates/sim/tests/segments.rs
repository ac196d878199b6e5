//! Records of ended chunks move to storage as segments. Crashes neither lose nor change a record.
//!
//! `Scenario::settle` compares all segments with the records that the chunks had when they ended.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::world::STORAGE;
use wire::{Duration, JobId, PutDone};

/// More chunks than a segment of a simulated cluster needs.
const CHUNKS: u32 = 90;
const SHORT: Duration = Duration::from_millis(100);

/// Returns the number of the job's chunks that are in segments.
fn archived(cluster: &Scenario, job: JobId) -> u32 {
    cluster.world.checker.history.state.jobs[&job]
        .segments
        .iter()
        .map(|(range, _)| range.count)
        .sum()
}

fn until_archived(cluster: &mut Scenario, job: JobId) {
    cluster.until("all records are on storage", |cluster| {
        archived(cluster, job) == CHUNKS
    });
}

#[test]
fn records_move_while_the_job_runs() {
    let mut cluster = Scenario::with_workers(2);
    let behaviour = Behaviour {
        output_per_mille: 300,
        fail_per_mille: 200,
        ..Behaviour::lasting(SHORT)
    };
    let job = cluster.submit(JobPlan::new(CHUNKS, behaviour));
    cluster.until("a segment is on storage", |cluster| {
        archived(cluster, job) > 0
    });
    assert!(cluster.is_live(job));
    until_archived(&mut cluster, job);
    let results = cluster.world.checker.history.state.jobs[&job]
        .results
        .count();
    assert_eq!((results, cluster.is_live(job)), (0, false));
    cluster.settle();
}

#[test]
fn a_job_with_segments_can_be_canceled() {
    let mut cluster = Scenario::with_workers(2);
    let job = cluster.submit(JobPlan::new(CHUNKS, Behaviour::lasting(SHORT)));
    cluster.until("a segment is on storage", |cluster| {
        archived(cluster, job) > 0
    });
    cluster.cancel(job);
    cluster.settle();
}

#[test]
fn jobs_end_while_storage_is_down() {
    let mut cluster = Scenario::with_workers(2);
    cluster.crash(STORAGE);
    let job = cluster.submit(JobPlan::new(CHUNKS, Behaviour::lasting(SHORT)));
    cluster.until_ended(job);
    assert_eq!(archived(&cluster, job), 0);
    cluster.run(Duration::from_secs(60));
    assert_eq!(archived(&cluster, job), 0);
    cluster.restart(STORAGE);
    until_archived(&mut cluster, job);
    cluster.settle();
}

#[test]
fn a_leader_that_crashes_after_storing_a_segment_loses_no_record() {
    let mut cluster = Scenario::with_three_masters(2);
    let leader = cluster.leader().expect("a master leads");
    let job = cluster.submit(JobPlan::new(CHUNKS, Behaviour::lasting(SHORT)));
    cluster.until("a segment is stored", |cluster| {
        !cluster.sent::<PutDone>(STORAGE, leader).is_empty()
    });
    assert_eq!(
        archived(&cluster, job),
        0,
        "the segment is already in the log"
    );
    cluster.crash(leader);
    until_archived(&mut cluster, job);
    assert_ne!(cluster.leader(), Some(leader));
    cluster.settle();
}
