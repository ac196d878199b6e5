//! The data that a worker may access: the jobs that it serves while they are live, and the files
//! that these jobs need.
//!
//! `audience` is the set of accounts that the worker's invitation lets it serve.

use wire::{Audience, FileClass, FileId, JobId, NodeId};

use super::{AcceptedJob, State};

impl State {
    /// True if workers with this audience may run the job: they serve its owner, or it was placed
    /// on one of them.
    pub fn serves(&self, audience: Audience, job: &AcceptedJob) -> bool {
        let is_own = |node: &NodeId| {
            self.nodes
                .get(node)
                .is_some_and(|known| known.account.map(Audience::Account) == Some(audience))
        };
        let is_placed = || {
            job.placement
                .as_ref()
                .is_some_and(|placement| placement.nodes.iter().any(is_own))
        };
        audience.includes(job.owner) || is_placed()
    }

    fn served_jobs(&self, audience: Audience) -> impl Iterator<Item = &AcceptedJob> {
        self.jobs_live
            .iter()
            .map(|job| &self.jobs[job])
            .filter(move |job| self.serves(audience, job))
    }

    /// True if workers with this audience serve this live job, or a job that uses its results. They
    /// also need to learn of the end of a reserved container, because they then delete its volumes.
    pub fn is_job_needed(&self, audience: Audience, job: &AcceptedJob) -> bool {
        (job.is_live() || job.settings.port.is_some()) && self.serves(audience, job)
            || self
                .served_jobs(audience)
                .any(|served| served.settings.uses.contains(&job.job))
    }

    /// True if a live job that workers with this audience serve needs this file: as an input, as a
    /// part of one, as a result that it uses, or as the partial outputs of an earlier attempt.
    pub fn is_file_needed(&self, audience: Audience, file: FileId) -> bool {
        let is_contents = self
            .files
            .get(file)
            .is_some_and(|it| it.class == FileClass::Contents);
        let has_made = |job: &AcceptedJob| {
            job.partial_outputs.files.contains(&file)
                || job.files.contains(&file) && job.definition_file != Some(file)
                // Only the index of a result has the hash of its contents.
                || is_contents && self.files.has_hold(file, job.owner)
        };
        self.served_jobs(audience).any(|job| {
            job.readable_files()
                .any(|input| input == file || self.files.has_part(input, file))
                || job.partial_outputs.files.contains(&file)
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
