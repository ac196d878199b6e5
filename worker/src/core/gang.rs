//! The members of gangs on this worker. See `doc/internals/decisions/0036-gangs.md`.
//!
//! A member stays queued until the log has started its gang. Member 0 keeps its result until all
//! others have ended, because its program may have failed only because another member was lost.

use std::collections::{BTreeMap, BTreeSet};

use wire::gang::{GangPhase, GangState, MemberAddress, MemberEnd, MemberReport};
use wire::result::ChunkResult;
use wire::{Cause, ChunkRange, Instant, JobId};

use super::life::is_ready;
use super::queue::Queued;
use super::result::ResultState;
use super::slots::SlotRun;
use super::stop_reason::StopReason;
use super::{Action, Worker};

/// A job and one of its chunks.
type ChunkKey = (JobId, u32);

/// The members that have their inputs, until their results are confirmed.
#[derive(Debug, Default)]
pub(super) struct Members(BTreeMap<ChunkKey, Member>);

#[derive(Debug)]
struct Member {
    attempt: u32,
    /// The member's address; `None` while its ports are being bound.
    address: Option<MemberAddress>,
    /// The gang's state in the last reply that listed it.
    gang: Option<GangState>,
    /// True if a later reply no longer listed the gang.
    is_released: bool,
    /// See `MemberReport::phase`.
    phase: GangPhase,
    /// The run whose outputs are waiting for the other members to end.
    waiting_run: Option<u64>,
}

impl Members {
    fn of(&self, queued: &Queued) -> Option<&Member> {
        let member = self.0.get(&(queued.job, queued.range.first));
        member.filter(|member| member.attempt == queued.attempt)
    }

    /// True if the first chunk of this queue entry has its ports, so that it can request a lease.
    pub(super) fn has_ports(&self, queued: &Queued) -> bool {
        self.of(queued).is_some_and(|it| it.address.is_some())
    }

    /// Returns the gang of the first chunk of this queue entry, if the gang has started.
    pub(super) fn gang_of(&self, queued: &Queued) -> Option<&GangState> {
        self.of(queued)?.gang.as_ref()
    }

    /// True if the log has started a gang with different ports than this member has.
    pub(super) fn is_outdated(&self, gang: &GangState) -> bool {
        let member = self.0.get(&(gang.job, gang.chunk));
        let own = member.filter(|member| member.attempt == gang.attempt);
        let listed = gang.start.members.get(gang.start.rank as usize);
        listed.is_none() || listed != own.and_then(|member| member.address.as_ref())
    }

    /// Updates the members from the gangs in a `lease_reply`.
    pub(super) fn update(&mut self, mut gangs: Vec<GangState>) {
        gangs.retain(|gang| !self.is_outdated(gang));
        for member in self.0.values_mut() {
            member.is_released = member.gang.is_some();
        }

        for gang in gangs {
            let key = (gang.job, gang.chunk);
            let member = self.0.get_mut(&key).expect("it is not outdated");
            member.gang = Some(gang);
            member.is_released = false;
        }
    }

    /// The reports for a `lease_request` that asks to start the chunks in `asked`.
    pub(super) fn reports(&self, asked: &BTreeSet<ChunkKey>) -> Vec<MemberReport> {
        let mut reports = Vec::new();
        for (key @ &(job, chunk), member) in &self.0 {
            let address = member.address.clone().filter(|_| asked.contains(key));
            if address.is_some() || member.phase != GangPhase::Running {
                reports.push(MemberReport {
                    job,
                    chunk,
                    attempt: member.attempt,
                    address,
                    phase: member.phase,
                });
            }
        }
        reports
    }

    /// True while the outputs of member 0 wait for the other members.
    pub(super) fn awaits_others(&self, job: JobId, chunk: u32) -> bool {
        let member = self.0.get(&(job, chunk));
        member.is_some_and(|member| member.waiting_run.is_some())
    }

    /// Makes the outputs of member 0 wait for the other members. Returns false for any other run.
    pub(super) fn holds_back(&mut self, job: JobId, chunk: u32, run: u64) -> bool {
        let member = self.0.get_mut(&(job, chunk));
        let head = member.filter(|it| it.gang.as_ref().is_some_and(|it| it.start.rank == 0));
        let Some(head) = head else { return false };

        head.waiting_run = Some(run);
        true
    }
}

impl Worker {
    pub(super) fn on_ports_bound(
        &mut self,
        job: JobId,
        chunk: u32,
        address: Option<MemberAddress>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let member = self.members.0.get_mut(&(job, chunk));
        let Some(member) = member.filter(|member| member.address.is_none()) else {
            return;
        };

        member.address = address;
        if member.address.is_none() {
            let range = ChunkRange::one(chunk);
            self.fail_range(job, range, Cause::Interrupted, now, actions);
        }
    }

    /// Reconciles the members with their chunks and their gangs. Must be called after every event.
    pub(super) fn review_members(&mut self, now: Instant, actions: &mut Vec<Action>) {
        for key in self.members.0.keys().copied().collect::<Vec<_>>() {
            self.review_member(key, now, actions);
        }
        if self.jobs.has_leased() {
            self.add_members(actions);
        }
    }

