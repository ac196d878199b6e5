//! Computes what a workspace contains at the paths that a cached run has accessed (`wire::reads`).
//!
//! The run that records its reads and the later run that compares them use the same function, so
//! they cannot disagree. Any unknown content makes a chunk run again.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Seek};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use content::workspace::{Found, LayerEntry, NodeContent, Workspace, WorkspaceNode};
use content::{SEARCHED_DATA_SIZE, SEARCHED_HEAD_SIZE, SearchedFile};
use wire::job::{as_path, is_system_software};
use wire::reads::{Access, BYTECODE_DIRECTORY, RECORD_SIZE_MAX, Read, ReadRecord};
use wire::{EntryKind, FileAddress, Hash};

use super::keys::KeyHasher;
use super::mentions::RangeReader;
use super::named_paths::NamedPaths;
use super::reuse::{CacheMiss, CachedJob};
use super::stamps::is_listing;
use super::workspace::StagedWorkspace;
use crate::listing::StoredReader;
use crate::lock;
use crate::mount::{TreeBytes, UsedPaths};
use crate::shell::runs::chunk_run::ChunkRun;

/// Maximum encoded size of a read in a record, without its path, in bytes.
const READ_SIZE: usize = 64;

/// Information about a job's workspace that is cached across its runs.
#[derive(Debug, Default)]
pub(super) struct ReadMemory {
    directories: Mutex<BTreeMap<(Access, Vec<u8>), Hash>>,
    /// The environment variables that each file mentions.
    mentions: Mutex<BTreeMap<(PathBuf, Hash), BTreeSet<Access>>>,
}

/// The paths that a run has accessed, and its workspace when it ended.
#[derive(Debug)]
pub(crate) struct WorkspaceTrace {
    pub(crate) used: UsedPaths,
    pub(crate) workspace: Workspace<TreeBytes>,
}

/// The workspace of one run.
pub(super) struct RunReads<'a> {
    run: &'a ChunkRun,
    cached: &'a CachedJob,
    /// The workspace as it was staged, and the same workspace with all later uploads. `None` if the
    /// job has no workspace.
    workspaces: Option<(&'a StagedWorkspace, Workspace<TreeBytes>)>,
}

/// The record to store with the result of a run. `None` if the run has no key. `trace` is `None`
/// unless the run's workspace was mounted.
pub(crate) fn record_of(
    run: &ChunkRun,
    trace: Option<&WorkspaceTrace>,
    stored: &StoredReader<'_>,
) -> Option<ReadRecord> {
    let miss = run.miss.as_ref()?;
    let cached = run.staged.cached.as_ref()?;

    let has_lost_trace = trace.is_none() && run.staged.mounted_workspace().is_some();
    let reads = if run.has_previous {
        unknown_reads(Access::EarlierAttempt)
    } else if has_lost_trace {
        unknown_reads(Access::Tree)
    } else {
        let workspace = RunReads::new(run, cached, trace.map(|it| it.workspace.clone()));
        workspace.all_reads(miss, trace, stored)
    };

    let cache = run.job.spec.cache.as_ref();
    Some(ReadRecord {
        key: run.keyed?.mark.key,
        reads,
        miss: miss.changed.clone(),
        is_refresh: cache.is_some_and(|it| it.is_refresh()),
        ..ReadRecord::default()
    })
}

/// Reads that never match a later run.
fn unknown_reads(access: Access) -> Vec<Read> {
    vec![Read {
        access,
        path: b"/".into(),
        found: None,
    }]
}

impl<'a> RunReads<'a> {
    /// Creates the state for comparing or recording one run's reads. `uploaded` is the mounted
    /// workspace including its uploads, if there is one.
    pub(super) fn new(
        run: &'a ChunkRun,
        cached: &'a CachedJob,
        uploaded: Option<Workspace<TreeBytes>>,
    ) -> Self {
        let staged = run.staged.workspace.as_ref();
        Self {
            run,
            cached,
            workspaces: staged.map(|it| (it, uploaded.unwrap_or_else(|| it.workspace.clone()))),
        }
    }

