//! Lets a slot run a range of short chunks without waiting for this worker.
//!
//! Prefetched chunks are *appended* to a run of their job. They stay in the queue, but only that
//! slot may start them, and they take over the resources of the run before them. The slot reports
//! its runs in order, but late. So this core follows it: when a run is collected, the next appended
//! chunk becomes the run of the slot, although it may have ended already.
//!
//! Appended chunks are *recalled* if their run lasts long, or if they would not be started now. A
//! recall returns the chunks that have not started. The others follow at once, so a command about
//! queued chunks waits until no chunk is appended, and then needs no knowledge of ranges.

use std::collections::{BTreeMap, VecDeque};

use sandbox::outcome::RANGE_LENGTH_MAX;
use wire::credit::PREFETCH_TIME;
use wire::{ChunkRange, ChunkSet, Duration, Instant, JobId, PeerId, ToWorker};

use super::event::{Action, AppendedRun, SlotIndex};
use super::job::WorkerJob;
use super::queue::Queued;
use super::settings::{KILLS_MAX, RANGE_READ_INTERVAL};
use super::slots::SlotRun;
use super::stop::EndStage;
use super::stop_reason::StopReason;
use super::{Timer, Worker};

/// The amount of work in a range. It lasts until the slot's reports are read twice.
const RANGE_TIME: Duration = RANGE_READ_INTERVAL.saturating_mul(2);
/// Chunks with a shorter time limit run alone, because a late report could exceed it.
const TIME_LIMIT_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Ranges {
    /// The chunks that are appended in each slot, in order. No list is empty.
    appended: BTreeMap<SlotIndex, (JobId, VecDeque<AppendedRun>)>,
    /// The commands of load balancers that wait until no chunk is appended.
    deferred: Vec<(PeerId, Vec<u8>)>,
}

impl Ranges {
    pub(super) fn has(&self, slot: SlotIndex) -> bool {
        self.appended.contains_key(&slot)
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = (JobId, u32)> {
        let ranges = self.appended.values();
        ranges.flat_map(|(job, runs)| runs.iter().map(|run| (*job, run.chunk)))
    }

    fn count_in(&self, slot: SlotIndex) -> usize {
        self.appended.get(&slot).map_or(0, |(_, runs)| runs.len())
    }

    fn slots(&self) -> Vec<SlotIndex> {
        self.appended.keys().copied().collect()
    }
}

impl Worker {
    /// Keeps a command for later if it may be about appended chunks, or if an earlier one waits.
    /// Returns false if the command can be executed now.
    pub(super) fn defer(
        &mut self,
        from: PeerId,
        frame: &[u8],
        message: &ToWorker<'_>,
        actions: &mut Vec<Action>,
    ) -> bool {
        let is_waiting = !self.ranges.deferred.is_empty();
        let changes_queue = if let ToWorker::WorkerRequest(request, _) = message {
            let range = ChunkRange::new(request.first, request.count);
            self.jobs.at(request.job_uuid).is_some_and(|job| {
                let has_new_memory = request.memory > 0 && job.shape.memory != Some(request.memory);
                has_new_memory || job.held.count_in(range) > 0
            })
        } else if matches!(message, ToWorker::Retract(..) | ToWorker::Kill(..)) {
            true
        } else if matches!(message, ToWorker::InventoryRequest(..)) {
            false
        } else {
            return false;
        };
        if !is_waiting && (!changes_queue || self.ranges.appended.is_empty()) {
            return false;
        }

        // Load balancers repeat a command until it is answered.
        if self.ranges.deferred.len() < KILLS_MAX {
            self.ranges.deferred.push((from, frame.to_vec()));
        }
        for slot in self.ranges.slots() {
            self.recall(slot, actions);
        }
        true
    }

    pub(super) fn execute_deferred(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.ranges.appended.is_empty() {
            for (from, frame) in std::mem::take(&mut self.ranges.deferred) {
                self.on_frame(from, &frame, now, actions);
            }
        }
    }

