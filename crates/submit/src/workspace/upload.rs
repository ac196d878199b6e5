//! Assembles the upload that answers the file requests of a job.
//!
//! A worker may be malicious, and so may the cluster. A request therefore only selects a path.
//! Whether that path is listed or uploaded is decided by the user's rules and this computer's
//! record of the job.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::Connection;
use client::report::Failure;
use client::request::Text;
use content::ranges;
use content::tree::EntryState;
use content::workspace::{Found, NodeContent, Workspace};
use wire::path::as_path;
use wire::workspace::{FileRequest, JobWorkspace};
use wire::{EntryKind, JobId};

use super::git;
use super::other_host::OtherHost;
use super::parts::size_of_file;
use super::read_ahead::range_for;
use super::records::{Decisions, Hints, Wait, WaitCause, WorkspaceRecord};
use super::rules::Rule;
use super::scan::{EntryId, SMALL_SIZE_MAX, Scan};
use super::software::is_apart_from_environment;
use crate::tree::{FileSet, FileStamp, FileStatus, HashIndex, changed_at};

/// Once a job has received this many bytes of uploads, it needs consent even for files that are
/// sent by default.
pub const UPLOADED_SIZE_MAX: u64 = 5 << 30;
/// How much of the surrounding files the first upload includes. The amount doubles with each
/// further upload.
const BUDGET_MIN: UploadBudget = UploadBudget {
    bytes: 1 << 20,
    entries: 1_000,
};
const DOUBLINGS_MAX: u32 = 6;
/// The same in a listed environment, whose other files follow in the background anyway.
const LISTED_DOUBLINGS_MAX: u32 = 2;

/// The bytes and entries that an upload may still include.
#[derive(Clone, Copy)]
struct UploadBudget {
    bytes: u64,
    entries: usize,
}

/// What an upload depends on of its job.
pub(super) struct JobState {
    pub job: JobId,
    pub number: u64,
    pub spec: JobWorkspace,
    /// Set if another login node has submitted the job.
    pub other_host: Option<OtherHost>,
    pub workspace: Workspace,
    /// The number of its uploads that have whole files.
    pub whole_uploads: u32,
    /// The bytes of its uploads that count towards the limit.
    pub uploaded_bytes: u64,
}

/// An upload that is being assembled.
pub(super) struct Upload<'a> {
    job: &'a JobState,
    record: &'a WorkspaceRecord,
    decisions: &'a Decisions,
    scan: Scan<'a>,
    budget: UploadBudget,
    bytes: u64,
    pub settled: Vec<Vec<u8>>,
    /// The entries that are refused to the job. The flag is true for a directory.
    refused: Vec<(PathBuf, bool, EntryState)>,
    pub waits: Vec<Wait>,
    pub hints: Hints,
    /// The files and ranges of each environment.
    pub software: BTreeMap<PathBuf, Vec<UploadedPart>>,
    /// True if there is a file outside these environments, or a whole file that is not small.
    pub has_other_files: bool,
    pub has_large_file: bool,
}

/// A file of an environment, or a range of it.
pub(super) struct UploadedPart {
    path: PathBuf,
    status: FileStatus,
    range: Option<Range<u64>>,
}

impl UploadedPart {
    pub(super) fn request(&self) -> FileRequest<'_> {
        let path = &self.path;
        self.range
            .as_ref()
            .map_or(FileRequest::Content(path), |range| FileRequest::Range {
                path,
                offset: range.start,
                length: (range.end - range.start) as u32,
            })
    }
}

impl<'a> Upload<'a> {
    pub(super) fn new(
        job: &'a JobState,
        record: &'a WorkspaceRecord,
        decisions: &'a Decisions,
        scan: Scan<'a>,
    ) -> Self {
        let doublings = job.whole_uploads.min(DOUBLINGS_MAX);
        Self {
            job,
            record,
            decisions,
            scan,
            budget: UploadBudget {
                bytes: BUDGET_MIN.bytes << doublings,
                entries: BUDGET_MIN.entries << doublings,
            },
            bytes: 0,
            settled: Vec::new(),
            refused: Vec::new(),
            waits: Vec::new(),
            hints: Hints::default(),
            software: BTreeMap::new(),
            has_other_files: false,
            has_large_file: false,
        }
    }

