//! The events of a `watch_batch`: the effects of log entries, in log order.

use std::borrow::Cow;

use crate::job::JobControl;
use crate::owner::JobOwner;
use crate::quota::Quotas;
use crate::record::NodeRecord;
use crate::{
    BootNonce, ChunkRange, ChunkSet, ChunkState, DecodeError, JobId, JobState, Message, NodeId,
    Reader, Record, WallTime, Writer, choice_record,
};

/// An effect of a log entry. In a snapshot: a part of the current state.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
#[expect(
    clippy::large_enum_variant,
    reason = "events are encoded as soon as their entry is applied"
)]
pub enum LogEvent<'a> {
    /// A job was accepted. `frame` is its `submit_job` as received.
    #[bilrost(tag(1), message)]
    JobAccepted {
        number: u64,
        owner: JobOwner,
        #[bilrost(encoding(plainbytes))]
        frame: Cow<'a, [u8]>,
    },
    /// A graph was accepted. `frame` is its `submit_graph` as received. Its jobs have the numbers
    /// after `number`.
    #[bilrost(tag(11), message)]
    GraphAccepted {
        number: u64,
        owner: JobOwner,
        #[bilrost(encoding(plainbytes))]
        frame: Cow<'a, [u8]>,
    },
    /// Chunks reached a terminal state, so no worker holds them any more.
    #[bilrost(tag(2), message)]
    ChunksEnded {
        job: JobId,
        state: ChunkState,
        ranges: Vec<ChunkRange>,
    },
    /// A worker reported a failure or was lost. This boot of the worker no longer holds any attempt
    /// of these chunks up to `attempt_max`.
    #[bilrost(tag(3), message)]
    HolderFreed {
        job: JobId,
        worker: NodeId,
        boot: BootNonce,
        attempt_max: u32,
        ranges: Vec<ChunkRange>,
    },
    /// These chunks are waiting again, for attempt `attempt`.
    #[bilrost(tag(4), message)]
    ChunksWaiting {
        job: JobId,
        attempt: u32,
        wait_ms: u64,
        ranges: Vec<ChunkRange>,
    },
    /// Every chunk of the job has ended, and none is stopping.
    #[bilrost(tag(5), message)]
    JobEnded {
        job: JobId,
        state: JobState,
        at: WallTime,
    },
    /// This boot of a load balancer became the primary.
    #[bilrost(tag(6), message)]
    EpochGranted {
        load_balancer: NodeId,
        boot: BootNonce,
        epoch: u64,
    },
    /// A new boot of a node was registered, or the record of the node changed.
    #[bilrost(tag(7), message)]
    NodeRegistered { node: NodeRecord },
    /// These chunks no longer wait for other jobs. In a job with dependencies, no chunk starts
    /// before it is released by this event.
    #[bilrost(tag(9), message)]
    ChunksReleased { job: JobId, ranges: Vec<ChunkRange> },
    /// These waiting chunks do not start until they are released: they need a file of the job's
    /// workspace to be uploaded.
    #[bilrost(tag(15), message)]
    ChunksBlocked { job: JobId, ranges: Vec<ChunkRange> },
    /// The job's scheduling settings have changed.
    #[bilrost(tag(10), message)]
    JobChanged { job: JobId, control: JobControl },
    /// The job runs only on these nodes. If `is_exclusive`, they start nothing else meanwhile. See
    /// `job::JobShape::admitted`. Other nodes lose the chunks that they hold.
    #[bilrost(tag(12), message)]
    JobPlaced {
        job: JobId,
        nodes: Vec<NodeId>,
        is_exclusive: bool,
        admitted: Vec<(NodeId, u64)>,
    },
    /// The quotas of accounts or the pools of the cluster have changed.
    #[bilrost(tag(13), message)]
    QuotasChanged { quotas: Quotas },
    /// This boot of a worker holds the lease of these chunks, so no other worker can start them.
    /// Only load balancers get this event.
    #[bilrost(tag(14), message)]
    ChunksLeased {
        job: JobId,
        worker: NodeId,
        boot: BootNonce,
        attempt: u32,
        range: ChunkRange,
    },
    /// Snapshots only: a job that has not ended. `ended` has a set of chunks for each terminal
    /// state, `attempts` the attempts other than 1, and `blocked` the set of chunks that wait for
    /// other jobs.
    #[bilrost(tag(8), message)]
    JobSnapshot {
        number: u64,
        owner: JobOwner,
        #[bilrost(encoding(plainbytes))]
        frame: Cow<'a, [u8]>,
        ended: Vec<(ChunkState, ChunkSet)>,
        attempts: Vec<(ChunkRange, u32)>,
        blocked: ChunkSet,
        control: JobControl,
    },
}

