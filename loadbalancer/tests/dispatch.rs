//! Dispatch: which worker gets which chunks, and how many.

use crate::scenario::*;
use wire::event::LogEvent;
use wire::job::{Dependency, Input, JobControl, JobSpec, Service};
use wire::{ArraySpec, ChunkState, DependencyKind, JobId, WallTime};

#[test]
fn the_jobs_body_is_sent_only_with_the_first_assignment() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.submit(j(1), 10);
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(0, 4), 1)]);
    scenario.accept(&mut one, 1, 2, j(1), r(0, 4));
    assert_eq!(scenario.sent(), [assign(w(1), 2, j(1), r(4, 2), 1)]);
}

#[test]
fn assignments_never_exceed_the_credit() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.submit(j(1), 10);
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(0, 4), 1)]);
    // The worker reported this credit before it had processed the assignment.
    scenario.receives(one.peer, &one.heartbeat());
    assert_eq!(scenario.sent(), []);
    one.seen = 1;
    one.credit = 0;
    scenario.receives(one.peer, &one.heartbeat());
    assert_eq!(scenario.sent(), []);
}

#[test]
fn workers_get_equal_shares_of_a_job() {
    let mut scenario = a_load_balancer();
    let (mut one, mut two) = (Worker::number(1), Worker::number(2));
    (one.credit, two.credit) = (100, 100);
    scenario.join(&mut one);
    scenario.join(&mut two);
    scenario.submit(j(1), 20);
    assert_eq!(
        scenario.sent(),
        [assign_with_body(w(1), 1, j(1), r(0, 10), 1), assign_with_body(w(2), 1, j(1), r(10, 10), 1)]
    );
}

#[test]
fn millions_of_chunks_are_assigned_as_one_range() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    one.credit = 4_000_000;
    scenario.join(&mut one);
    scenario.submit(j(1), 4_000_000);
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(0, 4_000_000), 1)]);
    scenario.end(j(1), r(5, 1_000_000), ChunkState::Finished);
    assert_eq!(scenario.held(&one, j(1)), [r(0, 5), r(1_000_005, 2_999_995)]);
}

#[test]
fn the_highest_priority_goes_first_and_equal_jobs_take_turns() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    one.credit = 0;
    scenario.join(&mut one);
    scenario.submit(j(1), 100);
    scenario.submit(j(2), 100);
    scenario.submit_with(j(3), 1, &JobSpec { priority: 5, ..JobSpec::default() });
    one.credit = 2;
    scenario.receives(one.peer, &one.heartbeat());
    assert_eq!(
        scenario.sent(),
        [assign_with_body(w(1), 1, j(3), r(0, 1), 1), assign_with_body(w(1), 2, j(1), r(0, 1), 1)]
    );
    (one.seen, one.credit) = (2, 1);
    scenario.receives(one.peer, &one.heartbeat());
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 3, j(2), r(0, 1), 1)]);
}

#[test]
fn the_priority_of_a_waiting_job_rises() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    one.credit = 0;
    scenario.join(&mut one);
    scenario.submit(j(1), 1);
    scenario.pass(ms(65_000), &[&one]);
    scenario.submit_with(j(2), 1, &JobSpec { priority: 1, ..JobSpec::default() });
    scenario.sent();
    one.credit = 1;
    scenario.receives(one.peer, &one.heartbeat());
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(0, 1), 1)]);
}

#[test]
fn a_chunk_is_assigned_only_to_workers_with_enough_cpus_and_memory() {
    let mut scenario = a_load_balancer();
    let (mut small, mut large) = (Worker::number(1), Worker::number(2));
    large.cpus_milli = 8_000;
    scenario.join(&mut small);
    scenario.submit_with(j(1), 1, &JobSpec { cpus_milli: 4_000, ..JobSpec::default() });
    scenario.submit_with(j(2), 1, &JobSpec { memory: 1 << 40, ..JobSpec::default() });
    assert_eq!(scenario.sent(), []);
    scenario.register(&mut large);
    large.epoch = 1;
    scenario.receives(large.peer, &large.inventory(&[]));
    let sent = scenario.sent();
    assert!(sent.contains(&assign_with_body(w(2), 1, j(1), r(0, 1), 1)), "{sent:?}");
    assert!(!sent.iter().any(|sent| matches!(sent, Output::Assign { job, .. } if *job == j(2))), "{sent:?}");
}

