//! The outputs of running programs are saved, so that they survive the loss of the worker.

use crate::scenario::{self, MASTER, MASTER2, a_bundle, a_file, a_worker, job};
use wire::result::Bundle;
use wire::{Duration, ErrorCode, FileId, FixedPart, NodeId, SaveChunk, WallTime};
use worker::core::{Disturbance, Event, LeftRun, Parcel, RunEnd};

const J1: u8 = 1;
const SECOND: Duration = Duration::from_secs(1);

fn stored(worker: &mut scenario::Scenario, save: u64) -> Vec<String> {
    let parcels = [Parcel {
        run: save,
        bundle: Some(a_bundle(0)),
        is_refused: false,
    }];
    worker.step(Event::Uploaded {
        references: &[],
        contents: None,
        file: Some(&a_file()),
        parcels: &parcels,
    })
}

/// Advances the time with a leader heartbeat every second, and returns all actions except
/// heartbeats.
fn wait(worker: &mut scenario::Scenario, duration: Duration) -> Vec<String> {
    let mut done = Vec::new();
    for _ in 0..duration.as_micros() / SECOND.as_micros() {
        done.extend(worker.wait_quietly(SECOND));
        done.extend(worker.leads(MASTER, 1));
    }
    done
}

#[test]
fn outputs_are_saved_periodically_until_the_program_ends() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    assert_eq!(wait(&mut worker, 29 * SECOND), [""; 0]);
    assert_eq!(wait(&mut worker, SECOND), ["save j1.0 as 2"]);
    assert_eq!(wait(&mut worker, 60 * SECOND), [""; 0], "one at a time");
    assert_eq!(
        stored(&mut worker, 2),
        ["master: batch 1 j1 attempt 1: 0+1 worker_lost with 1 files"]
    );
    assert_eq!(worker.confirm(1, 5), ["release run 2"]);
    // That save took 60 s, so the pause before the next one is much longer than usual.
    assert_eq!(wait(&mut worker, 590 * SECOND), [""; 0]);
    assert_eq!(wait(&mut worker, 20 * SECOND), ["save j1.0 as 3"]);
    assert_eq!(
        worker.exits(job(J1), 0, RunEnd::Code(0)),
        ["release run 3", "collect 0 Everything"]
    );
    assert_eq!(
        stored(&mut worker, 3),
        [""; 0],
        "the save is not reported, because the final result follows"
    );
}

#[test]
fn a_save_is_repeated_until_it_is_confirmed() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    wait(&mut worker, 30 * SECOND);
    stored(&mut worker, 2);
    let report = "batch 1 j1 attempt 1: 0+1 worker_lost with 1 files";
    assert_eq!(
        wait(&mut worker, 3 * SECOND),
        vec![format!("master: {report}"); 2]
    );
    worker.leads(MASTER2, 2);
    assert_eq!(worker.wait_quietly(SECOND), [format!("master2: {report}")]);
    assert_eq!(
        worker.master_refuses(1, ErrorCode::UnknownJob),
        ["release run 2"]
    );
}

fn requests_save(worker: &mut scenario::Scenario, ticket: u64) -> Vec<String> {
    let request = SaveChunk {
        job_uuid: job(J1),
        attempt: 1,
        ticket,
        ..SaveChunk::DEFAULT
    };
    worker.receives(MASTER, request.frame(NodeId([9; 16]), b""))
}

#[test]
fn a_client_waits_for_a_save_with_files_that_began_after_its_request() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    assert_eq!(wait(&mut worker, 30 * SECOND), ["save j1.0 as 2"]);

    let pending = ["master: saved 3: ended false, stored false"];
    assert_eq!(requests_save(&mut worker, 0), pending);
    assert_eq!(wait(&mut worker, SECOND), [""; 0], "one at a time");
    stored(&mut worker, 2);
    worker.confirm(1, 5);

    assert_eq!(requests_save(&mut worker, 3), pending);
    assert_eq!(wait(&mut worker, SECOND), ["save j1.0 as 3 with files"]);
    stored(&mut worker, 3);
    assert_eq!(requests_save(&mut worker, 3), pending, "not confirmed");
    worker.confirm(2, 6);

    assert_eq!(
        requests_save(&mut worker, 3),
        ["master: saved 3: ended true, stored true"]
    );
    assert_eq!(wait(&mut worker, 31 * SECOND), ["save j1.0 as 4"]);
}

