//! Dispatch: which worker gets which chunks, and how many.

use crate::scenario::*;
use loadbalancer::core::Event;
use wire::credit::JobCredit;
use wire::event::LogEvent;
use wire::job::{
    ChunkLimits, Dependency, Input, JobControl, JobInputs, JobSpec, Service, StartRules,
};
use wire::{ArraySpec, ChunkState, DependencyKind, Instant, JobState, Resources, WallTime};

#[test]
fn the_jobs_body_is_sent_only_with_the_first_assignment() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    assert_eq!(
        balancer.submit(j(1), 10),
        ["w1: assign #1 j1 0+4 attempt 1 with body"]
    );
    assert_eq!(
        balancer.accept(&mut one, 1, 2, j(1), r(0, 4)),
        ["w1: assign #2 j1 4+2 attempt 1"]
    );
}

#[test]
fn assignments_never_exceed_the_credit() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    assert_eq!(
        balancer.submit(j(1), 10),
        ["w1: assign #1 j1 0+4 attempt 1 with body"]
    );
    // The worker reported this credit before it had processed the assignment.
    assert_eq!(balancer.heartbeat(&one), [""; 0]);
    one.seen = 1;
    one.credit = 0;
    assert_eq!(balancer.heartbeat(&one), [""; 0]);
}

#[test]
fn the_worker_with_the_least_capacity_that_fits_goes_first() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    two.credit = 2;
    balancer.join(&mut one);
    balancer.join(&mut two);
    assert_eq!(
        balancer.submit(j(1), 3),
        [
            "w2: assign #1 j1 0+2 attempt 1 with body",
            "w1: assign #1 j1 2+1 attempt 1 with body"
        ]
    );
}

/// A worker whose four CPUs run chunks of job 1 that take 10 ms each.
fn running_short_chunks() -> (Scenario, Worker) {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    balancer.submit(j(1), 1_000);
    let held = Resources {
        cpus_milli: 4_000,
        ..Resources::default()
    };
    one.jobs = vec![JobCredit {
        job: j(1),
        holding: 4,
        held,
        ..JobCredit::default()
    }];
    assert_eq!(
        balancer.accept(&mut one, 1, 0, j(1), r(0, 4)),
        [""; 0],
        "no chunk has been measured"
    );
    (one.jobs[0].chunk_time_us, one.jobs[0].has_succeeded) = (Some(10_000), true);
    (balancer, one)
}

#[test]
fn a_tenth_of_a_second_of_short_chunks_is_prefetched_and_taken_back_after_a_second() {
    let (mut balancer, mut one) = running_short_chunks();
    assert_eq!(
        balancer.heartbeat(&one),
        ["w1: assign #2 j1 4+40 attempt 1 behind 4"]
    );
    one.jobs[0] = JobCredit {
        prefetched: 40,
        queued_at: Some(Instant(0)),
        chunk_time_us: None,
        ..one.jobs[0].clone()
    };
    assert_eq!(balancer.accept(&mut one, 2, 0, j(1), r(4, 40)), [""; 0]);
    assert_eq!(balancer.wait(ms(990)), [""; 0]);
    assert_eq!(balancer.wait(ms(20)), ["w1: retract #3 j1 0+44"]);
}

#[test]
fn a_lost_worker_returns_with_an_unanswered_prefetch_of_an_ended_job() {
    let (mut balancer, one) = running_short_chunks();
    assert_eq!(
        balancer.heartbeat(&one),
        ["w1: assign #2 j1 4+40 attempt 1 behind 4"]
    );
    balancer.end(j(1), r(0, 44), ChunkState::Canceled);
    balancer.log(&[LogEvent::JobEnded {
        job: j(1),
        state: JobState::Canceled,
        at: WallTime(1),
    }]);
    balancer.wait(ms(60_000));

    // The scenario checks that computing the worker's load again gives the same result.
    balancer.heartbeat(&one);
}

#[test]
fn nothing_is_prefetched_while_an_earlier_job_waits() {
    let (mut balancer, one) = running_short_chunks();
    assert_eq!(balancer.submit(j(2), 1), [""; 0]);
    assert_eq!(balancer.heartbeat(&one), [""; 0]);
}