#[test]
fn a_job_in_an_image_waits_for_workers_that_run_containers_if_there_are_any() {
    let in_image = JobSpec { image_input: Some(0), inputs: vec![Input::default()], ..JobSpec::default() };
    let (mut plain, mut able) = (Worker::number(1), Worker::number(2));
    plain.lacks_containers = true;
    let mut scenario = a_load_balancer();
    scenario.join(&mut plain);
    scenario.submit_with(j(1), 1, &in_image);
    // No worker runs containers, so the chunk is assigned anyway: it fails with a reason instead of waiting forever.
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(0, 1), 1)]);
    scenario.join(&mut able);
    able.credit = 0;
    able.seen = 0;
    scenario.receives(able.peer, &able.heartbeat());
    scenario.submit_with(j(2), 1, &in_image);
    // The worker that runs containers has no room yet.
    assert_eq!(scenario.sent(), []);
    able.credit = 1;
    scenario.receives(able.peer, &able.heartbeat());
    assert_eq!(scenario.sent(), [assign_with_body(w(2), 1, j(2), r(0, 1), 1)]);
}

#[test]
fn a_job_waits_an_hour_for_a_missing_worker_that_runs_containers() {
    let in_image = JobSpec { image_input: Some(0), inputs: vec![Input::default()], ..JobSpec::default() };
    let (mut plain, mut able) = (Worker::number(1), Worker::number(2));
    plain.lacks_containers = true;
    let mut scenario = a_load_balancer();
    scenario.join(&mut plain);
    scenario.join(&mut able);
    scenario.pass(ms(60_000), &[&plain]);
    scenario.submit_with(j(1), 1, &in_image);
    scenario.pass(ms(3_500_000), &[&plain]);
    let is_assigned = |sent: &Output| matches!(sent, Output::Assign { job, .. } if *job == j(1));
    assert!(!scenario.sent().iter().any(is_assigned));
    scenario.pass(ms(100_000), &[&plain]);
    assert!(scenario.sent().iter().any(is_assigned));
}

#[test]
fn the_limit_of_running_chunks_applies_to_all_workers_together() {
    let mut scenario = a_load_balancer();
    let (mut one, mut two) = (Worker::number(1), Worker::number(2));
    scenario.join(&mut one);
    scenario.join(&mut two);
    let array = ArraySpec::parse("0-9%3").expect("an array");
    scenario.submit_with(j(1), 10, &JobSpec { array, ..JobSpec::default() });
    let assigned_count = |sent: Vec<Output>| -> u32 {
        sent.iter().map(|sent| if let Output::Assign { range, .. } = sent { range.count } else { 0 }).sum()
    };
    assert_eq!(assigned_count(scenario.sent()), 3);
    (one.seen, two.seen) = (2, 1);
    scenario.receives(one.peer, &one.heartbeat());
    scenario.receives(two.peer, &two.heartbeat());
    assert_eq!(assigned_count(scenario.sent()), 0);
    scenario.end(j(1), r(0, 1), ChunkState::Finished);
    assert_eq!(assigned_count(scenario.sent()), 1);
}

#[test]
fn silent_disconnected_and_draining_workers_get_no_new_chunks() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.pass(ms(3_100), &[]);
    scenario.submit(j(1), 1);
    assert_eq!(scenario.sent(), []);
    scenario.disconnects(one.peer);
    scenario.tick();
    assert_eq!(scenario.sent(), []);
    scenario.receives(one.peer, &one.heartbeat());
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(0, 1), 1)]);
    scenario.submit(j(2), 1);
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 2, j(2), r(0, 1), 1)]);
    scenario.log(&[one.draining()]);
    scenario.sent();
    scenario.submit(j(3), 1);
    assert_eq!(scenario.sent(), []);
}

