//! A leased chunk starts only with the leader's grant, and runs only while its lease lasts.

use wire::record::{ChunkItem, holding, records_bytes};
use wire::{BootNonce, ChunkRange, Duration, FixedPart, LeaseReply, Message, NodeId};
use worker::core::Event;

use crate::scenario::{BOOT, MASTER, Scenario, a_worker, job};

const SECOND: Duration = Duration::from_secs(1);

/// A worker that was assigned a chunk on the machine's paths, and has asked for its lease.
fn asking() -> Scenario {
    let mut worker = a_worker().build();
    worker.spec.host.cwd = Some(b"/shared".to_vec());
    worker.wait(SECOND / 10);

    assert!(!has(&worker.assign(1, job(1), 0, 1), "start"));
    worker.tick();
    worker
}

fn has(actions: &[String], word: &str) -> bool {
    actions.iter().any(|action| action.starts_with(word))
}

/// The number of the lease request that the last event has caused.
fn last_request(worker: &Scenario) -> u64 {
    let number = worker
        .frames
        .iter()
        .find_map(|(_, frame)| match Message::decode(frame) {
            Ok(Message::LeaseRequest(request, _)) => Some(request.request),
            _ => None,
        });
    number.expect("a lease was requested")
}

fn next_request(worker: &mut Scenario) -> u64 {
    worker.leads(MASTER, 1);
    worker.now = worker.now + SECOND;
    worker.tick();
    last_request(worker)
}

/// Answers a request with a lease of 10 s for these chunks.
fn reply(worker: &mut Scenario, request: u64, chunks: &[u32]) -> Vec<String> {
    let items: Vec<ChunkItem> = chunks
        .iter()
        .map(|chunk| ChunkItem::new(job(1), ChunkRange::one(*chunk), 1, holding::RUNNING))
        .collect();
    let reply = LeaseReply {
        request,
        boot: BootNonce(BOOT),
        lease_ms: 10_000,
        num_items: items.len() as u32,
        ..LeaseReply::DEFAULT
    };
    worker.receives(MASTER, reply.frame(NodeId::NIL, records_bytes(&items)))
}

#[test]
fn a_run_that_the_reply_omits_is_killed_and_not_renewed() {
    let mut worker = asking();
    let request = last_request(&worker);
    assert!(has(&reply(&mut worker, request, &[0]), "start"));

    let request = next_request(&mut worker);
    assert_eq!(reply(&mut worker, request, &[0]), ["renew 0"]);

    let request = next_request(&mut worker);
    assert_eq!(reply(&mut worker, request, &[]), ["kill 0"]);
}

#[test]
fn the_time_for_which_the_machine_was_suspended_counts_against_a_lease() {
    let mut worker = asking();
    let request = last_request(&worker);

    worker.step(Event::ClockOffset {
        offset_us: 10_000_000,
    });
    assert!(!has(&reply(&mut worker, request, &[0]), "start"));

    let request = next_request(&mut worker);
    assert!(has(&reply(&mut worker, request, &[0]), "start"));
}

#[test]
fn a_grant_does_not_outlive_a_request_that_has_released_the_chunk() {
    let mut worker = asking();
    let first = last_request(&worker);

    worker.retract(2, job(1), 0, 1);
    worker.assign(3, job(1), 1, 1);
    next_request(&mut worker);
    worker.retract(4, job(1), 1, 1);
    worker.assign(5, job(1), 0, 1);
    next_request(&mut worker);

    assert!(!has(&reply(&mut worker, first, &[0]), "start"));
}