#[test]
fn the_highest_priority_goes_first_and_then_jobs_that_hold_nothing() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    one.credit = 0;
    balancer.join(&mut one);

    assert_eq!(balancer.submit(j(1), 100), [""; 0]);
    assert_eq!(balancer.submit(j(2), 100), [""; 0]);
    assert_eq!(
        balancer.submit_with(
            j(3),
            1,
            &JobSpec {
                start: StartRules {
                    priority: 5,
                    ..StartRules::default()
                },
                ..JobSpec::default()
            }
        ),
        [""; 0]
    );

    one.credit = 2;
    assert_eq!(
        balancer.heartbeat(&one),
        [
            "w1: assign #1 j3 0+1 attempt 1 with body",
            "w1: assign #2 j1 0+1 attempt 1 with body"
        ]
    );

    one.jobs = vec![JobCredit {
        job: j(1),
        holding: 1,
        ..JobCredit::default()
    }];
    one.seen = 2;
    one.credit = 1;
    assert_eq!(
        balancer.heartbeat(&one),
        ["w1: assign #3 j2 0+1 attempt 1 with body"]
    );
}

#[test]
fn only_urgent_jobs_pass_a_job_with_idle_reserved_resources_until_it_is_held() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    one.cpus_milli = 4_000;
    one.credit = 3;
    balancer.join(&mut one);

    let mut wide = JobSpec::default();
    wide.limits.cpus_milli = 4_000;
    assert_eq!(balancer.submit_with(j(1), 1, &wide), [""; 0]);
    assert_eq!(balancer.submit(j(2), 1), [""; 0]);

    let mut important = JobSpec::default();
    important.start.priority = 5;
    assert_eq!(balancer.submit_with(j(3), 1, &important), [""; 0]);

    let mut urgent = JobSpec::default();
    urgent.start.is_urgent = true;
    assert_eq!(
        balancer.submit_with(j(4), 2, &urgent),
        [
            "w1: assign #1 j4 0+1 attempt 1 with body",
            "w1: assign #2 j4 1+1 attempt 1"
        ]
    );

    let control = JobControl {
        is_held: true,
        ..JobControl::default()
    };
    assert_eq!(
        balancer.log(&[LogEvent::JobChanged { job: j(1), control }]),
        ["w1: assign #3 j3 0+1 attempt 1 with body"]
    );
}

#[test]
fn a_chunk_is_assigned_only_to_workers_with_enough_cpus_and_memory() {
    let mut balancer = a_load_balancer();
    let mut small = Worker::number(1);
    let mut large = Worker::number(2);
    small.cpus_milli = 2_000;
    small.credit = 2;
    balancer.join(&mut small);

    assert_eq!(
        balancer.submit_with(
            j(1),
            1,
            &JobSpec {
                limits: ChunkLimits {
                    cpus_milli: 4_000,
                    ..ChunkLimits::default()
                },
                ..JobSpec::default()
            }
        ),
        [""; 0]
    );
    assert_eq!(
        balancer.submit_with(
            j(2),
            1,
            &JobSpec {
                limits: ChunkLimits {
                    memory: Some(1 << 40),
                    ..ChunkLimits::default()
                },
                ..JobSpec::default()
            }
        ),
        [""; 0]
    );

    assert_eq!(
        balancer.join(&mut large),
        [
            "w2: request inventory epoch 1",
            "w2: assign #1 j1 0+1 attempt 1 with body"
        ]
    );
}

#[test]
fn a_job_in_an_image_waits_for_a_worker_that_runs_containers() {
    let inputs = JobInputs {
        image: Some(0),
        files: vec![Input::default()],
        ..JobInputs::default()
    };
    let mut plain = Worker::number(1);
    let mut able = Worker::number(2);
    plain.lacks_containers = true;
    let mut balancer = a_load_balancer();
    balancer.join(&mut plain);
    assert_eq!(
        balancer.submit_with(
            j(1),
            1,
            &JobSpec {
                inputs,
                ..JobSpec::default()
            }
        ),
        [""; 0]
    );
    assert_eq!(
        balancer.join(&mut able),
        [
            "w2: request inventory epoch 1",
            "w2: assign #1 j1 0+1 attempt 1 with body"
        ]
    );
}