    fn add_members(&mut self, actions: &mut Vec<Action>) {
        for queued in self.queue.entries() {
            let job = self.jobs.at(queued.job).expect("it has chunks");
            let key = (queued.job, queued.range.first);
            if !job.shape.has_members() || !is_ready(job) || self.members.0.contains_key(&key) {
                continue;
            }

            let member = Member {
                attempt: queued.attempt,
                address: None,
                gang: None,
                is_released: false,
                phase: GangPhase::Running,
                waiting_run: None,
            };
            self.members.0.insert(key, member);
            actions.push(Action::BindPorts {
                job: queued.job,
                chunk: queued.range.first,
                cpus: job.need.resources.cpus_milli.div_ceil(1_000) as u32,
            });
        }
    }

    fn review_member(&mut self, key: ChunkKey, now: Instant, actions: &mut Vec<Action>) {
        let (job, chunk) = key;
        let range = ChunkRange::one(chunk);
        let attempt = self.members.0[&key].attempt;
        let is_queued = self
            .queue
            .within(job, range)
            .any(|it| it.attempt == attempt);
        let run = self.slots.within(job, range).next();

        if let Some((_, &run)) = run {
            self.review_running_member(&run, now, actions);
        } else if self.results.ended.contains_key(&key) {
            self.merge_if_due(key, actions);
        } else if !is_queued {
            self.members.0.remove(&key);
            self.lease.drop_claim(job, chunk);
            actions.push(Action::ClosePorts { job, chunk });
        }
    }

    fn review_running_member(&mut self, run: &SlotRun, now: Instant, actions: &mut Vec<Action>) {
        let key = (run.job, run.chunk);
        let member = self.members.0.get_mut(&key).expect("the caller has it");
        let Some(gang) = &member.gang else { return };

        if gang.phase == GangPhase::Running {
            if run.is_ending() && member.phase == GangPhase::Running {
                let has_succeeded = run.result.is_some_and(|it| it.cause == Cause::None);
                member.phase = if has_succeeded && gang.start.rank == 0 {
                    GangPhase::Finished
                } else {
                    GangPhase::Stopping
                };
                self.lease.has_news = true;
            }
        } else if !run.is_ending() {
            let stop = match gang.phase {
                _ if gang.start.rank == 0 => StopReason::MemberEnded,
                GangPhase::Finished => StopReason::GangFinished,
                GangPhase::Running | GangPhase::Stopping => StopReason::GangStopped,
            };
            self.end_runs(|other| other.run == run.run, stop, now, actions);
        }
    }

    /// Completes the result of member 0 once the other members have ended.
    fn merge_if_due(&mut self, key: ChunkKey, actions: &mut Vec<Action>) {
        let member = self.members.0.get_mut(&key).expect("the caller has it");
        let Some(gang) = &member.gang else { return };

        // A run that was abandoned for a newer attempt has the newer attempt's number, but does not
        // belong to its gang.
        let ended = self.results.ended.get_mut(&key).expect("the caller has it");
        let is_released = member.is_released || member.attempt < ended.attempt;

        let others = gang.start.members.len() - 1;
        let is_due = is_released || gang.ends.len() == others;
        let Some(run) = member.waiting_run.take_if(|_| is_due) else {
            return;
        };

        let mut ends = gang.ends.clone();
        ends.resize(others, MemberEnd { result: None });
        if !is_released {
            ended.result = verdict(ended.result, &ends);
        } else if ended.result.cause != Cause::Canceled {
            ended.result.cause = Cause::Requeued;
        }

        actions.push(Action::Merge {
            job: gang.job,
            run,
            ends,
            is_success: ended.is_success(),
        });
    }

    /// Makes the chunk run again, because the outputs of the other members could not be fetched.
    pub(super) fn on_merge_failed(&mut self, run: u64) {
        let mut results = self.results.ended.values_mut();
        let ended = results.find(|it| it.kept == Some(run) && it.state == ResultState::Uploading);
        if let Some(ended) = ended.filter(|ended| ended.is_success()) {
            ended.result.cause = Cause::Interrupted;
        }
    }
}

/// Computes the result of a gang from member 0's result `own` and the ends of the other members.
fn verdict(own: ChunkResult, ends: &[MemberEnd]) -> ChunkResult {
    if own.cause == Cause::Canceled {
        return own;
    }
    if ends.iter().any(|end| end.result.is_none()) {
        return ChunkResult {
            cause: Cause::WorkerLost,
            ..own
        };
    }

    // Any other cause means that this worker stopped the run for a reason of its own.
    let may_be_effect = matches!(
        own.cause,
        Cause::None | Cause::Exit | Cause::Signal | Cause::Requeued
    );
    let failures = ends
        .iter()
        .filter_map(|end| end.result)
        .filter(|result| result.cause != Cause::None);
    let first = failures.min_by_key(|it| matches!(it.cause, Cause::Exit | Cause::Signal));

    match first.filter(|_| may_be_effect) {
        Some(failure) => ChunkResult {
            cause: failure.cause,
            exit_code: failure.exit_code,
            signal: failure.signal,
            ..own
        },
        None => own,
    }
}
