//! A worker reports a reused result with the file of an earlier job. It must not get any other file
//! that way.

use master::core::log;
use master::core::state::{RequestOutcome, State};
use wire::job::{CacheMark, JobCache, JobSpec};
use wire::record::StoredFile;
use wire::result::{Bundle, ChunkResult};
use wire::{Hash, JobId, WallTime};

use crate::scenario::frames::*;

const OTHER: JobId = JobId([3; 16]);

fn is_applied(state: &mut State, request: Vec<u8>) -> bool {
    let entry = log::encode_entry(WallTime(1_000_000), [&request[..]]);
    let outcome = state.apply(state.index + 1, &entry).outcomes.remove(0);
    state.check_invariants();
    assert!(State::decode(&state.encode()).expect("a valid snapshot") == *state);
    matches!(
        outcome,
        RequestOutcome::Accepted { .. } | RequestOutcome::Changed { changed: 1.. }
    )
}

fn cached(job: JobId, earlier: &[JobId]) -> Vec<u8> {
    submit(
        1,
        job,
        &JobSpec {
            cache: Some(JobCache {
                earlier: earlier.to_vec(),
                is_chosen: true,
                ..JobCache::default()
            }),
            ..a_spec(1)
        },
    )
}

fn result(job: JobId, file: StoredFile, is_reused: bool) -> Vec<u8> {
    let bundle = Some(Bundle {
        file: file.file,
        stdout_length: 1,
        ..Bundle::default()
    });
    let result = ChunkResult {
        bundle,
        cache: Some(CacheMark {
            key: Hash([5; 32]),
            is_reused,
        }),
        ..a_result()
    };
    succeeded(W1, job, &[a_run(0, &[result])])
        .file(file)
        .frame()
}

fn reference(content: &[u8]) -> StoredFile {
    StoredFile::reference(a_file(content).file)
}

/// Creates a state in which J1 and OTHER have finished, and J2 is waiting and names J1.
fn three_jobs() -> State {
    let mut state = State::default();
    for (job, content) in [(J1, b"mine"), (OTHER, b"else")] {
        assert!(
            is_applied(&mut state, cached(job, &[]))
                && is_applied(&mut state, result(job, a_file(content), false))
        );
    }
    assert!(is_applied(&mut state, cached(J2, &[J1])));
    state
}

#[test]
fn only_a_file_of_a_named_job_can_be_reused() {
    let mut state = three_jobs();
    for (content, is_reused) in [
        (b"else", true),
        (b"none", true),
        (b"else", false),
        (b"mine", false),
    ] {
        assert!(!is_applied(
            &mut state,
            result(J2, reference(content), is_reused)
        ));
    }
    assert!(is_applied(&mut state, result(J2, reference(b"mine"), true)));
}

#[test]
fn the_earlier_job_is_kept_until_the_new_one_holds_its_file() {
    let mut state = three_jobs();
    assert!(!is_applied(&mut state, forget(1, J1)));
    assert!(
        is_applied(&mut state, result(J2, reference(b"mine"), true))
            && is_applied(&mut state, forget(1, J1))
    );
    assert_eq!(
        state
            .files
            .get(a_file(b"mine").file)
            .map(|file| file.needed_by),
        Some(1)
    );
}