#[test]
fn the_tail_of_a_queue_is_retracted_for_an_idle_worker() {
    let mut scenario = a_load_balancer();
    let (mut one, mut two) = (Worker::number(1), Worker::number(2));
    one.credit = 10;
    scenario.join(&mut one);
    scenario.submit(j(1), 10);
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(0, 10), 1)]);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 10));
    scenario.register(&mut two);
    two.epoch = 1;
    scenario.receives(two.peer, &two.inventory(&[]));
    // The first worker has eight more chunks than slots; the second has room for four.
    let sent = scenario.sent();
    assert_eq!(sent[sent.len() - 1], Output::Retract { to: w(1), sequence: 2, job: j(1), range: r(6, 4) });
    (one.seen, one.credit) = (2, 4);
    scenario.receives(one.peer, &one.retract_answer(2, j(1), r(6, 4), &[]));
    assert_eq!(scenario.sent(), [assign_with_body(w(2), 1, j(1), r(6, 4), 1)]);
}

#[test]
fn half_of_a_long_queue_is_retracted_for_a_starved_job() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    one.credit = 1_000;
    scenario.join(&mut one);
    scenario.submit(j(1), 1_000);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 1_000));
    scenario.sent();
    scenario.submit(j(2), 1);
    scenario.pass(ms(200), &[&one]);
    assert!(!scenario.sent().iter().any(|sent| matches!(sent, Output::Retract { .. })), "too early");
    scenario.pass(ms(150), &[&one]);
    let retract = scenario.sent().into_iter().find(|sent| matches!(sent, Output::Retract { .. }));
    assert_eq!(retract, Some(Output::Retract { to: w(1), sequence: 2, job: j(1), range: r(500, 500) }));
    (one.seen, one.credit) = (2, 10);
    scenario.receives(one.peer, &one.retract_answer(2, j(1), r(500, 500), &[]));
    assert_eq!(scenario.sent().first(), Some(&assign_with_body(w(1), 3, j(2), r(0, 1), 1)));
}

#[test]
fn chunks_that_a_draining_worker_has_not_started_go_to_others() {
    let mut scenario = a_load_balancer();
    let (mut one, mut two) = (Worker::number(1), Worker::number(2));
    one.credit = 10;
    scenario.join(&mut one);
    scenario.submit(j(1), 3);
    scenario.accept(&mut one, 1, 7, j(1), r(0, 3));
    scenario.sent();
    scenario.log(&[one.draining()]);
    assert_eq!(scenario.sent(), [Output::Retract { to: w(1), sequence: 2, job: j(1), range: r(0, 3) }]);
    // Chunk 0 has started and stays.
    (one.seen, one.credit) = (2, 9);
    scenario.receives(one.peer, &one.retract_answer(2, j(1), r(0, 3), &[running(j(1), r(0, 1), 1)]));
    scenario.register(&mut two);
    two.epoch = 1;
    scenario.receives(two.peer, &two.inventory(&[]));
    assert_eq!(scenario.sent().last(), Some(&assign_with_body(w(2), 1, j(1), r(1, 2), 1)));
}

#[test]
fn chunks_that_wait_on_a_worker_with_a_full_disk_go_to_others() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.submit(j(1), 1);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 1));
    scenario.sent();
    one.is_full = true;
    scenario.receives(one.peer, &one.heartbeat());
    assert_eq!(scenario.sent(), [Output::Retract { to: w(1), sequence: 2, job: j(1), range: r(0, 1) }]);
}

#[test]
fn a_changed_time_limit_reaches_the_workers_that_hold_chunks() {
    let mut scenario = a_load_balancer();
    let (mut one, mut two) = (Worker::number(1), Worker::number(2));
    scenario.join(&mut one);
    scenario.submit(j(1), 2);
    scenario.accept(&mut one, 1, 2, j(1), r(0, 2));
    scenario.join(&mut two);
    scenario.sent();
    let limit = |time_limit_ms| LogEvent::JobChanged {
        job: j(1),
        control: JobControl { time_limit_ms, ..JobControl::default() },
    };
    scenario.log(&[limit(5_000)]);
    assert_eq!(scenario.sent(), [Output::EmptyAssign { to: w(1), sequence: 2, time_limit_ms: 5_000 }]);
    scenario.log(&[limit(0)]);
    assert_eq!(scenario.sent(), [Output::EmptyAssign { to: w(1), sequence: 3, time_limit_ms: u64::MAX }]);
}

