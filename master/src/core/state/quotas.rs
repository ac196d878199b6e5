//! The account quotas that the masters enforce: jobs, time, stored bytes and state. Load balancers
//! enforce the other quotas. Storage nodes also check the stored bytes before an upload.
//!
//! Only new work is refused. Results of running chunks are always accepted, so an account can
//! exceed a quota.

use std::collections::BTreeMap;

use job::quota_refusal;
use wire::change::{JobStep, PinStep};
use wire::event::LogEvent;
use wire::query::StorageQuota;
use wire::quota::{QuotaChange, QuotaKind};
use wire::{AccountId, FileId, Role};

use super::super::entry::{JobChange, LogRequest, RecordedFile, Submit};
use super::files::state_bytes_of_file;
use super::{AcceptedJob, AppliedEntry, Caller, Changed, RequestOutcome, State};

/// Approximate memory of a job without its `submit_job` message, in bytes.
const JOB_COST: u64 = 2_048;

/// The quota usage of an account's jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct JobTally {
    /// Number of jobs that have not ended, excluding redundant runs.
    live: u64,
    bytes: u64,
}

/// The tallies of all accounts that have jobs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JobTallies(BTreeMap<AccountId, JobTally>);

impl JobTallies {
    pub(super) fn of<'a>(jobs: impl Iterator<Item = &'a AcceptedJob>) -> Self {
        let mut tallies = Self::default();
        for job in jobs {
            tallies.add(job);
        }
        tallies
    }

    pub(super) fn add(&mut self, job: &AcceptedJob) {
        let tally = self.0.entry(job.owner).or_default();
        tally.live += u64::from(job.is_live() && job.settings.redundant_run.is_none());
        tally.bytes += JOB_COST + job.frame.len() as u64;
    }

    /// Notes the end of a job that was added while it was live.
    pub(super) fn end(&mut self, job: &AcceptedJob) {
        self.0.get_mut(&job.owner).expect("the job was added").live -=
            u64::from(job.settings.redundant_run.is_none());
    }

    /// Removes a job that has ended.
    pub(super) fn remove(&mut self, job: &AcceptedJob) {
        let tally = self.0.get_mut(&job.owner).expect("the job was added");
        tally.bytes -= JOB_COST + job.frame.len() as u64;
        if tally.bytes == 0 {
            self.0.remove(&job.owner);
        }
    }
}

impl State {
    /// Returns an account's usage of a quota, or `None` if the log does not record that usage.
    pub(crate) fn used(&self, account: AccountId, kind: QuotaKind) -> Option<u64> {
        let jobs = self.tallies.0.get(&account).copied().unwrap_or_default();
        let files = self.files.tally(account);
        match kind {
            QuotaKind::Jobs => Some(jobs.live),
            QuotaKind::Stored => Some(files.stored),
            QuotaKind::State => Some(jobs.bytes + files.state),
            QuotaKind::Cpus | QuotaKind::Gpus | QuotaKind::Weight | QuotaKind::Time => None,
        }
    }

    /// The time limit that a new job of this account gets, in milliseconds.
    pub(crate) fn time_limit_for(&self, submit: &Submit<'_>, owner: AccountId) -> Option<u64> {
        let of_account = self
            .quotas
            .limit(owner, QuotaKind::Time)
            .filter(|_| submit.additions.service.is_none());
        submit.spec.limits.time_limit_ms.or(of_account)
    }

