//! The inodes of the worker's own directories in cached runs, and the record of their use.
//!
//! The inputs of such a run have the unlisted directory `zg/machine`, which shows a `MachineView`.
//! Each run gets directories of its own, so the kernel passes on each of its first lookups. The
//! runs of a job share the inode of an unchanged file, and with it the cached pages.

mod view;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use content::reads::{Access, BYTECODE_DIRECTORY};
use rustix::io::Errno;
use wire::{EntryKind, Hash, JobId};

use super::inodes::ALIAS_BIT;
use super::input::Attr;
pub use view::{MachineEntry, MachineListing, MachineView};

/// Set in the numbers of this table, together with `ALIAS_BIT`.
pub(super) const MACHINE_BIT: u64 = ALIAS_BIT >> 1;
const MACHINE_BITS: u64 = ALIAS_BIT | MACHINE_BIT;

/// Maximum number of files that stay open. Other files are opened for each read.
const OPEN_FILES_MAX: usize = 256;

/// What a run has found in the view. `None` is unknown, and never matches.
pub type MachineReads = BTreeMap<(Access, PathBuf), Option<Hash>>;

pub(super) fn is_of_machine(inode: u64) -> bool {
    inode & MACHINE_BITS == MACHINE_BITS
}

/// An entry of a view, as it was when it was looked up.
#[derive(Debug)]
pub(super) struct MachineNode {
    pub(super) view: Arc<MachineView>,
    pub(super) path: PathBuf,
    pub(super) entry: MachineEntry,
    key: NodeKey,
}

/// The lookups with the same key get the same inode.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum NodeKey {
    Directory {
        run: JobId,
        parent: u64,
        path: PathBuf,
    },
    Other {
        job: JobId,
        path: PathBuf,
        stamp: Option<Hash>,
    },
}

#[derive(Debug)]
struct MachineRun {
    job: JobId,
    view: Arc<MachineView>,
    inodes: BTreeSet<u64>,
    /// The directories that the run has listed, by inode.
    listings: BTreeMap<u64, Arc<MachineListing>>,
    reads: MachineReads,
}

#[derive(Debug, Default)]
pub(super) struct MachineInodes {
    /// Number of inodes so far.
    count: u64,
    runs: BTreeMap<JobId, MachineRun>,
    /// Each node, with the number of runs that have looked it up.
    nodes: BTreeMap<u64, (Arc<MachineNode>, usize)>,
    by_key: BTreeMap<NodeKey, u64>,
    /// Files that stay open from their first read, so that a program can go on reading them after
    /// they were replaced.
    open: BTreeMap<u64, Arc<File>>,
}

impl MachineNode {
    pub(super) fn attr(&self, inode: u64) -> Attr {
        Attr {
            inode,
            kind: self.entry.kind,
            length: self.entry.length,
            mode: self.entry.mode,
            user: self.view.owner(),
            modified: self.entry.modified,
            changed: None,
        }
    }

    /// The run of a directory.
    fn run(&self) -> Option<JobId> {
        match self.key {
            NodeKey::Directory { run, .. } => Some(run),
            NodeKey::Other { .. } => None,
        }
    }
}

impl MachineRun {
    /// Records a read. If a run gets two different answers, neither explains its result.
    fn note(&mut self, access: Access, path: &Path, found: Option<Hash>) {
        let known = self.reads.entry((access, path.into())).or_insert(found);
        if *known != found {
            *known = None;
        }
    }
}

impl MachineInodes {
    /// Shows a view among the inputs with the id `run`.
    pub(super) fn begin(&mut self, run: JobId, job: JobId, view: Arc<MachineView>) {
        self.end(run);

        let root = (Access::MachineListing, "/".into());
        let state = MachineRun {
            job,
            inodes: BTreeSet::new(),
            listings: BTreeMap::new(),
            reads: [(root, Some(view.layout.root_stamp))].into(),
            view,
        };
        self.runs.insert(run, state);
    }

    /// Removes the inodes of a run, and returns its reads.
    pub(super) fn end(&mut self, run: JobId) -> MachineReads {
        let Some(run) = self.runs.remove(&run) else {
            return MachineReads::new();
        };

        let mut unused = Vec::new();
        for inode in run.inodes {
            if let Entry::Occupied(mut node) = self.nodes.entry(inode) {
                node.get_mut().1 -= 1;
                if node.get().1 == 0 {
                    self.by_key.remove(&node.remove().0.key);
                    unused.extend(self.open.remove(&inode));
                }
            }
        }

        // Closing a file may wait for its file server. Without a thread, the files are closed here.
        if !unused.is_empty() {
            let _ = thread::Builder::new().spawn(move || drop(unused));
        }
        run.reads
    }

