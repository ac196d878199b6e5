//! Acquires and renews the lease that allows this worker to run leased chunks.
//!
//! A leased chunk stays queued until the log names this worker as its holder. Its run may then
//! continue until the lease expires; each reply from the leader extends the lease. The slot freezes
//! the run when the lease expires, even if this process hangs. See
//! `doc/internals/decisions/0030-leases.md`.

use std::collections::{BTreeMap, BTreeSet};

use wire::gang::{GangStates, MemberReport, MemberReports};
use wire::limit::LEASES_PER_REQUEST_MAX;
use wire::record::{ChunkItem, holding, records_bytes, records_of};
use wire::{
    Cause, ChunkRange, Duration, FixedPart, Instant, JobId, LeaseReply, LeaseRequest, PeerId,
    Record,
};

use super::Worker;
use super::assignment::{merged, running_item};
use super::event::{Action, SlotIndex};
use super::life::is_ready;
use super::queue::Queued;
use super::slots::SlotRun;
use super::stop_reason::StopReason;

/// Maximum time that a leased chunk waits on a worker that cannot reach a leader. An election takes
/// less time.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(3);

/// A request for the lease to start a queued chunk.
#[derive(Clone, Copy, Debug)]
struct Claim {
    attempt: u32,
    state: ClaimState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClaimState {
    Unsent,
    /// `since` is the number of the first request that included the claim.
    Asked {
        since: u64,
    },
    Granted,
    /// The chunk is returned at the next heartbeat. The delay prevents a busy loop with a load
    /// balancer that assigns it again.
    Refused,
}

/// The lease of a worker, which covers all its leased runs. Its times are microseconds of
/// `CLOCK_BOOTTIME`, which also counts while the machine is suspended.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The claims, by job and chunk.
    claims: BTreeMap<(JobId, u32), Claim>,
    /// The value of `Queue::changes` for which the claims are complete.
    queue_changes: Option<u64>,
    /// `CLOCK_BOOTTIME` minus the core's clock.
    pub(super) clock_offset_us: i64,
    /// Numbers of the last request, and of the last one that was answered.
    sent: u64,
    answered: u64,
    pub(super) ends_at: u64,
    /// True from the expiry of the lease until its renewal.
    pub(super) is_over: bool,
    /// True if the leader's last heartbeat asked for a lease request.
    pub(super) is_holder: bool,
    /// True if a lease was given up or a gang has changed since the last request, here or in the
    /// log.
    pub(super) has_news: bool,
    /// Set when a leased chunk has waited too long for a leader, and cleared when there is one.
    /// Other workers may still reach the leader, so this worker returns its leased chunks and
    /// accepts no new ones.
    pub(super) is_cut_off: bool,
    /// True once the worker has registered with the masters.
    pub(super) is_offered: bool,
}

impl Lease {
    fn clock(&self, now: Instant) -> u64 {
        now.0.saturating_add_signed(self.clock_offset_us)
    }

    /// True if the first chunk of this queue entry may start.
    pub(super) fn allows(&self, queued: &Queued) -> bool {
        !self.is_over && self.is_granted(queued.job, queued.range.first, queued.attempt)
    }

    pub(super) fn is_granted(&self, job: JobId, chunk: u32, attempt: u32) -> bool {
        let claim = self.claims.get(&(job, chunk));
        claim.is_some_and(|claim| claim.attempt == attempt && claim.state == ClaimState::Granted)
    }

    pub(super) fn drop_claim(&mut self, job: JobId, chunk: u32) {
        self.claims.remove(&(job, chunk));
    }

    /// Updates the claims from the reply to the request `number`.
    fn settle_claims(&mut self, number: u64, held: &HeldAttempts) {
        for (place, claim) in &mut self.claims {
            let is_answered = match claim.state {
                ClaimState::Asked { since } => since <= number,
                ClaimState::Granted => true,
                ClaimState::Unsent | ClaimState::Refused => false,
            };
            if is_answered && held.get(place) == Some(&claim.attempt) {
                claim.state = ClaimState::Granted;
            } else if is_answered {
                claim.state = ClaimState::Refused;
            }
        }
    }
}

