//! A leased chunk starts only with the leader's grant, and runs only while its lease lasts.

use wire::gang::{GangPhase, GangStart, GangState, GangStates, MemberAddress, MemberEnd};
use wire::job::WritableDirectories;

use wire::record::{ChunkItem, holding, records_bytes};
use wire::{BootNonce, ChunkRange, Duration, FixedPart, Hash, LeaseReply, Message, NodeId, Record};
use worker::core::{Event, HealthCheck, RunEnd};

use crate::health;
use crate::scenario::{BOOT, LB1, MASTER, Scenario, a_worker, job};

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
    reply_with(worker, request, chunks, Vec::new())
}

fn reply_with(
    worker: &mut Scenario,
    request: u64,
    chunks: &[u32],
    all: Vec<GangState>,
) -> Vec<String> {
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
    let body = [records_bytes(&items), &GangStates { all }.to_record()].concat();
    worker.receives(MASTER, reply.frame(NodeId::NIL, &body))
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

#[test]
fn the_loss_of_a_member_does_not_count_against_the_next_attempt() {
    let mut worker = a_worker().build();
    worker.spec.requirements.members = Some(2);
    worker.assign(1, job(1), 0, 1);
    worker.step(Event::PortsBound {
        job: job(1),
        chunk: 0,
        address: Some(MemberAddress::default()),
    });

    let gang = GangState {
        job: job(1),
        chunk: 0,
        attempt: 1,
        start: GangStart {
            rank: 0,
            members: vec![MemberAddress::default(); 2],
            secret: Hash::NIL,
        },
        phase: GangPhase::Stopping,
        ends: vec![MemberEnd { result: None }],
    };
    let request = next_request(&mut worker);
    assert!(has(
        &reply_with(&mut worker, request, &[0], vec![gang]),
        "start"
    ));

    // The log has revoked the lease of member 0 too, but no reply has reported that yet.
    assert!(has(&worker.assign_as(LB1, 1, 2, job(1), 0, 1, 2), "kill"));
    worker.exits(job(1), 0, RunEnd::Signal(9));
    assert!(has(&worker.collected(job(1), 0, true), "merge"));

    let sent = [worker.uploaded(job(1), &[0]), worker.wait(SECOND)].concat();
    assert!(
        sent.concat().contains("attempt 2: 0+1 requeued"),
        "{sent:?}"
    );
}

#[test]
fn a_finished_chunk_that_may_write_to_a_shared_directory_does_not_wait_for_storage_forever() {
    let mut worker = a_worker().build();
    worker.spec.host.writable = Some(WritableDirectories {
        paths: vec![b"/team".to_vec().into()],
    });
    worker.wait(SECOND / 10);
    worker.assign(1, job(1), 0, 1);
    worker.tick();

    let request = last_request(&worker);
    reply(&mut worker, request, &[0]);
    worker.exits(job(1), 0, RunEnd::Code(0));
    worker.collected(job(1), 0, true);

    health::check(&mut worker, HealthCheck::Storage, Some("no storage"));
    let batches = health::wait(&mut worker, 32, true);
    assert!(batches[0].contains("0+1 interrupted"), "{batches:?}");
}

#[test]
fn a_finished_chunk_on_the_machines_paths_waits_for_storage_instead_of_running_again() {
    let mut worker = asking();
    let request = last_request(&worker);
    reply(&mut worker, request, &[0]);
    worker.exits(job(1), 0, RunEnd::Code(0));
    worker.collected(job(1), 0, true);

    health::check(&mut worker, HealthCheck::Storage, Some("no storage"));
    assert_eq!(health::wait(&mut worker, 300, true), [""; 0]);
}
