//! The masters' log, as far as this load balancer has read it.
//!
//! The log is authoritative: it records which chunks have not ended, their current attempts, and which load balancer is
//! primary. Reports of workers are checked against it.

use std::collections::{BTreeMap, BTreeSet};

use wire::event::JobOwner;
use wire::job::{JobBody, JobControl};
use wire::range_map::RangeMap;
use wire::{BootNonce, ChunkRange, ChunkSet, DecodeError, Instant, JobId, Message, NodeId};

/// The log up to `index`.
#[derive(Debug, Default)]
pub struct LogView {
    /// Index of the last entry in this view.
    pub index: u64,
    /// Jobs that have not ended.
    pub jobs: BTreeMap<JobId, JobView>,
    /// Times at which chunks of a job may start again after a failure.
    pub delays: BTreeSet<(Instant, JobId)>,
    /// The current primary.
    pub grant: Option<KnownEpoch>,
}

/// The log entry that made a boot of a load balancer the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KnownEpoch {
    pub load_balancer: NodeId,
    pub boot: BootNonce,
    pub epoch: u64,
}

/// The data that dispatch needs about a job that has not ended.
#[derive(Debug)]
pub struct JobView {
    pub number: u64,
    pub owner: JobOwner,
    /// The `submit_job` message. Its body is forwarded to workers.
    frame: Box<[u8]>,
    body_start: usize,
    pub program_length: u64,
    pub num_input_files: u64,
    pub chunk_count: u32,
    pub cpus_milli: u32,
    /// True if the job runs in a container image.
    pub has_image: bool,
    pub control: JobControl,
    /// The only nodes that may run the job; `None` = all nodes that serve its owner.
    pub nodes: Option<BTreeSet<NodeId>>,
    /// True if `nodes` start no other job while this one is live.
    pub is_exclusive: bool,
    /// True for a reserved container, whose nodes keep resources free for it.
    pub is_service: bool,
    /// The time limit in the spec that workers have, in milliseconds; `None` = no limit.
    pub submitted_time_limit_ms: Option<u64>,
    /// Chunks that have not ended and wait for nothing but a worker.
    pub pending: ChunkSet,
    /// Pending chunks that no worker is known to hold.
    pub unheld: ChunkSet,
    /// Chunks that wait after a failure, by the time at which they may start. They are not pending.
    delayed: BTreeMap<Instant, ChunkSet>,
    /// The current attempt of each chunk that is past its first attempt.
    pub attempts: RangeMap<u32>,
    /// The epoch of this load balancer in which the job was accepted; 0 = it was accepted before we became primary.
    pub accepted_in_epoch: u64,
    /// When a chunk was last assigned, or else when the job entered the view. The job's priority rises from then on.
    pub last_assigned_at: Instant,
}

impl JobView {
    /// A new job from the `submit_job` in `frame`.
    pub fn new(number: u64, owner: JobOwner, frame: &[u8], now: Instant) -> Result<(JobId, JobView), DecodeError> {
        let Ok(Message::SubmitJob(fixed, body)) = Message::decode(frame) else {
            return Err(DecodeError::Body { what: "a job in the log is not a submit_job" });
        };
        let (program_length, num_input_files) = (fixed.program_length, fixed.num_input_files);
        let (spec, additions) = JobBody::decode(body, program_length, num_input_files)?.read()?;
        let chunk_count = fixed.chunk_count;
        // With dependencies, the masters release chunks later.
        let pending = ChunkSet::full(if spec.start.after.is_empty() { chunk_count } else { 0 });
        let view = JobView {
            number,
            owner: owner.of_job(spec.uses_machine()),
            body_start: frame.len() - body.len(),
            frame: frame.into(),
            program_length,
            num_input_files,
            chunk_count,
            cpus_milli: spec.limits.cpus_milli,
            has_image: spec.inputs.image.is_some(),
            control: spec.control(),
            nodes: None,
            is_exclusive: false,
            is_service: additions.service.is_some(),
            submitted_time_limit_ms: spec.limits.time_limit_ms,
            unheld: pending.clone(),
            delayed: BTreeMap::new(),
            pending,
            attempts: RangeMap::default(),
            accepted_in_epoch: 0,
            last_assigned_at: now,
        };
        Ok((fixed.job_uuid, view))
    }

