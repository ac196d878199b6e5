//! The life of a chunk on a worker: wait for the job's inputs, start, end, and collect and upload
//! the outputs.

use std::collections::BTreeSet;

use wire::owner::UserRefusal;
use wire::result::ChunkResult;
use wire::stream::ClientStdin;
use wire::{
    Cause, ChunkRange, Duration, Executor, Instant, JobId, SandboxLevel, StatusState, WallTime,
};

use super::event::{Action, Disturbance, KeyedRun, RunEnd, SlotIndex, Take, Usage};
use super::job::{StagingState, WorkerJob};
use super::queue::Queued;
use super::result::EndedChunk;
use super::retry::FailedStarts;
use super::settings::{
    COLLECT_TIME_MAX, HELD_DURATION_MIN, RESULT_HOLD, RETURN_DELAY_MAX, STOP_GRACE_MAX,
    UNCONFIRMED_MAX,
};
use super::slots::SlotRun;
use super::stop_reason::StopReason;
use super::{Timer, Worker};

const SIGKILL: u8 = 9;
/// A reused result takes longer only to wait for its record, which queued chunks fetch ahead.
const REUSE_TIME_MAX: Duration = Duration::from_millis(1);

const ALL_CHUNKS: ChunkRange = ChunkRange {
    first: 0,
    count: u32::MAX,
};

impl Worker {
    pub(super) fn on_staged(&mut self, id: JobId) {
        if let Some(job) = self.jobs.at_mut(id) {
            job.staging = StagingState::Ready;
        }
    }

    pub(super) fn on_stage_failed(
        &mut self,
        id: JobId,
        is_temporary: bool,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let Some(job) = self.jobs.at_mut(id) else {
            return;
        };
        if is_temporary {
            // A problem in the engine must not fail the chunks. Load balancers retract them if the
            // disk stays full.
            job.staging = StagingState::Absent;
            // The input copies of idle jobs may occupy the disk space that this job needs.
            self.remove_all_idle_jobs(actions);
            return self.stage_queued(actions);
        }

        job.staging = StagingState::Failed;
        if job.is_noop {
            self.fail_queued(id, Cause::InputMissing, now, actions);
        }
    }

    /// Returns the chunks of a job whose Unix user this worker cannot switch to.
    pub(super) fn on_user_refused(
        &mut self,
        id: JobId,
        refusal: UserRefusal,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        // No other worker could run the chunk of a seed job, so it fails.
        if self.jobs.is_seed(id) {
            return self.on_stage_failed(id, false, now, actions);
        }
        let Some(job) = self.jobs.at_mut(id) else {
            return;
        };

        job.staging = StagingState::Absent;
        self.remove_queued(id, ALL_CHUNKS, now);
        self.refuse_job(id, Some(refusal));
        self.answer_kills(actions);
    }

    /// Starts fetching the missing files of all queued chunks, unless the disk is almost full.
    pub(super) fn stage_queued(&mut self, actions: &mut Vec<Action>) {
        if !self.is_disk_low {
            let jobs: BTreeSet<JobId> = self.queue.entries().map(|queued| queued.job).collect();
            for job in jobs {
                self.stage(job, actions);
            }
        }
    }

    /// Fails all queued chunks of a job that cannot run here.
    pub(super) fn fail_queued(
        &mut self,
        id: JobId,
        cause: Cause,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        self.fail_range(id, ALL_CHUNKS, cause, now, actions);
    }

    /// Ends the queued chunks of `range` with this cause, without starting them.
    pub(super) fn fail_range(
        &mut self,
        id: JobId,
        range: ChunkRange,
        cause: Cause,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let result = ChunkResult {
            exit_code: None,
            cause,
            ..noop_result(WallTime(0))
        };

        let removed = self.queue.remove(id, range);
        self.trim_holding(id);
        for queued in removed {
            let ended = EndedChunk::new(queued.attempt, queued.origin, None, result);
            for chunk in queued.range.chunks() {
                self.end_chunk(id, chunk, ended, None, now, actions);
            }
        }
        self.answer_kills(actions);
    }