    /// The sorted reads of a finished run.
    fn all_reads(
        &self,
        miss: &CacheMiss,
        trace: Option<&WorkspaceTrace>,
        stored: &StoredReader<'_>,
    ) -> Vec<Read> {
        let everything = UsedPaths::from([(Access::Tree, "/".into())]);
        let mut reads = miss.named.clone();
        for (access, path) in trace.map_or(&everything, |it| &it.used) {
            reads.extend(self.read(*access, path));
        }

        let files = self.files_among(&reads);
        reads.extend(self.variable_reads(&reads, &files, stored));

        let machine = self.cached.named_paths(self.run, &miss.access);
        for (path, at) in &files {
            if let Some((hash, content)) = self.content_of(*at, stored) {
                reads.extend(machine.of_file(hash, path, content));
            }
        }

        let mut mentions = miss.mentions.clone();
        if !self.run.job.spec.keys_chunk_count() {
            mentions.extend(self.cached.mentions.on_machine(&miss.access, &reads));
        }
        for (access, path) in mentions {
            let found = self.found(access, as_path(&path));
            reads.push(Read {
                access,
                path,
                found,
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
    /// host paths that this run's command mentions.
    pub(super) fn first_change(
        &self,
        earlier: &[Read],
        named: &[Read],
        machine: &NamedPaths<'_>,
    ) -> Option<Read> {
        for read in earlier {
            let path = as_path(&read.path);
            let found = match read.access {
                Access::Machine => read.found.and_then(|_| machine.found_at(path)),
                access => self.found(access, path),
            };
            if found.is_none() || found != read.found {
                return Some(Read {
                    found,
                    ..read.clone()
                });
            }
        }
        named.iter().find(|it| !earlier.contains(it)).cloned()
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
            Access::ChunkNumber => key.add("chunk", &[&self.run.chunk_number().to_le_bytes()]),
            Access::ChunkCount => key.add("count", &[&self.run.job.chunk_count.to_le_bytes()]),
            Access::Entry | Access::Attributes => self.add_entry(&mut key, access, path)?,
            Access::Listing | Access::Tree => return self.found_in_directory(access, path),
            Access::Machine | Access::Dropped | Access::EarlierAttempt => return None,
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
        if let Some(known) = lock(&self.cached.memory.directories).get(&name) {
            return Some(*known);
        }

        let mut key = KeyHasher::default();
        if access == Access::Listing {
            self.add_listing(&mut key, path)?;
        } else {
            self.add_tree(&mut key, path)?;
        }

        let found = key.finish();
        lock(&self.cached.memory.directories).insert(name, found);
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

    /// The stored files that a run with these reads may have read, except for files of
    /// environments.
    fn files_among(&self, reads: &[Read]) -> Vec<(PathBuf, LayerEntry)> {
        let Some((staged, workspace)) = &self.workspaces else {
            return Vec::new();
        };

        let mut files = Vec::new();
        let mut add = |path: &Path, node: &WorkspaceNode| {
            let at = stored_entry(workspace, node).filter(|at| !staged.is_of_environment(*at));
            files.extend(at.map(|at| (path.to_owned(), at)));
        };
        for read in reads {
            let path = as_path(&read.path);
            if read.access == Access::Tree && path == Path::new("/") {
                walk(staged, path, &mut add);
            } else if read.access == Access::Entry
                && let Some(node) = workspace.find(path).node()
            {
                add(path, &node);
            }
        }
        files
    }

    /// The hash and the bytes of a file. `None` if the entry has none.
    fn content_of(
        &self,
        at: LayerEntry,
        stored: &StoredReader<'_>,
    ) -> Option<(Hash, impl io::Read + Seek)> {
        let (_, workspace) = self.workspaces.as_ref()?;
        let (file, start) = workspace.place(at)?;

        let entry = workspace.entry(at);
        let content = RangeReader::new(entry.length(), move |offset, length| {
            let address = FileAddress {
                file: file.file(),
                piece: Some((start + offset, length)),
            };
            Ok(stored.read_all(&[address])?.pop().unwrap_or_default())
        });
        Some((entry.hash(), content))
    }

    /// The reads of the environment variables for the chunk number and the chunk count, if `files`
    /// mention them.
    fn variable_reads(
        &self,
        reads: &[Read],
        files: &[(PathBuf, LayerEntry)],
        stored: &StoredReader<'_>,
    ) -> Vec<Read> {
        let spec = &self.run.job.spec;
        if self.workspaces.is_none() || spec.keys_chunk_count() {
            return Vec::new();
        }

        let mut mentioned = BTreeMap::new();
        for (path, at) in files {
            for access in self.mentions(path, *at, stored) {
                mentioned.entry(access).or_insert_with(|| path.clone());
            }
        }

        let mut unsearched = None;
        for read in reads {
            let path = as_path(&read.path);
            match read.access {
                Access::Tree => unsearched = Some(path),
                Access::Machine if !is_system_software(path) && !is_listing(path) => {
                    unsearched = Some(path);
                }
                Access::Machine
                | Access::Entry
                | Access::Attributes
                | Access::Listing
                | Access::ChunkNumber
                | Access::ChunkCount
                | Access::Dropped
                | Access::EarlierAttempt => {}
            }
        }

        // Software that divides work by its chunk number also needs the chunk count.
        if let Some(path) = unsearched.filter(|_| spec.keys_chunk_numbers()) {
            let count = mentioned.entry(Access::ChunkCount);
            count.or_insert_with(|| path.to_owned());
        }

        let reads = mentioned.into_iter().map(|(access, path)| Read {
            access,
            found: self.found(access, &path),
            path: path.into_os_string().into_encoded_bytes(),
        });
        reads.collect()
    }

    /// The environment variables that a stored file mentions. `path` is its path in the workspace.
    fn mentions(&self, path: &Path, at: LayerEntry, stored: &StoredReader<'_>) -> BTreeSet<Access> {
        let Some((staged, workspace)) = &self.workspaces else {
            return BTreeSet::new();
        };

        let Some((hash, content)) = self.content_of(at, stored) else {
            return BTreeSet::new();
        };
        let name = (path.to_owned(), hash);
        if let Some(known) = lock(&self.cached.memory.mentions).get(&name) {
            return known.clone();
        }

        let searched = SearchedFile {
            path: path.as_os_str().as_bytes(),
            is_executable: workspace.entry(at).is_executable(),
        };
        let data_size = if staged.rows_layer == Some(at.layer) {
            SEARCHED_HEAD_SIZE
        } else {
            SEARCHED_DATA_SIZE
        };
        let found = searched.variables(Ok(content), data_size);

        lock(&self.cached.memory.mentions).insert(name, found.clone());
        found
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