    fn is_in_workspace(&self, path: &Path) -> bool {
        let mut roots = self.record.roots.iter();
        roots.any(|root| path.starts_with(root.as_path()))
            && self.job.other_host.iter().all(|host| host.shares(path))
    }

    pub(super) fn add_file_request(&mut self, connection: &mut Connection, file_request: &[u8]) {
        let workspace = &self.job.workspace;
        match FileRequest::decode(file_request) {
            Some(FileRequest::Lookup(path)) => self.add_lookup(path),
            Some(request) => {
                let path = request.path();
                let node = workspace.find(path).node();
                if let Some(node) = node.filter(|it| workspace.content(it) == NodeContent::Pending)
                    && !self.add_range(connection, request)
                {
                    let is_directory = workspace.entry(node.first).kind() == EntryKind::Directory;
                    match self.add_entry(path, is_directory) {
                        EntryState::Present => {}
                        EntryState::Pending => return,
                        state => self.refused.push((path.to_owned(), is_directory, state)),
                    }
                }
            }
            None => {}
        }
        self.settled.push(file_request.to_vec());
    }

    /// Answers a request with a range, if it is for a large file of an environment. Returns false if
    /// the file is to be handled whole.
    fn add_range(&mut self, connection: &mut Connection, request: FileRequest<'_>) -> bool {
        let path = request.path();
        let Some(id) = self.find(path).filter(|id| self.may_send_ranges(*id)) else {
            return false;
        };
        let Some(root) = self.environment_of(id) else {
            return false;
        };
        let status = self.scan[id].metadata;

        let stored = self.job.workspace.ranges_of(path).iter();
        let mut uploaded = Vec::from_iter(stored.map(|range| range.bytes.clone()));
        let wanted = match request {
            FileRequest::Range { offset, length, .. } => {
                offset..status.len().min(offset.saturating_add(length.into()))
            }
            // A worker of an earlier release ignores ranges, and repeats its request.
            _ if !uploaded.is_empty() || is_stored(connection, &root, status) => return false,
            _ => 0..1,
        };

        let own = self
            .software
            .values()
            .flatten()
            .filter(|part| part.path == path);
        uploaded.extend(own.filter_map(|part| part.range.clone()));
        if wanted.is_empty()
            || uploaded
                .iter()
                .any(|range| range.start <= wanted.start && wanted.end <= range.end)
        {
            return true;
        }

        let range = range_for(wanted, &uploaded, status.len());
        if !self.count(id, range.end - range.start) {
            return false;
        }
        if !self.is_listed(path) {
            self.hints.environments.insert((&root).into());
        }
        let part = UploadedPart {
            path: path.to_owned(),
            status,
            range: Some(range),
        };
        self.software.entry(root).or_default().push(part);
        true
    }

    fn may_send_ranges(&self, file: EntryId) -> bool {
        let entry = &self.scan[file];
        self.record.starts_early
            && entry.can_be_sent()
            && entry.metadata.len() > ranges::WHOLE_SIZE_MAX
            && !entry.is_own_secret()
            && !self.has_changed(file)
    }

    /// True for a path in one of the `WorkspaceRecord::early_environments`.
    fn is_listed(&self, path: &Path) -> bool {
        let mut roots = self.record.early_environments.iter();
        roots.any(|root| path.starts_with(root.as_path()))
    }

    /// The real path of the environment to which an entry belongs.
    fn environment_of(&self, id: EntryId) -> Option<PathBuf> {
        let path = &self.scan[id].path;
        let mut listed = self.record.early_environments.iter().map(Text::as_path);
        let root = listed.find(|root| path.starts_with(root)).or_else(|| {
            let mut above = path
                .ancestors()
                .filter(|_| self.scan[id].verdict.is_in_environment);
            above.find(|above| self.scan.policy.is_environment(above))
        });
        root.map(Path::to_owned)
    }