    /// Starts the queued chunks that hold resources, in order. Jobs whose files are not here are
    /// skipped.
    pub(super) fn start_chunks(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let mut index = 0;
        let mut without_capacity = BTreeSet::new();
        // At `UNCONFIRMED_MAX` the credit is 0, but check the limit anyway: a load balancer may
        // ignore the credit.
        while self.starts_chunks() && self.results.len() + self.running_count() < UNCONFIRMED_MAX {
            let Some(skipped) = self
                .queue
                .entries()
                .skip(index)
                .position(|queued| !queued.is_appended && self.may_start(queued, now))
            else {
                break;
            };
            index += skipped;

            let job = self
                .jobs
                .at(self.queue.at(index).job)
                .expect("a job with chunks is known");
            let capacity = self.capacity_for(job);
            if capacity.count_of(&job.need) == 0 {
                // A load balancer retracts a chunk that does not fit. The original protocol has no
                // retraction, so smaller chunks must not overtake it.
                if job.seed_peer.is_some() {
                    return;
                }
                if !job.need.is_preemptible {
                    without_capacity.insert(self.queue.at(index).job);
                }
                index += 1;
                continue;
            }

            if job.is_leased && !self.lease.allows(self.queue.at(index)) {
                index += 1;
                continue;
            }

            let devices = capacity.choose_devices(&job.need);
            self.start_chunk(index, devices, now, actions);
        }

        if !without_capacity.is_empty() {
            self.preempt_for(&without_capacity, now, actions);
        }
    }

    /// True if the next of these queued chunks holds resources, has its files, and would end before
    /// the worker stops. It may still be waiting for free resources and, unless it is a member of a
    /// gang, for its lease.
    pub(super) fn may_start(&self, queued: &Queued, now: Instant) -> bool {
        let job = self
            .jobs
            .at(queued.job)
            .expect("a job with chunks is known");
        is_ready(job)
            && !job.is_noop
            && job.running < job.holding
            && self.has_space_for_copy(job)
            && self.ends_in_time(job, now)
            && (!job.shape.has_members()
                || self.lease.allows(queued) && self.members.gang_of(queued).is_some())
    }

    /// Starts the first chunk of the queue's entry at `index`, with these GPUs.
    fn start_chunk(
        &mut self,
        index: usize,
        devices: Vec<u32>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let job = self
            .jobs
            .at(self.queue.at(index).job)
            .expect("a job with chunks is known");
        let need = job.need.clone();
        let lease_end = job.freezes.then_some(self.lease.ends_at);
        let gang = self.members.gang_of(self.queue.at(index));
        let gang = gang.map(|gang| Box::new(gang.start.clone()));

        self.last_run += 1;
        let run = self.take_queued(index, self.last_run, now);
        let memory = need.is_memory_reserved.then_some(need.resources.memory);
        let cpus_milli = need.resources.cpus_milli as u32;
        let cpus = self.cpus.choose(run.run, cpus_milli);
        let gpus = self.slots.gpus.positions(&devices);
        let slot = self.slots.occupy(run, need, devices);

        if gang.as_ref().is_none_or(|gang| gang.rank == 0) {
            self.expect_save(slot, run.job, now);
        }
        actions.push(Action::Start {
            slot,
            run: run.run,
            job: run.job,
            chunk: run.chunk,
            attempt: run.attempt,
            memory,
            cpus,
            cpus_milli,
            gpus,
            lease_end,
            gang,
        });
        self.on_started(slot, now, actions);
    }

