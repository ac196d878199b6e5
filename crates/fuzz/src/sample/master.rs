//! Messages of masters, and the events of their log.

use wire::event::LogEvent;
use wire::job::JobControl;
use wire::owner::JobOwner;
use wire::quota::Quotas;
use wire::record::NodeList;
use wire::stream::{RelayAddress, StreamOrder};
use wire::*;

use super::query::{open_stream, session};
use super::request::quota_changes;
use super::subject::{
    BALANCER, BOOT, EPOCH, JOBS, KEYS, MASTER, STORAGE, WALL, WORKER, node, nodes, plain_spec,
    submit,
};

/// Returns events of every kind, in a valid order.
pub fn events(submits: &[Vec<u8>; 2]) -> Vec<LogEvent<'_>> {
    let [first, second] = JOBS;
    let ranges = vec![ChunkRange::new(0, 2), ChunkRange::new(5, 1)];
    let mut quotas = Quotas::default();
    for change in quota_changes() {
        quotas.apply(change);
    }

    vec![
        LogEvent::NodeRegistered {
            node: node(WORKER, Role::Worker),
        },
        LogEvent::EpochGranted {
            load_balancer: BALANCER,
            boot: BOOT,
            epoch: EPOCH,
        },
        LogEvent::JobAccepted {
            number: 1,
            owner: JobOwner::default(),
            frame: (&submits[0][..]).into(),
        },
        LogEvent::ChunksEnded {
            job: first,
            state: ChunkState::Finished,
            ranges: ranges.clone(),
        },
        LogEvent::JobPlaced {
            job: first,
            nodes: vec![WORKER],
            is_exclusive: true,
            admitted: Vec::new(),
        },
        LogEvent::ChunksLeased {
            job: first,
            worker: WORKER,
            boot: BOOT,
            attempt: 1,
            range: ChunkRange::new(2, 2),
        },
        LogEvent::HolderFreed {
            job: first,
            worker: WORKER,
            boot: BOOT,
            attempt_max: 1,
            ranges: ranges.clone(),
        },
        LogEvent::ChunksWaiting {
            job: first,
            attempt: 2,
            wait_ms: 5,
            ranges,
        },
        LogEvent::JobSnapshot {
            number: 2,
            owner: JobOwner::default(),
            frame: (&submits[1][..]).into(),
            ended: vec![(ChunkState::Failed, ChunkSet::full(3))],
            attempts: vec![(ChunkRange::new(4, 2), 3)],
            blocked: ChunkSet::full(1),
            control: JobControl {
                running_max: Some(2),
                ..JobControl::default()
            },
        },
        LogEvent::ChunksReleased {
            job: second,
            ranges: vec![ChunkRange::new(0, 1)],
        },
        LogEvent::JobChanged {
            job: second,
            control: JobControl {
                is_held: true,
                ..JobControl::default()
            },
        },
        LogEvent::JobEnded {
            job: second,
            state: JobState::Failed,
            at: WallTime(WALL),
        },
        LogEvent::QuotasChanged { quotas },
    ]
}