    pub(super) fn node(&self, inode: u64) -> Option<Arc<MachineNode>> {
        Some(self.nodes.get(&inode)?.0.clone())
    }

    /// The topmost directory of a run's view. `None` if the run has no view.
    pub(super) fn root(&mut self, run: JobId, parent: u64) -> Option<Attr> {
        let entry = MachineEntry {
            mode: 0o500,
            ..MachineEntry::empty(EntryKind::Directory)
        };
        self.add(run, parent, "/".into(), entry)
    }

    /// Takes the result of a lookup in the directory `parent`, and returns the kernel's answer.
    pub(super) fn looked_up(
        &mut self,
        parent: u64,
        path: PathBuf,
        found: Result<Option<MachineEntry>, Errno>,
        is_recorded: bool,
    ) -> Result<Option<Attr>, Errno> {
        let (id, run) = self.run_of(parent)?;

        // Bytecode that was found counts like any file, because it may be stale.
        let is_in_bytecode = path
            .parent()
            .is_some_and(|it| it.ends_with(BYTECODE_DIRECTORY));
        let is_ignored = path.ends_with(BYTECODE_DIRECTORY) || is_in_bytecode && found == Ok(None);

        // A sandbox mounts the user's home over the listed one, which differs from worker to worker.
        let listed = run.view.layout.homes.listed.as_ref();
        let is_directory = matches!(&found, Ok(Some(it)) if it.kind == EntryKind::Directory);
        let leads_to_home = is_directory && listed.is_some_and(|it| it.starts_with(&path));
        if is_recorded && !is_ignored && !leads_to_home {
            run.note(Access::MachineEntry, &path, view::entry_stamp(&found));
        }

        Ok(found?.and_then(|entry| self.add(id, parent, path, entry)))
    }

    fn add(&mut self, id: JobId, parent: u64, path: PathBuf, entry: MachineEntry) -> Option<Attr> {
        let run = self.runs.get_mut(&id)?;
        let key = match entry.kind {
            EntryKind::Directory => NodeKey::Directory {
                run: id,
                parent,
                path: path.clone(),
            },
            EntryKind::File | EntryKind::Symlink => NodeKey::Other {
                job: run.job,
                path: path.clone(),
                stamp: view::entry_stamp(&Ok(Some(entry.clone()))),
            },
        };

        let inode = *self.by_key.entry(key.clone()).or_insert_with(|| {
            self.count += 1;
            assert!(self.count < MACHINE_BIT, "no inodes are left");
            MACHINE_BITS | self.count
        });
        let (node, runs) = self.nodes.entry(inode).or_insert_with(|| {
            let view = run.view.clone();
            let node = MachineNode {
                view,
                path,
                entry,
                key,
            };
            (Arc::new(node), 0)
        });
        *runs += usize::from(run.inodes.insert(inode));
        Some(node.attr(inode))
    }

    fn run_of(&mut self, directory: u64) -> Result<(JobId, &mut MachineRun), Errno> {
        let id = self.node(directory).and_then(|it| it.run());
        let id = id.ok_or(Errno::NOENT)?;
        Ok((id, self.runs.get_mut(&id).ok_or(Errno::NOENT)?))
    }

    /// The listing of a directory, if its run has listed it before.
    pub(super) fn listing(&mut self, directory: u64) -> Option<Arc<MachineListing>> {
        let (_, run) = self.run_of(directory).ok()?;
        run.listings.get(&directory).cloned()
    }

    /// Takes the result of listing a directory, and returns the listing that its run sees.
    pub(super) fn listed(
        &mut self,
        directory: u64,
        path: &Path,
        found: Result<MachineListing, Errno>,
    ) -> Result<Arc<MachineListing>, Errno> {
        let (_, run) = self.run_of(directory)?;
        if path.parent().is_some() {
            run.note(Access::MachineListing, path, view::listing_stamp(&found));
        }

        let listing = Arc::new(found?);
        Ok(run.listings.entry(directory).or_insert(listing).clone())
    }

    /// Prevents the reuse of the runs that may have got an error for a file, and ignored it.
    pub(super) fn failed(&mut self, inode: u64, path: &Path) {
        for run in self.runs.values_mut() {
            if run.inodes.contains(&inode) {
                run.note(Access::MachineEntry, path, None);
            }
        }
    }

    pub(super) fn open_file(&self, inode: u64) -> Option<Arc<File>> {
        self.open.get(&inode).cloned()
    }

    /// Keeps a file open until the last run that has looked it up ends, unless too many are open.
    pub(super) fn keep_open(&mut self, inode: u64, file: &Arc<File>) {
        if self.open.len() < OPEN_FILES_MAX && self.nodes.contains_key(&inode) {
            self.open.entry(inode).or_insert_with(|| file.clone());
        }
    }
}