#[test]
fn a_requested_save_that_has_only_streams_counts_as_failed() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    requests_save(&mut worker, 0);
    assert_eq!(wait(&mut worker, SECOND), ["save j1.0 as 2 with files"]);

    worker.step(Event::FilesNotSaved { slot: 0, save: 2 });
    stored(&mut worker, 2);
    worker.confirm(1, 5);

    assert_eq!(
        requests_save(&mut worker, 2),
        ["master: saved 2: ended true, stored false"]
    );
}

#[test]
fn a_save_without_new_output_is_dropped() {
    let mut worker = a_worker().build();
    worker.assign(1, job(J1), 0, 1);
    wait(&mut worker, 30 * SECOND);
    let parcels = [Parcel {
        run: 2,
        bundle: None,
        is_refused: false,
    }];
    assert_eq!(
        worker.step(Event::Uploaded {
            references: &[],
            contents: None,
            file: None,
            parcels: &parcels
        }),
        ["release run 2"]
    );
    assert_eq!(wait(&mut worker, 30 * SECOND), ["save j1.0 as 3"]);
}

#[test]
fn runs_left_by_an_earlier_process_are_reported() {
    let (started_at, found_at) = (WallTime(1), WallTime(2));
    let left = LeftRun {
        job: job(J1),
        chunk: 4,
        attempt: 3,
        started_at,
        found_at,
    };
    let mut worker = a_worker().with_left(left).build();
    let report = "master: batch 1 j1 attempt 3: 4+1 worker_lost with 1 files";
    assert_eq!(stored(&mut worker, 1), [report]);
    assert_eq!(
        worker.master_refuses(1, ErrorCode::ReceiptInvalid),
        ["upload run 1"]
    );
    assert_eq!(
        stored(&mut worker, 1),
        [report.replace("batch 1", "batch 2")]
    );
    assert_eq!(worker.confirm(2, 5), ["release run 1"]);
}

/// Starts a job with a checkpoint every 10 s, and waits until its first save has begun.
fn with_a_checkpoint_under_way() -> scenario::Scenario {
    let mut worker = a_worker().build();
    worker.spec.outputs.checkpoint_ms = Some(10_000);
    worker.assign(1, job(J1), 0, 1);
    assert_eq!(
        wait(&mut worker, 10 * SECOND),
        ["save j1.0 as 2 with files"]
    );
    worker
}

/// Reports that save 2 is stored as a checkpoint that refers to one earlier file.
fn checkpoint_stored(worker: &mut scenario::Scenario) -> Vec<String> {
    let bundle = Bundle {
        is_checkpoint: true,
        ..a_bundle(0)
    };
    worker.step(Event::Uploaded {
        file: Some(&a_file()),
        contents: None,
        references: &[FileId([3; 16])],
        parcels: &[Parcel {
            run: 2,
            bundle: Some(bundle),
            is_refused: false,
        }],
    })
}

#[test]
fn no_save_refers_to_a_checkpoint_that_the_masters_have_refused() {
    let mut worker = with_a_checkpoint_under_way();
    assert_eq!(
        checkpoint_stored(&mut worker),
        ["master: batch 1 j1 attempt 1: 0+1 worker_lost with 2 files"]
    );
    assert_eq!(
        worker.master_refuses(1, ErrorCode::ReceiptInvalid),
        ["forget the save of slot 0", "release run 2"]
    );
    assert_eq!(
        worker.exits(job(J1), 0, RunEnd::Code(1)),
        ["collect 0 Checkpoint"]
    );
}

#[test]
fn the_files_of_a_run_that_could_not_read_an_input_are_no_checkpoint() {
    let mut worker = with_a_checkpoint_under_way();
    let by = Disturbance::InputMissing;
    worker.step(Event::Disturbed { run: 1, by });

    assert_eq!(checkpoint_stored(&mut worker), ["release run 2"]);
    assert_eq!(
        worker.exits(job(J1), 0, RunEnd::Code(1)),
        ["collect 0 PartialOutputs"]
    );
}
