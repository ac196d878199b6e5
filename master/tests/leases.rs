//! A leased chunk has one holder, whatever the order in which requests reach the log.

use master::core::entry::{Abandon, LeaseList};
use wire::query::{GetJob, ListChunks, ListNodes, Paging};
use wire::record::{ChunkItem, holding, records_bytes};
use wire::{ChunkRange, ChunkState, FixedPart, JobState, LeaseRequest, NodeId, Role};

use crate::apply::Replica;
use crate::scenario::frames::*;
use crate::scenario::*;

const WAIT_MS: u64 = 300_000;

/// A job of one leased chunk, which `W1` has asked for in its request 1.
fn a_held_chunk() -> Replica {
    let mut spec = a_spec(1);
    spec.retry.crash_limit = 1;

    let mut replica = Replica::default();
    replica.apply(&[
        hello(1, &a_node(W1, Role::Worker, 1)),
        hello(1, &a_node(W2, Role::Worker, 1)),
        submit(1, J1, &spec),
        asks(W1, 1),
    ]);
    assert_eq!(holder(&replica), Some(W1));
    replica
}

fn request(worker: NodeId, number: u64, items: &[ChunkItem]) -> Vec<u8> {
    let list = LeaseList {
        members: Vec::new(),
        worker,
        boot: boot(1),
        number,
        items,
        wait_ms: WAIT_MS,
    };
    list.frame()
}

fn asks(worker: NodeId, number: u64) -> Vec<u8> {
    let item = ChunkItem::new(J1, ChunkRange::one(0), 1, holding::QUEUED);
    request(worker, number, &[item])
}

fn holder(replica: &Replica) -> Option<NodeId> {
    let holder = replica.state.jobs[&J1].holders.get(&0)?;
    Some(holder.of.worker)
}

#[test]
fn another_worker_can_neither_take_nor_end_a_held_chunk() {
    let mut replica = a_held_chunk();

    replica.apply(&[
        asks(W2, 1),
        request(W2, 2, &[]),
        failed(W2, J1, 1, &[a_run(0, &[exit(1)])]).frame(),
        succeeded(W2, J1, &[a_run(0, &[a_result()])]).frame(),
    ]);

    assert_eq!(holder(&replica), Some(W1));
    assert_eq!(replica.state.jobs[&J1].ended_state(0), None);
}

#[test]
fn a_release_without_a_result_ends_the_attempt() {
    let mut replica = a_held_chunk();

    replica.apply(&[request(W1, 2, &[]), asks(W2, 1), asks(W1, 1)]);

    assert_eq!(holder(&replica), None);
    assert_eq!(replica.state.jobs[&J1].tries.of(0).attempt, 2);
}

#[test]
fn a_delayed_request_does_not_release_a_chunk_that_a_later_one_has_asked_for() {
    let mut replica = a_held_chunk();

    replica.apply(&[cancel(2, J1, 0, 1), asks(W1, 3), request(W1, 2, &[])]);
    assert_eq!(replica.state.jobs[&J1].counts().stopping, 1);
    assert!(replica.state.jobs[&J1].is_live());

    replica.apply(&[request(W1, 4, &[])]);
    assert!(!replica.state.jobs[&J1].is_live());
}

#[test]
fn a_leader_with_a_shorter_setting_waits_as_long_as_the_log_says() {
    let mut replica = a_held_chunk();
    let abandon = |silence_ms| Abandon {
        worker: W1,
        boot: boot(1),
        silence_ms,
    };

    replica.one(abandon(WAIT_MS - 1).frame());
    assert_eq!(holder(&replica), Some(W1));

    replica.one(abandon(WAIT_MS).frame());
    assert_eq!(
        replica.state.jobs[&J1].ended_state(0),
        Some(ChunkState::Failed)
    );
}

#[test]
fn a_leased_chunk_is_running_before_any_heartbeat() {
    let mut spec = a_spec(2);
    spec.retry.crash_limit = 1;
    let mut master = a_master().build();
    master.registers(W1_PEER, &a_node(W1, Role::Worker, 1));
    master.receives(CLIENT_PEER, submit(1, J1, &spec));

    let item = ChunkItem::new(J1, ChunkRange::one(0), 1, holding::QUEUED);
    let request = LeaseRequest {
        request: 1,
        boot: boot(1),
        num_items: 1,
        ..LeaseRequest::DEFAULT
    };
    master.receives_frames(&[(W1_PEER, request.frame(W1, records_bytes(&[item])))]);

    let job = master.asks(GetJob { job: J1 }).unwrap();
    assert_eq!(job.state, JobState::Running);
    assert_eq!((job.counts.running, job.counts.waiting), (1, 1));
    assert!(job.started_at >= Some(job.submitted_at));

    let page = Paging::default();
    let chunks = master.asks(ListChunks { job: J1, page }).unwrap().items;
    assert_eq!(chunks[0].state, ChunkState::Running);
    assert_eq!(chunks[0].node, Some(W1));
    assert_eq!(chunks[1].state, ChunkState::Waiting);

    let nodes = master.asks(ListNodes::default()).unwrap().items;
    assert_eq!(nodes[0].health.chunks_running, 1);
}