    /// Recalls the ranges that must not continue, and fills the others. Must be called at the end
    /// of each turn.
    pub(super) fn review_ranges(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let slots = self.slots.runs().filter(|(_, run)| !run.is_alone);
        for slot in slots.map(|(slot, _)| slot).collect::<Vec<_>>() {
            let run = *self.slots.at(slot).expect("listed above");
            if self.may_continue(slot, &run, now) {
                self.append_chunks(slot, &run, actions);
                if self.ranges.has(slot) {
                    self.timers
                        .set_earlier(Timer::Ranges, run.started_at + PREFETCH_TIME);
                }
            } else if self.ranges.has(slot) {
                self.recall(slot, actions);
            }
        }
    }

    /// True if the slot may start further chunks when this run ends.
    fn may_continue(&self, slot: SlotIndex, run: &SlotRun, now: Instant) -> bool {
        let job = self.jobs.at(run.job).expect("a job with chunks is known");
        if job.reset_streak == 0 && !self.ranges.has(slot) {
            return false;
        }

        let is_going = !run.is_ending() && run.retry.is_none();
        let mut entries = self.queue.entries().filter(|queued| queued.job == run.job);
        let starves_others = job.running < job.holding && entries.all(|queued| queued.is_appended);
        let mut appended = self
            .ranges
            .appended
            .get(&slot)
            .into_iter()
            .flat_map(|(_, runs)| runs);
        let has_leases = !job.is_leased
            || appended.all(|next| self.has_lease(run.job, next.chunk, next.attempt));

        is_going
            && now < run.started_at + PREFETCH_TIME
            && !starves_others
            && has_leases
            && self.ranges.deferred.is_empty()
            && self.starts_chunks()
            && self.ends_in_time(job, now)
            && *self.slots.need_of(run.run) == job.need
            && !self.streaks.is_failing(job.need.account, run.job)
    }

    fn has_lease(&self, job: JobId, chunk: u32, attempt: u32) -> bool {
        !self.lease.is_over && self.lease.is_granted(job, chunk, attempt)
    }

    /// The number of chunks that each slot of a job should have appended.
    fn range_length(&self, id: JobId, job: &WorkerJob) -> usize {
        // A stop also hits the runs that have ended but are not reported, and repeats them.
        let may_repeat = !job.runs_once;
        if !may_repeat || job.running < job.holding || job.need.is_preemptible {
            return 0;
        }

        let by_time = job.pace.chunks_in(RANGE_TIME);
        let share = self.queue.count_of(id).div_ceil(job.holding.into());
        let length = by_time.min(share).min(job.reset_streak.into());
        (length as usize).min(RANGE_LENGTH_MAX)
    }

    fn append_chunks(&mut self, slot: SlotIndex, run: &SlotRun, actions: &mut Vec<Action>) {
        let job = self.jobs.at(run.job).expect("a job with chunks is known");
        let length = self.range_length(run.job, job);
        let missing = length.saturating_sub(self.ranges.count_in(slot));
        if missing == 0 || missing < length / 4 {
            return;
        }

        let lease_end = job.freezes.then_some(self.lease.ends_at);
        let entries = self
            .queue
            .entries()
            .filter(|queued| queued.job == run.job && !queued.is_appended);
        let chunks = entries.flat_map(Queued::singles).take_while(|queued| {
            let has_time = job
                .time_limit_of(queued.origin)
                .is_none_or(|limit| TIME_LIMIT_MIN <= limit);
            has_time
                && (!job.is_leased || self.has_lease(run.job, queued.range.first, queued.attempt))
        });

        let mut runs = Vec::new();
        for (queued, number) in chunks.take(missing).zip(self.last_run + 1..) {
            runs.push(AppendedRun {
                run: number,
                chunk: queued.range.first,
                attempt: queued.attempt,
                lease_end,
            });
        }
        if runs.is_empty() {
            return;
        }

        self.last_run += runs.len() as u64;
        self.mark(run.job, &runs, true);
        let range = self.ranges.appended.entry(slot);
        range.or_insert((run.job, VecDeque::new())).1.extend(&runs);
        actions.push(Action::Append { slot, runs });
    }

