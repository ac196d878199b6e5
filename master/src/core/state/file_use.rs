//! Which accounts may use which files, and which jobs need them.

use std::collections::BTreeSet;

use wire::change::{ClientId, PinStep};
use wire::job::{InputRole, LayerKind};
use wire::quota::QuotaKind;
use wire::{AccountId, DropFiles, FileId, JobId, Role, WallTime};

use super::super::entry::RecordedFile;
use super::{AcceptedJob, Changed, RequestOutcome, State, TrackedFile};

/// Maximum size in bytes of an input that is kept as code although it is not the project, and of
/// all such inputs of one job.
const SMALL_INPUT_BYTES_MAX: u64 = 1 << 20;
const SMALL_INPUTS_BYTES_MAX: u64 = 32 << 20;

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
        client: ClientId,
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
        self.files.claim(file.file, client, self.stamp);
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
        client: ClientId,
    ) -> Changed {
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
                    return self.files.remove(file, self.stamp).map(u64::from);
                }
            }
            PinStep::Claim { hash } => {
                let known = self.files.get(file);
                if known.ok_or(RequestOutcome::UnknownFile { file })?.hash != *hash {
                    let detail = format!("another file is already stored as {file}");
                    return Err(RequestOutcome::ExistsDifferent { detail });
                }
                self.files.claim(file, client, self.stamp);
            }
            PinStep::MakeSpace {
                bytes,
                is_for_quota,
            } => {
                return Ok(self.make_space(account, *bytes, *is_for_quota));
            }
        }
        Ok(1)
    }

    /// Deletes spare files for an upload of `account`. Returns the bytes that become free.
    fn make_space(&mut self, account: AccountId, bytes: u64, is_for_quota: bool) -> u64 {
        // An account without a quota could also displace the files of others by filling the disk.
        let quota = self.quotas.limit(account, QuotaKind::Stored);
        let only_of = quota.map(|_| account);
        let can_fit = quota.map_or(!is_for_quota, |quota| bytes <= quota);

        if self.recovery.is_deletion_paused || !can_fit {
            0
        } else if is_for_quota {
            self.files.remove_spare(bytes, only_of, self.stamp)
        } else {
            self.files.free_disk_space(bytes, only_of, self.stamp)
        }
    }

    /// The job's inputs and outputs that are still stored.
    pub fn stored_files(&self, job: &AcceptedJob) -> BTreeSet<FileId> {
        let used = self.files.used_by(job.number);
        used.chain(job.references()).collect()
    }

    /// Keeps the code of a job that has just ended until the job is deleted.
    pub(super) fn keep_code(&mut self, id: JobId) {
        let code = self.code_of(&self.jobs[&id]);
        for file in &code {
            self.files.need(*file);
        }
        self.jobs.get_mut(&id).expect("found above").code = code;
    }

    /// The layers that describe the project of a job, and its program and other layers if they are
    /// small.
    pub(super) fn code_of(&self, job: &AcceptedJob) -> BTreeSet<FileId> {
        let mut code = BTreeSet::new();
        let mut candidates = Vec::new();
        for (file, input) in job.described_inputs() {
            if let Some(LayerKind::Project | LayerKind::Listing) = input.role().whole_layer() {
                code.insert(file);
            } else if input.is_layer() || input.role() == InputRole::Program {
                candidates.push(file);
            }
        }
        let uploads = job.file_requests.uploads.iter();
        candidates.extend(uploads.filter(|file| !job.file_requests.software.contains(file)));

        let mut budget = SMALL_INPUTS_BYTES_MAX;
        for file in candidates {
            let size = self.files.get(file).map_or(u64::MAX, TrackedFile::size);
            if size <= budget.min(SMALL_INPUT_BYTES_MAX) && code.insert(file) {
                budget -= size;
            }
        }
        code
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
        let job = &self.jobs[&id];
        for file in files {
            self.files.release(*file, self.stamp);
            self.files.add_past_use(job.number, *file);
        }

        if !job.shared_with.is_empty() && !files.is_empty() {
            let references = job.shared_references();
            self.hide_files(id, files.iter().copied());
            self.show_files(id, references);
        }
    }
}