    /// Takes the first chunk of the queue's entry at `index`, and returns its run.
    pub(super) fn take_queued(&mut self, index: usize, run: u64, now: Instant) -> SlotRun {
        let queued = self.queue.take(index, 1);
        let job = self
            .jobs
            .at_mut(queued.job)
            .expect("a job with chunks is known");
        job.running += 1;
        self.activity.has_started |= !job.shape.is_self_test();

        SlotRun {
            run,
            job: queued.job,
            chunk: queued.range.first,
            attempt: queued.attempt,
            origin: queued.origin,
            load: None,
            started_at: now,
            frozen: Duration::ZERO,
            is_abandoned: false,
            stop: StopReason::No,
            is_evicted: false,
            failed_starts: FailedStarts::default(),
            retry: None,
            is_warned: false,
            signal_nonces: [None; 4],
            requested_save: None,
            disturbance: (job.staging == StagingState::Failed).then_some(Disturbance::InputMissing),
            deadline: None,
            held_until: None,
            result: None,
            keyed: None,
            is_appended: queued.is_appended,
            is_alone: false,
            is_reset: false,
            is_unsignaled: false,
        }
    }

    /// Starts the time limit of a slot's new run, and announces the run.
    pub(super) fn on_started(&mut self, slot: SlotIndex, now: Instant, actions: &mut Vec<Action>) {
        let run = *self.slots.at(slot).expect("the slot has a run");
        self.lease.drop_claim(run.job, run.chunk);
        self.set_time_limit(slot, now);

        let job = self.jobs.at(run.job).expect("a job with chunks is known");
        let seed_peer = job.seed_peer;
        if job.client_stdin.is_streamed() {
            // The leader opens the client's stream when it learns of the run.
            self.timers
                .set_earlier(Timer::Heartbeat, now + self.settings.start_report_delay);
        }
        self.report_soon(now);

        if let Some(peer) = seed_peer {
            self.send_seed_status(peer, run.job, StatusState::Running, actions);
        }
    }

    /// Sets the timers for a run's time limit and for the warning signal that precedes it.
    pub(super) fn set_time_limit(&mut self, slot: SlotIndex, now: Instant) {
        let run = *self.slots.at(slot).expect("the slot has a run");
        let job = self.jobs.at(run.job).expect("a job with chunks is known");
        let is_frozen = self.lease.is_over && self.is_freezable(&run);
        let Some(limit) = job.time_limit_of(run.origin).filter(|_| !is_frozen) else {
            return self.stop_time_limit(slot);
        };

        let started_at = run.started_at + run.frozen;
        self.timers.set(Timer::TimeLimit(slot), started_at + limit);

        // A signal sent right at the start would kill the program before it can install a handler.
        let before = job
            .signal
            .map(|signal| Duration::from_millis(signal.before_ms))
            .filter(|before| *before < limit);
        // If the signal was already sent and the limit has changed, send it again only if its new
        // time is still ahead.
        match before
            .map(|before| started_at + (limit - before))
            .filter(|at| !run.is_warned || now < *at)
        {
            Some(at) => self.timers.set(Timer::Signal(slot), at),
            None => self.timers.stop(Timer::Signal(slot)),
        }
    }

    /// Stops a run at its time limit. If it was backfilled and its job's time limit has since been
    /// raised, it restarts with the new limit.
    pub(super) fn on_time_limit(
        &mut self,
        slot: SlotIndex,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let Some(run) = self.slots.at(slot) else {
            return;
        };
        let job = self.jobs.at(run.job).expect("a job with chunks is known");

        let stop = if job.time_limit_of(run.origin) == job.time_limit || job.runs_once {
            StopReason::TimedOut
        } else {
            StopReason::Requeued
        };
        self.end_run(slot, stop, now, actions);
    }

    pub(super) fn stop_time_limit(&mut self, slot: SlotIndex) {
        self.timers.stop(Timer::TimeLimit(slot));
        self.timers.stop(Timer::Signal(slot));
    }

