//! Graphs: jobs that are accepted together or not at all.

use master::core::entry::LogRequest;
use master::core::log;
use master::core::state::{RequestOutcome, State};
use wire::event::LogEvent;
use wire::job::{ChunkLimits, Dependency, JobInputs, JobSpec, RetryPolicy, StartRules};
use wire::record::ChunkCounts;
use wire::{DependencyKind, JobId, JobState, Role, WallTime};

use crate::scenario::messages::*;

const GRAPH: JobId = JobId([0xD0; 16]);

fn after(kind: DependencyKind, job: JobId) -> JobSpec {
    JobSpec {
        start: StartRules {
            after: vec![Dependency::on(kind, job)],
            ..a_spec(1).start
        },
        ..a_spec(1)
    }
}

/// Applies one request, and returns its outcome and the number of its events.
fn apply(state: &mut State, frame: &[u8]) -> (RequestOutcome, usize) {
    let entry = log::encode_entry(WallTime((state.index + 1) * 1_000), [frame]);
    let applied = state.apply(state.index + 1, &entry);
    let outcome = applied.outcomes[0].clone();
    let events = applied.events.len();
    state.check_invariants();
    assert_eq!(State::decode(&state.encode()).as_ref(), Ok(&*state));
    (outcome, events)
}

fn accepted(number: u64, index: u64) -> RequestOutcome {
    RequestOutcome::Accepted {
        job: GRAPH,
        number,
        index,
    }
}

#[test]
fn the_jobs_of_a_graph_get_the_numbers_after_its_own() {
    let mut state = State::default();
    apply(&mut state, &submit(1, J2, &a_spec(1)));
    let (first, last) = (JobId([0xD1; 16]), JobId([0xD2; 16]));
    let jobs = [
        (first, after(DependencyKind::Any, J2)),
        (last, after(DependencyKind::Ok, first)),
    ];
    let frame = submit_graph(1, GRAPH, b"g", &jobs);
    let entry = log::encode_entry(WallTime(2_000), [&frame[..]]);
    let applied = state.apply(2, &entry);
    assert_eq!(applied.outcomes, [accepted(2, 2)]);
    assert!(
        matches!(
            applied.events[..],
            [LogEvent::GraphAccepted { number: 2, .. }]
        ),
        "{:?}",
        applied.events
    );
    assert_eq!(
        (state.jobs[&first].number, state.jobs[&last].number),
        (3, 4)
    );
    // A repeated submit is recognized even though its request number differs.
    assert_eq!(
        apply(&mut state, &submit_graph(9, GRAPH, b"g", &jobs)),
        (accepted(2, 2), 0)
    );
    let other = apply(&mut state, &submit_graph(9, GRAPH, b"h", &jobs)).0;
    assert!(
        matches!(other, RequestOutcome::ExistsDifferent { .. }),
        "{other:?}"
    );
    let as_job = apply(&mut state, &submit(1, GRAPH, &a_spec(1))).0;
    assert!(
        matches!(as_job, RequestOutcome::ExistsDifferent { .. }),
        "{as_job:?}"
    );
}

#[test]
fn a_graph_with_one_invalid_job_is_refused() {
    let mut state = State::default();
    let (first, last) = (JobId([0xD1; 16]), JobId([0xD2; 16]));
    let unlike = JobSpec {
        start: StartRules {
            after: after(DependencyKind::Each, first).start.after,
            ..a_spec(3).start
        },
        ..a_spec(3)
    };
    let mut with_ids = a_spec(2);
    with_ids.command.chunk_environment = [(b"ID".to_vec(), b"{zg.chunk_id}".to_vec())].into();
    let wrong = [
        vec![(first, with_ids), (last, a_spec(1))],
        vec![(first, a_spec(1)), (last, after(DependencyKind::Ok, J1))],
        // A job can depend only on earlier jobs, so there are no cycles.
        vec![(first, after(DependencyKind::Ok, last)), (last, a_spec(1))],
        vec![(first, a_spec(1)), (last, unlike)],
        vec![(first, a_spec(1)), (first, a_spec(1))],
        vec![
            (first, a_spec(1)),
            (
                last,
                JobSpec {
                    inputs: JobInputs {
                        uses: vec![J1],
                        ..a_spec(1).inputs
                    },
                    ..a_spec(1)
                },
            ),
        ],
    ];
    for jobs in &wrong {
        let (outcome, events) = apply(&mut state, &submit_graph(1, GRAPH, b"", jobs));
        assert!(
            !matches!(outcome, RequestOutcome::Accepted { .. }),
            "{outcome:?}"
        );
        assert_eq!((events, state.jobs.len(), state.last_job_number), (0, 0, 0));
    }
    let invalid = submit_graph(
        1,
        GRAPH,
        b"",
        &[(first, a_spec(1)), (last, JobSpec::default())],
    );
    let error = LogRequest::decode(&invalid)
        .expect_err("a job without a command")
        .to_string();
    assert!(error.contains("job 2 of the graph"), "{error}");
}

