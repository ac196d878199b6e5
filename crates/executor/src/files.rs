//! Keeps the files of the processes current, and their code as it was.
//!
//! The watcher reports local changes, and `history.rs` decides who needs them. Modules that existed
//! at the start are frozen: if one is edited, processes get its old content, also in a later view.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use client::Cluster;
use client::escape::quoted;
use client::report::Failure;
use node::Clock;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Flock, FlockType, fcntl_getlk};
use submit::workspace::watch::{Sending, WorkspaceListing, WorkspaceWatcher};
use wire::{Hash, Instant, WallTime};

use crate::frame::FileKind;
use crate::history::{History, Updates, Version};
use crate::push::{FrozenModule, Push};
use crate::writes::{Write, WriteError, Writes};
use crate::{ProcessId, lock, system_failure};

/// For more changed bytes or files than these, new processes with a new view are cheaper.
const PUSH_SIZE_MAX: u64 = 256 << 20;
const PUSH_COUNT_MAX: usize = 5_000;
/// The content of a larger module is not kept.
const MODULE_SIZE_MAX: u64 = 16 << 20;
/// The private directories of a process, each with a local one that a call may mean by it.
const SCRATCH_DIRECTORIES: [(&str, &str); 3] = [
    ("/tmp", "/tmp"),
    ("/tmp", "/var/tmp"),
    ("/dev/shm", "/dev/shm"),
];
/// Pause between two reads of the watcher's events in the background.
const WATCH_PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct Files {
    watcher: WorkspaceWatcher,
    history: History,
    /// `None` until the first view is added. A module without content was too large.
    modules: Option<BTreeMap<PathBuf, Option<Arc<FrozenModule>>>>,
    edited: BTreeSet<PathBuf>,
    new_edits: Vec<PathBuf>,
    /// The files that the program has mapped into its memory for writing, with their last hashes.
    /// No event reports such writes.
    mapped: BTreeMap<PathBuf, Option<Hash>>,
    may_have_mapped: bool,
    /// The directory of the Python program in `/proc`.
    program: PathBuf,
    /// True if the chunks have a view.
    has_workspace: bool,
}

/// Reads the watcher's events as they come. Returns only if that fails.
pub(crate) fn watch(files: &Mutex<Files>) -> Result<(), Failure> {
    let alarm = lock(files).watcher.alarm().map_err(system_failure)?;
    loop {
        let _ = poll(&mut [PollFd::new(&alarm, PollFlags::IN)], None);
        thread::sleep(WATCH_PAUSE);
        lock(files).record_changes(&BTreeSet::new())?;
    }
}

impl Files {
    pub(crate) fn new() -> Result<Self, Failure> {
        let parent = std::os::unix::process::parent_id();
        Ok(Self {
            watcher: WorkspaceWatcher::new()?,
            history: History::default(),
            modules: None,
            edited: BTreeSet::new(),
            new_edits: Vec::new(),
            mapped: BTreeMap::new(),
            may_have_mapped: true,
            program: format!("/proc/{parent}").into(),
            has_workspace: false,
        })
    }

    /// Called before a view is taken. Returns its version.
    pub(crate) fn begin_workspace(&mut self) -> Result<Version, Failure> {
        self.complete_history()?;

        let modules = self.modules.iter().flatten();
        let mut lost =
            modules.filter(|(path, module)| module.is_none() && self.edited.contains(*path));
        if let Some((path, _)) = lost.next() {
            let message = format!(
                "{} has changed since the start of this executor",
                quoted(path)
            );
            return Err(Failure::usage(message).hint("Make a new executor"));
        }
        Ok(self.history.version())
    }

    pub(crate) fn add_workspace(
        &mut self,
        cluster: &Cluster,
        listing: &WorkspaceListing,
    ) -> Result<(), Failure> {
        self.watcher.add_workspace(cluster, listing)?;
        self.has_workspace = true;

        if self.modules.is_none() {
            let modules = self.watcher.files().filter(|path| is_module(path));
            let read = |path: &Path| FrozenModule::read(path, MODULE_SIZE_MAX).map(Arc::new);
            self.modules = Some(modules.map(|path| (path.to_owned(), read(path))).collect());
        }
        Ok(())
    }

    pub(crate) fn keep_workspaces(&mut self, is_kept: impl Fn(WallTime) -> bool) {
        self.watcher.keep_workspaces(is_kept);
    }

    pub(crate) fn forget_workspaces(&mut self) {
        self.keep_workspaces(|_| false);
    }

    /// The modules that have been edited for the first time since the last call of this.
    pub(crate) fn take_edits(&mut self) -> Vec<PathBuf> {
        std::mem::take(&mut self.new_edits)
    }

    /// True if new processes should get a newer view than the one with this version.
    pub(crate) fn is_outdated(&mut self, workspace: Version) -> Result<bool, Failure> {
        self.complete_history()?;
        let Some(changed) = self.history.changed_after(workspace) else {
            return Ok(true);
        };
        let updates = Updates {
            changed,
            ..Updates::default()
        };
        Ok(self.select(updates)?.is_none())
    }