#[test]
fn the_limit_of_running_chunks_applies_to_all_workers_together() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    one.credit = 2;
    balancer.join(&mut one);
    balancer.join(&mut two);
    let array = ArraySpec::parse("0-9%3").expect("an array");
    assert_eq!(
        balancer.submit_with(
            j(1),
            10,
            &JobSpec {
                array,
                ..JobSpec::default()
            }
        ),
        [
            "w1: assign #1 j1 0+2 attempt 1 with body",
            "w2: assign #1 j1 2+1 attempt 1 with body"
        ]
    );
    one.seen = 1;
    two.seen = 1;
    assert_eq!(balancer.heartbeat(&one), [""; 0]);
    assert_eq!(balancer.heartbeat(&two), [""; 0]);
    assert_eq!(
        balancer.end(j(1), r(0, 1), ChunkState::Finished),
        ["w1: assign #2 j1 3+1 attempt 1"]
    );
}

#[test]
fn silent_disconnected_and_draining_workers_get_no_new_chunks() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    assert_eq!(balancer.wait(ms(3_100)), [""; 0]);
    assert_eq!(balancer.submit(j(1), 1), [""; 0]);
    assert_eq!(balancer.step(Event::PeerGone { peer: one.peer }), [""; 0]);
    assert_eq!(balancer.tick(), [""; 0]);
    assert_eq!(
        balancer.heartbeat(&one),
        ["w1: assign #1 j1 0+1 attempt 1 with body"]
    );
    assert_eq!(
        balancer.submit(j(2), 1),
        ["w1: assign #2 j2 0+1 attempt 1 with body"]
    );
    balancer.log(&[one.draining()]);
    assert_eq!(balancer.submit(j(3), 1), [""; 0]);
}

#[test]
fn chunks_that_a_draining_worker_has_not_started_go_to_others() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    one.credit = 10;
    balancer.join(&mut one);
    balancer.submit(j(1), 3);
    balancer.accept(&mut one, 1, 7, j(1), r(0, 3));
    assert_eq!(balancer.log(&[one.draining()]), ["w1: retract #2 j1 0+3"]);
    // Chunk 0 has started and stays.
    one.seen = 2;
    one.credit = 9;
    let answer = one.retract_answer(2, &[running(j(1), r(0, 1), 1)]);
    assert_eq!(balancer.receives(one.peer, &answer), [""; 0]);
    assert_eq!(
        balancer.join(&mut two),
        [
            "w2: request inventory epoch 1",
            "w2: assign #1 j1 1+2 attempt 1 with body"
        ]
    );
}

#[test]
fn chunks_that_wait_on_a_full_or_unhealthy_worker_go_to_others() {
    for is_full in [true, false] {
        let mut balancer = a_load_balancer();
        let mut one = Worker::number(1);
        balancer.join(&mut one);
        balancer.submit(j(1), 1);
        balancer.accept(&mut one, 1, 0, j(1), r(0, 1));

        one.is_full = is_full;
        one.is_unhealthy = !is_full;
        assert_eq!(balancer.heartbeat(&one), ["w1: retract #2 j1 0+1"]);
    }
}

#[test]
fn a_changed_time_limit_reaches_the_workers_that_hold_chunks() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    balancer.join(&mut one);
    balancer.submit(j(1), 2);
    balancer.accept(&mut one, 1, 2, j(1), r(0, 2));
    balancer.join(&mut two);
    let limit = |time_limit_ms| LogEvent::JobChanged {
        job: j(1),
        control: JobControl {
            time_limit_ms,
            ..JobControl::default()
        },
    };
    assert_eq!(
        balancer.log(&[limit(Some(5_000))]),
        ["w1: assign #2 nothing, time limit 5000 ms"]
    );
    assert_eq!(
        balancer.log(&[limit(None)]),
        ["w1: assign #3 nothing, no time limit"]
    );
}

