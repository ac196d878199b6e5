//! Serves the file requests of one job.
//!
//! A worker may be malicious, and so may the cluster. A request therefore only selects a path.
//! Whether that path is listed or uploaded is decided by the user's rules and this computer's
//! record of the job.

use std::collections::{BTreeSet, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::{Connection, Trust};
use content::Stamp;
use content::tree::EntryState;
use content::workspace::{Found, NodeContent, Workspace};
use wire::workspace::{FileRequest, JobWorkspace, WorkspaceUpload};
use wire::{EntryKind, JobId};

use super::git;
use super::other_host::OtherHost;
use super::parts::size_of_file;
use super::policy::{UploadPolicy, changed_at};
use super::records::{Decisions, Hints, Wait, WaitCause, WorkspaceRecord};
use super::rules::{Rule, UserRules};
use super::scan::{EntryId, Scan};
use super::software::is_apart_from_environment;
use crate::tree::{FileSet, HashIndex, LocalTree, put_tree};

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

/// The bytes and entries that an upload may still include.
#[derive(Clone, Copy)]
struct UploadBudget {
    bytes: u64,
    entries: usize,
}

pub(super) struct ServedJob {
    job: JobId,
    number: u64,
    spec: JobWorkspace,
    /// This computer's record of the job, or `None` if the record is lost.
    record: Option<WorkspaceRecord>,
    /// Set if another login node has submitted the job.
    other_host: Option<OtherHost>,
    workspace: Workspace,
    /// The number of uploads in `workspace`, and their total size in bytes.
    uploads: u32,
    uploaded_bytes: u64,
    /// The software environments that the job uses, and that have not been uploaded completely.
    environments: BTreeSet<PathBuf>,
}

/// An upload that is being assembled.
struct Upload<'a> {
    job: &'a ServedJob,
    record: &'a WorkspaceRecord,
    decisions: &'a Decisions,
    scan: Scan<'a>,
    budget: UploadBudget,
    bytes: u64,
    settled: Vec<Vec<u8>>,
    /// The entries that are refused to the job. The flag is true for a directory.
    refused: Vec<(PathBuf, bool, EntryState)>,
    waits: Vec<Wait>,
    hints: Hints,
}

impl ServedJob {
    /// Loads the state of a job. Returns `None` if the job has no workspace.
    pub(super) fn load(connection: &mut Connection, job: JobId) -> Result<Option<Self>, Failure> {
        let found = connection.job_by_id(job)?;
        let draft = connection.definition(&found)?;
        let Some(spec) = draft.spec.project.workspace.clone() else {
            return Ok(None);
        };

        Ok(Some(Self {
            job,
            number: found.number,
            record: WorkspaceRecord::load(spec.origin.grants),
            other_host: OtherHost::of(&spec.origin),
            spec,
            workspace: connection.workspace_of(&draft)?,
            uploads: 0,
            uploaded_bytes: 0,
            environments: BTreeSet::new(),
        }))
    }

    pub(super) fn has_more_to_send(&self) -> bool {
        !self.environments.is_empty()
    }

    /// Serves the pending file requests, or else uploads more of a software environment. Returns
    /// the requests that are waiting for the user's consent.
    pub(super) fn serve(&mut self, connection: &mut Connection) -> Result<Vec<Wait>, Failure> {
        let mut news = connection.workspace_update(self.job, self.uploads)?;
        let other_host = self.other_host.as_mut();
        let elsewhere = other_host.and_then(|host| host.select(&mut news, self.number));
        for file in news.layers {
            let layer = connection.layer(file)?;
            self.uploaded_bytes += layer.parts_length();
            self.uploads += 1;
            self.workspace.push(layer);
        }

        let decisions = Decisions::load(self.job);
        let rules = decisions.added_to(UserRules::of_cluster(&connection.cluster().dir)?);
        let record = self.record.clone().unwrap_or_default();
        let policy = UploadPolicy::new(&rules, &record.grants);

        let mut upload = Upload::new(self, &record, &decisions, Scan::new(&policy)?);
        for file_request in &news.open {
            upload.add_file_request(&file_request.path);
        }
        let continued = self
            .environments
            .first()
            .filter(|_| upload.settled.is_empty());
        let completed = continued.filter(|it| !upload.add_rest_of(it)).cloned();

        let (set, has_news) = upload.to_layer()?;
        let Upload {
            settled,
            mut waits,
            hints,
            ..
        } = upload;
        self.environments
            .retain(|it| Some(it) != completed.as_ref());
        let used = hints.environments.iter().map(|it| it.as_path().to_owned());
        self.environments.extend(used);

        if has_news || !settled.is_empty() {
            // The job may end, and the next one begin, as soon as the upload is recorded.
            hints.add_to(&record.hints);
            let layer = has_news.then(|| self.store(connection, set)).transpose()?;
            let paths = settled;
            connection.extend_workspace(self.job, &WorkspaceUpload { layer, paths })?;
        }

        waits.extend(elsewhere.map(|cause| Wait {
            job: self.job.to_string(),
            number: self.number,
            cause,
        }));
        Ok(waits)
    }

