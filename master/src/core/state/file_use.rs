//! Which accounts may use which files, and which jobs need them.

use wire::change::PinStep;
use wire::{AccountId, DropFiles, FileId, JobId, Role, WallTime};

use super::super::entry::RecordedFile;
use super::{Changed, RequestOutcome, State};

impl State {
    /// Makes `files` readable to the accounts with which the job is shared.
    pub(super) fn show_files(&mut self, id: JobId, files: impl IntoIterator<Item = FileId>) {
        if self.jobs[&id].shared_with.is_empty() {
            return;
        }
        for file in self.files.with_contents(files) {
            self.shared_files.entry(file).or_default().insert(id);
        }
    }

    /// Withdraws the read access that sharing this job gave to these files.
    pub(super) fn hide_files(&mut self, id: JobId, files: impl IntoIterator<Item = FileId>) {
        for file in self.files.with_contents(files) {
            if let Some(jobs) = self.shared_files.get_mut(&file) {
                jobs.remove(&id);
                if jobs.is_empty() {
                    self.shared_files.remove(&file);
                }
            }
        }
    }

    /// The account whose view of the file table applies. The first account sees all files, and so
    /// does every other operator.
    pub fn file_viewer(&self, account: AccountId) -> AccountId {
        if self.directory.is_operator(account) {
            AccountId::First
        } else {
            account
        }
    }

    /// True if the account may read a file: it holds the file, or a shared job or a protocol gives
    /// access.
    pub fn may_read(&self, file: FileId, account: AccountId) -> bool {
        let jobs = self.shared_files.get(&file);
        self.files.is_usable(file, self.file_viewer(account))
            || jobs.is_some_and(|jobs| {
                jobs.iter()
                    .any(|job| self.jobs[job].is_shared_with(account))
            })
            || self.brings_image(account, file)
            || self.is_in_datadir(account, file)
            || self.is_in_journal(file)
    }

    pub(super) fn record_file(
        &mut self,
        recorded: &RecordedFile<'_>,
        account: AccountId,
    ) -> Changed<bool> {
        let RecordedFile { file, parts, by } = recorded;
        // Storage nodes only report replicas. Only clients and workers renew a file's time of last
        // use.
        if self
            .nodes
            .get(by)
            .is_some_and(|node| node.role == Role::Storage)
        {
            return Ok(self.files.add_replicas(file));
        }

        let is_new = self.files.store(file, parts, self.stamp)?;
        Ok(self.files.hold(file.file, account) || is_new)
    }

    pub(super) fn drop_replicas(&mut self, drop: &DropFiles, files: &[FileId]) -> Changed {
        let node = drop.header.sender();
        if self
            .nodes
            .get(&node)
            .is_none_or(|known| known.boot != drop.boot)
        {
            let detail =
                format!("this boot of storage node {node} is not the one that is registered");
            return Err(RequestOutcome::refused(detail));
        }
        self.files.drop_replicas(node, files, drop.are_lost)
    }

    pub(super) fn pin(
        &mut self,
        file: FileId,
        step: &PinStep,
        account: AccountId,
    ) -> Changed<bool> {
        match step {
            PinStep::Pin { seconds, name } => {
                let until = WallTime(
                    self.stamp
                        .0
                        .saturating_add(seconds.saturating_mul(1_000_000)),
                );
                self.files.pin(file, account, name.as_deref(), until)?;
            }
            PinStep::Unpin => {
                let is_operator = self.directory.is_operator(account);
                self.files.unpin(file, account, is_operator, self.stamp)?;
            }
            PinStep::Delete => {
                if !self.files.drop_hold(file, account, self.stamp) {
                    return self.files.remove(file, self.stamp);
                }
            }
        }
        Ok(true)
    }

    /// Keeps the file until the job is deleted.
    pub(super) fn keep_for(&mut self, job: JobId, file: FileId) {
        if self
            .jobs
            .get_mut(&job)
            .is_some_and(|job| job.files.insert(file))
        {
            self.files.need(file);
            self.show_files(job, [file]);
        }
    }

    /// Releases the job's references to these files.
    pub(super) fn release_files(&mut self, id: JobId, files: &[FileId]) {
        for file in files {
            self.files.release(*file, self.stamp);
        }
        let job = &self.jobs[&id];
        if !job.shared_with.is_empty() && !files.is_empty() {
            let references = job.shared_references();
            self.hide_files(id, files.iter().copied());
            self.show_files(id, references);
        }
    }
}