    pub(super) fn send_signal(&mut self, slot: SlotIndex, actions: &mut Vec<Action>) {
        let Some(run) = self.slots.at(slot) else {
            return;
        };
        run.is_warned = true;
        let signal = self.jobs.at(run.job).and_then(|job| job.signal);
        actions.extend(signal.map(|signal| Action::Signal {
            slot,
            run: run.run,
            number: signal.number,
            target: signal.target,
        }));
    }

    /// Requests a tick if chunks without a program are ready. Only a tick carries the wall time
    /// that their results need.
    pub(super) fn expect_noops(&mut self, now: Instant) {
        if self.next_noop().is_some() {
            self.timers.set_earlier(Timer::Noops, now);
        }
    }

    fn next_noop(&self) -> Option<usize> {
        if self.is_disk_low || self.noop_capacity() == 0 || !self.jobs.has_noops() {
            return None;
        }
        let is_due = |job: &WorkerJob| job.is_noop && is_ready(job);
        self.queue
            .entries()
            .position(|entry| self.jobs.at(entry.job).is_some_and(is_due))
    }

    fn noop_capacity(&self) -> u32 {
        UNCONFIRMED_MAX.saturating_sub(self.results.len() + self.running_count()) as u32
    }

    /// Ends queued chunks of jobs without a program, a whole range at a time.
    pub(super) fn end_noops(&mut self, at: WallTime) {
        while let Some(index) = self.next_noop() {
            let queued = self.queue.take(index, self.noop_capacity());
            self.jobs
                .at_mut(queued.job)
                .expect("it has chunks")
                .pace
                .on_success(Duration::ZERO);
            self.trim_holding(queued.job);
            let ended = EndedChunk::new(queued.attempt, queued.origin, None, noop_result(at));
            self.results.add(queued.job, queued.range, ended);
        }
    }

    /// Stops the selected runs.
    pub(super) fn end_runs(
        &mut self,
        is_selected: impl Fn(&SlotRun) -> bool,
        stop: StopReason,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let slots: Vec<_> = self
            .slots
            .runs()
            .filter(|(_, run)| is_selected(run))
            .map(|(slot, _)| slot)
            .collect();
        for slot in slots {
            self.end_run(slot, stop, now, actions);
        }
    }

    /// Stops the run in a slot, first with SIGTERM.
    pub(super) fn end_run(
        &mut self,
        slot: SlotIndex,
        stop: StopReason,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let Some(run) = self.slots.at(slot) else {
            return;
        };
        let was_stopped = run.stop != StopReason::No;
        // Never overwrite `Canceled`, and never requeue a run that was killed for filling the disk
        // or the memory.
        let is_to_blame = matches!(run.stop, StopReason::Overfull | StopReason::OutOfMemory);
        if run.stop != StopReason::Canceled && !(is_to_blame && stop == StopReason::Requeued) {
            run.stop = stop;
        }

        let number = run.run;
        let has_ended = run.result.is_some();
        let job = self.jobs.at(run.job).expect("a job with chunks is known");
        let time_left = if has_ended {
            COLLECT_TIME_MAX
        } else if self.is_stopping || stop == StopReason::WorkerEnded {
            job.grace.min(STOP_GRACE_MAX)
        } else {
            job.grace
        };
        let deadline = run
            .deadline
            .map_or(now + time_left, |deadline| deadline.min(now + time_left));
        run.deadline = Some(deadline);
        self.timers.set(Timer::Deadline(slot), deadline);
        self.stop_time_limit(slot);

        // A run that waits for the retry of its start has no processes, and ends at the next tick.
        let is_paused = self.end_pause(slot, now);
        if was_stopped || has_ended || is_paused {
            return;
        }

        // Kill immediately, like the leftover processes of a program that exits on a single worker.
        if stop == StopReason::GangFinished {
            actions.push(Action::Kill { slot, run: number });
        } else {
            actions.push(Action::Terminate {
                slot,
                run: number,
                reason: stop.words(),
            });
        }
    }