    /// Refuses a request that would exceed a quota. A repetition of an accepted request is never
    /// refused. The request counts against `account`.
    pub(super) fn check_limits(
        &self,
        by: Caller,
        account: AccountId,
        request: &LogRequest<'_>,
    ) -> Changed<()> {
        if let LogRequest::Submit(submit) | LogRequest::RunTask(_, submit) = request
            && !self.jobs.contains_key(&submit.job)
        {
            self.check_new_jobs(account, std::slice::from_ref(submit))?;
        } else if let LogRequest::SubmitGraph(graph) = request
            && !self.graphs.contains_key(&graph.graph)
        {
            self.check_new_jobs(account, &graph.submits())?;
        } else if let LogRequest::RecordFile(RecordedFile { file, parts, by }) = request
            && !self.files.has_hold(file.file, account)
            && self
                .nodes
                .get(by)
                .is_none_or(|node| node.role != Role::Storage)
        {
            self.check_capacity(account, QuotaKind::Stored, file.length)?;
            self.check_capacity(account, QuotaKind::State, state_bytes_of_file(parts.len()))?;
        } else if let LogRequest::Pin(_, PinStep::Pin { .. }) = request {
            self.check_capacity(account, QuotaKind::Stored, 0)?;
            self.check_capacity(account, QuotaKind::State, 0)?;
        } else if let LogRequest::ChangeJob(JobChange { step: JobStep::SetTimeLimit(limit_ms), .. }) = request
            // An operator may give one job more time.
            && !by.is_operator()
        {
            self.check_time(account, limit_ms.unwrap_or(u64::MAX))?;
        }
        Ok(())
    }

    fn check_new_jobs(&self, account: AccountId, submits: &[Submit<'_>]) -> Changed<()> {
        let mut limits_ms = submits
            .iter()
            .filter_map(|submit| submit.spec.limits.time_limit_ms);
        limits_ms.try_for_each(|limit_ms| self.check_time(account, limit_ms))?;
        self.check_capacity(account, QuotaKind::Jobs, submits.len() as u64)?;
        self.check_capacity(account, QuotaKind::Stored, 0)?;
        let bytes = submits
            .iter()
            .map(|submit| JOB_COST + submit.frame.len() as u64)
            .sum();
        self.check_capacity(account, QuotaKind::State, bytes)
    }

    fn check_time(&self, account: AccountId, limit_ms: u64) -> Changed<()> {
        let Some(max) = self
            .quotas
            .limit(account, QuotaKind::Time)
            .filter(|max| limit_ms > *max)
        else {
            return Ok(());
        };
        let max = QuotaKind::Time.text(max);
        let remedy = "use a shorter time limit, or ask an operator (zg user quota)";
        Err(RequestOutcome::not_allowed(format!(
            "the quota 'time' of {account} is {max}: {remedy}"
        )))
    }

    fn check_capacity(&self, account: AccountId, kind: QuotaKind, more: u64) -> Changed<()> {
        let used = self.used(account, kind).unwrap_or(0);
        let Some(max) = self
            .quotas
            .limit(account, kind)
            .filter(|max| used.saturating_add(more) > *max)
        else {
            return Ok(());
        };

        Err(RequestOutcome::not_allowed(quota_refusal(
            account, kind, max, used, more,
        )))
    }

    /// Returns an account's storage quota, and which of `files` it has recorded. Returns `None` if
    /// the account has no storage quota.
    pub(crate) fn storage_quota_of(
        &self,
        account: AccountId,
        files: &[FileId],
    ) -> Option<StorageQuota> {
        let limit = self.quotas.limit(account, QuotaKind::Stored)?;
        let recorded = files
            .iter()
            .filter_map(|file| Some((*file, self.files.length_recorded_by(*file, account)?)));
        Some(StorageQuota {
            account,
            limit,
            used: self.files.tally(account).stored,
            recorded: recorded.collect(),
        })
    }

    /// Changes quotas and pools atomically.
    pub(super) fn set_quotas(
        &mut self,
        changes: Vec<QuotaChange>,
        applied: &mut AppliedEntry<'_>,
    ) -> Changed {
        let mut quotas = self.quotas.clone();
        for change in changes {
            if let QuotaChange::Account {
                account: Some(account),
                setting: Some(_),
                ..
            } = change
                && !self.directory.exists(account)
            {
                return Err(RequestOutcome::refused(format!(
                    "no account {account}: see zg user list"
                )));
            }
            quotas.apply(change);
        }

        if quotas.pools.len() > wire::limit::POOLS_MAX {
            let max = wire::limit::POOLS_MAX;
            return Err(RequestOutcome::refused(format!(
                "a cluster can have {max} pools: remove one first"
            )));
        }
        if quotas == self.quotas {
            return Ok(0);
        }

        self.quotas = quotas.clone();
        applied.events.push(LogEvent::QuotasChanged { quotas });
        Ok(1)
    }
}
