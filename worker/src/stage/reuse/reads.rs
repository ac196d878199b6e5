//! Computes what a workspace contains at the paths that a cached run has accessed (`content::reads`).
//!
//! The run that records its reads and the later run that compares them use the same function, so
//! they cannot disagree. Any unknown content makes a chunk run again.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use content::reads::{Access, BYTECODE_DIRECTORY, RECORD_SIZE_MAX, Read, ReadRecord};
use content::workspace::{Found, LayerEntry, NodeContent, Workspace, WorkspaceNode};
use parking_lot::Mutex;
use wire::path::as_path;
use wire::{EntryKind, Hash};

use super::keys::KeyHasher;
use super::{CacheMiss, CachedJob, CachedRun};
use crate::mount::{MachineReads, MachineView, UsedPaths};
use crate::plan::workspace::TreeBytes;
use crate::stage::source::workspace::StagedWorkspace;

/// Maximum encoded size of a read in a record, without its path, in bytes.
const READ_SIZE: usize = 64;

/// Information about a job's workspace that is cached across its runs.
#[derive(Debug, Default)]
pub(super) struct ReadMemory {
    directories: Mutex<BTreeMap<(Access, Vec<u8>), Hash>>,
}

/// The paths that a run has accessed, and its workspace when it ended.
#[derive(Debug)]
pub(crate) struct WorkspaceTrace {
    pub(crate) used: UsedPaths,
    pub(crate) machine: MachineReads,
    pub(crate) workspace: Workspace<TreeBytes>,
}

/// The workspace of one run.
pub(super) struct RunReads<'a> {
    cached: &'a CachedJob,
    machine: Option<&'a MachineView>,
    /// The workspace as it was staged, and the same workspace with all later uploads. `None` if the
    /// job has no workspace.
    workspaces: Option<(&'a StagedWorkspace, Workspace<TreeBytes>)>,
}

/// The record to store with the result of a run. `trace` is `None` unless the run's workspace was
/// mounted. See `ChunkRun` for `is_resumed`.
pub(crate) fn record_of(
    run: CachedRun<'_>,
    key: Hash,
    miss: &CacheMiss,
    is_resumed: bool,
    trace: Option<&WorkspaceTrace>,
) -> ReadRecord {
    let is_mounted = run.workspace.is_some_and(|it| it.mounted.is_some());
    let has_lost_trace = trace.is_none() && is_mounted;
    let reads = if is_resumed {
        unknown_reads(Access::EarlierAttempt)
    } else if has_lost_trace {
        unknown_reads(Access::Tree)
    } else {
        let workspace = RunReads::new(run, trace.map(|it| it.workspace.clone()));
        workspace.all_reads(miss, trace)
    };

    let cache = run.chunk.job.spec.cache.as_ref();
    ReadRecord {
        key,
        reads,
        miss: miss.changed.clone(),
        is_refresh: cache.is_some_and(|it| it.is_refresh()),
        ..ReadRecord::default()
    }
}

/// Reads that never match a later run.
pub(super) fn unknown_reads(access: Access) -> Vec<Read> {
    vec![Read {
        access,
        path: b"/".into(),
        found: None,
    }]
}

impl<'a> RunReads<'a> {
    /// Creates the state for comparing or recording one run's reads. `uploaded` is the mounted
    /// workspace including its uploads, if there is one.
    pub(super) fn new(run: CachedRun<'a>, uploaded: Option<Workspace<TreeBytes>>) -> Self {
        Self {
            cached: run.job,
            machine: run.machine.map(Arc::as_ref),
            workspaces: run
                .workspace
                .map(|it| (it, uploaded.unwrap_or_else(|| it.workspace.clone()))),
        }
    }