    pub(super) fn on_deadline(&mut self, slot: SlotIndex, actions: &mut Vec<Action>) {
        match self.slots.at(slot) {
            Some(SlotRun { retry: Some(_), .. }) => {}
            Some(SlotRun {
                run, result: None, ..
            }) => actions.push(Action::Kill { slot, run: *run }),
            Some(SlotRun {
                run,
                result: Some(_),
                ..
            }) => actions.push(Action::StopCollecting { slot, run: *run }),
            None => {}
        }
    }

    pub(super) fn stop_timers(&mut self, slot: SlotIndex) {
        self.stop_time_limit(slot);
        self.timers.stop(Timer::Deadline(slot));
        self.timers.stop(Timer::Save(slot));
    }

    pub(super) fn on_keyed(&mut self, run: u64, keyed: KeyedRun) {
        if let Some((_, held)) = self.slots.find(run) {
            held.keyed = Some(keyed);
        }
    }

    pub(super) fn on_unkeyed(&mut self, run: u64) {
        if let Some((_, held)) = self.slots.find(run) {
            held.keyed = None;
        }
    }

    pub(super) fn on_unsignaled(&mut self, run: u64) {
        if let Some((_, held)) = self.slots.find(run) {
            held.is_unsignaled = true;
        }
    }

    pub(super) fn on_abandoned(&mut self, run: u64, now: Instant, actions: &mut Vec<Action>) {
        let is_selected = |held: &SlotRun| {
            let is_running = held.stop == StopReason::No && held.result.is_none();
            held.run == run && held.disturbance.is_some() && is_running
        };
        self.end_runs(is_selected, StopReason::Abandoned, now, actions);
    }

    pub(super) fn on_exited(
        &mut self,
        run: u64,
        end: RunEnd,
        usage: Usage,
        at: WallTime,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        if end == RunEnd::OutOfMemory {
            self.on_out_of_memory(run, usage, actions);
        }

        let (slot, held) = self
            .slots
            .find(run)
            .expect("a run exits once, and is in its slot until then");
        let job = self.jobs.at(held.job).expect("a job with chunks is known");
        let result = result(end, usage, at, held, job);
        held.result = Some(result);

        let is_stopped = !matches!(held.stop, StopReason::No | StopReason::GangFinished);
        let has_run = !held.keyed.is_some_and(|keyed| keyed.mark.is_reused);
        let is_held = self.settings.holds_results
            && !held.is_unsignaled
            && has_run
            && !is_stopped
            && job.seed_peer.is_none()
            && now.since(held.started_at) > HELD_DURATION_MIN;
        held.held_until = is_held.then_some(now + RESULT_HOLD);
        held.deadline = is_stopped.then_some(now + COLLECT_TIME_MAX);

        // The status message of the original protocol has no field for outputs.
        let take = if job.seed_peer.is_some() || !has_run {
            Take::Nothing
        } else if held.stop == StopReason::Overfull {
            Take::Heads
        } else if job.client_stdin == ClientStdin::Socket {
            Take::Streams
        } else if result.cause == Cause::None && held.stop != StopReason::GangStopped {
            Take::Everything
        } else if job.checkpoint_interval.is_some() && held.disturbance.is_none() {
            Take::Checkpoint
        } else {
            Take::of_failed(job.keep)
        };

        if !held.is_reset {
            let job = held.job;
            self.end_range(slot, job);
        }

        // The time limit stays: it also bounds the reading of the run's files.
        self.timers.stop(Timer::Signal(slot));
        self.timers.stop(Timer::Save(slot));
        if is_stopped {
            self.timers
                .set(Timer::Deadline(slot), now + COLLECT_TIME_MAX);
        } else {
            self.timers.stop(Timer::Deadline(slot));
        }

        if self.is_stopping {
            self.timers.set(Timer::Return, now + RETURN_DELAY_MAX);
        }

        self.drop_save(run, actions);
        actions.push(Action::Collect { slot, run, take });
    }

