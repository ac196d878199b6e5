//! Handles commands from load balancers: assign chunks, retract (take back) queued chunks, kill
//! chunks, and send an inventory (the list of all chunks that this worker holds).
//!
//! The epoch increases whenever another load balancer becomes primary. Commands from an older epoch
//! are refused. Within an epoch, assignments and retracts are numbered without gaps. The command
//! with the next number is executed. A repeated command is acknowledged again but not executed, and
//! one that arrives early is ignored until the missing ones have arrived.
//!
//! A chunk that the worker already holds is not queued again. If it is assigned with a higher
//! attempt number, the masters have already recorded the end of the earlier attempt.

use wire::credit::REFUSED_MAX;
use wire::owner::UserRefusal;
use wire::record::{ChunkItem, Seal, holding, records_bytes};
use wire::running::encode_running;
use wire::{
    BootNonce, Cause, ChunkRange, ChunkSet, Duration, ErrorCode, Instant, Inventory, JobId, Kill,
    Killed, Kind, PeerId, Retract, RetractAnswer, StatusState, WorkerRequest, WorkerStatus,
};

use super::Worker;
use super::event::{Action, JobDetails, MalformedJob, SlotIndex};
use super::queue::{Origin, Queued};
use super::result::EndedChunk;
use super::settings::{JOBS_MAX, KILLS_MAX, QUEUED_RANGES_MAX, UNCONFIRMED_MAX};
use super::slots::SlotRun;
use super::stop_reason::StopReason;

/// An upper bound on the encoded size of the credit for `JOBS_MAX` jobs in 4,096 slots, in bytes.
/// It may not hold if the jobs use many named resources.
const CREDIT_SIZE_MAX: usize = 128 * wire::limit::KIB;
/// An inventory fits into one frame even if every chunk that the credit allows needs a separate
/// item.
const _: () = assert!(
    UNCONFIRMED_MAX * size_of::<ChunkItem>() + CREDIT_SIZE_MAX + size_of::<Inventory>()
        <= wire::limit::FRAME_SIZE_MAX
);

/// Progress of the commands from load balancers.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    /// The highest epoch seen.
    pub(super) epoch: u64,
    /// The number of the last command that was executed in this epoch.
    pub(super) seen: u64,
    /// The highest log index at which the masters confirmed results or canceled chunks of this
    /// worker.
    pub(super) confirmed_index: u64,
    kills: Vec<PendingKill>,
    /// The jobs of `Credit::refused`, the newest last, each with its entry in `refused_users`.
    pub(super) refused: Vec<(JobId, Option<UserRefusal>)>,
}

/// A kill that is answered once its programs have ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PendingKill {
    from: PeerId,
    request: u64,
    job: JobId,
    range: ChunkRange,
}

/// The position of a command's number relative to the last one executed.
enum Sequence {
    Next,
    /// The command was already executed.
    Again,
    /// An earlier command has not arrived yet.
    Later,
}

/// Why assigned chunks are refused.
#[derive(Debug, thiserror::Error)]
enum AssignError {
    #[error("the queue is full: it has {QUEUED_RANGES_MAX} ranges")]
    QueueFull,
    #[error("job {0} is still active from a request in the original protocol")]
    SeedJob(JobId),
    #[error("{JOBS_MAX} jobs have chunks on this worker")]
    TooManyJobs,
    #[error("job {0} is unknown to this worker")]
    UnknownJob(JobId),
    #[error(transparent)]
    Malformed(MalformedJob),
    #[error("this worker cannot switch to the job's Unix user")]
    User(UserRefusal),
    #[error("chunks {}+{} are out of range: job {job} has {chunk_count}", range.first, range.count)]
    OutOfRange {
        job: JobId,
        range: ChunkRange,
        chunk_count: u32,
    },
}

impl AssignError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::QueueFull | Self::SeedJob(_) | Self::TooManyJobs => ErrorCode::Busy,
            Self::UnknownJob(_) => ErrorCode::UnknownJob,
            Self::Malformed(_) => ErrorCode::Malformed,
            Self::User(_) => ErrorCode::NotAllowed,
            Self::OutOfRange { .. } => ErrorCode::InvalidRequest,
        }
    }
}