/// The attempts that the log lets this worker run, by job and chunk.
type HeldAttempts = BTreeMap<(JobId, u32), u32>;

impl Worker {
    /// Pauses the time limits of frozen runs if the lease has expired. Must be called before every
    /// event.
    pub(super) fn check_lease(&mut self, now: Instant) {
        if self.lease.is_over || self.lease.clock(now) < self.lease.ends_at {
            return;
        }

        self.lease.is_over = true;
        for slot in self.freezable_slots() {
            self.stop_time_limit(slot);
        }
    }

    /// The slots whose programs are frozen while the lease is expired.
    fn freezable_slots(&self) -> Vec<SlotIndex> {
        let runs = self.slots.runs();
        runs.filter(|(_, run)| self.is_freezable(run))
            .map(|(slot, _)| slot)
            .collect()
    }

    pub(super) fn is_freezable(&self, run: &SlotRun) -> bool {
        run.result.is_none() && self.jobs.at(run.job).is_some_and(|job| job.freezes)
    }

    /// Requests leases for the chunks that have become ready to start. While a request is in
    /// flight, new chunks wait for its reply or for the next heartbeat.
    pub(super) fn request_lease_if_due(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let has_leader = self.masters.leader().is_some();
        self.lease.is_cut_off &= !has_leader;
        if !self.jobs.has_leased() && self.lease.claims.is_empty() && !self.lease.has_news {
            return;
        }

        if !has_leader {
            let is_overdue = |queued: &Queued| {
                let is_leased = self.jobs.at(queued.job).is_some_and(|job| job.is_leased);
                is_leased && now.since(queued.since) >= LEADER_WAIT_MAX
            };
            self.lease.is_cut_off |= self.queue.entries().any(is_overdue);
        }

        self.update_claims(now);
        let mut claims = self.lease.claims.values();
        if self.lease.answered == self.lease.sent
            && (self.lease.has_news || claims.any(|claim| claim.state == ClaimState::Unsent))
        {
            self.request_lease(now, actions);
        }
    }

    /// Drops the claims of chunks that have left the queue, and claims the chunks that only need a
    /// lease to start. Other chunks are not claimed, because the masters show a leased chunk as
    /// running, unless its job leases ahead. One request then covers a whole range, long before
    /// most of its chunks start.
    fn update_claims(&mut self, now: Instant) {
        let queue = &self.queue;
        let has_changed = self.lease.queue_changes != Some(queue.changes());
        if has_changed {
            let has_news = &mut self.lease.has_news;
            self.lease.claims.retain(|(job, chunk), claim| {
                let mut queued = queue.within(*job, ChunkRange::one(*chunk));
                let is_queued = queued.any(|queued| queued.attempt == claim.attempt);
                // Another worker cannot start the chunk until it is released.
                *has_news |= !is_queued && claim.state == ClaimState::Granted;
                is_queued
            });
        }
        if !self.starts_chunks() {
            return;
        }

        let mut has_claimed_all = true;
        let mut waiting = BTreeMap::<JobId, u32>::new();
        for queued in self.queue.entries() {
            let job = self.jobs.at(queued.job).expect("it has chunks");
            let lacks_ports = job.shape.has_members() && !self.members.has_ports(queued);
            let is_due = if job.leases_ahead {
                has_changed
            } else {
                is_ready(job)
            };
            if !job.is_leased || !is_due || lacks_ports {
                continue;
            }

            let left = waiting
                .entry(queued.job)
                .or_insert_with(|| self.claim_count(queued, now));
            let remaining = LEASES_PER_REQUEST_MAX.saturating_sub(self.lease.claims.len());
            let count = queued.range.count.min(*left);
            *left -= count;
            has_claimed_all &= count as usize <= remaining;

            let claim = Claim {
                attempt: queued.attempt,
                state: ClaimState::Unsent,
            };
            for chunk in queued.range.chunks().take(remaining.min(count as usize)) {
                self.lease
                    .claims
                    .entry((queued.job, chunk))
                    .or_insert(claim);
            }
        }
        self.lease.queue_changes = has_claimed_all.then(|| self.queue.changes());
    }

