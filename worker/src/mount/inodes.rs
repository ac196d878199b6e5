//! The inodes of the mount: its names and their targets.
//!
//! ```text
//! 1 /                    2 by-id/<file uuid>          3 job/<job uuid>/<path of an input>
//! 4 the root of the quiet mount (`environments.rs`)
//! ```
//!
//! Inputs that programs find in their working directory have paths that begin with `zg/work/`: the
//! directory `zg` is the lower layer of an overlay at `/zg`.
//!
//! The kernel may cache names and pages indefinitely, so an inode number refers to the same content
//! for the lifetime of the process. A file has one number for each way of showing it (whole or a
//! piece, executable or not). Jobs that share a file share its number, and with it the kernel's
//! cached pages. A tree (an input directory) has a range of consecutive numbers, one for each
//! entry. Only its large files are numbered separately, like plain files. Directories of jobs
//! always get new numbers.
//!
//! Programs run as the Unix user of their account, and this user must own the inputs. The kernel
//! keeps only one owner per inode, so each owner needs different inode numbers: the upper bits of
//! the numbers passed to the kernel hold an index into the list of owners.
//!
//! A directory can have only one parent in the kernel, which would move it back and forth between
//! the jobs that share it. So the numbers of directories also hold the number of the job's branch.

mod environments;
mod listings;
mod lookup;
mod publish;
mod workspaces;

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::sync::Arc;

use content::tree::{Entry, EntryState};
use content::workspace::LayerEntry;
use wire::{EntryKind, EntryTime, FileId, JobId};

use super::input::{Attr, Content, InputTree};
use super::listing::{Listing, PAGE_CHUNKS};
use workspaces::WorkspaceInodes;

pub use environments::HOLLOW_NAME;
pub use workspaces::MissingEntry;

pub const ROOT: u64 = 1;
pub const BY_ID: u64 = 2;
pub const JOBS: u64 = 3;
pub const ENVIRONMENTS: u64 = 4;
/// The first inode number that is allocated. Smaller numbers are reserved.
const FIRST: u64 = 16;
/// Bit position of the owner index in the inode numbers passed to the kernel.
const OWNER_SHIFT: u32 = 48;

/// Bit position of the branch, and the number of branches. If more jobs are published, some share a
/// branch.
const BRANCH_SHIFT: u32 = 38;
const BRANCHES: u64 = HOLLOW_BIT >> BRANCH_SHIFT;
const BRANCH_BITS: u64 = (BRANCHES - 1) << BRANCH_SHIFT;
/// Set in the numbers of `super::trace` and `super::machine`, and in no number of this table.
pub const ALIAS_BIT: u64 = 1 << (BRANCH_SHIFT - 1);

/// Set in the numbers of the directories below `HOLLOW_NAME`.
const HOLLOW_BIT: u64 = 1 << (OWNER_SHIFT - 1);

/// Splits a kernel inode number into the bits of its owner and branch, and the inode.
fn split(inode: u64) -> (u64, u64) {
    let owner = inode >> BRANCH_SHIFT << BRANCH_SHIFT;
    (owner, inode ^ owner)
}

/// The result of a lookup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lookup {
    Found(Attr),
    /// The name does not exist and never will.
    Absent,
    /// The name does not exist now.
    Missing,
    /// A stored file that was not looked up before. Call `add_by_id` once its length is known.
    ById(FileId),
    /// The directory of a chunk is not listed yet: see `unlisted`.
    Unlisted,
    /// The user's computer has to look up the name: see `missing`.
    Unknown,
}

/// The base inputs, which new inputs were to be added to, have been withdrawn.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the inputs of the job are not published")]
pub struct BaseWithdrawn;

/// Permission bits of an input that is not executable.
const PLAIN: u32 = 0o644;

/// The object behind an inode number, or behind a range of numbers in the case of a tree.
#[derive(Debug)]
enum Inode {
    Directory {
        /// The directory's entries, sorted by name.
        children: Vec<(Vec<u8>, u64)>,
        /// The unlisted workspace directory that provides all other names.
        lower: Option<u64>,
        mode: u32,
        modified: EntryTime,
    },
    File {
        content: Content,
        mode: u32,
        modified: EntryTime,
    },
    Tree {
        count: u64,
        /// The tree's inodes; `None` if no job currently uses the tree.
        shown: Option<TreeInodes>,
    },
    /// The results of an array job. The inode numbers that follow belong to its directories.
    /// The contents of the chunks are in trees, one per page of the listing, and a page is added when a
    /// program first accesses it.
    Listing {
        listing: Arc<Listing>,
        pages: BTreeMap<u32, u64>,
    },
    /// The entries of a layer whose content depends on the other layers of this job's workspace.
    InWorkspace {
        job: JobId,
        layer: usize,
        count: u64,
    },
}

