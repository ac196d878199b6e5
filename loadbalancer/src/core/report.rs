//! Handles messages from workers: heartbeats, inventories, and answers to retracts and kills.
//!
//! Reports can arrive late or out of order. Their age is determined from the worker's boot, the
//! epoch, the last command that the worker had processed, and the log index up to which it had
//! discarded confirmed results. Outdated reports are ignored. A report that is ahead of our view of
//! the log is deferred until the view has caught up.

use std::collections::BTreeMap;

use node::core::range_map::{RangeMap, complement};
use wire::credit::{CreditReport, REFUSED_MAX};
use wire::owner::UserRefusal;
use wire::record::{ChunkItem, holding, records, records_of};
use wire::{
    BootNonce, ChunkRange, Error, ErrorCode, Inventory, JobId, Killed, Kind, NodeId, PeerId,
    RetractAnswer, StatusState, WorkerStatus,
};

use super::LoadBalancer;
use super::log_view::JobRefusal;
use super::worker_view::{
    Claim, DeferredList, HeldChunks, HeldState, NumberedCommand, NumberedCredit,
};

/// Maximum number of running ranges in a heartbeat that are compared with the view.
const RUNNING_ITEMS_MAX: usize = 1024;
/// Upper bound for sequence numbers. No worker ever gets this many commands, and the bound leaves
/// enough headroom to rule out an overflow.
const SEQUENCE_MAX: u64 = u64::MAX / 4;

impl LoadBalancer {
    pub(super) fn on_worker_status(
        &mut self,
        from: PeerId,
        node: NodeId,
        status: &WorkerStatus,
        body: &[u8],
    ) {
        let boot = status.boot;
        if !self.on_message_from(from, node, boot) {
            return;
        }

        let epoch = status.epoch;
        let job = status.job_uuid;
        let worker = self.worker(node);
        let is_unfit = status.is_full || status.is_unhealthy;
        if is_unfit != worker.is_unfit || status.is_leaderless != worker.is_leaderless {
            worker.is_unfit = is_unfit;
            worker.is_leaderless = status.is_leaderless;
            worker.may_hold_unwanted = true;
            self.touch_worker(node);
        }

        let Some((credit, body)) =
            self.read_credit(from, node, Kind::WorkerStatus, status.credit_length, body)
        else {
            return;
        };
        if job.is_nil() {
            // The worker may run chunks that it does not hold in our view, for example because it
            // was considered lost and they have ended or run elsewhere. Its inventory then shows
            // which ones to kill.
            let items = records_of::<ChunkItem>(body, status.num_items).unwrap_or_default();
            let held = &self.workers[&node].held;
            let is_held = |item: &ChunkItem| held.pieces(item.job(), item.range()).next().is_some();
            if let (false, Some(epoch)) = (
                items.iter().take(RUNNING_ITEMS_MAX).all(is_held),
                self.epoch(),
            ) {
                self.request_inventory(node, epoch);
            }
        } else if status.state == StatusState::Accepted as u8
            && Some(epoch) != self.epoch()
            && boot != BootNonce::NONE
        {
            let range = ChunkRange::new(status.first, status.count);
            self.on_accepted_in_other_epoch(node, epoch, job, range, status.attempt);
        }

        if let Some(credit) = credit.filter(|_| boot != BootNonce::NONE) {
            self.on_acknowledged(node, epoch, status.seen_sequence, credit);
            self.check_members(node);
        }
        self.request_inventory_if_unknown(node);
    }

