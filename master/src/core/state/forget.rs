//! Deletion of ended jobs.
//!
//! The uuids of deleted jobs are remembered, so that a delayed request does not start a job again.
//! Job uuids contain their time of creation. If there are too many to remember, the oldest uuids of
//! the account that has the most are replaced by a horizon: that account's jobs created before it
//! count as deleted. Clients choose the uuids, so each account has its own horizon.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use wire::{AccountId, ChunkRange, DecodeError, JobId};

use super::super::entry::Expiry;
use super::consistency::require;
use super::outcome::Changed;
use super::timed_job::TimedJob;
use super::{AcceptedJob, RequestOutcome, State};

/// Maximum number of uuids that are remembered. They take about 3 MB in a snapshot.
const FORGOTTEN_MAX: usize = 200_000;
/// Maximum numbers of jobs that one `Expire` request deletes, and of their files. The rest follow
/// with the next request.
const EXPIRED_AT_ONCE_MAX: usize = 1_000;
const RELEASED_AT_ONCE_MAX: usize = 50_000;

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
#[bilrost(default_per_field)]
pub struct DeletedJobs {
    /// The uuids of the deleted jobs of all accounts.
    #[bilrost(ignore)]
    all: BTreeSet<JobId>,
    #[bilrost(1)]
    by_account: BTreeMap<AccountId, DeletedOfAccount>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
struct DeletedOfAccount {
    /// Uuids that start with their time of creation, so they sort by age.
    #[bilrost(tag(1), encoding(packed))]
    timed: BTreeSet<JobId>,
    /// The highest uuid up to which unknown jobs count as deleted.
    #[bilrost(2)]
    horizon: JobId,
    /// Uuids without a time. If there are too many, some are dropped and can then be used again.
    #[bilrost(tag(3), encoding(packed))]
    others: BTreeSet<JobId>,
}

/// True if the uuid starts with its time of creation.
fn is_timed(job: JobId) -> bool {
    job.0[6] >> 4 == 7
}

impl DeletedJobs {
    /// True if the account's horizon covers the uuid. Only valid for jobs that are not in the
    /// state.
    pub fn is_too_old(&self, job: JobId, account: AccountId) -> bool {
        is_timed(job)
            && self
                .by_account
                .get(&account)
                .is_some_and(|own| job <= own.horizon)
    }

    /// True if the uuid of the deleted job is still remembered.
    pub fn names(&self, job: JobId) -> bool {
        self.all.contains(&job)
    }

    pub(super) fn insert(&mut self, job: JobId, account: AccountId) {
        let own = self.by_account.entry(account).or_default();
        if self.all.insert(job) {
            let _ = if is_timed(job) {
                own.timed.insert(job)
            } else {
                own.others.insert(job)
            };
        }
        if self.all.len() > FORGOTTEN_MAX {
            let most = self
                .by_account
                .values_mut()
                .max_by_key(|own| own.timed.len() + own.others.len());
            let most = most.expect("an account has them");
            let set = if most.timed.len() >= most.others.len() {
                &mut most.timed
            } else {
                &mut most.others
            };
            let oldest = set.pop_first().expect("the set is not empty");
            if is_timed(oldest) {
                most.horizon = most.horizon.max(oldest);
            }
            self.all.remove(&oldest);
        }
    }

    /// Checks the uuids that were read from a snapshot, and collects the uuids of all accounts.
    pub(super) fn restore(&mut self) -> Result<(), DecodeError> {
        for own in self.by_account.values() {
            for job in own.timed.iter().chain(&own.others) {
                require(self.all.insert(*job), "a deleted job is repeated")?;
            }
        }
        Ok(())
    }
}

impl AcceptedJob {
    /// True if the job has ended with result files that may exist nowhere else.
    pub fn awaits_download(&self) -> bool {
        // A transfer only copies files that a store has.
        let is_only_copy = !self.is_downloaded && !self.settings.is_transfer();
        let mut in_memory = self.results.ranges();
        !self.is_live()
            && is_only_copy
            && (self.may_have_archived_files() || in_memory.any(|range| self.has_files(range)))
    }