/// The current target of an inode number.
enum Target<'a> {
    Directory {
        children: &'a [(Vec<u8>, u64)],
        lower: Option<u64>,
        mode: u32,
        modified: EntryTime,
    },
    File {
        content: &'a Content,
        mode: u32,
        modified: EntryTime,
    },
    TreeEntry(&'a TreeInodes, &'a Entry),
    /// The directory of a chunk that is not listed yet.
    Unlisted,
    /// A directory above those of the chunks, with the inode of the listing and its number there.
    Listing(&'a Listing, u64, u64),
    InWorkspace(&'a WorkspaceInodes, LayerEntry),
}

/// A tree that is an input of at least one job.
#[derive(Debug)]
struct TreeInodes {
    tree: Arc<InputTree>,
    /// The inode of the tree's first entry.
    base: u64,
    /// Inodes of the entries that are stored as files of their own.
    large: BTreeMap<u32, u64>,
}

#[derive(Debug, Default)]
struct JobInodes {
    /// The inode of the job's directory, including the owner bits.
    inode: u64,
    directories: Vec<u64>,
    trees: BTreeSet<u64>,
    files: BTreeSet<FileId>,
    /// The job's layers that the quiet mount shows.
    environments: Vec<Arc<InputTree>>,
}

/// All visible inodes. The numbers of files and trees that are no longer visible are kept for
/// reuse.
#[derive(Debug)]
pub struct InodeTable {
    next: u64,
    /// Modification time of plain inputs and of the mount's own directories.
    modified: EntryTime,
    inodes: BTreeMap<u64, Inode>,
    /// Inodes of files, by stored file, offset, length, permission bits and modification time.
    files: BTreeMap<(FileId, u64, u64, u32, EntryTime), u64>,
    trees: BTreeMap<FileId, u64>,
    /// For each inode of a large file: the tree that most recently contained it, and its position
    /// in that tree.
    origins: BTreeMap<u64, (u64, usize)>,
    /// The directory of each environment's layer in the quiet mount.
    environments: BTreeMap<FileId, u64>,
    jobs: BTreeMap<JobId, JobInodes>,
    workspaces: BTreeMap<JobId, WorkspaceInodes>,
    /// Ids of the users that own inputs. The first one owns the mount's own directories.
    owners: Vec<u32>,
    /// The branch of the job that was published last.
    branch: u64,
}

impl InodeTable {
    /// Creates the table. `owner` is the id of the worker's user.
    pub fn new(mtime_s: i64, owner: u32) -> Self {
        Self {
            next: FIRST,
            modified: mtime_s.into(),
            inodes: BTreeMap::new(),
            files: BTreeMap::new(),
            trees: BTreeMap::new(),
            origins: BTreeMap::new(),
            environments: BTreeMap::new(),
            jobs: BTreeMap::new(),
            workspaces: BTreeMap::new(),
            owners: vec![owner],
            branch: 0,
        }
    }

    /// The topmost directory of a job's inputs.
    pub fn root_of(&self, job: JobId) -> Option<u64> {
        Some(self.jobs.get(&job)?.inode)
    }

    /// Returns the jobs that have this stored file as an input or within an input tree.
    pub fn jobs_with(&self, file: FileId) -> impl Iterator<Item = JobId> {
        self.jobs
            .iter()
            .filter(move |(_, inodes)| inodes.files.contains(&file))
            .map(|(job, _)| *job)
    }

    /// Adds a stored file under `by-id`.
    pub fn add_by_id(&mut self, content: Content) -> Attr {
        let inode = self.file_inode(content, PLAIN, self.modified);
        self.attr(inode).expect("it has just been numbered")
    }

    /// Returns the target of an inode number, or `None` if it is not visible now.
    fn find(&self, inode: u64) -> Option<Target<'_>> {
        let (base, owner) = self.inodes.range(..=inode).next_back()?;
        match owner {
            Inode::Tree { shown, .. } => {
                let inodes = shown.as_ref()?;
                Some(Target::TreeEntry(
                    inodes,
                    inodes.tree.tree.entries().get((inode - base) as usize)?,
                ))
            }
            Inode::Listing { listing, pages } => {
                let directory = inode - base;
                let Some(chunk) = listing.chunk_of(directory) else {
                    let exists = directory < listing.directory_count();
                    return exists.then_some(Target::Listing(listing, *base, directory));
                };
                let Some(tree) = pages.get(&(chunk / PAGE_CHUNKS)) else {
                    return Some(Target::Unlisted);
                };
                let Some(Inode::Tree {
                    shown: Some(inodes),
                    ..
                }) = self.inodes.get(tree)
                else {
                    return None;
                };
                let entries = inodes.tree.tree.entries();
                let at = inodes
                    .tree
                    .tree
                    .find_path(wire::path::as_path(&listing.name(chunk)))?;
                Some(Target::TreeEntry(inodes, &entries[at]))
            }
            Inode::InWorkspace { job, layer, count } => {
                let at = LayerEntry {
                    layer: *layer,
                    position: (inode - base) as usize,
                };
                let workspace = self.workspaces.get(job).filter(|_| inode - base < *count)?;
                Some(Target::InWorkspace(workspace, at))
            }
            Inode::Directory { .. } | Inode::File { .. } if inode != *base => None,
            Inode::Directory {
                children,
                lower,
                mode,
                modified,
            } => Some(Target::Directory {
                children,
                lower: *lower,
                mode: *mode,
                modified: *modified,
            }),
            Inode::File {
                content,
                mode,
                modified,
            } => Some(Target::File {
                content,
                mode: *mode,
                modified: *modified,
            }),
        }
    }

    fn add(&mut self, owner: Inode) -> u64 {
        let inode = self.next;
        self.next += match &owner {
            Inode::Directory { .. } | Inode::File { .. } => 1,
            Inode::Tree { count, .. } | Inode::InWorkspace { count, .. } => *count,
            Inode::Listing { listing, .. } => listing.directory_count(),
        };
        assert!(self.next < ALIAS_BIT, "no inode numbers are left");
        self.inodes.insert(inode, owner);
        inode
    }

    /// Returns the inode number for this combination of content, mode and time, allocating it if it
    /// is new.
    fn file_inode(&mut self, content: Content, mode: u32, modified: EntryTime) -> u64 {
        let key = (content.file, content.offset, content.length, mode, modified);
        let Some(inode) = self.files.get(&key).copied() else {
            let inode = self.add(Inode::File {
                content,
                mode,
                modified,
            });
            self.files.insert(key, inode);
            return inode;
        };
        // The hash may have been unknown before.
        if let (Some(Inode::File { content: known, .. }), Some(_)) =
            (self.inodes.get_mut(&inode), content.hash)
        {
            known.hash = content.hash;
        }
        inode
    }

    fn add_tree(&mut self, tree: Arc<InputTree>) -> u64 {
        let count = tree.tree.entries().len() as u64;
        let base = match self.trees.get(&tree.file) {
            Some(base) => *base,
            None => {
                let base = self.add(Inode::Tree { count, shown: None });
                self.trees.insert(tree.file, base);
                base
            }
        };
        if let Some(Inode::Tree { shown: Some(_), .. }) = self.inodes.get(&base) {
            return base;
        }

        let mut large = BTreeMap::new();
        for at in &tree.large {
            let entry = &tree.tree.entries()[*at as usize];
            let Attr { mode, modified, .. } = tree.attr(entry, 0);
            let inode = self.file_inode(tree.content(entry), mode, modified);
            large.insert(*at, inode);
            self.origins.insert(inode, (base, *at as usize));
        }
        if let Some(Inode::Tree { shown, .. }) = self.inodes.get_mut(&base) {
            *shown = Some(TreeInodes { tree, base, large });
        }
        base
    }
}

impl TreeInodes {
    /// False for entries that can only be resolved with the whole workspace. The quiet mount lists
    /// each layer on its own.
    fn is_shown(&self, position: usize) -> bool {
        let entry = &self.tree.tree.entries()[position];
        match entry.state() {
            EntryState::Present => true,
            EntryState::Pending | EntryState::Passed => entry.kind() == EntryKind::Directory,
            EntryState::Hidden | EntryState::Denied | EntryState::Changed | EntryState::Absent => {
                false
            }
        }
    }

    fn of_entry(&self, entry: usize) -> u64 {
        self.large
            .get(&(entry as u32))
            .copied()
            .unwrap_or(self.base + entry as u64)
    }
}

/// Parses an id in its canonical form only, because the kernel caches each name separately.
fn parsed<T: FromStr + ToString>(name: &[u8]) -> Option<T> {
    let id: T = std::str::from_utf8(name).ok()?.parse().ok()?;
    (id.to_string().as_bytes() == name).then_some(id)
}

#[cfg(test)]
mod tests;