impl Worker {
    pub(super) fn on_worker_request(
        &mut self,
        from: PeerId,
        request: &WorkerRequest,
        body: &[u8],
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let epoch = request.epoch;
        let sequence = request.sequence;
        if epoch == 0 && sequence == 0 {
            return self.on_seed_request(from, request, body, now, actions);
        }

        let kind = Kind::WorkerRequest;
        let job = request.job_uuid;
        if !self.is_this_boot(request.worker_boot)
            || !self.accepts_epoch(from, kind, sequence, job, epoch, actions)
        {
            return;
        }

        match self.sequence(sequence) {
            Sequence::Later => return,
            Sequence::Again => {}
            Sequence::Next => {
                if let Err(error) = self.assign(request, body, now, actions) {
                    // Resending would not fix these errors, so the command counts as executed.
                    if let AssignError::Malformed(_) = error {
                        self.assignment.seen = sequence;
                        self.refuse_job(job, None);
                    } else if let AssignError::User(refusal) = error {
                        self.assignment.seen = sequence;
                        return self.refuse_job(job, Some(refusal));
                    }

                    let code = error.code();
                    let detail = error.to_string();
                    return self.refuse(from, code, Some(kind), sequence, job, &detail, actions);
                }
                self.assignment.seen = sequence;
            }
        }

        let accepted = WorkerStatus {
            job_uuid: job,
            state: StatusState::Accepted as u8,
            first: request.first,
            count: request.count,
            attempt: request.attempt,
            ..self.status()
        };
        self.send_to_load_balancers(accepted, &[], actions);
        // One credit at the end of the turn acknowledges all its commands.
        self.reported.is_known_to_all = false;
    }