    /// Returns the number of chunks to claim for the job of this queue entry.
    fn claim_count(&self, queued: &Queued, now: Instant) -> u32 {
        let job = self.jobs.at(queued.job).expect("it has chunks");
        let waiting = job.holding - job.running;
        if job.leases_ahead {
            u32::MAX
        } else if job.shape.has_members() {
            // A member preempts other runs only when its gang is complete.
            waiting
        } else if self.may_start(queued, now) {
            self.capacity_for(job)
                .count_of(&job.need)
                .min(waiting.into()) as u32
        } else {
            0
        }
    }

    /// Returns the refused chunks to the load balancers, and renews the lease. Must be called at
    /// each heartbeat.
    pub(super) fn renew_lease(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.update_claims(now);
        // A chunk that is still appended has started, and is abandoned when its slot reports that.
        let appended: BTreeSet<_> = self.ranges.chunks().collect();
        let claims = &mut self.lease.claims;
        let refused: Vec<_> = claims
            .extract_if(.., |place, claim| {
                claim.state == ClaimState::Refused && !appended.contains(place)
            })
            .collect();
        for ((job, chunk), _) in refused {
            self.fail_range(job, ChunkRange::one(chunk), Cause::Requeued, now, actions);
        }

        self.request_lease(now, actions);
    }

    /// Sends a request if the worker has leased chunks, or holds some according to the log.
    pub(super) fn request_lease(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let is_needed = self.lease.is_holder || self.lease.has_news || self.jobs.has_leased();
        let Some(leader) = self.masters.leader().filter(|_| is_needed) else {
            return;
        };

        let number = self.lease.clock(now).max(self.lease.sent + 1);
        self.lease.sent = number;
        self.lease.has_news = false;

        let mut items = Vec::new();
        for (&(job, chunk), claim) in &mut self.lease.claims {
            if claim.state == ClaimState::Unsent {
                claim.state = ClaimState::Asked { since: number };
            }
            let state = match claim.state {
                ClaimState::Unsent | ClaimState::Asked { .. } => holding::QUEUED,
                ClaimState::Granted => holding::RUNNING,
                ClaimState::Refused => continue,
            };
            let range = ChunkRange::one(chunk);
            items.push(ChunkItem::new(job, range, claim.attempt, state));
        }
        items.extend(self.slots.runs().map(|(_, run)| running_item(run)));
        items.extend(self.leased_results());

        let asked = items.iter().filter(|item| item.state == holding::QUEUED);
        let asked = asked.map(|item| (item.job(), item.range().first)).collect();
        let members = self.members.reports(&asked);
        let frame = self.lease_request(number, &merged(items.into_iter()), members);
        actions.push(Action::Send { to: leader, frame });
    }

    /// The chunks with unconfirmed results that stay leased, so that no other worker runs them
    /// again.
    fn leased_results(&self) -> impl Iterator<Item = ChunkItem> {
        let results = self.results.ended.iter();
        results
            .filter(|((job, _), _)| self.jobs.at(*job).is_some_and(|job| job.is_leased))
            .filter(|((job, _), ended)| {
                ended.result.cause != Cause::Canceled || self.jobs.has_members(*job)
            })
            .map(|((job, chunk), ended)| {
                let range = ChunkRange::one(*chunk);
                ChunkItem::new(*job, range, ended.attempt, holding::RUNNING)
            })
    }

    fn lease_request(
        &self,
        number: u64,
        items: &[ChunkItem],
        members: Vec<MemberReport>,
    ) -> Vec<u8> {
        let request = LeaseRequest {
            request: number,
            boot: self.settings.boot,
            num_items: items.len() as u32,
            ..LeaseRequest::DEFAULT
        };
        let members = MemberReports { all: members }.to_record();
        request.frame(
            self.settings.node,
            &[records_bytes(items), &members].concat(),
        )
    }