    /// The sorted reads of a finished run.
    fn all_reads(&self, miss: &CacheMiss, trace: Option<&WorkspaceTrace>) -> Vec<Read> {
        let everything = UsedPaths::from([(Access::Tree, "/".into())]);
        let mut reads = miss.named.clone();
        for (access, path) in trace.map_or(&everything, |it| &it.used) {
            reads.extend(self.read(*access, path));
        }
        for ((access, path), found) in trace.iter().flat_map(|it| &it.machine) {
            reads.push(Read {
                access: *access,
                path: path.as_os_str().as_bytes().to_vec(),
                found: *found,
            });
        }
        reads.sort();
        reads.dedup();

        let size: usize = reads.iter().map(|it| it.path.len() + READ_SIZE).sum();
        if size > RECORD_SIZE_MAX / 2 {
            return unknown_reads(Access::Tree);
        }
        reads
    }

    /// The first of an earlier run's reads that would now have a different result. `named` are the
    /// sorted stamps of the worker's paths that this run names.
    pub(super) fn first_change(&self, earlier: &[Read], named: &[Read]) -> Option<Read> {
        for read in earlier {
            let found = match read.access {
                Access::Machine => named
                    .binary_search_by_key(&&read.path, |it| &it.path)
                    .map_or(Some(Hash::NIL), |at| named[at].found),
                access => self.found_again(access, as_path(&read.path)),
            };
            if found.is_none() || found != read.found {
                return Some(Read {
                    found,
                    ..read.clone()
                });
            }
        }

        let is_new = |read: &&Read| earlier.binary_search(read).is_err();
        named.iter().find(is_new).cloned()
    }

    /// Like `found`, for a read of an earlier job, which may have had other directories in place.
    fn found_again(&self, access: Access, path: &Path) -> Option<Hash> {
        if matches!(access, Access::MachineEntry | Access::MachineListing) {
            return self.machine?.stamp(access, path);
        }

        let has_moved = self
            .machine
            .is_some_and(|it| it.layout.has(path) && !it.layout.is_on_way(path));
        self.found(access, path).filter(|_| !has_moved)
    }

    /// Returns the read for an access to a path, or `None` if the access is irrelevant to the key.
    fn read(&self, mut access: Access, path: &Path) -> Option<Read> {
        let (_, workspace) = self.workspaces.as_ref()?;

        // Bytecode that was found counts like any file, because it may be stale.
        let is_bytecode = path
            .parent()
            .is_some_and(|it| it.ends_with(BYTECODE_DIRECTORY));
        let is_missing = is_bytecode && workspace.find(path) == Found::Absent;
        if access == Access::Entry && (is_missing || path.ends_with(BYTECODE_DIRECTORY)) {
            return None;
        }

        let mut found = self.found(access, path);
        if found.is_none() && access == Access::Entry {
            access = Access::Attributes;
            found = self.found(access, path);
        }
        Some(Read {
            access,
            path: path.as_os_str().as_bytes().to_vec(),
            found,
        })
    }

    /// A hash of the result of this access to a path. `None` if the result is unknown.
    fn found(&self, access: Access, path: &Path) -> Option<Hash> {
        let mut key = KeyHasher::default();
        match access {
            Access::Entry | Access::Attributes => self.add_entry(&mut key, access, path)?,
            Access::Listing | Access::Tree => return self.found_in_directory(access, path),
            Access::Machine
            | Access::MachineEntry
            | Access::MachineListing
            | Access::Dropped
            | Access::EarlierAttempt => return None,
        }
        Some(key.finish())
    }

    /// Returns the node that a path resolves to. The outer `None` means that the node is unknown.
    fn node_at(&self, path: &Path) -> Option<Option<WorkspaceNode>> {
        let (staged, workspace) = self.workspaces.as_ref()?;
        let may_ask = path
            .parent()
            .is_some_and(|it| staged.spec.root_of(it).is_some());
        match workspace.find(path) {
            Found::Node(node) => Some(Some(node)),
            Found::Unlisted if may_ask => None,
            Found::Unlisted | Found::Absent | Found::Hidden => Some(None),
        }
    }