    pub(super) fn on_collected(
        &mut self,
        run: u64,
        is_kept: bool,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let (slot, _) = self
            .slots
            .find(run)
            .expect("a run is in its slot until its outputs are collected");
        let (ended_run, next) = match self.advance(slot, now) {
            Some((ended_run, next)) => (ended_run, Some(next)),
            None => {
                self.cpus.release(run);
                (self.slots.release(slot), None)
            }
        };
        let SlotRun {
            job,
            chunk,
            attempt,
            origin,
            stop,
            disturbance,
            held_until,
            result,
            ..
        } = ended_run;
        self.stop_timers(slot);

        let known = self.jobs.at_mut(job).expect("a job with chunks is known");
        known.running -= 1;
        // A member's failure is weak evidence of a problem with its worker, so it is not counted.
        if known.seed_peer.is_none() && !known.shape.is_self_test() && !known.shape.has_members() {
            self.streaks.on_ended(
                known.need.account,
                &ended_run,
                &self.slots,
                self.last_run,
                now,
            );
            if next.is_none() && self.streaks.is_failing(known.need.account, job) {
                // No prefetched chunk takes over the run's resources.
                known.holding -= 1;
            }
        }
        self.trim_holding(job);

        // A canceled run is reported even without outputs, so that its time is counted.
        let has_run =
            result.is_some_and(|result| result.duration_us > 0) && !self.jobs.is_seed(job);
        if stop == StopReason::Canceled && !is_kept && !has_run {
            self.ended.canceled += 1;
            self.jobs.release(job, ChunkRange::one(chunk), now);
            self.finish_seed_job(job, StatusState::Killed, actions);
        } else {
            let mut result = result.expect("outputs are collected after the program has ended");
            if let (Cause::None, Some(by)) = (result.cause, disturbance)
                && !result.is_reused()
            {
                // The run's files could not be collected.
                result.cause = cause_of(by);
            }
            if result.cause == Cause::None {
                self.jobs
                    .at_mut(job)
                    .expect("found above")
                    .pace
                    .on_success(slot_time(&ended_run, &result, now));
            }
            let ended = EndedChunk::new(attempt, origin, is_kept.then_some(run), result);
            self.end_chunk(
                job,
                chunk,
                ended,
                held_until.filter(|until| now < *until).zip(Some(slot)),
                now,
                actions,
            );
        }

        if let Some(next) = next {
            self.on_advanced(slot, next, now, actions);
        }
        self.answer_kills(actions);
    }

    /// Keeps the result of a chunk until the masters confirm it. The result of a seed job is sent
    /// at once instead. `hold` is the time until which the result is held back, and the slot of its
    /// run.
    fn end_chunk(
        &mut self,
        job: JobId,
        chunk: u32,
        ended: EndedChunk,
        hold: Option<(Instant, SlotIndex)>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let (count, state) = if ended.is_success() {
            (&mut self.ended.finished, StatusState::Succeeded)
        } else if matches!(
            ended.result.cause,
            Cause::Canceled | Cause::Requeued | Cause::WorkerEnded
        ) {
            (&mut self.ended.canceled, StatusState::Killed)
        } else {
            (&mut self.ended.failed, StatusState::Failed)
        };
        *count += 1;

        if self.jobs.is_seed(job) {
            self.jobs.release(job, ChunkRange::one(chunk), now);
            return self.finish_seed_job(job, state, actions);
        }
        match hold {
            Some((until, slot)) => {
                self.results.add_held(job, chunk, ended, until, slot);
                self.timers.set_earlier(Timer::Holds, until);
            }
            None => self.results.add(job, ChunkRange::one(chunk), ended),
        }
        if let Some(run) = ended.kept
            && !self.members.holds_back(job, chunk, run)
        {
            actions.push(Action::Upload { job, run });
        }
    }
}

/// True if fetching the job's files has finished, successfully or not.
pub(super) fn is_ready(job: &WorkerJob) -> bool {
    matches!(job.staging, StagingState::Ready | StagingState::Failed)
}