    /// Splits the body of a message into its credit, if it has one, and the rest. Refuses a
    /// malformed credit.
    fn read_credit<'a>(
        &mut self,
        from: PeerId,
        node: NodeId,
        kind: Kind,
        length: u32,
        body: &'a [u8],
    ) -> Option<(Option<NumberedCredit>, &'a [u8])> {
        // Most heartbeats repeat the last credit, and only a primary needs it.
        let is_needed = |report: &CreditReport<'_>| {
            let worker = self
                .workers
                .get(&node)
                .filter(|worker| worker.credit.is_some());
            kind != Kind::WorkerStatus
                || self.primary.is_some()
                    && worker.is_none_or(|worker| report.number > worker.credit_number)
        };

        let read = CreditReport::split(body, length).and_then(|(report, rest)| {
            let Some(report) = report else {
                return Ok((None, rest));
            };
            let credit = is_needed(&report)
                .then(|| report.read(self.now))
                .transpose()?;
            Ok((
                Some(NumberedCredit {
                    number: report.number,
                    credit,
                }),
                rest,
            ))
        });
        read.map_err(|error| self.refuse(from, kind, ErrorCode::Malformed, &error.to_string()))
            .ok()
    }

    /// Handles a worker's report that it has processed our commands up to `seen`, with its credit
    /// at that point.
    fn on_acknowledged(&mut self, node: NodeId, epoch: u64, seen: u64, credit: NumberedCredit) {
        let is_ours = Some(epoch) == self.epoch();
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        if !is_ours || worker.inventory_epoch != epoch {
            return;
        }
        let acked_before = worker.acked;
        let is_news = worker.acknowledge(seen, credit);
        if worker.acked > acked_before {
            // The worker responds, so the wait for the remaining commands starts again.
            worker.resend_wait = self.config.timings.resend_wait;
            worker.resend_at = Some(self.now + worker.resend_wait);
        }
        if worker.unanswered.is_empty() && worker.retract.is_none() {
            worker.resend_at = None;
        }
        if is_news {
            self.take_back_refused(node);
            self.touch_worker(node);
        }
    }

    /// Releases the chunks of the jobs that the worker cannot run, without using an attempt.
    fn take_back_refused(&mut self, node: NodeId) {
        let Some(credit) = &self.workers[&node].credit else {
            return;
        };
        let refused: Vec<(JobId, Option<UserRefusal>)> = credit
            .refused
            .iter()
            .take(REFUSED_MAX)
            .map(|job| (*job, credit.refused_users.get(job).copied()))
            .collect();

        for (job, user) in refused {
            let worker = self
                .workers
                .get_mut(&node)
                .expect("the worker is registered");
            let Some(view) = self.log.jobs.get_mut(&job) else {
                continue;
            };

            let held = worker
                .held
                .remove(job, ChunkRange::new(0, view.chunk_count));
            let ranges: Vec<ChunkRange> = held.into_iter().map(|(range, _)| range).collect();

            let boot = worker.boot;
            let refusal = JobRefusal { boot, user };
            if view.refusals.insert(node, refusal) != Some(refusal) {
                let what = user.map_or("decode", |_| "take the Unix user of");
                let line = format!(
                    "worker {} cannot {what} job {}, and gets none of its chunks",
                    worker.name, view.number
                );
                self.note(line);
            } else if ranges.is_empty() {
                continue;
            }
            self.release(job, &ranges);
        }
    }

    /// Handles a worker's report that it has accepted chunks from another load balancer or in
    /// another epoch. The chunks count as held.
    fn on_accepted_in_other_epoch(
        &mut self,
        node: NodeId,
        epoch: u64,
        job: JobId,
        range: ChunkRange,
        attempt: u32,
    ) {
        let own = self.epoch();
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        // This report is older than the inventory of our epoch, which was complete.
        if own.is_some_and(|own| worker.inventory_epoch == own && epoch < own) {
            return;
        }

        let Some(view) = self
            .log
            .jobs
            .get_mut(&job)
            .filter(|view| worker.serves(view))
        else {
            return;
        };
        view.on_attempt_assigned(range, attempt);
        for piece in view.pending.ranges_in(range).collect::<Vec<_>>() {
            view.unheld.remove(piece);
            worker.held.set(
                job,
                piece,
                HeldState {
                    claim: Claim::Reported,
                    attempt,
                    is_started: false,
                },
            );
            view.holders.insert(piece, node);
        }

        worker.may_hold_outdated = true;
        self.touch_worker(node);
        self.touch_job(job);
    }

    pub(super) fn on_inventory(
        &mut self,
        from: PeerId,
        node: NodeId,
        inventory: &Inventory,
        body: &[u8],
    ) {
        let Some((credit, body)) =
            self.read_credit(from, node, Kind::Inventory, inventory.credit_length, body)
        else {
            return;
        };
        let Ok(items) = records_of::<ChunkItem>(body, inventory.num_items) else {
            let detail = "the inventory has fewer items than num_items";
            return self.refuse(from, Kind::Inventory, ErrorCode::Malformed, detail);
        };
        if inventory.boot == BootNonce::NONE {
            let detail = "an inventory needs a boot";
            return self.refuse(from, Kind::Inventory, ErrorCode::InvalidRequest, detail);
        }
        if inventory.seen_sequence > SEQUENCE_MAX {
            let detail = format!("seen_sequence {} is beyond any that was sent", {
                inventory.seen_sequence
            });
            return self.refuse(from, Kind::Inventory, ErrorCode::InvalidRequest, &detail);
        }

        let is_stopped = inventory.has_stopped;
        if is_stopped
            && let Some(worker) = self.workers.get_mut(&node)
            && worker.former.contains_key(&inventory.boot)
        {
            // The worker's next boot registered before this message arrived.
            worker.stopped.insert(inventory.boot);
        }
        if !self.on_message_from(from, node, inventory.boot) {
            return;
        }

        let now = self.now;
        let worker = self.worker(node);
        if is_stopped {
            worker.stopped.insert(inventory.boot);
            worker.next_loss_at = now;
            self.set_peer(node, None);
            return self.propose_loss(node);
        }

        let Some(credit) = credit else {
            let detail = "an inventory needs a credit";
            return self.refuse(from, Kind::Inventory, ErrorCode::Malformed, detail);
        };
        self.apply_or_defer_inventory(node, inventory, credit, items);
    }

    fn apply_or_defer_inventory(
        &mut self,
        node: NodeId,
        inventory: &Inventory,
        credit: NumberedCredit,
        items: &[ChunkItem],
    ) {
        let worker = self.worker(node);
        worker
            .deferred_inventory
            .take_if(|older| age_of(&older.fixed) <= age_of(inventory));

        // The worker has discarded results that we have not read in the log yet. Defer the
        // inventory, or we would run their chunks again.
        if self.log.index < inventory.confirmed_index {
            let deferred = || DeferredList {
                fixed: *inventory,
                credit,
                items: items.to_vec(),
            };
            self.worker(node)
                .deferred_inventory
                .get_or_insert_with(deferred);
            self.deferring.insert(node);
            return;
        }

        self.apply_inventory(node, inventory, credit, items);
        self.request_inventory_if_unknown(node);
    }

    fn apply_inventory(
        &mut self,
        node: NodeId,
        inventory: &Inventory,
        credit: NumberedCredit,
        items: &[ChunkItem],
    ) {
        let epoch = inventory.epoch;
        let seen = inventory.seen_sequence;
        self.touch_worker(node);

        let own = self.epoch();
        let worker = self.worker(node);
        let is_own_epoch = own == Some(epoch);
        let is_first_of_epoch = worker.inventory_epoch != epoch;
        let is_outdated = match own {
            None => false,
            Some(_) if epoch < worker.inventory_epoch => true,
            Some(_) if is_own_epoch && !is_first_of_epoch => {
                seen < worker.acked || seen >= worker.next
            }
            Some(_) => false,
        };
        if is_outdated {
            return;
        }

        let is_complete = own.is_none() || is_own_epoch;
        let ended = self.reconcile(node, items, seen, is_complete);
        if !is_own_epoch {
            return;
        }

        let worker = self.worker(node);
        if is_first_of_epoch {
            worker.next = seen + 1;
            worker.acked = seen;
            worker.inventory_epoch = epoch;
        }
        worker.may_hold_unwanted = true;
        worker.inventory_wanted = worker.inventory_wanted.filter(|wanted| seen < *wanted);
        self.unknown.remove(&node);
        self.on_acknowledged(node, epoch, seen, credit);

        if is_first_of_epoch {
            self.send_changed_time_limits(node);
        }
        for (job, range) in ended {
            self.kill(node, job, range);
        }
    }

    /// Sends the worker all time limits that changed after submission, in case an earlier primary
    /// did not.
    fn send_changed_time_limits(&mut self, node: NodeId) {
        let has_changed = |job: &JobId| {
            let view = self.log.jobs.get(job);
            view.is_some_and(|view| view.control.time_limit_ms != view.submitted_time_limit_ms)
        };
        let held = self.workers[&node].held.jobs().map(|(job, _)| job);
        for job in held.filter(has_changed).collect::<Vec<JobId>>() {
            self.send_time_limit_to(node, job);
        }
    }

    /// Updates our view of the worker's held chunks from its inventory, which reflects the commands
    /// up to `seen`. Returns the ranges that are queued or running on the worker although they have
    /// ended.
    fn reconcile(
        &mut self,
        node: NodeId,
        items: &[ChunkItem],
        seen: u64,
        is_complete: bool,
    ) -> Vec<(JobId, ChunkRange)> {
        for item in items {
            let view = self.log.jobs.get_mut(&item.job());
            if let Some(view) = view.filter(|view| self.workers[&node].serves(view)) {
                view.on_attempt_assigned(item.range(), item.attempt);
            }
        }
        let InventoryChunks { listed, ended } = self.classify_items(node, items);

        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        let mut released = Vec::new();
        if is_complete {
            let none = RangeMap::default();
            for (job, map) in worker.held.jobs() {
                released.push((
                    job,
                    unlisted(map.iter(), listed.get(&job).unwrap_or(&none), seen),
                ));
            }
            for (job, ranges) in &released {
                for range in ranges {
                    worker.held.remove(*job, *range);
                }
            }
        }

        worker.may_hold_outdated = true;
        released.extend(listed.keys().map(|job| (*job, Vec::new())));
        for (job, map) in listed {
            let Some(view) = self.log.jobs.get_mut(&job) else {
                continue;
            };
            for (range, state) in map.iter() {
                let held = HeldState {
                    claim: Claim::Reported,
                    attempt: state.attempt,
                    is_started: state.is_started,
                };
                for piece in unassigned(&worker.held, job, range) {
                    worker.held.set(job, piece, held);
                    view.unheld.remove(piece);
                    view.holders.insert(piece, node);
                }
            }
        }

        for (job, ranges) in released {
            self.release(job, &ranges);
        }
        ended
    }

    /// Compares the items of a worker's inventory with the view of the log.
    fn classify_items(&self, node: NodeId, items: &[ChunkItem]) -> InventoryChunks {
        let mut listed = BTreeMap::<JobId, RangeMap<ListedState>>::new();
        let mut ended = Vec::new();
        let sender = &self.workers[&node];
        for item in items {
            let job = item.job();
            let range = item.range();
            // A job that is not in our view has ended: the view includes all jobs of earlier
            // epochs. Jobs that the worker does not serve are treated the same way.
            let view = self.log.jobs.get(&job).filter(|view| sender.serves(view));
            let pending: Vec<ChunkRange> = view
                .map(|view| view.pending.ranges_in(range).collect())
                .unwrap_or_default();

            if item.state == holding::QUEUED || item.state == holding::RUNNING {
                ended.extend(
                    complement(range, pending.iter().copied())
                        .into_iter()
                        .map(|range| (job, range)),
                );
            }

            let listed = listed.entry(job).or_default();
            for range in pending {
                listed.insert(range, ListedState::of(item));
            }

            // An attempt that was given up cannot deliver its result, so the chunk must not wait
            // for it.
            if let Some(view) = view.filter(|_| sender.is_leaderless) {
                for (range, attempt) in view.pending_by_attempt(range) {
                    if item.attempt < attempt {
                        listed.remove(range);
                    }
                }
            }
        }
        InventoryChunks { listed, ended }
    }

    pub(super) fn on_retract_answer(
        &mut self,
        from: PeerId,
        node: NodeId,
        answer: &RetractAnswer,
        body: &[u8],
    ) {
        let Some((credit, body)) =
            self.read_credit(from, node, Kind::RetractAnswer, answer.credit_length, body)
        else {
            return;
        };
        let (Some(credit), Ok(items)) = (credit, records::<ChunkItem>(body)) else {
            let detail = "the retract answer has no credit, or its last item is cut off";
            return self.refuse(from, Kind::RetractAnswer, ErrorCode::Malformed, detail);
        };

        if !self.on_message_from(from, node, answer.boot) {
            return;
        }
        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        if worker.boot != answer.boot || worker.inventory_epoch != answer.epoch || answer.epoch == 0
        {
            return;
        }

        if self.log.index < answer.confirmed_index {
            worker.deferred_retract_answer = Some(DeferredList {
                fixed: *answer,
                credit,
                items: items.to_vec(),
            });
            self.deferring.insert(node);
            return;
        }
        self.apply_retract_answer(node, answer, credit, items);
    }

    fn apply_retract_answer(
        &mut self,
        node: NodeId,
        answer: &RetractAnswer,
        credit: NumberedCredit,
        items: &[ChunkItem],
    ) {
        let epoch = answer.epoch;
        let seen = answer.seen_sequence;
        if Some(epoch) != self.epoch() {
            return;
        }

        let worker = self
            .workers
            .get_mut(&node)
            .expect("the worker is registered");
        let is_answered = worker
            .retract
            .is_some_and(|it| it.sequence == answer.sequence && seen >= it.sequence);
        if let Some(retract) = worker.retract.take_if(|_| is_answered) {
            let mut listed = RangeMap::default();
            for item in items
                .iter()
                .filter(|item| item.job() == retract.job && item.range().is_within(u32::MAX))
            {
                listed.insert(item.range(), ListedState::of(item));
            }

            let returned = unlisted(
                worker.held.pieces(retract.job, retract.range),
                &listed,
                seen,
            );
            for range in &returned {
                worker.held.remove(retract.job, *range);
            }
            if returned.is_empty() {
                worker.retract_not_before = self.now + self.config.timings.resend_wait;
            }
            for (range, listed) in listed.iter().filter(|(_, listed)| listed.is_started) {
                worker.held.mark_started(retract.job, range, listed.attempt);
            }

            self.release(retract.job, &returned);
            self.touch_worker(node);
        }

        self.on_acknowledged(node, epoch, seen, credit);
    }

    pub(super) fn on_killed(&mut self, from: PeerId, node: NodeId, killed: &Killed) {
        if !self.on_message_from(from, node, killed.boot) {
            return;
        }
        let worker = self.worker(node);
        let acked = worker.acked;
        // A command that is still in flight could assign the range again. In that case, keep the
        // kill so that it is repeated.
        if worker.boot == killed.boot
            && worker
                .kills
                .get(&killed.request)
                .is_some_and(|kill| acked >= kill.after)
        {
            worker.kills.remove(&killed.request);
        }
    }

    pub(super) fn on_error(&mut self, from: PeerId, node: NodeId, error: &Error, detail: &[u8]) {
        let code = ErrorCode::from_number(error.code);
        if self.masters.contains(from) {
            return self
                .masters
                .on_error(from, code, detail, self.now, &mut self.actions);
        }
        if code == Some(ErrorCode::UnknownJob) && error.regarding == Kind::WorkerRequest as u8 {
            self.resend_with_body(node, error.job_uuid, error.request);
        }
    }

    /// Resends an assignment with the job's body, after the worker has reported that it lacks the
    /// body.
    fn resend_with_body(&mut self, node: NodeId, job: JobId, sequence: u64) {
        let Some(worker) = self.workers.get_mut(&node) else {
            return;
        };
        let is_assignment = matches!(
            worker.unanswered.get(&sequence),
            Some(NumberedCommand::Assign(sent)) if sent.job == job
        );
        // Resend once per sequence number. If that message is lost too, the ordinary resend repeats
        // it.
        if is_assignment && worker.bodies.get(&job) != Some(&sequence) {
            worker.bodies.insert(job, sequence);
            self.resend(node);
            self.schedule_check(node);
        }
    }

    /// Applies the deferred reports that our view of the log has caught up with.
    pub(super) fn apply_deferred(&mut self) {
        let reached = self.log.index;
        for node in std::mem::take(&mut self.deferring) {
            let worker = self.worker(node);
            let inventory = worker
                .deferred_inventory
                .take_if(|it| it.fixed.confirmed_index <= reached);
            let answer = worker
                .deferred_retract_answer
                .take_if(|it| it.fixed.confirmed_index <= reached);
            if worker.deferred_inventory.is_some() || worker.deferred_retract_answer.is_some() {
                self.deferring.insert(node);
            }

            if let Some(DeferredList {
                fixed,
                credit,
                items,
            }) = inventory
            {
                self.apply_inventory(node, &fixed, credit, &items);
                self.request_inventory_if_unknown(node);
            }
            if let Some(DeferredList {
                fixed,
                credit,
                items,
            }) = answer
            {
                self.apply_retract_answer(node, &fixed, credit, &items);
            }
        }
    }
}

