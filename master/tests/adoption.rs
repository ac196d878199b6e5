//! A job adopts the results of an earlier one. The client supplies the records, and gains nothing
//! by lying.

use content::segment::Segment;
use master::core::log;
use master::core::state::{RequestOutcome, State};
use wire::job::{AwaitedRange, JobStudy};
use wire::result::{Bundle, ChunkResult};
use wire::{AdoptResults, ChunkState, FixedPart, WallTime};

use crate::scenario::frames::*;

fn apply(state: &mut State, request: Vec<u8>) -> RequestOutcome {
    let entry = log::encode_entry(WallTime(1_000_000), [&request[..]]);
    let outcome = state.apply(state.index + 1, &entry).outcomes.remove(0);
    state.check_invariants();
    assert!(State::decode(&state.encode()).expect("a valid snapshot") == *state);
    outcome
}

fn result_in(content: &[u8]) -> ChunkResult {
    ChunkResult {
        bundle: Some(Bundle {
            file: a_file(content).file,
            stdout_length: 1,
            ..Bundle::default()
        }),
        ..a_result()
    }
}

/// Creates a state in which chunk 0 of J1 has finished, chunk 1 was canceled, and J2 has `count`
/// chunks.
fn two_jobs(count: u32) -> State {
    let mut state = State::default();
    apply(&mut state, submit(1, J1, &a_spec(2)));
    apply(
        &mut state,
        succeeded(W1, J1, &[a_run(0, &[result_in(b"own")])])
            .file(a_file(b"own"))
            .frame(),
    );
    apply(&mut state, cancel(2, J1, 0, u32::MAX));
    apply(&mut state, record_file(3, &a_file(b"foreign")));
    apply(&mut state, submit(4, J2, &a_spec(count)));
    state
}

fn adopt(chunk: u32, content: &[u8]) -> Vec<u8> {
    let body = Segment {
        job: J1,
        records: vec![a_finished_chunk(chunk, result_in(content))],
    }
    .encode();
    AdoptResults {
        request: 5,
        job_uuid: J2,
        ..AdoptResults::DEFAULT
    }
    .frame(CLIENT, &body)
}

#[test]
fn a_result_is_adopted_once_and_outlives_the_earlier_job() {
    let mut state = two_jobs(2);
    for changed in [1, 0] {
        assert_eq!(
            apply(&mut state, adopt(0, b"own")),
            RequestOutcome::Changed { changed }
        );
    }
    apply(&mut state, forget(6, J1));
    let job = &state.jobs[&J2];
    assert_eq!(
        (job.ended_state(0), job.ended_state(1)),
        (Some(ChunkState::Finished), None)
    );
    assert!(job.references().contains(&a_file(b"own").file));
}

#[test]
fn a_result_that_the_earlier_job_does_not_have_is_refused() {
    let mut state = two_jobs(2);
    let outcome = apply(&mut state, adopt(0, b"foreign"));

    assert!(
        format!("{outcome:?}").contains("cannot adopt"),
        "{outcome:?}"
    );
    assert_eq!(state.jobs[&J2].counts().finished, 0);
}

#[test]
fn a_result_may_get_any_index_that_the_new_job_has() {
    let mut state = two_jobs(3);
    for (chunk, changed) in [(7, 0), (2, 1)] {
        let outcome = apply(&mut state, adopt(chunk, b"own"));
        assert_eq!(outcome, RequestOutcome::Changed { changed });
    }
    assert_eq!(state.jobs[&J2].ended_state(2), Some(ChunkState::Finished));
}

/// Creates a state in which J1 has three open chunks. Chunks 2 and 3 of J2 await its chunks 0 and 1.
fn awaiting_jobs() -> State {
    let awaited = AwaitedRange {
        earlier: 0,
        first: 2,
        count: 2,
    };
    let mut spec = a_spec(4);
    spec.study = Some(JobStudy {
        earlier: vec![J1],
        awaited: [(J1, vec![awaited])].into(),
        ..JobStudy::default()
    });

    let mut state = State::default();
    apply(&mut state, submit(1, J1, &a_spec(3)));
    apply(&mut state, submit(2, J2, &spec));
    state
}

#[test]
fn an_awaited_chunk_takes_the_result_of_its_row_and_runs_if_there_is_none() {
    let mut state = awaiting_jobs();
    let blocked = |state: &State| Vec::from_iter(state.jobs[&J2].blocked().iter());
    assert_eq!(blocked(&state), [2, 3]);

    let run = a_run(1, &[result_in(b"own")]);
    apply(
        &mut state,
        succeeded(W1, J1, &[run]).file(a_file(b"own")).frame(),
    );
    assert_eq!(blocked(&state), [2]);
    apply(&mut state, cancel(3, J1, 0, u32::MAX));
    apply(&mut state, forget(4, J1));

    let job = &state.jobs[&J2];
    assert!(blocked(&state).is_empty());
    assert_eq!(Vec::from_iter(job.open.iter()), [0, 1, 2]);
    assert_eq!(Vec::from_iter(job.origins[&1].chunks.iter()), [3]);
    assert!(job.references().contains(&a_file(b"own").file));
}

#[test]
fn a_job_cannot_await_chunks_that_do_not_exist() {
    for (earlier, first) in [(3, 0), (0, 1), (u32::MAX, 0)] {
        let mut spec = a_spec(1);
        let awaited = AwaitedRange {
            earlier,
            first,
            count: 1,
        };
        spec.study = Some(JobStudy {
            awaited: [(J1, vec![awaited])].into(),
            ..JobStudy::default()
        });

        let mut state = State::default();
        apply(&mut state, submit(1, J1, &a_spec(3)));
        apply(&mut state, submit(2, J2, &spec));
        assert!(!state.jobs.contains_key(&J2), "{awaited:?}");
    }
}
