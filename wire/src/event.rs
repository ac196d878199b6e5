//! The events of a `watch_batch`: the effects of log entries, in log order.

use std::borrow::Cow;

use crate::encoding::{Encoding, encode_fields};
use crate::job::JobControl;
use crate::record::NodeRecord;
use crate::{
    BootNonce, ChunkRange, ChunkState, DecodeError, JobId, JobState, Message, NodeId, Reader, WallTime, Writer,
};

encode_fields! {
    JobOwner: account, user_id, user_name;
}

/// The first Unix user id that the cluster allocates to accounts; it belongs to the operators. Linux distributions
/// assign the ids from here to 99,999 neither to users nor to containers.
pub const USER_ID_FIRST: u32 = 70_000;

/// The account and Unix user that a job runs as.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JobOwner {
    /// The account that submitted it; 0 = an operator.
    pub account: u64,
    /// Unix user id under which the job's programs run, on workers that run as root; 0 = the worker's own user.
    pub user_id: u32,
    /// Name of this Unix user. Empty = the cluster allocated the id to the account, and no such user has to exist on
    /// the machine.
    pub user_name: String,
}

impl JobOwner {
    /// Adjusts the owner for one job: if an operator's job uses the machine's files, it runs as the worker's own user.
    pub fn of_job(self, uses_machine: bool) -> Self {
        if self.account == 0 && uses_machine { Self { user_id: 0, ..self } } else { self }
    }
}