/// Returns messages from masters.
pub(super) fn master_messages() -> Vec<Vec<u8>> {
    let list = NodeList {
        nodes: nodes().into(),
    }
    .to_record();
    let mut frames = vec![
        NodeWelcome {
            request: BOOT.0.rotate_left(32) + 1,
            index: 5,
            term: 1,
            nodes_version: 1,
            ..NodeWelcome::DEFAULT
        }
        .frame(MASTER, &list),
        LeaderHeartbeat {
            term: 1,
            is_leader: true,
            ..LeaderHeartbeat::DEFAULT
        }
        .frame(MASTER, b""),
        LedgerReply {
            request: 1,
            term: 1,
            index: 5,
            ..LedgerReply::DEFAULT
        }
        .frame(MASTER, &[0; 38]),
        OutputRead {
            request: 1,
            attempt: 1,
            ..OutputRead::DEFAULT
        }
        .frame(MASTER, b"line"),
        ReadOutput {
            request: 1,
            job_uuid: JOBS[0],
            attempt: 1,
            stream: 1,
            ..ReadOutput::DEFAULT
        }
        .frame(MASTER, b""),
        RequeueChunk {
            request: 1,
            job_uuid: JOBS[0],
            attempt: 1,
            ..RequeueChunk::DEFAULT
        }
        .frame(MASTER, b""),
        ChunkRequeued {
            request: 1,
            was_running: true,
            ..ChunkRequeued::DEFAULT
        }
        .frame(MASTER, b""),
        wire::SignalChunk {
            job_uuid: JOBS[0],
            attempt: 1,
            signal: 10,
            ..wire::SignalChunk::DEFAULT
        }
        .frame(MASTER, b""),
        wire::ChunkSignaled {
            request: 1,
            was_running: true,
            ..wire::ChunkSignaled::DEFAULT
        }
        .frame(MASTER, b""),
        wire::SaveChunk {
            job_uuid: JOBS[0],
            attempt: 1,
            ..wire::SaveChunk::DEFAULT
        }
        .frame(MASTER, b""),
        wire::ChunkSaved {
            request: 1,
            ticket: 2,
            ..wire::ChunkSaved::DEFAULT
        }
        .frame(MASTER, b""),
        wire::MasterNotice {
            generation: 1,
            is_full: true,
            ..wire::MasterNotice::DEFAULT
        }
        .frame(MASTER, b""),
        open_stream(MASTER, &stream_order().to_record()),
        ExplainJob {
            request: 1,
            job_uuid: JOBS[0],
            ..ExplainJob::DEFAULT
        }
        .frame(MASTER, b""),
        StreamOpened {
            request: 1,
            attempt: 1,
            worker_uuid: WORKER,
            ..StreamOpened::DEFAULT
        }
        .frame(MASTER, &stream_order().relay.to_record()),
        Committed {
            request: 1,
            term: 1,
            index: 5,
            changed: 1,
            ..Committed::DEFAULT
        }
        .frame(MASTER, b""),
        JobAccepted {
            request: 1,
            number: 1,
            index: 5,
            ..JobAccepted::DEFAULT
        }
        .frame(MASTER, b""),
        Answer {
            request: 1,
            index: 5,
            ..Answer::DEFAULT
        }
        .frame(MASTER, &list),
        ReplicateFiles {
            num_files: 1,
            ..ReplicateFiles::DEFAULT
        }
        .frame(MASTER, &[7; 16]),
        ReconcileFiles {
            last: FileId([0xFF; 16]),
            num_files: 1,
            ..ReconcileFiles::DEFAULT
        }
        .frame(MASTER, &[7; 17]),
        StateHash {
            index: 5,
            hash: Hash([3; 32]),
            ..StateHash::DEFAULT
        }
        .frame(MASTER, b""),
    ];

    frames.extend(errors());
    let confirmed = ResultConfirmed {
        batch: 1,
        index: 5,
        ..ResultConfirmed::DEFAULT
    };
    frames.push(confirmed.frame(MASTER, b""));
    frames.extend(watch_batches());
    frames
}

fn errors() -> Vec<Vec<u8>> {
    vec![
        error_frame(
            MASTER,
            ErrorCode::NotLeader,
            Some(Kind::NodeHello),
            1,
            JOBS[0],
            "tcp://127.0.0.1:2",
        ),
        error_frame(
            WORKER,
            ErrorCode::UnknownJob,
            Some(Kind::WorkerRequest),
            1,
            JOBS[0],
            "no such job",
        ),
        error_frame(
            STORAGE,
            ErrorCode::FileUnknown,
            Some(Kind::FileRequest),
            1,
            JobId::NIL,
            "no such file",
        ),
    ]
}

/// Returns one batch for each kind of event.
fn watch_batches() -> Vec<Vec<u8>> {
    let submits = [
        submit(1, JOBS[0], &plain_spec()),
        submit(2, JOBS[1], &plain_spec()),
    ];

    let mut frames = Vec::new();
    for (at, event) in (0..).zip(events(&submits)) {
        let mut body = Writer::new();
        event.encode(&mut body);
        let batch = WatchBatch {
            request: 1,
            after: at,
            index: at + 1,
            term: 1,
            num_events: 1,
            is_snapshot: matches!(event, LogEvent::JobSnapshot { .. }),
            ..WatchBatch::DEFAULT
        };
        frames.push(batch.frame(MASTER, &body.bytes));
    }
    frames
}

/// The value of `RaftMessage::step` for a snapshot, whose message also lists the members.
const SNAPSHOT_STEP: u8 = 8;

/// Returns Raft messages of every type.
pub fn steps(to: NodeId, from: NodeId) -> Vec<Vec<u8>> {
    let step = |step| {
        let mut body = Writer::new();
        body.raw(b"context!");
        let num_members = if step == SNAPSHOT_STEP { 2 } else { 0 };
        if num_members > 0 {
            body.plain(&1).raw(&[0]).plain(&2).raw(&[1]);
        }
        for index in 1..3 {
            body.varint(1)
                .varint(index)
                .raw(&[0])
                .string(b"")
                .string(b"");
        }

        let fixed = RaftMessage {
            to_uuid: to,
            term: 1,
            context_length: 8,
            num_entries: 2,
            num_members,
            step,
            boot: BOOT,
            ..RaftMessage::DEFAULT
        };
        fixed.frame(from, &body.bytes)
    };
    (0..10).map(step).collect()
}

fn stream_order() -> StreamOrder {
    StreamOrder {
        purpose: session(),
        relay: RelayAddress {
            node: STORAGE,
            endpoint: "tcp://127.0.0.1:7201".into(),
            key: KEYS[0],
        },
    }
}