    fn add_entry(&self, key: &mut KeyHasher, access: Access, path: &Path) -> Option<()> {
        let (_, workspace) = self.workspaces.as_ref()?;
        let Some(node) = self.node_at(path)? else {
            return Some(());
        };

        let entry = workspace.entry(node.first);
        let content = match entry.kind() {
            EntryKind::Directory => Vec::new(),
            EntryKind::Symlink => workspace.tree(node.first).target(entry).to_vec(),
            // If the hash is unknown, only the timestamp can show that a file has changed.
            EntryKind::File if access == Access::Attributes => {
                let time = entry.modified();
                format!("{} {}.{}", entry.length(), time.s, time.ns).into()
            }
            EntryKind::File => workspace
                .entry(stored_entry(workspace, &node)?)
                .hash()
                .0
                .to_vec(),
        };
        key.add_entry(b"", entry.kind(), entry.mode(), &content);
        Some(())
    }

    fn found_in_directory(&self, access: Access, path: &Path) -> Option<Hash> {
        let name = (access, path.as_os_str().as_bytes().to_vec());
        if let Some(known) = self.cached.memory.directories.lock().get(&name) {
            return Some(*known);
        }

        let mut key = KeyHasher::default();
        if access == Access::Listing {
            self.add_listing(&mut key, path)?;
        } else {
            self.add_tree(&mut key, path)?;
        }

        let found = key.finish();
        self.cached.memory.directories.lock().insert(name, found);
        Some(found)
    }

    fn add_listing(&self, key: &mut KeyHasher, path: &Path) -> Option<()> {
        let (staged, workspace) = self.workspaces.as_ref()?;
        let Some(directory) = self.node_at(path)? else {
            return Some(());
        };
        if staged.spec.root_of(path).is_some() {
            stored_entry(workspace, &directory)?;
        }

        key.add("listing", &[]);
        for (name, node) in sorted_children(workspace, &directory) {
            if name != BYTECODE_DIRECTORY.as_bytes() {
                key.add_entry(name, workspace.entry(node.first).kind(), 0, b"");
            }
        }
        Some(())
    }

    /// An entry that is not stored is hashed by name only, because no run can read it.
    fn add_tree(&self, key: &mut KeyHasher, top: &Path) -> Option<()> {
        let (staged, _) = self.workspaces.as_ref()?;
        let workspace = &staged.workspace;

        walk(staged, top, &mut |path, node| {
            let path = path.as_os_str().as_bytes();
            let Some(at) = stored_entry(workspace, node) else {
                return key.add("not stored", &[path]);
            };

            let entry = workspace.entry(at);
            let content = [&entry.hash().0, workspace.tree(at).target(entry)].concat();
            key.add_entry(
                path,
                entry.kind(),
                workspace.entry(node.first).mode(),
                &content,
            );
        });
        Some(())
    }
}

/// The entry that has the bytes of a file, or completes the listing of a directory.
fn stored_entry(workspace: &Workspace<TreeBytes>, node: &WorkspaceNode) -> Option<LayerEntry> {
    match workspace.content(node) {
        NodeContent::Known(at) => Some(at),
        NodeContent::Pending | NodeContent::Denied | NodeContent::Changed => None,
    }
}

fn sorted_children<'a>(
    workspace: &'a Workspace<TreeBytes>,
    directory: &'a WorkspaceNode,
) -> BTreeMap<&'a [u8], WorkspaceNode> {
    let children = workspace.children(directory, 0);
    children.map(|(_, name, node)| (name, node)).collect()
}

/// Visits all entries of the job's own layers at and below `top`, except for the bytecode of
/// environments.
fn walk(staged: &StagedWorkspace, top: &Path, visit: &mut dyn FnMut(&Path, &WorkspaceNode)) {
    let workspace = &staged.workspace;
    let mut open = Vec::from_iter(
        workspace
            .find(top)
            .node()
            .map(|node| (top.to_owned(), node)),
    );

    while let Some((path, node)) = open.pop() {
        if path.ends_with(BYTECODE_DIRECTORY) && staged.is_of_environment(node.first) {
            continue;
        }
        visit(&path, &node);

        for (name, child) in sorted_children(workspace, &node) {
            open.push((path.join(as_path(name)), child));
        }
    }
}