    pub(crate) fn add_process(&mut self, process: ProcessId, workspace: Version) {
        self.history
            .add_process(process, workspace, self.edited.clone());
    }

    pub(crate) fn remove_process(&mut self, process: ProcessId) {
        self.history.remove_process(process);
    }

    /// What a process needs for calls that were submitted up to this time. `None` if it should make
    /// way for one with a new view.
    pub(crate) fn pushes(
        &mut self,
        process: ProcessId,
        submitted_at: Instant,
    ) -> Result<Option<Vec<Push>>, Failure> {
        if !self.history.is_complete_at(submitted_at) {
            self.complete_history()?;
        }
        match self.history.take_updates(process, submitted_at) {
            Some(updates) => self.select(updates),
            None => Ok(None),
        }
    }

    /// Writes all that one call has changed, or nothing.
    pub(crate) fn apply(
        &mut self,
        process: ProcessId,
        writes: Writes,
    ) -> Result<Result<(), WriteError>, Failure> {
        self.record_changes(&BTreeSet::new())?;
        let paths = writes.list.iter().map(|write| write.header.path.as_path());
        let verdicts = self.watcher.classify(paths)?;

        let mut outcome = Ok(());
        for (write, verdict) in writes.list.iter().zip(verdicts) {
            let path = &write.header.path;
            let latest = self.history.latest(path);
            let is_from_call = latest.is_some_and(|it| it.author.is_some());
            let is_visible = self.has_workspace
                && verdict != Sending::Hidden
                && (is_from_call || !self.watcher.is_left_out(path, verdict));
            outcome = outcome.and(self.check(process, write, is_visible));
        }

        let mut written = BTreeSet::new();
        if outcome.is_ok() {
            outcome = writes.perform(&mut written);
        }
        self.record_changes(&written)?;
        for path in &written {
            self.record(path, Some(process));
        }

        for Write { header, .. } in &writes.list {
            let must_restore = match header.kind {
                FileKind::Temporary => false,
                // What the set-up has created stays.
                FileKind::SetUp => header.path.symlink_metadata().is_ok(),
                _ => outcome.is_err() && !written.contains(&header.path),
            };
            if must_restore {
                self.history.diverge(process, &header.path);
            }
        }
        Ok(outcome)
    }

    fn check(&self, process: ProcessId, write: &Write, is_visible: bool) -> Result<(), WriteError> {
        let path = &write.header.path;
        let local = path.symlink_metadata().ok();
        let may_have_missed = local.is_some() && self.history.has_gap(process);
        let is_current =
            self.history.may_write(process, path, write.header.version) && !may_have_missed;
        if write.header.is_claim && local.is_some() && !is_current {
            return Err(WriteError::Claimed(path.clone()));
        }

        match write.header.kind {
            FileKind::SetUp => return Ok(()),
            FileKind::Temporary => return self.check_temporary(path),
            FileKind::Directory if local.as_ref().is_none_or(|it| it.is_dir()) => return Ok(()),
            FileKind::Removed if local.as_ref().is_some_and(|it| it.is_dir()) => return Ok(()),
            FileKind::Directory | FileKind::Removed | FileKind::File | FileKind::Symlink => {}
        }

        let is_own = self
            .history
            .latest(path)
            .is_some_and(|it| it.author == Some(process));
        if local.is_some() && !is_visible && !is_own {
            return Err(WriteError::Unseen(path.clone()));
        }
        if local.as_ref().is_some_and(|it| it.is_file()) && is_locked(path) && !write.is_harmless()
        {
            return Err(WriteError::Locked(path.clone()));
        }

        if is_current || write.is_harmless() {
            return Ok(());
        }
        Err(WriteError::Conflict(path.clone()))
    }

    /// A file in `/tmp` or `/dev/shm` is scratch, unless the program has a directory or file of
    /// that name there.
    fn check_temporary(&self, path: &Path) -> Result<(), WriteError> {
        let user = rustix::process::geteuid().as_raw();
        for (there, here) in SCRATCH_DIRECTORIES {
            let Ok(rest) = path.strip_prefix(there) else {
                continue;
            };
            let top = Path::new(here).join(rest.iter().next().unwrap_or_default());
            let local = Path::new(here).join(rest);

            let is_meant = top.symlink_metadata().is_ok_and(|it| it.uid() == user);
            if is_meant && !self.watcher.is_in_workspace(&local) {
                return Err(WriteError::Temporary(local));
            }
        }
        Ok(())
    }

