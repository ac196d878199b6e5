//! Starts and ends gangs, as their workers report. See `doc/internals/decisions/0036-gangs.md`.

use wire::gang::{GangPhase, MemberReport};
use wire::{ChunkRange, JobId, StatusState};

use super::super::entry::{LeaseList, ResultBatch};
use super::job::{Holder, Release};
use super::worker_boot::WorkerBoot;
use super::{AppliedEntry, State};

impl State {
    /// True if the request adds a member or ends a gang.
    pub(super) fn changes_gangs(&self, list: &LeaseList<'_>) -> bool {
        let sender = list.sender();
        let mut reports = list.members.iter();
        reports.any(|report| self.joins(sender, report) || self.ends_gang(sender, report))
    }

    /// Applies the reports in a `lease_request`. Returns the number of reports that had an effect.
    pub(super) fn change_gangs(
        &mut self,
        list: &LeaseList<'_>,
        applied: &mut AppliedEntry<'_>,
    ) -> u64 {
        let mut changed = 0;
        for report in &list.members {
            if self.joins(list.sender(), report) {
                self.join_gang(list, report, applied);
                changed += 1;
            } else if self.ends_gang(list.sender(), report) {
                let job = self.jobs.get_mut(&report.job).expect("it has a gang");
                let gang = job.gangs.get_mut(&report.chunk).expect("it is running");
                gang.phase = report.phase;
                applied.members.extend(gang.holders().map(|it| it.of));
                changed += 1;
            }
        }
        changed
    }

    /// True if the report adds a candidate. As for other leases, the log also records a repeated
    /// request, so that an earlier request cannot release the candidate.
    fn joins(&self, sender: WorkerBoot, report: &MemberReport) -> bool {
        let has_address = report.address.as_ref().is_some_and(|it| it.is_valid());
        let Some(job) = self.jobs.get(&report.job).filter(|_| has_address) else {
            return false;
        };

        let is_served = self.lessee(sender).is_some_and(|it| it.serves(job.owner));
        self.is_member(sender, report)
            || is_served && job.may_join(report.chunk, report.attempt, sender.worker)
    }

    fn is_member(&self, sender: WorkerBoot, report: &MemberReport) -> bool {
        let job = self.jobs.get(&report.job);
        let gang = job.and_then(|job| job.gangs.get(&report.chunk));
        let mut holders = gang.into_iter().flat_map(|gang| gang.holders());
        holders.any(|holder| holder.of == sender && holder.attempt == report.attempt)
    }

    fn ends_gang(&self, sender: WorkerBoot, report: &MemberReport) -> bool {
        if report.phase == GangPhase::Running || !self.is_member(sender, report) {
            return false;
        }

        let gang = self.jobs[&report.job].started_gang(report.chunk);
        gang.is_some_and(|gang| gang.phase == GangPhase::Running)
    }

    fn join_gang(
        &mut self,
        list: &LeaseList<'_>,
        report: &MemberReport,
        applied: &mut AppliedEntry<'_>,
    ) {
        let chunk = report.chunk;
        let holder = Holder {
            of: list.sender(),
            attempt: report.attempt,
            wait_ms: list.wait_ms,
            request: list.number,
            since: self.stamp,
        };
        let held = self.held.entry(holder.of).or_default();
        held.insert((report.job, chunk));

        let job = self.jobs.get_mut(&report.job).expect("it was checked");
        let address = report.address.as_ref().expect("it was checked");
        if job.join(chunk, holder, address, self.stamp) {
            for holder in job.holders_of(chunk) {
                applied.events.push(job.leased_event(chunk, holder));
                applied.members.insert(holder.of);
            }
        }
    }

    /// Removes the candidates of an attempt that is about to end before its start.
    pub(super) fn drop_candidates(
        &mut self,
        id: JobId,
        range: ChunkRange,
        attempt: u32,
        applied: &mut AppliedEntry<'_>,
    ) {
        let Some(job) = self.jobs.get(&id).filter(|job| job.has_members()) else {
            return;
        };

        let mut candidates = Vec::new();
        for (chunk, holder) in job.holders_in(range) {
            let is_forming = job.started_gang(chunk).is_none();
            if is_forming && job.open.contains(chunk) && holder.attempt == attempt {
                candidates.push((chunk, holder.of));
            }
        }

        for (chunk, of) in candidates {
            self.release_all(of, &[(id, chunk)], Release::Returned, applied);
            applied.members.insert(of);
        }
    }

    /// Records the results of a batch in the gangs of its sender. A failure before the start of a
    /// gang ends its attempt.
    pub(super) fn apply_to_gangs(&mut self, results: &ResultBatch, applied: &mut AppliedEntry<'_>) {
        if results.state == StatusState::Failed {
            for run in &results.runs {
                self.drop_candidates(results.job, run.range(), results.attempt, applied);
            }
        }

        for (id, chunk) in self.reported(results) {
            let job = self.jobs.get_mut(&id).expect("it has a holder");
            job.keep_member_result(chunk, results.sender(), &results.runs);
        }
    }

    /// Records which members must be notified of the upcoming release: all members if it ends their
    /// gang, and otherwise the last remaining member.
    pub(super) fn announce_release(&self, id: JobId, chunk: u32, applied: &mut AppliedEntry<'_>) {
        if let Some(gang) = self.jobs[&id].started_gang(chunk)
            && (gang.phase == GangPhase::Running || gang.holders().count() == 2)
        {
            applied.members.extend(gang.holders().map(|it| it.of));
        }
    }

    /// Releases the outputs of the members of gangs that have ended.
    pub(super) fn release_member_files(&mut self, id: JobId) {
        if let Some(job) = self.jobs.get_mut(&id).filter(|job| job.has_members()) {
            let unused = job.drop_unused_files();
            self.release_files(id, &unused);
        }
    }
}