    fn mark(&mut self, job: JobId, runs: &[AppendedRun], is_appended: bool) {
        let mut chunks = ChunkSet::new();
        for run in runs {
            chunks.insert(ChunkRange::one(run.chunk));
        }
        for range in chunks.ranges() {
            self.queue.mark_appended(job, range, is_appended);
        }
    }

    fn recall(&mut self, slot: SlotIndex, actions: &mut Vec<Action>) {
        let run = self.slots.at(slot).expect("a range follows a run");
        if !std::mem::replace(&mut run.is_alone, true) {
            actions.push(Action::Recall { slot });
        }
    }

    /// Makes the appended chunks of a slot ordinary queued ones, from the run `first` on.
    pub(super) fn on_recalled(&mut self, slot: SlotIndex, first: u64) {
        let Some((job, mut runs)) = self.ranges.appended.remove(&slot) else {
            return;
        };
        self.slots.at(slot).expect("a range follows a run").is_alone = true;

        let returned = runs.split_off(runs.partition_point(|run| run.run < first));
        self.mark(job, &Vec::from(returned), false);
        if !runs.is_empty() {
            self.ranges.appended.insert(slot, (job, runs));
        }
    }

    /// Ends the range of a slot whose run has ended without `Event::SlotReset`.
    pub(super) fn end_range(&mut self, slot: SlotIndex, job: JobId) {
        self.on_recalled(slot, 0);
        self.jobs
            .at_mut(job)
            .expect("a job with chunks is known")
            .reset_streak /= 2;
    }

    pub(super) fn on_slot_reset(&mut self, run: u64) {
        let (_, held) = self
            .slots
            .find(run)
            .expect("a run is in its slot until it has ended");
        held.is_reset = true;

        let job = self
            .jobs
            .at_mut(held.job)
            .expect("a job with chunks is known");
        job.reset_streak = (job.reset_streak + 1).min(2 * RANGE_LENGTH_MAX as u32);
    }

    /// Puts the next appended chunk in the place of the slot's run, and returns that run. Returns
    /// `None` if no chunk is appended.
    pub(super) fn advance(
        &mut self,
        slot: SlotIndex,
        now: Instant,
    ) -> Option<(SlotRun, AppendedRun)> {
        let (job, runs) = self.ranges.appended.get_mut(&slot)?;
        let job = *job;
        let next = runs.pop_front().expect("no list is empty");
        if runs.is_empty() {
            self.ranges.appended.remove(&slot);
        }

        let is_next = |queued: &Queued| queued.job == job && queued.range.first == next.chunk;
        let index = self
            .queue
            .entries()
            .position(is_next)
            .expect("an appended chunk is queued");
        let run = self.take_queued(index, next.run, now);

        let ended = self.slots.replace(slot, run);
        self.cpus.pass_on(ended.run, next.run);
        Some((ended, next))
    }

    /// Treats a chunk that its slot has started as if this worker had started it in time.
    pub(super) fn on_advanced(
        &mut self,
        slot: SlotIndex,
        next: AppendedRun,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let run = *self.slots.at(slot).expect("the slot has a run");
        let job = self.jobs.at(run.job).expect("a job with chunks is known");
        let is_revoked = job.is_leased && !self.lease.is_granted(run.job, run.chunk, run.attempt);
        self.expect_save(slot, run.job, now);
        self.on_started(slot, now, actions);

        let lease_end = self.lease.ends_at;
        if is_revoked {
            self.abandon_run(slot, now, actions);
        } else if next.lease_end.is_some_and(|given| given < lease_end) {
            actions.push(Action::Renew {
                slot,
                run: run.run,
                lease_end,
            });
        }

        if self.is_stopping {
            self.end_run(slot, StopReason::Requeued, now, actions);
        } else if matches!(self.lifetime, EndStage::Ended | EndStage::Overdue) {
            self.end_run(slot, StopReason::WorkerEnded, now, actions);
        }
    }
}