#[test]
fn chunks_that_fill_only_the_slots_are_not_retracted() {
    let mut scenario = a_load_balancer();
    let (mut one, mut two) = (Worker::number(1), Worker::number(2));
    scenario.join(&mut one);
    scenario.submit(j(1), 2);
    scenario.accept(&mut one, 1, 2, j(1), r(0, 2));
    scenario.sent();
    scenario.join(&mut two);
    scenario.pass(ms(2_000), &[&one, &two]);
    assert_eq!(scenario.sent(), []);
}

#[test]
fn a_job_with_dependencies_starts_only_released_chunks() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    let after = vec![Dependency { kind: DependencyKind::Each, job: j(9) }];
    scenario.submit_with(j(1), 10, &JobSpec { after, ..JobSpec::default() });
    assert_eq!(scenario.sent(), []);
    scenario.log(&[LogEvent::ChunksReleased { job: j(1), ranges: vec![r(2, 1), r(7, 1)] }]);
    let sent = scenario.sent();
    assert_eq!(sent, [assign_with_body(w(1), 1, j(1), r(2, 1), 1), assign(w(1), 2, j(1), r(7, 1), 1)]);
}

#[test]
fn a_held_job_starts_nothing_and_its_queued_chunks_are_retracted() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.submit(j(1), 10);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 4));
    scenario.receives(one.peer, &one.heartbeat_running(&[running(j(1), r(0, 2), 1)]));
    scenario.sent();
    let change = |control| LogEvent::JobChanged { job: j(1), control };
    scenario.log(&[change(JobControl { is_held: true, ..JobControl::default() })]);
    scenario.pass(ms(101), &[&one]);
    let retracts =
        |sent: &[Output]| sent.iter().any(|sent| matches!(sent, Output::Retract { job, .. } if *job == j(1)));
    assert!(retracts(&scenario.sent()), "queued chunks are taken back");
    one.credit = 9;
    scenario.receives(one.peer, &one.heartbeat());
    let assigns = |sent: &[Output]| sent.iter().any(|sent| matches!(sent, Output::Assign { .. }));
    assert!(!assigns(&scenario.sent()));
    scenario.log(&[change(JobControl { begin_at: WallTime(5), ..JobControl::default() })]);
    assert!(!assigns(&scenario.sent()), "its begin time has not come yet");
    scenario.log(&[change(JobControl::default())]);
    assert!(assigns(&scenario.sent()));
}

/// A worker holds two chunks, and the first fails. `waits` lists the retries that the log then records, each as an
/// attempt number and a delay in milliseconds.
fn after_a_failure(waits: &[(u32, u64)]) -> (Scenario, Worker) {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.submit(j(1), 2);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 2));
    scenario.sent();
    let ranges = || vec![r(0, 1)];
    let freed = LogEvent::HolderFreed { job: j(1), worker: w(1), boot: one.boot, attempt_max: 1, ranges: ranges() };
    let waiting = |&(attempt, wait_ms): &_| LogEvent::ChunksWaiting { job: j(1), attempt, wait_ms, ranges: ranges() };
    scenario.log(&[vec![freed], waits.iter().map(waiting).collect()].concat());
    one.credit = 3;
    scenario.receives(one.peer, &one.heartbeat());
    (scenario, one)
}

fn assigned(sent: Vec<Output>) -> Option<Output> {
    sent.into_iter().find(|sent| matches!(sent, Output::Assign { .. }))
}

#[test]
fn a_failed_chunk_waits_before_it_starts_again() {
    let (mut scenario, one) = after_a_failure(&[(2, 1_000)]);
    scenario.pass(ms(900), &[&one]);
    assert_eq!(assigned(scenario.sent()), None);
    scenario.pass(ms(200), &[&one]);
    assert_eq!(assigned(scenario.sent()), Some(assign(w(1), 2, j(1), r(0, 1), 2)));
}

#[test]
fn a_chunk_retried_by_another_primary_is_assigned_with_the_latest_attempt() {
    // Another primary has already run attempt 2, which failed too, while the delay before that attempt is still running
    // on this load balancer.
    let (mut scenario, _one) = after_a_failure(&[(2, 1_000), (3, 0)]);
    assert_eq!(assigned(scenario.sent()), Some(assign(w(1), 2, j(1), r(0, 1), 3)));
}