    fn store(&self, connection: &mut Connection, set: FileSet) -> Result<wire::FileId, Failure> {
        let project_dir = self.spec.project_dir().unwrap_or(Path::new("/"));
        let mut tree = LocalTree::read(project_dir, set, &mut HashIndex::of_sent(project_dir))?;
        put_tree(connection, &mut tree, Trust::Known)?;
        Ok(tree.staged().file)
    }
}

impl<'a> Upload<'a> {
    fn new(
        job: &'a ServedJob,
        record: &'a WorkspaceRecord,
        decisions: &'a Decisions,
        scan: Scan<'a>,
    ) -> Self {
        let doublings = job.uploads.min(DOUBLINGS_MAX);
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
        }
    }

    fn is_in_workspace(&self, path: &Path) -> bool {
        let mut roots = self.record.roots.iter();
        roots.any(|root| path.starts_with(root.as_path()))
            && self.job.other_host.iter().all(|host| host.shares(path))
    }

    fn add_file_request(&mut self, file_request: &[u8]) {
        let workspace = &self.job.workspace;
        match FileRequest::decode(file_request) {
            Some(FileRequest::Content(path)) => {
                let node = workspace.find(path).node();
                if let Some(node) = node.filter(|it| workspace.content(it) == NodeContent::Pending)
                {
                    let is_directory = workspace.entry(node.first).kind() == EntryKind::Directory;
                    match self.add_entry(path, is_directory) {
                        EntryState::Present => {}
                        EntryState::Pending => return,
                        state => self.refused.push((path.to_owned(), is_directory, state)),
                    }
                }
            }
            Some(FileRequest::Lookup(path)) => self.add_lookup(path),
            None => {}
        }
        self.settled.push(file_request.to_vec());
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
            self.add_surroundings(id, true);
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
            let is_same = Stamp::of(local).matches(listed.length(), listed.modified());
            return !local.is_file() || !is_same;
        }

        let mut project = self.record.grants.project.iter();
        let is_in_project = project.any(|project| entry.path.starts_with(project.as_path()));
        is_in_project
            && !git::is_in_objects(&entry.path)
            && changed_at(local) > self.job.spec.origin.listed_at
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

        let length = entry.metadata.len();
        let is_over_limit = self.job.uploaded_bytes + self.bytes + length > UPLOADED_SIZE_MAX;
        if is_over_limit && !entry.verdict.is_chosen || !self.scan.store(file, 0) {
            return false;
        }
        self.bytes += length;
        self.hints.files.insert((&self.scan[file].path).into());
        true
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
                let size = size_of_file(&self.scan, id);
                if size <= self.budget.bytes && self.is_missing(id) && self.store(id) {
                    self.budget.bytes -= size;
                }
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

    /// Adds the next slice of a software environment. Returns false if all of it has been sent.
    fn add_rest_of(&mut self, environment: &Path) -> bool {
        let top = self.scan.find(environment);
        let Some(top) = top.filter(|_| self.job.uploaded_bytes < UPLOADED_SIZE_MAX / 2) else {
            return false;
        };

        // Larger files are uploaded last, all at once.
        for bytes in [BUDGET_MIN.bytes << DOUBLINGS_MAX, UPLOADED_SIZE_MAX / 4] {
            self.budget = UploadBudget {
                bytes,
                ..UploadBudget::ENDLESS
            };
            self.fill(top, None, true);
            if self.bytes > 0 {
                break;
            }
        }
        self.hints = Hints::default();
        self.bytes > 0
    }

    /// Builds the layer. The flag is false if the layer adds no information.
    fn to_layer(&self) -> Result<(FileSet, bool), Failure> {
        let mut set = self.scan.to_layers(1, &|_| false)?.remove(0);
        for (path, is_directory, state) in &self.refused {
            set.put_unknown(path, *is_directory, *state);
        }

        let has_news = self.scan.ids().any(|id| self.scan[id].is_present)
            || !self.hints.looked_up.is_empty()
            || !self.refused.is_empty();
        Ok((set, has_news))
    }
}

/// True if this user owns a path.
pub(super) fn is_own(path: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    path.symlink_metadata().is_ok_and(|it| it.uid() == user)
}

impl UploadBudget {
    const ENDLESS: Self = Self {
        bytes: u64::MAX,
        entries: usize::MAX,
    };
}