    pub(super) fn may_have_archived_files(&self) -> bool {
        !self.segments.is_empty() && !self.has_archived_only_logs
    }

    /// True if a result in this range is in memory, and has files.
    pub(super) fn has_files(&self, range: ChunkRange) -> bool {
        let results = self.results.read(range).into_iter();
        let mut bundles = results.filter_map(|accepted| accepted.result.bundle);
        bundles.any(|bundle| bundle.has_outputs())
    }
}

impl State {
    /// Deletes an ended job. Its files are deleted later, unless something else references them.
    pub(super) fn forget(&mut self, id: JobId) -> Changed {
        if self.is_forgotten(id) {
            return Ok(0);
        }
        let job = self
            .jobs
            .get(&id)
            .ok_or(RequestOutcome::UnknownJob { job: id })?;
        if job.is_live() {
            let detail = format!("job {} has not ended: cancel it first", job.number);
            return Err(RequestOutcome::refused(detail));
        }
        if job.is_hidden {
            let detail = format!(
                "job {} is a redundant run that is still being compared: wait for the original job",
                job.number
            );
            return Err(RequestOutcome::refused(detail));
        }
        if let Some(user) = self
            .jobs_live
            .iter()
            .map(|live| &self.jobs[live])
            .find(|live| live.settings.uses.contains(&id))
        {
            let detail = format!(
                "job {} uses the results of job {}: wait for it, or cancel it",
                user.number, job.number
            );
            return Err(RequestOutcome::refused(detail));
        }

        let job = self.jobs.remove(&id).expect("the job exists");
        self.jobs_by_number.remove(&job.number);
        self.hide_files(id, job.references());
        self.definitions.remove(&job);
        self.jobs_ended.remove(&TimedJob::new(job.ended_at(), id));
        self.tallies.remove(&job);
        self.record_bytes -= job.record_bytes();
        for file in job.references().iter() {
            self.files.release(*file, self.stamp);
        }
        self.files.forget_past_uses(job.number);

        // No client submits a redundant run, so its uuid need not be remembered.
        if job.settings.redundant_run.is_none() {
            self.forgotten.insert(id, job.owner);
        }
        self.forget_graph(&job);
        Ok(1)
    }

    /// Deletes an ended job at a user's request, together with the files that no other job uses.
    pub(super) fn forget_now(&mut self, id: JobId) -> Changed {
        let files = self.jobs.get(&id).map(|job| self.stored_files(job));
        let changed = self.forget(id)?;

        let files = files.into_iter().flatten().collect();
        self.files.remove_unused(files, self.stamp);
        Ok(changed)
    }

    /// If this ended job has written all results of another job to a store, they count as
    /// downloaded.
    pub(super) fn note_written(&mut self, put: JobId) {
        let put = &self.jobs[&put];
        let counts = put.counts();
        let written = match (put.settings.transfer_verb(), &put.settings.after[..]) {
            (Some(b"put"), [after]) if counts.finished == counts.total() => after.job,
            _ => return,
        };
        if let Some(job) = self.jobs.get_mut(&written) {
            job.is_downloaded = true;
        }
    }

