//! Chunks that slots start by themselves run once, whatever takes queued chunks back.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use wire::{Duration, JobId};

const CHUNK_COUNT: u32 = 3_000;

/// Submits many chunks of 1 ms, and waits until their slots run ranges.
fn running_ranges(cluster: &mut Scenario) -> JobId {
    let behaviour = Behaviour::lasting(Duration::from_millis(1));
    let job = cluster.submit(JobPlan::new(CHUNK_COUNT, behaviour));
    cluster.until("slots run ranges", |cluster| {
        cluster.world.journal.appended_count > 500
    });
    job
}

#[test]
fn a_drained_worker_gives_back_only_what_its_slots_have_not_started() {
    let mut cluster = Scenario::with_workers(2);
    let job = running_ranges(&mut cluster);

    let host = cluster.world.worker(1);
    for is_drained in [true, false, true] {
        cluster.world.change(FaultStep::Drain { host, is_drained });
        cluster.run(Duration::from_millis(100));
    }
    cluster.settle();

    for chunk in 0..CHUNK_COUNT {
        assert_eq!(cluster.runs(job, chunk).len(), 1, "chunk {chunk}");
    }
    assert!(cluster.world.journal.appended_count > u64::from(CHUNK_COUNT) * 3 / 4);
}

#[test]
fn a_cancel_stops_a_range_at_once() {
    let mut cluster = Scenario::with_workers(1);
    let job = running_ranges(&mut cluster);

    cluster.cancel(job);
    let started = cluster.world.journal.runs.len();
    cluster.settle();

    let later = cluster.world.journal.runs.len() - started;
    assert!(later < 20, "{later} chunks have started after the cancel");
}