    /// Counts bytes of a file towards the limit of uploads. Returns false if they need consent.
    fn count(&mut self, file: EntryId, length: u64) -> bool {
        let entry = &self.scan[file];
        if self.is_listed(&entry.path) {
            return true;
        }

        let is_allowed = self.job.uploaded_bytes + self.bytes + length <= UPLOADED_SIZE_MAX
            || entry.verdict.is_chosen;
        self.bytes += if is_allowed { length } else { 0 };
        is_allowed
    }

    /// Lists the directory of `path` if that needs no consent, and otherwise adds only this name.
    fn add_lookup(&mut self, path: &Path) {
        let workspace = &self.job.workspace;
        let directory = path.parent().unwrap_or(path);
        if workspace.find(directory).node().is_none() || workspace.find(path) != Found::Unlisted {
            return;
        }

        let found = self.find(directory).filter(|id| !self.has_changed(*id));
        match found {
            Some(id) if self.list(id).is_some() => self.add_surroundings(id, false),
            Some(_) if self.scan.look_up(path) => drop(self.hints.looked_up.insert(path.into())),
            Some(_) | None => self
                .refused
                .push((directory.to_owned(), true, EntryState::Changed)),
        }
    }

    fn find(&mut self, path: &Path) -> Option<EntryId> {
        self.is_in_workspace(path).then(|| self.scan.find(path))?
    }

    /// Adds an entry to the upload, and returns the entry's new state.
    fn add_entry(&mut self, path: &Path, is_directory: bool) -> EntryState {
        let Some(id) = self.find(path) else {
            return EntryState::Changed;
        };

        let entry = &self.scan[id];
        if entry.is_hidden || entry.verdict.rule == Rule::Shared {
            return EntryState::Denied;
        }
        if entry.metadata.is_dir() != is_directory || self.has_changed(id) {
            return EntryState::Changed;
        }

        if is_directory && !entry.needs_consent_to_list() {
            if self.list(id).is_none() {
                return EntryState::Changed;
            }
            self.add_surroundings(id, false);
            return EntryState::Present;
        }

        if self.store(id) {
            if self.is_listed(path) {
                self.add_similar(path);
            } else {
                self.add_surroundings(id, true);
            }
            return EntryState::Present;
        }
        if self.scan[id].is_hidden || self.decisions.denies(path) {
            return EntryState::Denied;
        }

        let cause = WaitCause::Consent {
            file: path.into(),
            subject: self.subject_of(id).into(),
            is_listing: is_directory,
            is_over_limit: self.scan[id].can_be_sent(),
        };
        self.waits.push(Wait {
            job: self.job.job.to_string(),
            number: self.job.number,
            cause,
        });
        EntryState::Pending
    }

    /// The path that the user would have to allow for this file or listing.
    fn subject_of(&self, asked: EntryId) -> &Path {
        let is_asked = |id: &EntryId| {
            let verdict = self.scan[*id].verdict;
            verdict.is_chosen && verdict.rule == Rule::Ask
        };
        let ancestors = std::iter::successors(Some(asked), |id| {
            Some(self.scan[*id].parent).filter(|parent| parent != id)
        });
        if let Some(with_rule) = ancestors.take_while(is_asked).last() {
            return &self.scan[with_rule].path;
        }

        let entry = &self.scan[asked];
        let spec = &self.job.spec;
        job::subject_of(spec, &entry.path, entry.metadata.is_dir(), is_own)
    }

    /// True if an entry differs from what the job should see: a file differs from its listing, or
    /// an unlisted part of the project has changed since the submission.
    fn has_changed(&self, id: EntryId) -> bool {
        let entry = &self.scan[id];
        let local = &entry.metadata;
        let workspace = &self.job.workspace;
        if let Some(node) = workspace
            .find(&entry.path)
            .node()
            .filter(|_| !local.is_dir())
        {
            let listed = workspace.entry(node.first);
            let is_same = local.stamp.matches(listed.length(), listed.modified());
            return !local.is_file() || !is_same;
        }

        let mut project = self.record.grants.project.iter();
        let is_in_project = project.any(|project| entry.path.starts_with(project.as_path()));
        is_in_project
            && !git::is_in_objects(&entry.path)
            && changed_at(&local.stamp) > self.job.spec.origin.listed_at
    }