    /// The jobs that `expiry` deletes, the oldest first. A job stays with the others of its graph,
    /// and with the later jobs of its study.
    pub(crate) fn expired_jobs(&self, expiry: Expiry) -> impl Iterator<Item = JobId> {
        let used: BTreeSet<JobId> = self
            .jobs_live
            .iter()
            .flat_map(|job| self.jobs[job].settings.uses.clone())
            .collect();
        let resumed = LazyCell::new(|| {
            let studies = self.jobs.values().flat_map(|job| &job.settings.study);
            BTreeSet::from_iter(studies.flat_map(|study| &study.earlier))
        });
        let stays = move |job: &AcceptedJob| {
            job.is_kept
                || resumed.contains(&job.job)
                || expiry.awaits_downloads && job.awaits_download()
        };
        let mut staying_graphs = BTreeMap::new();

        let ended = self.jobs_ended.iter();
        let old = ended.take_while(move |ended| ended.at <= expiry.jobs_before);
        old.map(|ended| ended.job).filter(move |id| {
            let job = &self.jobs[id];
            let is_staying = match self.graph_of(job) {
                Some(graph) => *staying_graphs
                    .entry(graph.number)
                    .or_insert_with(|| self.jobs_of(graph).any(&stays)),
                None => stays(job),
            };
            !is_staying && !used.contains(id) && !job.is_hidden
        })
    }

    /// Deletes old jobs and condemns unused files.
    pub(super) fn expire(&mut self, expiry: Expiry) -> Changed {
        let old = self.expired_jobs(expiry);

        let mut files = 0;
        let is_little = |job: &JobId| {
            let is_little = files < RELEASED_AT_ONCE_MAX;
            files += self.jobs[job].files.len();
            is_little
        };
        let old: Vec<JobId> = old
            .take(EXPIRED_AT_ONCE_MAX)
            .take_while(is_little)
            .collect();

        for job in &old {
            self.forget(*job)?;
        }
        if expiry.free_bytes > 0 {
            self.files
                .free_disk_space(expiry.free_bytes, None, self.stamp);
        }
        let written = if expiry.drops_written {
            self.drop_written()
        } else {
            0
        };
        Ok(old.len() as u64 + written + self.files.condemn_idle(expiry.files_before, self.stamp))
    }

    /// True if the job existed and was deleted, and its uuid is still remembered.
    pub fn is_forgotten(&self, job: JobId) -> bool {
        self.forgotten.names(job)
    }

    /// Refuses a new job or graph that may be a delayed repetition of a deleted one.
    pub(super) fn check_age(&self, job: JobId, owner: AccountId) -> Changed<()> {
        let detail = || {
            format!(
                "job {job} has ended and was forgotten, or its uuid is too old; submit it as a new job"
            )
        };
        if self.forgotten.is_too_old(job, owner) {
            Err(RequestOutcome::refused(detail()))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A job uuid of this version and time.
    fn a_job(version: u64, at: u64) -> JobId {
        JobId::from_halves(at << 16 | version << 12, 1 << 63)
    }

    fn ann() -> AccountId {
        "ann".parse().unwrap()
    }

    #[test]
    fn the_oldest_deleted_jobs_are_recognized_by_their_time() {
        let mut forgotten = DeletedJobs::default();
        (10..=FORGOTTEN_MAX as u64 + 12).for_each(|at| forgotten.insert(a_job(7, at), ann()));
        assert!(forgotten.is_too_old(a_job(7, 12), ann()) && !forgotten.names(a_job(7, 12)));
        assert!(forgotten.names(a_job(7, 13)) && !forgotten.is_too_old(a_job(7, 13), ann()));
        // Another account is not affected, and its uuids displace the first account's uuids.
        assert!(!forgotten.is_too_old(a_job(7, 5), AccountId::First));
        forgotten.insert(a_job(7, 5), AccountId::First);
        assert!(forgotten.names(a_job(7, 5)) && !forgotten.names(a_job(7, 13)));
    }

    #[test]
    fn uuids_without_a_time_do_not_move_the_horizon() {
        let mut forgotten = DeletedJobs::default();
        let many = (1 << 47)..(1 << 47) + FORGOTTEN_MAX as u64 + 1;
        many.for_each(|random| forgotten.insert(a_job(4, random), ann()));
        assert!(!forgotten.is_too_old(a_job(7, 1), ann()));
        assert!(forgotten.names(a_job(4, (1 << 47) + 1)) && !forgotten.names(a_job(4, 1 << 47)));
    }
}