    /// The job body, as `worker_request` carries it.
    pub fn body(&self) -> &[u8] {
        &self.frame[self.body_start..]
    }

    /// The time limit to send in `worker_request`, in milliseconds.
    pub fn time_limit_ms(&self) -> u64 {
        self.control.time_limit_ms.unwrap_or(u64::MAX)
    }

    /// The pending parts of `range`, each with its current attempt, in any order.
    pub fn pending_by_attempt(&self, range: ChunkRange) -> impl Iterator<Item = (ChunkRange, u32)> {
        self.pending.ranges_in(range).flat_map(move |run| {
            let first_attempts = self.attempts.gaps(run).into_iter().map(|gap| (gap, 1));
            self.attempts.pieces(run).chain(first_attempts)
        })
    }

    /// True if the job is on hold or has not reached its start time. Unrelated to chunks that workers hold.
    pub fn is_on_hold(&self) -> bool {
        self.control.is_held || self.control.begin_at.is_some()
    }

    /// Delays the retry of these failed chunks until the given time.
    pub fn delay(&mut self, range: ChunkRange, until: Instant) {
        let free: ChunkSet = self.unheld.ranges_in(range).collect();
        for range in free.ranges() {
            self.pending.remove(range);
            self.unheld.remove(range);
        }
        self.delayed.entry(until).or_default().union_with(&free);
    }

    /// Releases the chunks whose retry delay has passed.
    pub fn end_delays(&mut self, now: Instant) {
        while let Some(due) = self.delayed.first_entry().filter(|due| *due.key() <= now) {
            due.remove().ranges().for_each(|range| self.release(range));
        }
    }

    /// Makes these chunks pending: their dependencies are met, or their retry delay has passed.
    pub fn release(&mut self, range: ChunkRange) {
        self.pending.insert(range);
        self.unheld.insert(range);
    }

    /// Number of chunks that workers hold.
    pub fn held(&self) -> u64 {
        self.pending.len() - self.unheld.len()
    }

    /// Number of chunks that may be assigned now.
    pub fn allowance(&self) -> u64 {
        let unheld = self.unheld.len();
        if self.is_on_hold() {
            return 0;
        }
        match self.control.running_max {
            None => unheld,
            Some(max) => unheld.min(u64::from(max).saturating_sub(self.held())),
        }
    }

    /// Removes and returns the lowest unheld chunks: one range of one attempt, with at most `count_max` chunks.
    pub fn take_unheld(&mut self, count_max: u32) -> Option<(ChunkRange, u32)> {
        let run = self.unheld.ranges().next()?;
        let (attempt, end) = self.attempts.run_at(run.first);
        let same_attempt = u32::try_from(end - u64::from(run.first)).unwrap_or(u32::MAX);
        let range = ChunkRange::new(run.first, run.count.min(count_max).min(same_attempt));
        self.unheld.remove(range);
        Some((range, attempt.unwrap_or(1)))
    }

    /// Sets the current attempt of the chunks in `range` that have not ended.
    pub fn set_attempt(&mut self, range: ChunkRange, attempt: u32) {
        // Only the primary ends retry delays. If this is a standby, the primary may already have started chunks that
        // are still delayed here.
        let started: Vec<ChunkRange> = self.delayed.values().flat_map(|delayed| delayed.ranges_in(range)).collect();
        for run in started {
            self.delayed.values_mut().for_each(|delayed| delayed.remove(run));
            self.release(run);
        }
        for run in self.pending.ranges_in(range) {
            self.attempts.insert(run, attempt);
        }
    }

    /// Removes the chunks of `range`, which have ended.
    pub fn end_chunks(&mut self, range: ChunkRange) {
        self.delayed.values_mut().for_each(|delayed| delayed.remove(range));
        self.pending.remove(range);
        self.unheld.remove(range);
        self.attempts.remove(range);
    }
}
