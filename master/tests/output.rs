//! Reading the output of running chunks through the leader.

use crate::scenario::frames::*;
use crate::scenario::*;
use wire::{Duration, FixedPart, JobId, OutputRead, PeerId, ReadOutput, RequeueChunk, Role};

fn read(request: u64, job: JobId, chunk: u32, offset: u64) -> Vec<u8> {
    let (request, chunk, offset) = (request, chunk, offset);
    // Any attempt will do: the leader replaces it with the current one.
    let attempt = 9;
    ReadOutput {
        request,
        job_uuid: job,
        chunk,
        attempt,
        stream: 1,
        offset,
        ..ReadOutput::DEFAULT
    }
    .frame(CLIENT, b"")
}

fn wrote(request: u64, bytes: &[u8]) -> Vec<u8> {
    OutputRead {
        request,
        attempt: 1,
        ..OutputRead::DEFAULT
    }
    .frame(W1, bytes)
}

/// Creates a master on which chunks 0 and 1 run on W1, which is connected, and chunk 2 runs on W2,
/// which is not.
fn a_busy_master() -> Scenario {
    let mut master = a_master().build();
    master.makes_primary(1);
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.receives(W1_PEER, heartbeat(W1, boot(1)));
    master.receives(CLIENT_PEER, submit(1, J1, &a_spec(3)));
    master.runs_all(&[(J1, 0, 2, W1), (J1, 2, 1, W2)]);
    master.step(master::core::Event::PeerGone { peer: W2_PEER });
    master
}

#[test]
fn reads_are_forwarded_to_the_worker_and_answers_to_the_client() {
    let mut master = a_busy_master();
    assert_eq!(
        master.receives(CLIENT_PEER, read(7, J1, 1, 40)),
        ["3: read #1 chunk 1 attempt 1 at 40"]
    );
    // Only the worker that was asked can answer, and only once.
    assert_eq!(master.receives(W2_PEER, wrote(1, b"forged")), [""; 0]);
    assert_eq!(
        master.receives(W1_PEER, wrote(1, b"line")),
        ["1: output #7 attempt 1 'line'"]
    );
    assert_eq!(master.receives(W1_PEER, wrote(1, b"line")), [""; 0]);
    let huge = format!("3: read #2 chunk 1 attempt 1 at {}", u64::MAX);
    assert_eq!(
        master.receives(CLIENT_PEER, read(8, J1, 1, u64::MAX)),
        [huge]
    );
}

#[test]
fn a_requeue_is_forwarded_only_for_the_attempt_that_it_names() {
    let mut master = a_busy_master();
    let requeue = |attempt| {
        RequeueChunk {
            request: 7,
            job_uuid: J1,
            chunk: 1,
            attempt,
            ..RequeueChunk::DEFAULT
        }
        .frame(CLIENT, b"")
    };
    assert_eq!(
        master.receives(CLIENT_PEER, requeue(2)),
        ["1: requeued #7 false"]
    );
    assert_eq!(
        master.receives(CLIENT_PEER, requeue(1)),
        ["3: requeue #1 chunk 1 attempt 1"]
    );
}

#[test]
fn the_leader_answers_reads_that_it_cannot_forward() {
    let mut master = a_busy_master();
    let nothing = ["1: output #7 attempt 0 ''"];
    assert_eq!(
        master.receives(CLIENT_PEER, read(7, J1, 2, 0)),
        nothing,
        "its worker is not connected"
    );
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[a_result()])]).frame(),
    );
    assert_eq!(
        master.receives(CLIENT_PEER, read(7, J1, 0, 0)),
        nothing,
        "the chunk has ended"
    );
    master.step(master::core::Event::PeerGone { peer: W1_PEER });
    assert_eq!(
        master.receives(CLIENT_PEER, read(7, J1, 1, 0)),
        nothing,
        "its worker has disconnected"
    );
    let unknown = master.receives(CLIENT_PEER, read(7, J2, 0, 0));
    assert_eq!(unknown, [format!("1: error unknown_job #7: no job {J2}")]);
    let unknown = master.receives(CLIENT_PEER, read(7, J1, 3, 0));
    assert_eq!(
        unknown,
        ["1: error invalid_request #7: job 1 has 3 chunks, but no chunk 3"]
    );
}

#[test]
fn a_read_times_out_if_the_worker_is_silent() {
    let mut master = a_busy_master();
    master.receives(CLIENT_PEER, read(7, J1, 1, 0));
    assert_eq!(master.wait(Duration::from_millis(700)), [""; 0]);
    assert_eq!(
        master.wait(Duration::from_millis(200)),
        ["1: error not_ready #7: worker worker-11 does not answer"]
    );
    assert_eq!(master.receives(W1_PEER, wrote(1, b"late")), [""; 0]);
}

#[test]
fn the_number_of_waiting_reads_is_limited() {
    let mut master = a_busy_master();
    for request in 1..=256 {
        assert_eq!(
            master
                .receives(PeerId(100 + request), read(request, J1, 1, 0))
                .len(),
            1
        );
    }
    let refused = master.receives(CLIENT_PEER, read(7, J1, 1, 0));
    assert_eq!(
        refused,
        ["1: error busy #7: too many requests for output are waiting for workers"]
    );
    master.receives(W1_PEER, wrote(1, b""));
    assert_eq!(
        master.receives(CLIENT_PEER, read(7, J1, 1, 0)),
        ["3: read #257 chunk 1 attempt 1 at 0"]
    );
}
