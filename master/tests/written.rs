//! A full storage node may drop the contents of results that a transfer has written, and nothing
//! else.

use master::core::entry::Expiry;
use master::core::log;
use master::core::state::State;
use wire::job::{Dependency, JobSpec};
use wire::record::StoredFile;
use wire::result::{Bundle, ChunkResult};
use wire::{DependencyKind, FileClass, FileId, JobId, WallTime};

use crate::scenario::frames::*;

const PUT: JobId = JobId([3; 16]);

fn apply(state: &mut State, request: Vec<u8>) {
    let entry = log::encode_entry(WallTime(1_000_000), [&request[..]]);
    state.apply(state.index + 1, &entry);
    state.check_invariants();
    assert!(State::decode(&state.encode()).expect("a valid snapshot") == *state);
}

fn logs(chunk: u32) -> StoredFile {
    StoredFile {
        class: FileClass::Result,
        ..a_file(format!("logs {chunk}").as_bytes())
    }
}

fn contents(chunk: u32) -> StoredFile {
    StoredFile {
        class: FileClass::Contents,
        ..a_file(format!("contents {chunk}").as_bytes())
    }
}

fn result(chunk: u32) -> Vec<u8> {
    let bundle = Some(Bundle {
        file: logs(chunk).file,
        file_index: 1,
        stdout_length: 1,
        ..Bundle::default()
    });
    let result = ChunkResult {
        bundle,
        ..a_result()
    };
    let batch = succeeded(W1, J1, &[a_run(chunk, &[result])]);
    batch.file(contents(chunk)).file(logs(chunk)).frame()
}

fn finish(state: &mut State, job: JobId, chunk: u32) {
    apply(
        state,
        succeeded(W1, job, &[a_run(chunk, &[a_result()])]).frame(),
    );
}

/// Creates a state in which two of the three chunks of J1 have finished, and PUT has written
/// nothing yet.
fn a_job_and_its_put() -> State {
    let mut put = JobSpec {
        array: a_spec(3).array,
        ..JobSpec::of_command([":transfer", "put"])
    };
    put.start.after = vec![Dependency::on(DependencyKind::Each, J1)];
    put.inputs.uses = vec![J1];

    let mut state = State::default();
    for request in [
        submit(1, J1, &a_spec(3)),
        submit(1, PUT, &put),
        result(0),
        result(1),
    ] {
        apply(&mut state, request);
    }
    state
}

/// The chunks that still have their contents after storage was full.
fn kept_when_full(state: &mut State) -> Vec<u32> {
    let expiry = Expiry {
        drops_written: true,
        ..Expiry::default()
    };
    apply(state, expiry.frame());

    let exists = |file: FileId| state.files.get(file).is_some();
    assert!(exists(logs(0).file) && exists(logs(1).file));
    Vec::from_iter((0..3).filter(|chunk| exists(contents(*chunk).file)))
}

#[test]
fn contents_are_dropped_once_they_are_written_and_logs_stay() {
    let mut state = a_job_and_its_put();
    assert_eq!(kept_when_full(&mut state), [0, 1]);

    finish(&mut state, PUT, 1);
    assert_eq!(kept_when_full(&mut state), [0]);

    finish(&mut state, PUT, 0);
    apply(&mut state, result(2));
    assert_eq!(kept_when_full(&mut state), [2]);
}

#[test]
fn contents_stay_while_an_unfinished_job_uses_them() {
    let mut state = a_job_and_its_put();
    let mut reader = a_spec(1);
    reader.inputs.uses = vec![J1];
    apply(&mut state, submit(1, J2, &reader));
    finish(&mut state, PUT, 0);
    assert_eq!(kept_when_full(&mut state), [0, 1]);

    finish(&mut state, J2, 0);
    assert_eq!(kept_when_full(&mut state), [1]);
}

#[test]
fn a_canceled_put_drops_nothing_that_it_has_not_written() {
    let mut state = a_job_and_its_put();
    apply(&mut state, cancel(2, PUT, 0, 3));
    assert_eq!(kept_when_full(&mut state), [0, 1]);
}
