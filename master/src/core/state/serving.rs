//! What a worker may learn: the jobs that it serves while they are live, and the files that these
//! jobs need.
//!
//! `account` is the account whose invitation the worker used. Workers of the operators may serve
//! all accounts.

use wire::{AccountId, FileId, JobId, NodeId};

use super::{AcceptedJob, State};

impl State {
    /// True if the account's workers may run the job: it is the account's own, or was placed on one
    /// of them.
    pub fn serves(&self, account: AccountId, job: &AcceptedJob) -> bool {
        let is_own = |node: &NodeId| {
            self.nodes
                .get(node)
                .is_some_and(|known| known.account == Some(account))
        };
        let is_placed = || {
            job.placement
                .as_ref()
                .is_some_and(|placement| placement.nodes.iter().any(is_own))
        };
        account.is_operators() || job.owner == account || is_placed()
    }

    fn served_jobs(&self, account: AccountId) -> impl Iterator<Item = &AcceptedJob> {
        self.jobs_live
            .iter()
            .map(|job| &self.jobs[job])
            .filter(move |job| self.serves(account, job))
    }

    /// True if the account's workers serve this live job, or one that uses its results. The end of
    /// a reserved container matters to them too, because they then delete its volumes.
    pub fn is_job_needed(&self, account: AccountId, job: &AcceptedJob) -> bool {
        (job.is_live() || job.settings.port.is_some()) && self.serves(account, job)
            || self
                .served_jobs(account)
                .any(|served| served.settings.uses.contains(&job.job))
    }

    /// True if a live job that the account's workers serve needs this file: as an input, as a part
    /// of one, as a result that it uses, or as the remains of an earlier attempt.
    pub fn is_file_needed(&self, account: AccountId, file: FileId) -> bool {
        let has_made = |job: &AcceptedJob| {
            job.remains.files.contains(&file)
                || job.files.contains(&file) && job.definition_file != Some(file)
        };
        self.served_jobs(account).any(|job| {
            job.input_files()
                .iter()
                .any(|input| *input == file || self.files.has_part(*input, file))
                || job.remains.files.contains(&file)
                || job
                    .settings
                    .uses
                    .iter()
                    .filter_map(|used| self.jobs.get(used))
                    .any(has_made)
        })
    }

    /// True if a tree among the job's inputs may show this file. A tree is only a list of hashes
    /// that anyone can write, so the job's owner must be able to read the file, or else the account
    /// that shared the tree.
    pub fn may_show(&self, job: &AcceptedJob, file: FileId) -> bool {
        let is_shared_by_reader = |sharing: &JobId| {
            let sharing = &self.jobs[sharing];
            sharing.is_shared_with(job.owner) && self.may_read(file, sharing.owner)
        };
        let trees = job
            .input_files()
            .iter()
            .filter(|tree| self.files.has_part(**tree, file));
        self.may_read(file, job.owner)
            || trees
                .filter_map(|tree| self.shared_files.get(tree))
                .flatten()
                .any(is_shared_by_reader)
    }
}