#[test]
fn chunks_that_hold_resources_are_not_retracted() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    balancer.join(&mut one);
    balancer.submit(j(1), 2);
    balancer.accept(&mut one, 1, 2, j(1), r(0, 2));
    assert_eq!(balancer.join(&mut two), ["w2: request inventory epoch 1"]);
    assert_eq!(balancer.wait_with(ms(2_000), &[&one, &two]), [""; 0]);
}

#[test]
fn a_job_with_dependencies_starts_only_released_chunks() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);

    let after = vec![Dependency::on(DependencyKind::Each, j(9))];
    assert_eq!(
        balancer.submit_with(
            j(1),
            10,
            &JobSpec {
                start: StartRules {
                    after,
                    ..StartRules::default()
                },
                ..JobSpec::default()
            }
        ),
        [""; 0]
    );

    let released = LogEvent::ChunksReleased {
        job: j(1),
        ranges: vec![r(2, 1), r(7, 1)],
    };
    assert_eq!(
        balancer.log(&[released]),
        [
            "w1: assign #1 j1 2+1 attempt 1 with body",
            "w1: assign #2 j1 7+1 attempt 1"
        ]
    );
}

#[test]
fn a_held_job_starts_nothing_and_its_queued_chunks_are_retracted() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    balancer.submit(j(1), 10);
    balancer.accept(&mut one, 1, 0, j(1), r(0, 4));
    balancer.receives(
        one.peer,
        &one.heartbeat_running(&[running(j(1), r(0, 2), 1)]),
    );

    let change = |control| LogEvent::JobChanged { job: j(1), control };
    let held = change(JobControl {
        is_held: true,
        ..JobControl::default()
    });
    assert_eq!(balancer.log(&[held]), ["w1: retract #2 j1 0+4"]);
    assert_eq!(balancer.wait_with(ms(101), &[&one]), [""; 0]);
    one.credit = 9;
    assert_eq!(balancer.heartbeat(&one), [""; 0]);

    let postponed = change(JobControl {
        begin_at: Some(WallTime(5)),
        ..JobControl::default()
    });
    assert_eq!(
        balancer.log(&[postponed]),
        [""; 0],
        "its begin time has not come yet"
    );

    assert_eq!(
        balancer.log(&[change(JobControl::default())]),
        ["w1: assign #3 j1 4+6 attempt 1"]
    );
}

#[test]
fn a_late_answer_to_a_retract_does_not_start_the_next_attempt() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    balancer.submit(j(1), 1);
    balancer.accept(&mut one, 1, 3, j(1), r(0, 1));

    let hold = |is_held| LogEvent::JobChanged {
        job: j(1),
        control: JobControl {
            is_held,
            ..JobControl::default()
        },
    };
    assert_eq!(balancer.log(&[hold(true)]), ["w1: retract #2 j1 0+1"]);
    one.seen = 2;
    let late = one.retract_answer(2, &[running(j(1), r(0, 1), 1)]);

    let freed = LogEvent::HolderFreed {
        job: j(1),
        worker: w(1),
        boot: one.boot,
        attempt_max: 1,
        ranges: vec![r(0, 1)],
    };
    let waiting = LogEvent::ChunksWaiting {
        job: j(1),
        attempt: 2,
        wait_ms: 0,
        ranges: vec![r(0, 1)],
    };
    assert_eq!(
        balancer.log(&[freed, waiting, hold(false)]),
        ["w1: assign #3 j1 0+1 attempt 2"]
    );

    balancer.receives(one.peer, &late);
    one.seen = 3;
    balancer.heartbeat(&one);
    balancer.wait_with(ms(2_000), &[&one]);
    assert_eq!(balancer.log(&[hold(true)]), ["w1: retract #4 j1 0+1"]);
}

/// A worker holds two chunks, and the first fails. `waits` lists the retries that the log then
/// records, each as an attempt number and a delay in milliseconds. The worker's next heartbeat
/// reports free resources.
fn after_a_failure(waits: &[(u32, u64)]) -> (Scenario, Worker) {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    balancer.submit(j(1), 2);
    balancer.accept(&mut one, 1, 0, j(1), r(0, 2));
    let ranges = || vec![r(0, 1)];
    let freed = LogEvent::HolderFreed {
        job: j(1),
        worker: w(1),
        boot: one.boot,
        attempt_max: 1,
        ranges: ranges(),
    };
    let waiting = |&(attempt, wait_ms): &_| LogEvent::ChunksWaiting {
        job: j(1),
        attempt,
        wait_ms,
        ranges: ranges(),
    };
    assert_eq!(
        balancer.log(&[vec![freed], waits.iter().map(waiting).collect()].concat()),
        [""; 0]
    );
    one.credit = 3;
    (balancer, one)
}