    /// The content of an entry that the workspace has so far.
    fn content(&self, id: EntryId) -> NodeContent {
        let node = self.job.workspace.find(&self.scan[id].path).node();
        node.map_or(NodeContent::Pending, |node| {
            self.job.workspace.content(&node)
        })
    }

    fn list(&mut self, directory: EntryId) -> Option<Vec<EntryId>> {
        if self.scan[directory].is_present {
            return self.scan.children(directory);
        }

        let children = self.scan.list(directory)?;
        self.hints
            .listed
            .insert((&self.scan[directory].path).into());
        for &child in &children {
            let entry = &self.scan[child];
            if entry.metadata.is_file() && !entry.is_hidden && self.has_changed(child) {
                self.scan.mark_changed(child);
            }
        }
        Some(children)
    }

    /// Stores a file unless that needs consent. Returns true if it is stored.
    fn store(&mut self, file: EntryId) -> bool {
        let entry = &self.scan[file];
        if entry.is_present {
            return true;
        }

        let status = entry.metadata;
        if !entry.can_be_sent() || !self.count(file, status.len()) || !self.scan.store(file, 0) {
            return false;
        }
        self.has_large_file |= status.len() > SMALL_SIZE_MAX;

        let path = self.scan[file].path.clone();
        if !self.is_listed(&path) {
            self.hints.files.insert((&path).into());
        }
        match self.environment_of(file) {
            Some(root) => self.software.entry(root).or_default().push(UploadedPart {
                path,
                status,
                range: None,
            }),
            None => self.has_other_files = true,
        }
        true
    }

    /// Adds the small files of a listed environment that are nearest to one of them, and have its
    /// extension. A program that imports a module will import others, but reads no header file.
    fn add_similar(&mut self, file: &Path) {
        let limit = &mut self.budget;
        limit.bytes = limit.bytes.min(BUDGET_MIN.bytes << LISTED_DOUBLINGS_MAX);
        limit.entries = limit
            .entries
            .min(BUDGET_MIN.entries << LISTED_DOUBLINGS_MAX);

        let mut done = file;
        while let Some(top) = done.parent().filter(|top| self.is_listed(top))
            && self.add_similar_below(top, done, file.extension())
        {
            done = top;
        }
    }

    /// Walks the job's listing below `top`, apart from `done`. Returns false once the budget is used up.
    fn add_similar_below(&mut self, top: &Path, done: &Path, extension: Option<&OsStr>) -> bool {
        let workspace = &self.job.workspace;
        let mut open = VecDeque::from_iter(
            workspace
                .find(top)
                .node()
                .map(|node| (top.to_owned(), node)),
        );

        while let Some((directory, node)) = open.pop_front() {
            for (_, name, child) in workspace.children(&node, 0) {
                let entry = workspace.entry(child.first);
                let is_directory = entry.kind() == EntryKind::Directory;
                let name = as_path(name);
                let is_similar = name.extension() == extension && entry.length() <= SMALL_SIZE_MAX;
                if !is_directory && !is_similar {
                    continue;
                }

                let is_wanted = !is_directory && workspace.content(&child) == NodeContent::Pending;
                if self.budget.entries == 0 || is_wanted && entry.length() > self.budget.bytes {
                    return false;
                }
                self.budget.entries -= 1;

                let path = directory.join(name);
                if is_directory && path != done {
                    open.push_back((path, child));
                } else if is_wanted && let Some(id) = self.find(&path) {
                    self.store_if_missing(id);
                }
            }
        }
        true
    }

    fn store_if_missing(&mut self, file: EntryId) {
        let size = size_of_file(&self.scan, file);
        if size <= self.budget.bytes && self.is_missing(file) && self.store(file) {
            self.budget.bytes -= size;
        }
    }