/// An effect of a log entry. In a snapshot: a part of the current state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogEvent<'a> {
    /// A job was accepted. `frame` is its `submit_job` as received.
    JobAccepted { number: u64, submitted_at: WallTime, owner: JobOwner, frame: Cow<'a, [u8]> },
    /// A graph was accepted. `frame` is its `submit_graph` as received. Its jobs have the numbers after `number`.
    GraphAccepted { number: u64, submitted_at: WallTime, owner: JobOwner, frame: &'a [u8] },
    /// Chunks reached a terminal state, so no worker holds them any more.
    ChunksEnded { job: JobId, state: ChunkState, ranges: Vec<ChunkRange> },
    /// A worker reported a failure or was lost. This boot of the worker no longer holds any attempt of these chunks up
    /// to `attempt_max`.
    HolderFreed { job: JobId, worker: NodeId, boot: BootNonce, attempt_max: u32, ranges: Vec<ChunkRange> },
    /// These chunks are waiting again, for attempt `attempt`.
    ChunksWaiting { job: JobId, attempt: u32, wait_ms: u64, ranges: Vec<ChunkRange> },
    /// Every chunk of the job has ended.
    JobEnded { job: JobId, state: JobState, at: WallTime },
    /// This boot of a load balancer became the primary.
    EpochGranted { load_balancer: NodeId, boot: BootNonce, epoch: u64 },
    /// A new boot of a node was registered, or the record of the node changed.
    NodeRegistered { node: NodeRecord },
    /// These chunks no longer wait for other jobs. In a job with dependencies, no chunk starts before it is released by
    /// this event.
    ChunksReleased { job: JobId, ranges: Vec<ChunkRange> },
    /// The job's scheduling settings have changed.
    JobChanged { job: JobId, control: JobControl },
    /// The job runs only on these nodes. If `is_exclusive`, they start nothing else meanwhile.
    JobPlaced { job: JobId, nodes: Vec<NodeId>, is_exclusive: bool },
    /// Snapshots only: a job that has not ended. `ended` has a set of chunks for each terminal state, `attempts` the
    /// attempts other than 1, and `blocked` the set of chunks that wait for other jobs.
    JobSnapshot {
        number: u64,
        submitted_at: WallTime,
        owner: JobOwner,
        frame: &'a [u8],
        ended: Vec<(ChunkState, Vec<u8>)>,
        attempts: Vec<(ChunkRange, u32)>,
        blocked: Vec<u8>,
        control: JobControl,
    },
}

/// Implements `encode` and `decode` from a list of the events, each with its number and its fields in order.
macro_rules! encode_events {
    ($($number:literal $event:ident { $($field:ident),* })*) => {
        impl<'a> LogEvent<'a> {
            /// Appends the event: its number, the length of its fields, the fields.
            pub fn encode(&self, to: &mut Writer) {
                let fields = &mut Writer::new();
                let event_number = match self {
                    $(LogEvent::$event { $($field),* } => {
                        $($field.put(fields);)*
                        $number
                    })*
                };
                to.raw(&[event_number]).string(&fields.bytes);
            }

            /// Reads one event. `Ok(None)` = an event of a newer version, which was skipped.
            pub fn decode(from: &mut Reader<'a>) -> Result<Option<Self>, DecodeError> {
                let event_number = from.raw(1)?[0];
                let fields = &mut Reader::new(from.string()?);
                let event = match event_number {
                    $($number => LogEvent::$event { $($field: Encoding::take(fields)?),* },)*
                    _ => return Ok(None),
                };
                fields.end()?;
                Ok(Some(event))
            }
        }
    };
}

// Numbers are never reused.
encode_events! {
    1 JobAccepted { number, submitted_at, owner, frame }
    2 ChunksEnded { job, state, ranges }
    3 HolderFreed { job, worker, boot, attempt_max, ranges }
    4 ChunksWaiting { job, attempt, wait_ms, ranges }
    5 JobEnded { job, state, at }
    6 EpochGranted { load_balancer, boot, epoch }
    7 NodeRegistered { node }
    8 JobSnapshot { number, submitted_at, owner, frame, ended, attempts, blocked, control }
    9 ChunksReleased { job, ranges }
    10 JobChanged { job, control }
    11 GraphAccepted { number, submitted_at, owner, frame }
    12 JobPlaced { job, nodes, is_exclusive }
}

impl<'a> LogEvent<'a> {
    /// The job that the event belongs to, if any.
    pub fn job(&self) -> Option<JobId> {
        match self {
            LogEvent::JobAccepted { frame, .. } => submitted_job(frame),
            LogEvent::JobSnapshot { frame, .. } => submitted_job(frame),
            LogEvent::ChunksEnded { job, .. }
            | LogEvent::HolderFreed { job, .. }
            | LogEvent::ChunksWaiting { job, .. }
            | LogEvent::ChunksReleased { job, .. }
            | LogEvent::JobChanged { job, .. }
            | LogEvent::JobPlaced { job, .. }
            | LogEvent::JobEnded { job, .. } => Some(*job),
            LogEvent::GraphAccepted { .. } | LogEvent::EpochGranted { .. } | LogEvent::NodeRegistered { .. } => None,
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
        let (job, node) = (JobId([1; 16]), NodeId([2; 16]));
        let events = [
            LogEvent::JobAccepted {
                number: 1,
                submitted_at: WallTime(5),
                owner: JobOwner::default(),
                frame: b"frame".into(),
            },
            LogEvent::JobPlaced { job, nodes: vec![node], is_exclusive: true },
            LogEvent::GraphAccepted {
                number: 2,
                submitted_at: WallTime(5),
                owner: JobOwner::default(),
                frame: b"graph",
            },
            LogEvent::ChunksEnded { job, state: ChunkState::Finished, ranges: ranges.clone() },
            LogEvent::HolderFreed { job, worker: node, boot: BootNonce(7), attempt_max: 2, ranges: ranges.clone() },
            LogEvent::ChunksWaiting { job, attempt: 2, wait_ms: 9, ranges: ranges.clone() },
            LogEvent::ChunksReleased { job, ranges },
            LogEvent::JobChanged { job, control: JobControl { is_held: true, priority: -1, ..JobControl::default() } },
            LogEvent::JobEnded { job, state: JobState::Failed, at: WallTime(6) },
            LogEvent::EpochGranted { load_balancer: node, boot: BootNonce(7), epoch: 3 },
            LogEvent::JobSnapshot {
                number: 1,
                submitted_at: WallTime(5),
                owner: JobOwner { account: 3, user_id: 200_001, user_name: "ann".into() },
                frame: b"frame",
                ended: vec![(ChunkState::Failed, vec![1, 2])],
                attempts: vec![(ChunkRange::new(4, 2), 3)],
                blocked: vec![3],
                control: JobControl::default(),
            },
        ];
        let mut to = Writer::new();
        events.iter().for_each(|event| event.encode(&mut to));
        let mut from = Reader::new(&to.bytes);
        for event in &events {
            assert_eq!(LogEvent::decode(&mut from).unwrap().as_ref(), Some(event));
        }
        assert!(from.is_empty());
    }

    #[test]
    fn an_event_of_a_newer_version_is_skipped() {
        let mut to = Writer::new();
        to.raw(&[200]).string(b"later").raw(&[]);
        let mut from = Reader::new(&to.bytes);
        assert_eq!(LogEvent::decode(&mut from), Ok(None));
        assert!(from.is_empty());
    }
}