/// The time for which a successful run shows that the next chunks will occupy their slots.
fn slot_time(run: &SlotRun, result: &ChunkResult, now: Instant) -> Duration {
    let measured = now.since(run.started_at);
    if result.is_reused() {
        measured.min(REUSE_TIME_MAX)
    } else if run.is_reset {
        // In a range, this worker learns late of starts and ends.
        Duration::from_micros(result.duration_us)
    } else {
        measured
    }
}

fn cause_of(disturbance: Disturbance) -> Cause {
    match disturbance {
        Disturbance::Temporary => Cause::Interrupted,
        Disturbance::NotUploaded => Cause::NotUploaded,
        Disturbance::InputMissing => Cause::InputMissing,
    }
}

/// The result of a chunk without a program.
fn noop_result(at: WallTime) -> ChunkResult {
    ChunkResult {
        started_at: Some(at),
        duration_us: 0,
        cpu_us: 0,
        max_rss_kib: 0,
        executor: Executor::Process,
        sandbox: SandboxLevel::None,
        exit_code: Some(0),
        signal: None,
        cause: Cause::None,
        bundle: None,
        cache: None,
    }
}

fn result(end: RunEnd, usage: Usage, at: WallTime, run: &SlotRun, job: &WorkerJob) -> ChunkResult {
    let (exit_code, signal) = match end {
        RunEnd::Code(code) | RunEnd::NotStarted { exit_code: code } => (Some(code), None),
        RunEnd::Signal(signal) => (None, Some(signal)),
        RunEnd::OutOfMemory | RunEnd::OutputTooLarge => (None, Some(SIGKILL)),
    };

    let is_ended_by_gang = matches!(run.stop, StopReason::GangStopped | StopReason::GangFinished);
    let cause = match run.stop {
        // These causes apply even if the program exited before it was killed.
        StopReason::TimedOut => Cause::Timeout,
        StopReason::Overfull if run.disturbance == Some(Disturbance::Temporary) => {
            Cause::Interrupted
        }
        StopReason::Overfull => Cause::Policy,
        StopReason::Requeued | StopReason::MemberEnded => Cause::Requeued,
        StopReason::WorkerEnded => Cause::WorkerEnded,
        StopReason::OutOfMemory => Cause::Oom,
        StopReason::Canceled => Cause::Canceled,
        StopReason::No
        | StopReason::Abandoned
        | StopReason::GangStopped
        | StopReason::GangFinished => match end {
            RunEnd::OutOfMemory | RunEnd::OutputTooLarge
                if run.disturbance == Some(Disturbance::Temporary) =>
            {
                Cause::Interrupted
            }
            RunEnd::OutOfMemory => Cause::Oom,
            RunEnd::OutputTooLarge => Cause::Policy,
            // Even a successful program may have computed its outputs from missing or wrong bytes.
            RunEnd::Code(_) | RunEnd::NotStarted { .. } | RunEnd::Signal(_)
                if let Some(by) = run.disturbance =>
            {
                cause_of(by)
            }
            RunEnd::Code(_) | RunEnd::Signal(_) if is_ended_by_gang => Cause::None,
            RunEnd::Code(0) => Cause::None,
            RunEnd::Code(_) | RunEnd::NotStarted { .. } => Cause::Exit,
            RunEnd::Signal(_) => Cause::Signal,
        },
    };

    let keyed = run.keyed.filter(|_| cause == Cause::None);
    ChunkResult {
        started_at: Some(WallTime(at.0.saturating_sub(usage.duration_us))),
        duration_us: usage.duration_us,
        cpu_us: usage.cpu_us,
        max_rss_kib: usage.max_rss_kib,
        executor: job.executor,
        sandbox: job.sandbox,
        exit_code,
        signal,
        cause,
        bundle: keyed.and_then(|keyed| keyed.bundle),
        cache: keyed.map(|keyed| keyed.mark),
    }
}
