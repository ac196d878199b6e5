//! A worker with a lasting fault starts no chunks, returns those that cannot end, and recovers.

use std::collections::BTreeSet;

use wire::stream::{RelayAddress, StreamOrder};
use wire::{Duration, FixedPart, LeaderHeartbeat, NodeId, OpenStream, Record};
use worker::core::{Event, HealthCheck, RunEnd};

use crate::scenario::{MASTER, Scenario, a_worker, job};

const SECOND: Duration = Duration::from_secs(1);

pub fn check(worker: &mut Scenario, check: HealthCheck, failure: Option<&str>) -> Vec<String> {
    let failure = failure.map(str::to_owned);
    worker.step(Event::HealthChecked { check, failure })
}

/// Advances the time with a leader heartbeat every second. Returns the batches of results.
pub fn wait(worker: &mut Scenario, seconds: u32, has_storage: bool) -> Vec<String> {
    let heartbeat = LeaderHeartbeat {
        term: 1,
        is_leader: true,
        has_storage,
        ..LeaderHeartbeat::DEFAULT
    };

    let mut done = Vec::new();
    for _ in 0..seconds {
        done.extend(worker.wait(SECOND));
        done.extend(worker.receives(MASTER, heartbeat.frame(NodeId::NIL, &[])));
    }
    done.retain(|action| action.contains("batch"));
    done
}

fn awaits_inputs(worker: &mut Scenario, chunk: u32) -> Vec<String> {
    let runs = BTreeSet::from([worker.runs[&(job(1), chunk)].1]);
    worker.step(Event::InputsAwaited { runs: &runs })
}

/// Returns a worker that has lost storage, and has the outputs of a chunk to upload.
fn with_unstored_result() -> Scenario {
    let mut worker = a_worker().build();
    worker.assign(1, job(1), 0, 1);
    worker.exits(job(1), 0, RunEnd::Code(0));
    worker.collected(job(1), 0, true);
    check(&mut worker, HealthCheck::Storage, Some("no storage"));
    worker
}

#[test]
fn a_fault_makes_a_worker_unhealthy_after_30_seconds_and_until_it_ends() {
    let mut worker = a_worker().build();
    check(&mut worker, HealthCheck::Cache, Some("first error"));
    wait(&mut worker, 29, true);
    check(&mut worker, HealthCheck::Cache, Some("read-only"));
    assert_eq!(worker.worker.health_failure(), None);

    wait(&mut worker, 1, true);
    assert_eq!(worker.worker.health_failure().unwrap(), "read-only");
    assert_eq!(worker.credit().chunks, 0);
    worker.assign(1, job(1), 0, 1);
    assert_eq!(worker.worker.running_count(), 0);

    assert_eq!(
        check(&mut worker, HealthCheck::Cache, None),
        ["start j1.0 attempt 1 in 0"]
    );
}

#[test]
fn short_faults_do_not_add_up() {
    let mut worker = a_worker().build();
    for _ in 0..3 {
        check(&mut worker, HealthCheck::Storage, Some("no storage"));
        wait(&mut worker, 20, true);
        assert_eq!(worker.worker.health_failure(), None);
        check(&mut worker, HealthCheck::Storage, None);
    }
}

#[test]
fn a_worker_without_a_leader_is_unhealthy_until_it_has_one() {
    let mut worker = a_worker().build();
    worker.wait(32 * SECOND);
    assert_eq!(worker.worker.health_failure(), None);

    worker.wait(2 * SECOND);
    let failure = worker.worker.health_failure();
    assert_eq!(failure.unwrap(), "cannot reach the masters");

    worker.leads(MASTER, 1);
    assert_eq!(worker.worker.health_failure(), None);
}

#[test]
fn a_result_that_cannot_be_stored_is_returned() {
    let mut worker = with_unstored_result();
    assert_eq!(wait(&mut worker, 29, true), [""; 0]);

    let batches = wait(&mut worker, 3, true);
    let expected = "batch 1 j1 attempt 1: 0+1 interrupted with 0 files";
    assert!(batches[0].ends_with(expected), "{batches:?}");
}

#[test]
fn the_client_of_an_ended_run_does_not_wait_for_a_stream_without_a_relay() {
    let order = StreamOrder {
        purpose: Vec::new(),
        relay: RelayAddress {
            node: NodeId([8; 16]),
            endpoint: "tcp://relay:7201".into(),
            key: wire::ClientKey([8; 32]),
        },
    };
    let request = OpenStream {
        request: 7,
        job_uuid: job(1),
        attempt: 1,
        worker_uuid: NodeId([1; 16]),
        ..OpenStream::DEFAULT
    };
    let frame = request.frame(NodeId::NIL, &order.to_record());

    let mut worker = with_unstored_result();
    assert_eq!(worker.receives(MASTER, frame.clone()), ["move a stream"]);
    wait(&mut worker, 30, true);
    assert_eq!(worker.receives(MASTER, frame), ["master: stream 7 is over"]);
}

#[test]
fn a_result_is_kept_while_no_worker_has_storage() {
    let mut worker = with_unstored_result();
    assert_eq!(wait(&mut worker, 300, false), [""; 0]);
    assert_eq!(wait(&mut worker, 20, true), [""; 0]);
}

#[test]
fn a_run_is_returned_when_it_has_waited_for_an_input_as_long_as_it_had_run() {
    let mut worker = a_worker().build();
    worker.assign(1, job(1), 0, 2);
    wait(&mut worker, 100, true);
    check(&mut worker, HealthCheck::Storage, Some("no storage"));

    wait(&mut worker, 99, true);
    assert_eq!(awaits_inputs(&mut worker, 1), [""; 0]);
    wait(&mut worker, 1, true);
    assert_eq!(awaits_inputs(&mut worker, 1), ["terminate 1"]);
}