choice_record!(LogEvent<'a>, 1 - 15);

impl<'a> LogEvent<'a> {
    /// Appends the event as a string.
    pub fn encode(&self, to: &mut Writer) {
        to.string(&self.to_record());
    }

    /// Reads one event. Fails if this version does not know the event or one of its fields.
    pub fn decode(from: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Self::from_record(from.string()?)
    }

    /// Returns the job that the event belongs to, if any.
    pub fn job(&self) -> Option<JobId> {
        match self {
            LogEvent::JobAccepted { frame, .. } => submitted_job(frame),
            LogEvent::JobSnapshot { frame, .. } => submitted_job(frame),
            LogEvent::ChunksEnded { job, .. }
            | LogEvent::HolderFreed { job, .. }
            | LogEvent::ChunksLeased { job, .. }
            | LogEvent::ChunksWaiting { job, .. }
            | LogEvent::ChunksReleased { job, .. }
            | LogEvent::ChunksBlocked { job, .. }
            | LogEvent::JobChanged { job, .. }
            | LogEvent::JobPlaced { job, .. }
            | LogEvent::JobEnded { job, .. } => Some(*job),
            LogEvent::GraphAccepted { .. }
            | LogEvent::EpochGranted { .. }
            | LogEvent::NodeRegistered { .. }
            | LogEvent::QuotasChanged { .. } => None,
        }
    }
}

fn submitted_job(frame: &[u8]) -> Option<JobId> {
    match Message::decode(frame) {
        Ok(Message::SubmitJob(fixed, _)) => Some(fixed.job_uuid),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_round_trips() {
        let ranges = vec![ChunkRange::new(0, 3), ChunkRange::new(9, 1)];
        let job = JobId([1; 16]);
        let node = NodeId([2; 16]);
        let events = [
            LogEvent::JobAccepted {
                number: 1,
                owner: JobOwner::default(),
                frame: b"frame".into(),
            },
            LogEvent::JobPlaced {
                job,
                nodes: vec![node],
                is_exclusive: true,
                admitted: Vec::new(),
            },
            LogEvent::GraphAccepted {
                number: 2,
                owner: JobOwner::default(),
                frame: b"graph".into(),
            },
            LogEvent::ChunksEnded {
                job,
                state: ChunkState::Finished,
                ranges: ranges.clone(),
            },
            LogEvent::HolderFreed {
                job,
                worker: node,
                boot: BootNonce(7),
                attempt_max: 2,
                ranges: ranges.clone(),
            },
            LogEvent::ChunksWaiting {
                job,
                attempt: 2,
                wait_ms: 9,
                ranges: ranges.clone(),
            },
            LogEvent::ChunksLeased {
                job,
                worker: node,
                boot: BootNonce(7),
                attempt: 2,
                range: ranges[0],
            },
            LogEvent::ChunksReleased { job, ranges },
            LogEvent::JobChanged {
                job,
                control: JobControl {
                    is_held: true,
                    priority: -1,
                    ..JobControl::default()
                },
            },
            LogEvent::JobEnded {
                job,
                state: JobState::Failed,
                at: WallTime(6),
            },
            LogEvent::EpochGranted {
                load_balancer: node,
                boot: BootNonce(7),
                epoch: 3,
            },
            LogEvent::JobSnapshot {
                number: 1,
                owner: JobOwner {
                    account: "ann".parse().unwrap(),
                    user_id: Some(200_001),
                    user_name: Some("ann".into()),
                    ..JobOwner::default()
                },
                frame: b"frame".into(),
                ended: vec![(ChunkState::Failed, ChunkSet::full(2))],
                attempts: vec![(ChunkRange::new(4, 2), 3)],
                blocked: ChunkSet::full(3),
                control: JobControl::default(),
            },
        ];

        let mut to = Writer::new();
        for event in &events {
            event.encode(&mut to);
        }

        let mut from = Reader::new(&to.bytes);
        for event in &events {
            assert_eq!(LogEvent::decode(&mut from).as_ref(), Ok(event));
        }
        assert!(from.is_empty());
    }

    #[test]
    fn an_event_of_a_newer_version_is_an_error() {
        let mut to = Writer::new();
        // Field 30, with an empty value.
        to.string(&[30 << 2 | 1, 0]);
        assert_eq!(
            LogEvent::decode(&mut Reader::new(&to.bytes)),
            Err(DecodeError::UnknownField)
        );
    }
}