#[test]
fn a_graph_has_finished_if_only_unneeded_jobs_did_not_run() {
    let mut state = State::default();
    let [main, cleanup, report] = [1, 2, 3].map(|number| JobId([0xD0 + number; 16]));
    let jobs = [
        (main, a_spec(1)),
        (cleanup, after(DependencyKind::Fail, main)),
        (report, after(DependencyKind::Ok, cleanup)),
    ];
    apply(&mut state, &submit_graph(1, GRAPH, b"", &jobs));
    apply(
        &mut state,
        &succeeded(W1, main, &[a_run(0, &[a_result()])]).frame(),
    );
    let counts = |state: &State| state.graph_counts(&state.graphs[&GRAPH], |job| job.counts());
    let (all, needed) = counts(&state);
    assert_eq!(
        all,
        ChunkCounts {
            finished: 1,
            aborted: 2,
            ..ChunkCounts::default()
        }
    );
    assert_eq!(needed.job_state(), JobState::Finished);
}

#[test]
fn a_graph_is_deleted_with_its_last_job() {
    let mut state = State::default();
    let (first, last) = (JobId([0xD1; 16]), JobId([0xD2; 16]));
    let frame = submit_graph(1, GRAPH, b"", &[(first, a_spec(1)), (last, a_spec(1))]);
    apply(&mut state, &frame);
    for job in [first, last] {
        assert!(state.graphs.contains_key(&GRAPH));
        apply(&mut state, &cancel(1, job, 0, 1));
        apply(&mut state, &forget(1, job));
    }
    assert!(state.graphs.is_empty() && state.jobs_by_number.is_empty());
    assert!(
        matches!(apply(&mut state, &frame).0, RequestOutcome::Refused(_)),
        "it is not submitted again"
    );
}

#[test]
fn chunks_that_run_out_of_memory_are_retried_with_more() {
    let mut state = State::default();
    let worker = a_node(W1, Role::Worker, 1);
    let memory = worker.memory;
    let asked = memory / 3;
    apply(&mut state, &hello(1, &worker));
    apply(
        &mut state,
        &submit(
            1,
            J1,
            &JobSpec {
                limits: ChunkLimits {
                    memory: Some(asked),
                    ..a_spec(4).limits
                },
                retry: RetryPolicy {
                    count: 9,
                    ..a_spec(4).retry
                },
                ..a_spec(4)
            },
        ),
    );
    let oom = wire::result::ChunkResult {
        cause: wire::Cause::Oom,
        exit_code: None,
        signal: Some(9),
        ..a_result()
    };
    let given = |state: &State| state.jobs[&J1].control.memory.expect("the job has a limit");
    // The memory is doubled only once if several chunks fail on the same attempt.
    for chunk in 0..2 {
        apply(
            &mut state,
            &failed(W1, J1, 1, &[a_run(chunk, &[oom])]).frame(),
        );
        assert_eq!(given(&state), asked * 2);
    }
    // A second doubling would exceed the largest worker, so the job gets all memory of that worker.
    apply(&mut state, &failed(W1, J1, 2, &[a_run(0, &[oom])]).frame());
    assert_eq!(given(&state), memory);
    apply(
        &mut state,
        &failed(W1, J1, 1, &[a_run(3, &[exit(1)])]).frame(),
    );
    assert_eq!(given(&state), memory);
}
