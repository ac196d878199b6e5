//! A slot runs a range of short chunks by itself, and whatever affects queued chunks reaches them.

use wire::{Duration, FixedPart, NodeId, WallTime, WorkerRequest};
use worker::core::{Event, RunEnd, Usage};

use crate::scenario::{LB1, Scenario, a_worker, job};

const MS: Duration = Duration::from_millis(1);

/// A worker whose only slot runs chunk 0, with 29 prefetched chunks.
fn prefetched(change: impl FnOnce(&mut Scenario)) -> Scenario {
    let mut worker = a_worker().slots(1).with_one_load_balancer().build();
    change(&mut worker);
    worker.assign(1, job(1), 0, 1);

    let request = WorkerRequest {
        sequence: 2,
        behind: 1,
        ..worker.request(job(1), 1, 29)
    };
    worker.receives(LB1, request.frame(NodeId::NIL, &worker.body()));
    worker
}

/// A worker whose slot runs chunk 2, and has 3 and 4 appended.
fn with_range() -> Scenario {
    let mut worker = prefetched(|_| {});
    succeeds(&mut worker, 0);
    succeeds(&mut worker, 1);
    assert_eq!(turn(&mut worker), ["append [3, 4] in 0"]);
    worker
}

/// Reports that the slot has collected a chunk of 1 ms, and returns what follows from that.
fn succeeds(worker: &mut Scenario, chunk: u32) -> Vec<String> {
    let (_, run) = worker.runs[&(job(1), chunk)];
    let usage = Usage {
        duration_us: 1_000,
        ..Usage::default()
    };

    worker.now = worker.now + MS;
    worker.step(Event::SlotReset { run });
    worker.step(Event::Exited {
        run,
        end: RunEnd::Code(0),
        usage,
        at: WallTime(1),
    });
    worker.collected(job(1), chunk, false)
}

/// Ends a turn, and returns the actions about slots.
fn turn(worker: &mut Scenario) -> Vec<String> {
    let mut actions = worker.tick();
    actions.retain(|action| !action.contains(':'));
    actions
}

fn recalled(worker: &mut Scenario, chunk: u32) -> Vec<String> {
    let (slot, first) = worker.runs[&(job(1), chunk)];
    worker.step(Event::Recalled { slot, first })
}

#[test]
fn an_appended_chunk_needs_no_start_and_ranges_grow_with_each_success() {
    let mut worker = with_range();

    assert_eq!(succeeds(&mut worker, 2), [""; 0]);
    assert_eq!(succeeds(&mut worker, 3), [""; 0]);
    assert_eq!(worker.worker.running_count(), 1);
    assert_eq!(turn(&mut worker), ["append [5, 6, 7, 8] in 0"]);
}

#[test]
fn a_failure_ends_the_range() {
    let mut worker = with_range();

    let actions = worker.ends(job(1), 2, RunEnd::Code(1));
    assert_eq!(actions.last().unwrap(), "start j1.3 attempt 1 in 0");
}

#[test]
fn the_rest_of_a_range_is_recalled_after_100_ms() {
    let mut worker = with_range();

    assert!(!worker.wait(99 * MS).contains(&"recall 0".into()));
    assert!(worker.wait(MS).contains(&"recall 0".into()));

    recalled(&mut worker, 3);
    assert_eq!(succeeds(&mut worker, 2), ["start j1.3 attempt 1 in 0"]);
}

#[test]
fn a_retract_waits_until_the_slot_has_told_which_chunks_it_has_started() {
    let mut worker = with_range();

    assert_eq!(worker.retract(3, job(1), 3, 27), ["recall 0"]);
    assert_eq!(recalled(&mut worker, 4), [""; 0]);
    assert_eq!(
        succeeds(&mut worker, 2),
        ["lb1: retracted seen 3 confirmed 5, r 3+1"]
    );
    assert_eq!(worker.worker.queued_count(), 0);
}

#[test]
fn a_kill_reaches_the_chunk_that_the_slot_has_started_meanwhile() {
    let mut worker = with_range();

    assert_eq!(worker.kill(7, job(1), 0, 30, 6), ["recall 0"]);
    recalled(&mut worker, 4);
    assert_eq!(succeeds(&mut worker, 2), ["terminate 0"]);
    assert_eq!(worker.worker.queued_count(), 0);
}

#[test]
fn a_stopping_worker_recalls_its_ranges() {
    let mut worker = with_range();

    worker.step(Event::Stop);
    assert_eq!(turn(&mut worker), ["recall 0"]);
    recalled(&mut worker, 4);
    assert!(succeeds(&mut worker, 2).contains(&"terminate 0".into()));
}

#[test]
fn a_chunk_that_can_be_preempted_or_has_little_time_runs_alone() {
    let changes: [fn(&mut Scenario); 2] = [
        |worker| worker.spec.requirements.is_preemptible = true,
        |worker| worker.spec.limits.time_limit_ms = Some(999),
    ];
    for change in changes {
        let mut worker = prefetched(change);
        succeeds(&mut worker, 0);
        succeeds(&mut worker, 1);
        assert_eq!(turn(&mut worker), [""; 0]);
    }
}