#[test]
fn a_failed_chunk_waits_before_it_starts_again() {
    let (mut balancer, one) = after_a_failure(&[(2, 1_000)]);
    assert_eq!(balancer.heartbeat(&one), [""; 0]);
    assert_eq!(balancer.wait_with(ms(900), &[&one]), [""; 0]);
    assert_eq!(
        balancer.wait_with(ms(200), &[&one]),
        ["w1: assign #2 j1 0+1 attempt 2"]
    );
}

#[test]
fn a_chunk_retried_by_another_primary_is_assigned_with_the_latest_attempt() {
    // Another primary has already run attempt 2, which failed too, while the delay before that
    // attempt is still running on this load balancer.
    let (mut balancer, one) = after_a_failure(&[(2, 1_000), (3, 0)]);
    assert_eq!(balancer.heartbeat(&one), ["w1: assign #2 j1 0+1 attempt 3"]);
}

/// A standby whose only chunk waits a second for attempt 2.
fn a_standby_with_a_delayed_retry(worker: &mut Worker) -> Scenario {
    let mut balancer = a_fresh_load_balancer();
    balancer.snapshot(&[]);
    balancer.grant_other(1);
    balancer.register(worker);

    balancer.submit(j(1), 1);
    balancer.log(&[LogEvent::ChunksWaiting {
        job: j(1),
        attempt: 2,
        wait_ms: 1_000,
        ranges: vec![r(0, 1)],
    }]);
    balancer
}

#[test]
fn a_new_primary_neither_kills_nor_repeats_a_retry_that_its_predecessor_has_started() {
    let mut one = Worker::number(1);
    let mut balancer = a_standby_with_a_delayed_retry(&mut one);

    balancer.grant(2);
    one.epoch = 2;
    let retry = running(j(1), r(0, 1), 2);
    assert_eq!(balancer.inventory(&one, &[retry]), [""; 0]);

    assert_eq!(balancer.wait_with(ms(1_100), &[&one]), [""; 0]);
    assert_eq!(balancer.held(&one, j(1)), [r(0, 1)]);
}

#[test]
fn a_standby_counts_a_delayed_retry_as_held_once_a_worker_has_accepted_it() {
    let mut one = Worker::number(1);
    let mut balancer = a_standby_with_a_delayed_retry(&mut one);

    one.epoch = 1;
    let accepted = one.accepted(j(1), r(0, 1), 2);
    assert_eq!(balancer.receives(one.peer, &accepted), [""; 0]);

    assert_eq!(balancer.held(&one, j(1)), [r(0, 1)]);
}

#[test]
fn a_placed_job_runs_only_on_its_nodes_even_if_they_serve_another_account() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    let mut two = Worker::number(2);
    one.credit = 0;
    two.credit = 0;
    balancer.join(&mut one);
    balancer.join(&mut two);

    let mut own = two.record();
    own.account = "ann".parse().ok();
    assert_eq!(
        balancer.log(&[LogEvent::NodeRegistered { node: own }]),
        [""; 0]
    );

    assert_eq!(balancer.submit(j(1), 4), [""; 0]);
    assert_eq!(
        balancer.log(&[LogEvent::JobPlaced {
            job: j(1),
            nodes: vec![w(2)],
            is_exclusive: false,
            admitted: Vec::new()
        }]),
        [""; 0]
    );
    assert_eq!(balancer.submit(j(2), 4), [""; 0]);

    one.credit = 8;
    two.credit = 8;
    assert_eq!(
        balancer.heartbeat(&one),
        [
            "w1: assign #1 j2 0+1 attempt 1 with body",
            "w1: assign #2 j2 1+3 attempt 1"
        ]
    );
    assert_eq!(
        balancer.heartbeat(&two),
        ["w2: assign #1 j1 0+4 attempt 1 with body"]
    );
}