/// The chunks in an inventory, by their state in the log.
struct InventoryChunks {
    /// Chunks that are pending.
    listed: BTreeMap<JobId, RangeMap<ListedState>>,
    /// Chunks that have ended in the log, but are queued or running on the worker.
    ended: Vec<(JobId, ChunkRange)>,
}

/// State of a range in a worker's list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ListedState {
    attempt: u32,
    is_started: bool,
}

impl ListedState {
    fn of(item: &ChunkItem) -> Self {
        Self {
            attempt: item.attempt,
            is_started: item.state != holding::QUEUED,
        }
    }
}

/// Returns a key that orders inventories by the time at which the worker composed them.
fn age_of(inventory: &Inventory) -> (BootNonce, u64, u64, u64) {
    let Inventory {
        boot,
        epoch,
        seen_sequence,
        confirmed_index,
        ..
    } = *inventory;
    (boot, epoch, seen_sequence, confirmed_index)
}

/// The parts of `held` that are missing in a list that reflects the commands up to `seen`.
fn unlisted(
    held: impl Iterator<Item = (ChunkRange, HeldState)>,
    listed: &RangeMap<ListedState>,
    seen: u64,
) -> Vec<ChunkRange> {
    let known = held.filter(|(_, held)| match held.claim {
        Claim::Reported => true,
        // A later command was still in flight when the list was composed.
        Claim::Assigned { sequence } => sequence <= seen,
    });
    known.flat_map(|(range, _)| listed.gaps(range)).collect()
}

/// The parts of `range` that we have not assigned. Our own assignments are more reliable than a
/// worker's list.
fn unassigned(held: &HeldChunks, job: JobId, range: ChunkRange) -> Vec<ChunkRange> {
    let is_assigned = |held: &HeldState| match held.claim {
        Claim::Reported => false,
        Claim::Assigned { .. } => true,
    };
    let assigned = held
        .pieces(job, range)
        .filter(|(_, held)| is_assigned(held));
    complement(range, assigned.map(|(piece, _)| piece))
}