    /// Applies the limits of a request, and queues its chunks if it has any.
    fn assign(
        &mut self,
        request: &WorkerRequest,
        body: &[u8],
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> Result<(), AssignError> {
        let range = ChunkRange::new(request.first, request.count);
        if range.count == 0 {
            self.set_limits(request, now);
            return Ok(());
        }

        let job = request.job_uuid;
        self.ensure_job(job, range, request, body, now, actions)?;
        self.set_limits(request, now);

        let seal = Seal {
            first: range.first.into(),
            count: range.count.into(),
            mac: request.seal,
        };
        let origin = Origin {
            epoch: request.epoch,
            seal,
            time_limit_max: request
                .is_backfill
                .then(|| Duration::from_millis(request.time_limit_ms)),
        };
        let queued = Queued {
            job,
            range,
            attempt: request.attempt,
            origin,
            since: now,
            is_appended: false,
        };
        let behind = Some(request.behind).filter(|behind| *behind > 0);
        self.accept(queued, behind, now, actions);
        Ok(())
    }

    /// Records a job that this worker cannot run. The next credit returns its chunks to the load
    /// balancers.
    pub(super) fn refuse_job(&mut self, job: JobId, user: Option<UserRefusal>) {
        let refused = &mut self.assignment.refused;
        refused.retain(|(other, _)| *other != job);
        refused.push((job, user));
        refused.drain(..refused.len().saturating_sub(REFUSED_MAX));

        self.reported.is_known_to_all = false;
    }

    /// Adds the job if it is unknown. Returns an error if that is impossible or if the range is not
    /// in the job.
    fn ensure_job(
        &mut self,
        id: JobId,
        range: ChunkRange,
        request: &WorkerRequest,
        body: &[u8],
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> Result<(), AssignError> {
        if self.queue.range_count() >= QUEUED_RANGES_MAX {
            return Err(AssignError::QueueFull);
        }
        if self.jobs.is_seed(id) {
            return Err(AssignError::SeedJob(id));
        }
        let mut refused = self.assignment.refused.iter();
        if let Some((_, Some(refusal))) = refused.find(|(job, _)| *job == id) {
            return Err(AssignError::User(*refusal));
        }

        if self.jobs.at(id).is_none() {
            if request.is_known {
                return Err(AssignError::UnknownJob(id));
            }
            if !self.jobs.has_capacity() {
                return Err(AssignError::TooManyJobs);
            }
            let details = JobDetails::decode(request, body, self.settings.has_bash)
                .map_err(AssignError::Malformed)?;
            self.add_job(details, None, now, actions);
        }

        let chunk_count = self.jobs.at(id).expect("it was added above").chunk_count;
        if range.is_within(chunk_count) {
            return Ok(());
        }
        Err(AssignError::OutOfRange {
            job: id,
            range,
            chunk_count,
        })
    }

    /// Applies the memory limit and the time limit of a request to its job. The time limit also
    /// applies to chunks that are already running.
    fn set_limits(&mut self, request: &WorkerRequest, now: Instant) {
        if request.memory > 0 {
            self.set_memory(request.job_uuid, request.memory);
        }
        let Some(job) = self.jobs.at_mut(request.job_uuid) else {
            return;
        };

        let time_limit = match request.time_limit_ms {
            0 => return,
            u64::MAX => None,
            limit => Some(Duration::from_millis(limit)),
        };
        if job.time_limit == time_limit {
            return;
        }

        job.time_limit = time_limit;
        let runs = self
            .slots
            .runs()
            .filter(|(_, run)| run.job == request.job_uuid);
        let runs = runs.filter(|(_, run)| run.stop == StopReason::No && run.result.is_none());
        for slot in runs.map(|(slot, _)| slot).collect::<Vec<_>>() {
            self.set_time_limit(slot, now);
        }
    }

    /// Queues the chunks of a range that this worker does not hold yet. Chunks that it already
    /// holds get the new attempt number if it is higher. `behind` is set if the chunks are
    /// prefetched: see `WorkerRequest::behind`.
    pub(super) fn accept(
        &mut self,
        queued: Queued,
        behind: Option<u32>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let Queued {
            job: id,
            range,
            attempt,
            origin,
            ..
        } = queued;
        let job = self.jobs.at(id).expect("the caller has added the job");
        let can_run = self.can_ever_run(job);
        if job.held.count_in(range) > 0 {
            // Abandon older runs of a leased chunk, because another attempt may have used their
            // files in the meantime.
            let is_leased = job.is_leased;
            let abandoned: Vec<SlotIndex> = self
                .slots
                .within(id, range)
                .filter(|(_, run)| is_leased && run.attempt < attempt)
                .map(|(slot, _)| slot)
                .collect();
            for slot in abandoned {
                self.abandon_run(slot, now, actions);
            }

            self.queue.raise_attempt(id, range, attempt, origin);
            self.slots.raise_attempt(id, range, attempt, origin);
            let is_settled =
                |ended: &EndedChunk| (is_leased || !ended.is_success()) && ended.attempt < attempt;
            self.results
                .drop_range(id, range, is_settled, &mut self.jobs, now, actions);
        }

        let job = self.jobs.at_mut(id).expect("found above");
        let mut missing = ChunkSet::new();
        missing.insert(range);
        missing.subtract(&job.held);
        job.held.insert(range);
        let count = missing.len() as u32;
        let more = match behind {
            None => count,
            Some(_) if self.streaks.is_failing(job.need.account, id) => 0,
            Some(behind) => behind.saturating_sub(job.holding).min(count),
        };
        job.holding = job.holding.saturating_add(more);

        for range in missing.ranges() {
            self.queue.push(Queued { range, ..queued });
        }
        if !can_run {
            return self.fail_queued(id, Cause::Policy, now, actions);
        }
        self.stage(id, actions);
    }

    pub(super) fn on_retract(
        &mut self,
        from: PeerId,
        retract: &Retract,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let epoch = retract.epoch;
        let sequence = retract.sequence;
        let job = retract.job_uuid;
        let range = ChunkRange::new(retract.first, retract.count);
        if !self.is_this_boot(retract.worker_boot)
            || !self.accepts_epoch(from, Kind::Retract, sequence, job, epoch, actions)
        {
            return;
        }

        match self.sequence(sequence) {
            Sequence::Later => return,
            Sequence::Again => {}
            Sequence::Next => {
                self.remove_queued(job, range, now);
                self.assignment.seen = sequence;
            }
        }

        let items = merged(
            self.held_items()
                .filter(|item| item.job() == job)
                .filter_map(|item| {
                    let range = item.range().within(range)?;
                    Some(ChunkItem::new(job, range, item.attempt, item.state))
                }),
        );
        let (body, credit_length) = self.body_with_credit(records_bytes(&items), now);
        if !fits_frame::<RetractAnswer>(&body) {
            return;
        }

        let answer = RetractAnswer {
            boot: self.settings.boot,
            epoch: self.assignment.epoch,
            sequence,
            seen_sequence: self.assignment.seen,
            confirmed_index: self.assignment.confirmed_index,
            credit_length,
            ..RetractAnswer::DEFAULT
        };
        self.send(from, answer, &body, actions);
    }

    pub(super) fn remove_queued(&mut self, job: JobId, range: ChunkRange, now: Instant) {
        for removed in self.queue.remove(job, range) {
            self.jobs.release(job, removed.range, now);
            self.trim_holding(job);
        }
    }

    pub(super) fn on_kill(
        &mut self,
        from: PeerId,
        kill: &Kill,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let request = kill.request;
        let job = kill.job_uuid;
        let range = ChunkRange::new(kill.first, kill.count);
        if !self.accepts_epoch(from, Kind::Kill, request, job, kill.epoch, actions) {
            return;
        }

        self.remove_queued(job, range, now);
        // Outputs of killed chunks are still uploaded and reported, because the masters record them
        // too. Without the result of a member, its gang would keep no files.
        let has_members = self.jobs.has_members(job);
        self.results.drop_range(
            job,
            range,
            |ended| ended.kept.is_none() && !has_members,
            &mut self.jobs,
            now,
            actions,
        );
        self.end_runs(
            |run| run.job == job && range.contains(run.chunk),
            StopReason::Canceled,
            now,
            actions,
        );

        self.assignment.confirmed_index = self.assignment.confirmed_index.max(kill.index);
        let pending = PendingKill {
            from,
            request,
            job,
            range,
        };
        // If the list is full, the kill is not recorded. The load balancer repeats it until it is
        // answered.
        if !self.assignment.kills.contains(&pending) && self.assignment.kills.len() < KILLS_MAX {
            self.assignment.kills.push(pending);
        }
        self.answer_kills(actions);
    }

    /// Answers the kills whose chunks are neither queued nor running any more.
    pub(super) fn answer_kills(&mut self, actions: &mut Vec<Action>) {
        let kills = std::mem::take(&mut self.assignment.kills);
        let (pending, done): (Vec<_>, Vec<_>) = kills.into_iter().partition(|kill| {
            self.queue.has_any(kill.job, kill.range)
                || self.slots.within(kill.job, kill.range).next().is_some()
        });
        self.assignment.kills = pending;
        for kill in done {
            let killed = Killed {
                request: kill.request,
                boot: self.settings.boot,
                ..Killed::DEFAULT
            };
            self.send(kill.from, killed, &[], actions);
        }
    }

    pub(super) fn on_inventory_request(
        &mut self,
        from: PeerId,
        epoch: u64,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        // Adopt the epoch first, so that the inventory reports the sequence number of the new
        // epoch.
        if self.accepts_epoch(from, Kind::InventoryRequest, 0, JobId::NIL, epoch, actions) {
            self.send_inventory(from, now, actions);
        }
    }

    /// Sends a list of all chunks that this worker holds. If the worker has not registered with the
    /// masters yet, the list is sent after registration.
    pub(super) fn send_inventory(&mut self, to: PeerId, now: Instant, actions: &mut Vec<Action>) {
        if !self.may_send_inventory(to) {
            return;
        }
        let items = merged(self.held_items());
        let (body, credit_length) = self.body_with_credit(records_bytes(&items), now);
        if !fits_frame::<Inventory>(&body) {
            return;
        }

        let inventory = Inventory {
            boot: self.settings.boot,
            epoch: self.assignment.epoch,
            seen_sequence: self.assignment.seen,
            confirmed_index: self.assignment.confirmed_index,
            credit_length,
            num_items: items.len() as u32,
            ..Inventory::DEFAULT
        };
        self.send(to, inventory, &body, actions);
    }

    /// Returns false if a command is addressed to an earlier boot of this worker. The sender gets
    /// the current boot nonce from the inventory.
    fn is_this_boot(&self, boot: BootNonce) -> bool {
        boot == BootNonce::NONE || boot == self.settings.boot
    }

    /// Returns whether a command from `epoch` may be executed. Refuses an older epoch and adopts a
    /// newer one.
    fn accepts_epoch(
        &mut self,
        from: PeerId,
        kind: Kind,
        request: u64,
        job: JobId,
        epoch: u64,
        actions: &mut Vec<Action>,
    ) -> bool {
        if epoch < self.assignment.epoch {
            let detail = format!(
                "epoch {epoch} is stale: the current epoch is {}",
                self.assignment.epoch
            );
            self.refuse(
                from,
                ErrorCode::StaleEpoch,
                Some(kind),
                request,
                job,
                &detail,
                actions,
            );
            return false;
        }

        if epoch > self.assignment.epoch {
            self.assignment.epoch = epoch;
            self.assignment.seen = 0;
        }
        true
    }

    fn sequence(&self, sequence: u64) -> Sequence {
        match sequence.checked_sub(self.assignment.seen) {
            None | Some(0) => Sequence::Again,
            Some(1) => Sequence::Next,
            Some(_) => Sequence::Later,
        }
    }

    /// Returns all chunks that are queued, running, or have an unconfirmed result. Skips seed jobs
    /// (see `WorkerJobs::is_seed`).
    pub(super) fn held_items(&self) -> impl Iterator<Item = ChunkItem> {
        let queued = self.queue.entries();
        let queued = queued.map(|queued| {
            ChunkItem::new(queued.job, queued.range, queued.attempt, holding::QUEUED)
        });
        let running = self.slots.runs().map(|(_, run)| running_item(run));
        queued
            .chain(running)
            .chain(self.results.items())
            .filter(|item| !self.jobs.is_seed(item.job()))
    }

    /// Encodes the running chunks for a heartbeat. Returns the number of items and the body.
    pub(super) fn running_body(&self, now: Instant) -> (u32, Vec<u8>) {
        let runs = || {
            self.slots
                .runs()
                .map(|(_, run)| run)
                .filter(|run| !self.jobs.is_seed(run.job))
        };
        let items = merged(runs().map(running_item));
        (
            items.len() as u32,
            encode_running(
                &items,
                runs().map(|run| (now.since(run.started_at), run.load)),
            ),
        )
    }
}

pub(super) fn running_item(run: &SlotRun) -> ChunkItem {
    ChunkItem::new(
        run.job,
        ChunkRange::one(run.chunk),
        run.attempt,
        holding::RUNNING,
    )
}

/// Whether a message with this body fits into one frame. It always does unless a load balancer has
/// ignored the credit. In that case the message is not sent.
fn fits_frame<T>(body: &[u8]) -> bool {
    body.len() + size_of::<T>() <= wire::limit::FRAME_SIZE_MAX
}

/// Merges adjacent items that form one range.
pub(super) fn merged(items: impl Iterator<Item = ChunkItem>) -> Vec<ChunkItem> {
    let mut merged: Vec<ChunkItem> = Vec::new();
    for item in items {
        if let Some(last) = merged.last_mut()
            && (last.job_uuid, last.attempt, last.state)
                == (item.job_uuid, item.attempt, item.state)
            && last.range().end() == u64::from(item.first)
        {
            last.count += item.count;
        } else {
            merged.push(item);
        }
    }
    merged
}
