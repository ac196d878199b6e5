//! Sequences of messages that bring a new core into a busy state.

use wire::event::LogEvent;
use wire::job::{JobAdditions, JobSpec, Service, StartRules};
use wire::owner::JobOwner;
use wire::*;

use super::dispatch::{balancer_messages, with_credit, worker_statuses};
use super::master::master_messages;
use super::request::{commands, requests};
use super::subject::{
    BALANCER, BOOT, EPOCH, JOBS, MASTER, OTHER_WORKER, RESERVED, WORKER, nodes, plain_spec, submit,
};
use super::transfer::transfers;
use crate::messages::{a_spec, balancer_heartbeat, submit_with_additions};

/// Gives a master nodes, a primary load balancer, an account, and jobs, one of which has redundant
/// runs.
pub fn master_opening() -> Vec<Vec<u8>> {
    let mut frames = of_kinds(requests(), &[Kind::NodeHello, Kind::RecordFile]);
    frames.extend(of_kinds(worker_statuses(), &[Kind::WorkerStatus]));
    frames.extend([
        balancer_heartbeat(BOOT, 0, &[]),
        submit(1, JOBS[0], &plain_spec()),
    ]);
    frames.push(submit(
        2,
        JOBS[1],
        &JobSpec {
            redundancy: Some(2),
            ..plain_spec()
        },
    ));
    frames.extend(commands());
    frames
}

/// Returns messages that make a load balancer the primary. One worker is filled with chunks, and
/// then gets a reserved container; the other has a job that is pinned to it, as redundant runs are.
pub fn balancer_opening() -> Vec<Vec<u8>> {
    let submits = [
        submit(1, JOBS[0], &plain_spec()),
        submit(2, JOBS[1], &plain_spec()),
        submit_reserved(),
    ];

    let mut events: Vec<_> = nodes()
        .into_iter()
        .map(|node| LogEvent::NodeRegistered { node })
        .collect();
    events.extend([
        LogEvent::EpochGranted {
            load_balancer: BALANCER,
            boot: BOOT,
            epoch: EPOCH,
        },
        accepted(1, &submits[0]),
        accepted(2, &submits[1]),
    ]);
    events.push(LogEvent::JobPlaced {
        job: JOBS[1],
        nodes: vec![OTHER_WORKER],
        is_exclusive: false,
        admitted: Vec::new(),
    });

    let mut frames = of_kinds(master_messages(), &[Kind::NodeWelcome]);
    frames.push(batch(&events, true));

    let (body, credit_length) = with_credit(1, 0, b"");
    let idle = Inventory {
        boot: BOOT,
        epoch: EPOCH,
        credit_length,
        ..Inventory::DEFAULT
    };
    frames.extend([WORKER, OTHER_WORKER].map(|worker| idle.frame(worker, &body)));

    frames.push(batch(
        &[
            accepted(3, &submits[2]),
            LogEvent::JobPlaced {
                job: RESERVED,
                nodes: vec![WORKER],
                is_exclusive: false,
                admitted: Vec::new(),
            },
        ],
        false,
    ));
    frames
}

/// Submits the job of a reserved container.
fn submit_reserved() -> Vec<u8> {
    let service = Service {
        reservation: 1,
        workload: 1,
        port: 31_000,
        until: WallTime(u64::MAX),
        volumes: Vec::new(),
        secrets: [].into(),
    };
    let reserved = JobSpec {
        start: StartRules {
            priority: i32::MAX,
            ..a_spec(1).start
        },
        ..a_spec(1)
    };
    submit_with_additions(
        RESERVED,
        &reserved,
        &JobAdditions {
            service: Some(service),
            redundant_run: None,
        },
    )
}

fn accepted(number: u64, submit: &[u8]) -> LogEvent<'_> {
    LogEvent::JobAccepted {
        number,
        owner: JobOwner::default(),
        frame: submit.into(),
    }
}

fn batch(events: &[LogEvent<'_>], is_snapshot: bool) -> Vec<u8> {
    let mut body = Writer::new();
    for event in events {
        event.encode(&mut body);
    }

    let fixed = WatchBatch {
        term: 1,
        num_events: events.len() as u32,
        is_snapshot,
        ..WatchBatch::DEFAULT
    };
    fixed.frame(MASTER, &body.bytes)
}

/// Registers a worker, and gives it chunks of two jobs.
pub fn worker_opening() -> Vec<Vec<u8>> {
    let mut frames = of_kinds(master_messages(), &[Kind::NodeWelcome]);
    frames.extend(of_kinds(
        balancer_messages(),
        &[Kind::InventoryRequest, Kind::WorkerRequest],
    ));
    frames
}

/// Registers a storage node that has a peer to replicate to, and begins uploads.
pub fn storage_opening() -> Vec<Vec<u8>> {
    [
        of_kinds(master_messages(), &[Kind::NodeWelcome]),
        of_kinds(transfers(), &[Kind::PutBegin]),
    ]
    .concat()
}

fn of_kinds(frames: Vec<Vec<u8>>, kinds: &[Kind]) -> Vec<Vec<u8>> {
    let of_kind = |kind: &Kind| {
        frames
            .iter()
            .filter(|frame| frame[0] == *kind as u8)
            .cloned()
            .collect::<Vec<_>>()
    };
    kinds.iter().flat_map(of_kind).collect()
}