    /// Adds the entries near an entry, nearest first. A request for a listing adds only further
    /// listings.
    fn add_surroundings(&mut self, id: EntryId, with_files: bool) {
        let mut done = None;
        let mut at = id;
        loop {
            if self.scan[at].metadata.is_dir() {
                self.fill(at, done, with_files);
            }
            if self.scan.policy.is_environment(&self.scan[at].path) {
                let used = with_files.then(|| (&self.scan[at].path).into());
                return self.hints.environments.extend(used);
            }

            // The other top-level directories of a project are probably unrelated.
            let parent = &self.scan[self.scan[at].parent];
            let is_project = self.record.grants.project == Some((&parent.path).into());
            if is_project
                || parent.verdict.rule != Rule::Send
                || parent.path == self.scan[at].path
                || !self.is_in_workspace(&parent.path)
            {
                return;
            }
            done = Some(at);
            at = self.scan[at].parent;
        }
    }

    /// Adds a directory and everything below it except `done`, within the size limit of the upload.
    fn fill(&mut self, top: EntryId, done: Option<EntryId>, with_files: bool) {
        let mut open = VecDeque::from([top]);
        while self.budget.entries > 0
            && let Some(id) = open.pop_front()
        {
            self.budget.entries -= 1;
            let entry = &self.scan[id];
            if Some(id) == done || id != top && self.is_unrelated(id, top) {
                continue;
            }

            if entry.can_be_listed() && (id == top || !is_apart_from_environment(&entry.path)) {
                let children = match self.content(id) {
                    NodeContent::Known(_) => self.scan.children(id),
                    NodeContent::Pending if !self.has_changed(id) => self.list(id),
                    NodeContent::Pending | NodeContent::Denied | NodeContent::Changed => None,
                };
                open.extend(children.unwrap_or_default());
            } else if with_files && !self.is_ignored_below(id, top) {
                self.store_if_missing(id);
            }
        }
    }

    /// True for git's objects, which are large, and for a network mount, whose server may be down.
    fn is_unrelated(&self, id: EntryId, top: EntryId) -> bool {
        let entry = &self.scan[id];
        entry.is_unvisited
            || git::is_in_objects(&entry.path) && !git::is_in_objects(&self.scan[top].path)
    }

    /// True if git ignores a file but not `top`. Such a file may hold credentials, so it is
    /// uploaded only on request, unless it belongs to an environment.
    fn is_ignored_below(&self, file: EntryId, top: EntryId) -> bool {
        let verdict = self.scan[file].verdict;
        verdict.is_ignored && !verdict.is_in_environment && !self.scan[top].verdict.is_ignored
    }

    /// True for a file that the job can see and is allowed to read, but that has not been uploaded.
    fn is_missing(&self, file: EntryId) -> bool {
        let entry = &self.scan[file];
        let is_listed = self.scan[entry.parent].is_present;
        entry.can_be_sent()
            && !entry.is_present
            && entry.metadata.len() > 0
            && (is_listed || self.job.workspace.find(&entry.path).node().is_some())
            && self.content(file) == NodeContent::Pending
            && !self.has_changed(file)
    }

    /// Builds the layer, unless it would add no information.
    pub(super) fn to_layer(&self) -> Result<Option<FileSet>, Failure> {
        let mut set = self.scan.to_layers(1, &|_| false)?.remove(0);
        for (path, is_directory, state) in &self.refused {
            set.put_unknown(path, *is_directory, *state);
        }

        for part in self.software.values().flatten() {
            if let Some(range) = part.range.clone() {
                set.put_range(&part.path, part.status, range);
            }
        }

        let has_news = self.scan.ids().any(|id| self.scan[id].is_present)
            || !self.hints.looked_up.is_empty()
            || !self.software.is_empty()
            || !self.refused.is_empty();
        Ok(has_news.then_some(set))
    }
}

/// True if the cluster has a file of an environment whole, as it does after a small update.
fn is_stored(connection: &mut Connection, root: &Path, file: FileStatus) -> bool {
    let hash = HashIndex::of_sent(root).peek(FileStamp::of(&file.stamp));
    hash.is_some_and(|hash| {
        connection
            .claim_files(&[hash])
            .is_ok_and(|are_stored| are_stored == [true])
    })
}

/// True if this user owns a path.
pub(super) fn is_own(path: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    path.symlink_metadata().is_ok_and(|it| it.uid() == user)
}