    /// Turns updates into pushes. `None` if a new view is needed, or cheaper.
    fn select(&self, updates: Updates) -> Result<Option<Vec<Push>>, Failure> {
        let Updates {
            mut changed,
            restored,
        } = updates;
        if changed.is_empty() && restored.is_empty() {
            return Ok(Some(Vec::new()));
        }

        // The program's own output grows with each result that it prints.
        for number in ["fd/1", "fd/2"] {
            if let Ok(output) = self.program.join(number).read_link() {
                changed.remove(&output);
            }
        }
        if changed.len() > PUSH_COUNT_MAX && self.has_workspace {
            return Ok(None);
        }

        let paths: BTreeSet<&Path> = changed.union(&restored).map(PathBuf::as_path).collect();
        let verdicts = self.watcher.classify(paths.iter().copied())?;
        let mut pushes = Vec::new();
        let mut size = 0;
        for (path, verdict) in paths.into_iter().zip(verdicts) {
            let is_change = changed.contains(path);
            let latest = self.history.latest(path);
            // What a call has written needs no consent to go back to the cluster.
            let is_from_call = latest.is_some_and(|it| it.author.is_some());
            match verdict {
                Sending::Hidden => continue,
                _ if is_from_call => {}
                Sending::Allowed if self.has_workspace => {}
                Sending::NeedsWorkspace if is_change => return Ok(None),
                Sending::Allowed | Sending::AskedLater | Sending::NeedsWorkspace => continue,
            }

            let frozen = match self.modules.as_ref().and_then(|it| it.get(path)) {
                Some(None) => continue,
                Some(Some(module)) => Some(module.clone()),
                None => None,
            };
            if is_change && frozen.is_none() {
                size += path.symlink_metadata().map_or(0, |it| it.len());
            }
            pushes.push(Push {
                path: path.to_owned(),
                // A call that changes a frozen module must not replace its edited version.
                version: latest
                    .filter(|_| frozen.is_none())
                    .map_or(0, |it| it.version),
                frozen,
                may_append: is_change,
            });
        }
        Ok((size <= PUSH_SIZE_MAX || !self.has_workspace).then_some(pushes))
    }

    /// Records all changes up to now.
    fn complete_history(&mut self) -> Result<(), Failure> {
        let now = Clock::new().now();
        self.record_changes(&BTreeSet::new())?;
        self.record_mapped();
        self.history.set_complete(now);
        Ok(())
    }

    /// Records the changes that the watcher has found, except those that this process has made.
    fn record_changes(&mut self, own: &BTreeSet<PathBuf>) -> Result<(), Failure> {
        let found = self.watcher.changes()?;
        self.may_have_mapped |= found.has_opened;
        if found.is_incomplete {
            self.history.record_gap();
        }
        for path in found.paths.difference(own) {
            self.record(path, None);
        }
        Ok(())
    }

    fn record(&mut self, path: &Path, author: Option<ProcessId>) {
        self.history.record(path, author);
        if let Some(modules) = self.modules.as_mut().filter(|it| it.contains_key(path)) {
            if author.is_some() {
                // What a call writes is data.
                modules.remove(path);
                self.edited.remove(path);
            } else if self.edited.insert(path.to_owned()) {
                self.new_edits.push(path.to_owned());
            }
        }

        if let Some(hash) = self.mapped.get_mut(path).filter(|_| author.is_some()) {
            *hash = hash_of(path);
        }
    }

    fn record_mapped(&mut self) {
        if !std::mem::take(&mut self.may_have_mapped) && self.mapped.is_empty() {
            return;
        }

        let maps = fs::read(self.program.join("maps")).unwrap_or_default();
        let mut current = BTreeMap::new();
        for path in written_mappings(&maps).filter(|path| self.watcher.is_in_workspace(path)) {
            current
                .entry(path.to_owned())
                .or_insert_with(|| hash_of(path));
        }

        let before = std::mem::take(&mut self.mapped);
        let paths: BTreeSet<&PathBuf> = before.keys().chain(current.keys()).collect();
        for path in paths {
            let hash = current.get(path).copied().unwrap_or_else(|| hash_of(path));
            if before.get(path) != Some(&hash) {
                self.record(path, None);
            }
        }
        self.mapped = current;
    }
}

fn is_module(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "py" || it == "so")
}

/// True if another process holds a record lock on the file, as an open SQLite database in WAL mode
/// does.
fn is_locked(path: &Path) -> bool {
    let whole = Flock::from(FlockType::WriteLock);
    File::open(path).is_ok_and(|file| matches!(fcntl_getlk(&file, &whole), Ok(Some(_))))
}

fn hash_of(path: &Path) -> Option<Hash> {
    let (hash, _) = File::open(path).and_then(content::hash_file).ok()?;
    Some(hash)
}

/// The files in the text of `/proc/PID/maps` whose mappings are shared and writable.
fn written_mappings(maps: &[u8]) -> impl Iterator<Item = &Path> {
    maps.split(|byte| *byte == b'\n').filter_map(|line| {
        let permissions = line.split(|byte| *byte == b' ').nth(1)?;
        let start = line.iter().position(|byte| *byte == b'/')?;
        (permissions == b"rw-s").then(|| wire::path::as_path(&line[start..]))
    })
}