#[test]
fn a_placed_job_runs_only_on_its_nodes_even_if_they_serve_another_account() {
    let mut scenario = a_load_balancer();
    let (mut one, mut two) = (Worker::number(1), Worker::number(2));
    (one.credit, two.credit) = (0, 0);
    scenario.join(&mut one);
    scenario.join(&mut two);
    let mut own = two.record();
    own.account = 7;
    scenario.log(&[LogEvent::NodeRegistered { node: own }]);
    scenario.submit(j(1), 4);
    scenario.log(&[LogEvent::JobPlaced { job: j(1), nodes: vec![w(2)], is_exclusive: false }]);
    scenario.submit(j(2), 4);
    (one.credit, two.credit) = (8, 8);
    scenario.receives(one.peer, &one.heartbeat());
    scenario.receives(two.peer, &two.heartbeat());
    assert_eq!(
        scenario.sent(),
        [assign_with_body(w(1), 1, j(2), r(0, 4), 1), assign_with_body(w(2), 1, j(1), r(0, 4), 1)]
    );
}

#[test]
fn an_exclusive_job_has_its_node_to_itself_until_it_ends() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.submit(j(1), 8);
    assert_eq!(scenario.sent(), [assign_with_body(w(1), 1, j(1), r(0, 4), 1)]);
    scenario.accept(&mut one, 1, 4, j(1), r(0, 4));
    scenario.sent();
    scenario.submit(j(2), 1);
    scenario.log(&[LogEvent::JobPlaced { job: j(2), nodes: vec![w(1)], is_exclusive: true }]);
    let sent = scenario.sent();
    // The other job's unstarted chunks are retracted.
    assert!(matches!(sent[..], [.., Output::Retract { job, .. }] if job == j(1)), "{sent:?}");
    // A newly started load balancer gets the exclusive placement from a snapshot.
    let (first, second) = (submit(j(1), 8, &JobSpec::default()), submit(j(2), 1, &JobSpec::default()));
    let placed = LogEvent::JobPlaced { job: j(2), nodes: vec![w(1)], is_exclusive: true };
    let mut scenario = a_load_balancer();
    scenario.join(&mut one);
    scenario.snapshot(&[one.registered(), job_snapshot(&first), job_snapshot(&second), placed]);
    scenario.receives(one.peer, &one.inventory(&[]));
    scenario.pass(ms(2_000), &[&one]);
    let assigned = |sent: &Output| matches!(sent, Output::Assign { job, .. } if *job == j(1));
    assert!(!scenario.sent().iter().any(assigned));
    scenario.end(j(2), r(0, 1), ChunkState::Finished);
    scenario.log(&[LogEvent::JobEnded { job: j(2), state: wire::JobState::Finished, at: WallTime(1) }]);
    assert!(scenario.sent().iter().any(assigned), "others may use the node again");
}

#[test]
fn a_reserved_container_starts_before_other_jobs_and_its_resources_stay_free() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    let service = Service { reservation: 1, workload: 1, port: 31_000, until: WallTime(9), volumes: Vec::new() };
    let reserved = JobSpec { service: Some(service), cpus_milli: 1_500, ..JobSpec::default() };
    scenario.submit_with(j(1), 1, &reserved);
    scenario.log(&[LogEvent::JobPlaced { job: j(1), nodes: vec![w(1)], is_exclusive: false }]);
    scenario.submit_with(j(2), 1, &JobSpec { cpus_milli: 1_000, ..JobSpec::default() });
    scenario.submit_with(j(3), 2, &JobSpec { cpus_milli: 500, ..JobSpec::default() });
    scenario.log(&[LogEvent::ChunksWaiting { job: j(1), attempt: 2, wait_ms: 1_000, ranges: vec![r(0, 1)] }]);
    scenario.join(&mut one);
    assert_eq!(scenario.sent(), [], "the worker has just started, and its container waits after a failure");
    scenario.pass(ms(1_100), &[&one]);
    let assigned = |sent: Vec<Output>| -> Vec<JobId> {
        sent.iter().filter_map(|sent| if let Output::Assign { job, .. } = sent { Some(*job) } else { None }).collect()
    };
    assert_eq!(assigned(scenario.sent()), [j(1), j(3)], "job 2 does not fit beside the container");
    scenario.log(&[LogEvent::JobEnded { job: j(1), state: wire::JobState::Canceled, at: WallTime(1) }]);
    assert_eq!(assigned(scenario.sent()), [j(2)]);
}