#[test]
fn an_exclusive_job_has_its_node_to_itself_until_it_ends() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    balancer.join(&mut one);
    assert_eq!(
        balancer.submit(j(1), 8),
        ["w1: assign #1 j1 0+4 attempt 1 with body"]
    );
    balancer.accept(&mut one, 1, 4, j(1), r(0, 4));
    assert_eq!(balancer.submit(j(2), 1), [""; 0]);

    // The other job's unstarted chunks are retracted.
    let placed = || LogEvent::JobPlaced {
        job: j(2),
        nodes: vec![w(1)],
        is_exclusive: true,
        admitted: Vec::new(),
    };
    assert_eq!(balancer.log(&[placed()]), ["w1: retract #3 j1 0+8"]);

    // A newly started load balancer gets the exclusive placement from a snapshot.
    let first = submit(j(1), 8, &JobSpec::default());
    let second = submit(j(2), 1, &JobSpec::default());
    let mut balancer = a_load_balancer();
    balancer.join(&mut one);
    let snapshot = [
        one.registered(),
        job_snapshot(&first),
        job_snapshot(&second),
        placed(),
    ];
    assert!(
        balancer
            .snapshot(&snapshot)
            .contains(&"w1: assign #2 j2 0+1 attempt 1 with body".into())
    );
    assert_eq!(balancer.inventory(&one, &[]), [""; 0]);
    assert_eq!(balancer.accept(&mut one, 2, 4, j(2), r(0, 1)), [""; 0]);
    assert_eq!(balancer.wait_with(ms(2_000), &[&one]), [""; 0]);

    assert_eq!(balancer.end(j(2), r(0, 1), ChunkState::Finished), [""; 0]);
    let ended = LogEvent::JobEnded {
        job: j(2),
        state: JobState::Finished,
        at: WallTime(1),
    };
    assert_eq!(
        balancer.log(&[ended]),
        ["w1: assign #3 j1 0+4 attempt 1 with body"],
        "others may use the node again"
    );
}

#[test]
fn a_reserved_container_starts_before_other_jobs_and_its_resources_stay_free() {
    let mut balancer = a_load_balancer();
    let mut one = Worker::number(1);
    one.cpus_milli = 2_000;
    one.credit = 2;

    let service = Service {
        reservation: 1,
        workload: 1,
        port: 31_000,
        until: WallTime(9),
        volumes: Vec::new(),
        secrets: [].into(),
    };
    let reserved = JobSpec {
        limits: ChunkLimits {
            cpus_milli: 1_500,
            ..ChunkLimits::default()
        },
        ..JobSpec::default()
    };
    balancer.submit_service(j(1), &reserved, service);
    balancer.log(&[LogEvent::JobPlaced {
        job: j(1),
        nodes: vec![w(1)],
        is_exclusive: false,
        admitted: Vec::new(),
    }]);

    balancer.submit_with(
        j(2),
        1,
        &JobSpec {
            limits: ChunkLimits {
                cpus_milli: 1_000,
                ..ChunkLimits::default()
            },
            ..JobSpec::default()
        },
    );
    balancer.submit_with(
        j(3),
        2,
        &JobSpec {
            limits: ChunkLimits {
                cpus_milli: 500,
                ..ChunkLimits::default()
            },
            ..JobSpec::default()
        },
    );

    balancer.log(&[LogEvent::ChunksWaiting {
        job: j(1),
        attempt: 2,
        wait_ms: 1_000,
        ranges: vec![r(0, 1)],
    }]);
    // The worker has just started, and its container waits after a failure.
    // Only one chunk of job 3 fits beside the container.
    assert_eq!(
        balancer.join(&mut one),
        [
            "w1: request inventory epoch 1",
            "w1: assign #1 j3 0+1 attempt 1 with body"
        ]
    );

    let mut lines = balancer.wait_with(ms(1_100), &[&one]);
    lines.retain(|line| !line.contains("#1"));
    assert_eq!(lines, ["w1: assign #2 j1 0+1 attempt 2 with body"]);
}