    /// The messages that release the chunks of this boot. All programs must have ended. Chunks that
    /// have run and must not be repeated stay held, and fail when their lease is revoked.
    pub(super) fn lease_returns(&self) -> Vec<(PeerId, Vec<u8>)> {
        if !self.lease.is_holder && !self.jobs.has_leased() {
            return Vec::new();
        }

        let runs_once =
            |item: &ChunkItem| self.jobs.at(item.job()).is_some_and(|job| job.runs_once);
        let runs = self.slots.runs().map(|(_, run)| running_item(run));
        let kept = merged(runs.chain(self.leased_results()).filter(runs_once));

        let frame = self.lease_request(self.lease.sent + 1, &kept, Vec::new());
        let masters = self.masters.recipients().into_iter();
        masters.map(|to| (to, frame.clone())).collect()
    }

    pub(super) fn on_lease_reply(
        &mut self,
        reply: &LeaseReply,
        body: &[u8],
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let number = reply.request;
        let is_new = self.lease.answered < number && number <= self.lease.sent;
        let Ok(items) = records_of::<ChunkItem>(body, reply.num_items) else {
            return;
        };
        let Ok(gangs) = GangStates::from_record_lenient(&body[size_of_val(items)..]) else {
            return;
        };
        if !is_new || reply.boot != self.settings.boot {
            return;
        }
        self.lease.answered = number;

        let mut held: HeldAttempts = items
            .iter()
            .map(|item| ((item.job(), item.range().first), item.attempt))
            .collect();
        for gang in gangs.all.iter().filter(|it| self.members.is_outdated(it)) {
            held.remove(&(gang.job, gang.chunk));
        }
        self.members.update(gangs.all);
        self.lease.settle_claims(number, &held);

        // Runs whose lease was revoked must be killed before the others are thawed.
        let abandoned: Vec<SlotIndex> = self
            .slots
            .runs()
            .filter(|(_, run)| self.jobs.at(run.job).is_some_and(|job| job.is_leased))
            .filter(|(_, run)| held.get(&(run.job, run.chunk)) != Some(&run.attempt))
            .map(|(slot, _)| slot)
            .collect();
        for slot in abandoned {
            self.abandon_run(slot, now, actions);
        }

        let ends_at = number.saturating_add(reply.lease_ms.saturating_mul(1_000));
        if self.lease.clock(now) < ends_at {
            self.extend_lease(ends_at, now, actions);
        } else if reply.lease_ms > 0 {
            // An earlier, longer lease does not cover the chunks that this reply has granted.
            self.lease.ends_at = self.lease.ends_at.min(ends_at);
            self.check_lease(now);
        }
    }

    fn extend_lease(&mut self, ends_at: u64, now: Instant, actions: &mut Vec<Action>) {
        let frozen_us = self.lease.clock(now).saturating_sub(self.lease.ends_at);
        let was_over = std::mem::take(&mut self.lease.is_over);
        self.lease.ends_at = ends_at;

        for slot in self.freezable_slots() {
            let run = self.slots.at(slot).expect("the slot has a run");
            if run.is_abandoned {
                continue;
            }
            actions.push(Action::Renew {
                slot,
                run: run.run,
                lease_end: ends_at,
            });

            if was_over && run.stop == StopReason::No {
                run.frozen += Duration::from_micros(frozen_us);
                self.set_time_limit(slot, now);
            }
        }
    }

    /// Kills a run whose lease the log has revoked. The run gets no time to save its state, because
    /// the next attempt may be using its files.
    pub(super) fn abandon_run(&mut self, slot: SlotIndex, now: Instant, actions: &mut Vec<Action>) {
        let run = self.slots.at(slot).expect("the slot has a run");
        if std::mem::replace(&mut run.is_abandoned, true) {
            return;
        }

        if run.stop != StopReason::Canceled {
            run.stop = StopReason::Requeued;
            if let Some(result) = &mut run.result {
                result.cause = Cause::Requeued;
            }
        }

        let number = run.run;
        if run.result.is_none() {
            self.stop_time_limit(slot);
            if !self.end_pause(slot, now) {
                actions.push(Action::Kill { slot, run: number });
            }
        }
    }
}
