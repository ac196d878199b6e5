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
mod workspaces;

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::sync::Arc;

use content::workspace::LayerEntry;
use wire::tree::{Entry, EntryKind, EntryState, EntryTime};
use wire::{FileId, JobId};

use super::input::{Attr, Content, InputKind, InputTree, PublishedInput};
use super::listing::{Listing, PAGE_CHUNKS};
pub use environments::HOLLOW_NAME;
pub use workspaces::MissingEntry;
use workspaces::WorkspaceInodes;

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

/// A job's directories before they have inode numbers.
enum PathTree {
    Directory {
        children: BTreeMap<Vec<u8>, PathTree>,
        lower: Option<u64>,
        mode: u32,
        modified: EntryTime,
    },
    Inode(u64),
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

    /// Adds the inputs of a job that has none yet, on top of the inputs of `base`. They belong to
    /// the user `owner`.
    pub fn publish(
        &mut self,
        job: JobId,
        owner: u32,
        base: Option<JobId>,
        inputs: Vec<PublishedInput>,
    ) -> Result<(), BaseWithdrawn> {
        assert!(!self.jobs.contains_key(&job), "{job} is shown already");
        let mut root = match base {
            Some(base) => {
                PathTree::Inode(split(self.jobs.get(&base).ok_or(BaseWithdrawn)?.inode).1)
            }
            None => self.empty_directory(),
        };

        let mut own = JobInodes::default();
        if let Some(base) = base {
            own.environments.clone_from(&self.jobs[&base].environments);
        }
        for PublishedInput { path, kind } in inputs {
            if environments::is_covered(&own.environments, &path) {
                own.environments.clear();
            }

            let leaf = match kind {
                InputKind::File {
                    content,
                    mode,
                    modified,
                } => {
                    own.files.insert(content.file);
                    // As in a tree, the owner can write to it through the overlay.
                    self.file_inode(content, mode | 0o600, modified)
                }
                InputKind::Directory => {
                    let place = self.descend(&mut root, &path);
                    if !self.is_directory(place) {
                        *place = self.empty_directory();
                    }
                    continue;
                }
                InputKind::Tree(tree) => self.add_tree_of(&mut own, tree),
                InputKind::Listing(listing) => {
                    own.files.insert(listing.file);
                    let inode = self.add(Inode::Listing {
                        listing,
                        pages: BTreeMap::new(),
                    });
                    own.directories.push(inode);
                    inode
                }
                InputKind::Workspace {
                    workspace,
                    layers,
                    path: top,
                } => {
                    own.environments = environments::of_workspace(&layers, &path);
                    self.add_workspace(&mut own, workspace, &layers, &top)
                }
            };
            *self.descend(&mut root, &path) = PathTree::Inode(leaf);
        }

        let position = self.owner_index(owner);
        // The job's root needs a new number even if nothing was added: the kernel may have cached
        // the old one.
        self.children_of(&mut root).remove(HOLLOW_NAME.as_bytes());
        let bits = (position as u64) << OWNER_SHIFT | self.next_branch() << BRANCH_SHIFT;
        own.inode = self.number(root, &mut own.directories) | bits;
        self.add_environments(&own);
        self.jobs.insert(job, own);
        Ok(())
    }

    fn add_tree_of(&mut self, job: &mut JobInodes, tree: Arc<InputTree>) -> u64 {
        job.files.insert(tree.file);
        job.files.extend(tree.files().map(|(file, _, _)| file));

        let inode = self.add_tree(tree);
        job.trees.insert(inode);
        inode
    }

    /// Returns the position of a user among the owners, and adds the user if it is new.
    fn owner_index(&mut self, owner: u32) -> usize {
        self.owners
            .iter()
            .position(|known| *known == owner)
            .unwrap_or_else(|| {
                self.owners.push(owner);
                self.owners.len() - 1
            })
    }

    fn next_branch(&mut self) -> u64 {
        let used: BTreeSet<u64> = self
            .jobs
            .values()
            .map(|job| (job.inode & BRANCH_BITS) >> BRANCH_SHIFT)
            .collect();
        let mut branches = (1..=BRANCHES).map(|step| (self.branch + step) % BRANCHES);
        self.branch = branches
            .find(|branch| !used.contains(branch))
            .unwrap_or((self.branch + 1) % BRANCHES);
        self.branch
    }

    fn empty_directory(&self) -> PathTree {
        PathTree::Directory {
            children: BTreeMap::new(),
            lower: None,
            mode: 0o755,
            modified: self.modified,
        }
    }

    fn is_directory(&self, tree: &PathTree) -> bool {
        match tree {
            PathTree::Directory { .. } => true,
            PathTree::Inode(inode) => self
                .attr(*inode)
                .is_some_and(|attr| attr.kind == EntryKind::Directory),
        }
    }

    /// Returns the node at `path`. All of its ancestors become directories.
    fn descend<'a>(&self, mut tree: &'a mut PathTree, path: &[u8]) -> &'a mut PathTree {
        for name in path.split(|byte| *byte == b'/') {
            tree = self
                .children_of(tree)
                .entry(name.to_vec())
                .or_insert_with(|| self.empty_directory());
        }
        tree
    }

    /// Turns `tree` into a directory whose entries can be changed. If it was a directory already,
    /// it keeps its entries.
    fn children_of<'a>(&self, tree: &'a mut PathTree) -> &'a mut BTreeMap<Vec<u8>, PathTree> {
        if let PathTree::Inode(inode) = *tree {
            let mut children = BTreeMap::new();
            let is_listed = self.entries(inode, 0, &mut |_, name, attr| {
                children.insert(name.to_vec(), PathTree::Inode(attr.inode));
                false
            });
            *tree = match self.attr(inode).filter(|_| is_listed) {
                Some(Attr { mode, modified, .. }) => PathTree::Directory {
                    children,
                    lower: self.lower_of(inode),
                    mode,
                    modified,
                },
                None => self.empty_directory(),
            };
        }
        match tree {
            PathTree::Directory { children, .. } => children,
            PathTree::Inode(_) => unreachable!("it was replaced above"),
        }
    }

    /// Removes a job, and returns its input files. Does nothing if the job has no inputs here.
    pub fn withdraw(&mut self, job: JobId) -> BTreeSet<FileId> {
        let Some(inodes) = self.jobs.remove(&job) else {
            return BTreeSet::new();
        };
        for directory in inodes.directories {
            self.inodes.remove(&directory);
        }
        self.workspaces.remove(&job);
        self.hide_unused(&inodes.trees);
        inodes.files
    }

    /// Returns the listing and the page that contain this chunk directory, or `None` if there is
    /// nothing left to list.
    pub fn unlisted(&self, inode: u64) -> Option<(Arc<Listing>, u32)> {
        let (_, inode) = split(inode);
        let (base, Inode::Listing { listing, pages }) = self.inodes.range(..=inode).next_back()?
        else {
            return None;
        };
        let page = listing.chunk_of(inode - base)? / PAGE_CHUNKS;
        (!pages.contains_key(&page)).then(|| (listing.clone(), page))
    }

    /// Returns the listing that contains this sparse result, among the listings of the user who
    /// owns `inode`.
    pub fn listing_with(&self, inode: u64, file: FileId) -> Option<Arc<Listing>> {
        let jobs = self
            .jobs
            .values()
            .filter(|job| job.inode >> OWNER_SHIFT == inode >> OWNER_SHIFT);
        let directories = jobs.flat_map(|job| &job.directories);
        let listings = directories.filter_map(|directory| match self.inodes.get(directory) {
            Some(Inode::Listing { listing, .. }) => Some(listing),
            _ => None,
        });
        listings
            .into_iter()
            .find(|listing| listing.is_sparse(file))
            .cloned()
    }

    /// Adds the page that contains the chunk directory `inode`. Does nothing if the job was removed
    /// meanwhile.
    pub fn add_page(&mut self, inode: u64, page: u32, tree: Arc<InputTree>) {
        let (_, inode) = split(inode);
        let Some((base, Inode::Listing { .. })) = self.inodes.range(..=inode).next_back() else {
            return;
        };
        let base = *base;
        let files = tree.files().map(|(file, ..)| file).collect::<Vec<_>>();
        let tree = self.add_tree(tree);
        if let Some(Inode::Listing { pages, .. }) = self.inodes.get_mut(&base) {
            pages.insert(page, tree);
        }
        for job in self
            .jobs
            .values_mut()
            .filter(|job| job.directories.contains(&base))
        {
            job.trees.insert(tree);
            job.files.extend(&files);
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

    pub fn lookup(&self, parent: u64, name: &[u8]) -> Lookup {
        match parent {
            ROOT => match name {
                b"by-id" => self.found(BY_ID),
                b"job" => self.found(JOBS),
                _ => Lookup::Absent,
            },
            BY_ID => {
                let Some(file) = parsed::<FileId>(name) else {
                    return Lookup::Absent;
                };
                let shown = self.whole_file(file).and_then(|inode| self.attr(inode));
                shown.map_or(Lookup::ById(file), Lookup::Found)
            }
            JOBS => {
                let Some(job) = parsed::<JobId>(name) else {
                    return Lookup::Absent;
                };
                self.jobs
                    .get(&job)
                    .map_or(Lookup::Missing, |inodes| self.found(inodes.inode))
            }
            ENVIRONMENTS => self.lookup_environment(name),
            parent => self.lookup_below(split(parent), name),
        }
    }

    fn lookup_below(&self, (owner, parent): (u64, u64), name: &[u8]) -> Lookup {
        match self.find(parent) {
            Some(Target::Directory {
                children, lower, ..
            }) => match (child_named(children, name), lower) {
                (Some(child), _) => self.found(owner | child),
                (None, Some(lower)) => self.lookup_below((owner, lower), name),
                (None, None) => Lookup::Absent,
            },
            Some(Target::TreeEntry(inodes, entry)) => {
                let child = inodes.tree.tree.find(entry, name);
                let child = child.filter(|child| inodes.is_shown(*child));
                child.map_or(Lookup::Absent, |child| {
                    self.found(owner | inodes.of_entry(child))
                })
            }
            Some(Target::InWorkspace(workspace, at)) if workspace.is_hollow(owner, at) => {
                Lookup::Absent
            }
            Some(Target::InWorkspace(workspace, at)) => match workspace.lookup(at, name) {
                Ok(inode) => self.found(owner | inode),
                Err(other) => other,
            },
            Some(Target::Unlisted) => Lookup::Unlisted,
            Some(Target::Listing(listing, base, at)) => match listing.child(at, name) {
                Some(child) => self.found(owner | (base + child)),
                None => Lookup::Absent,
            },
            Some(Target::File { .. }) | None => Lookup::Missing,
        }
    }

    /// Returns the attributes of an inode, or `None` if it is not visible now.
    pub fn attr(&self, inode: u64) -> Option<Attr> {
        let (owner, plain) = split(inode);
        let user = *self.owners.get((owner >> OWNER_SHIFT) as usize)?;
        let kind = EntryKind::Directory;
        let modified = self.modified;
        let directory = Attr {
            inode,
            kind,
            length: 0,
            mode: 0o755,
            user,
            modified,
            changed: None,
        };
        if matches!(inode, ROOT | BY_ID | JOBS | ENVIRONMENTS) {
            return Some(directory);
        }

        let attr = match self.find(plain)? {
            Target::Directory { mode, modified, .. } => Attr {
                mode,
                modified,
                ..directory
            },
            Target::Unlisted | Target::Listing(..) => directory,
            Target::File {
                content,
                mode,
                modified,
            } => Attr {
                inode,
                kind: EntryKind::File,
                length: content.length,
                mode,
                user,
                modified,
                changed: None,
            },
            Target::InWorkspace(workspace, at) => Attr {
                user,
                ..workspace.attr(at, inode)
            },
            Target::TreeEntry(inodes, entry) => Attr {
                user,
                ..inodes.tree.attr(entry, inode)
            },
        };

        Some(if attr.kind == EntryKind::Directory {
            attr
        } else {
            Attr {
                inode: inode & !(BRANCH_BITS | HOLLOW_BIT),
                ..attr
            }
        })
    }

    /// Returns the target of a symlink.
    pub fn symlink_target(&self, inode: u64) -> Option<&[u8]> {
        match self.find(split(inode).1)? {
            Target::TreeEntry(inodes, entry) if entry.kind() == EntryKind::Symlink => {
                Some(inodes.tree.tree.target(entry))
            }
            Target::InWorkspace(workspace, at) => workspace.symlink_target(at),
            _ => None,
        }
    }

    /// Returns the content of a file.
    pub fn content(&self, inode: u64) -> Option<Content> {
        match self.find(split(inode).1)? {
            Target::File { content, .. } => Some(*content),
            Target::InWorkspace(workspace, at) => workspace.content(at),
            Target::TreeEntry(inodes, entry) if entry.kind() == EntryKind::File => {
                Some(inodes.tree.content(entry))
            }
            _ => None,
        }
    }

    /// Returns the tree that stores a file, and the position of its entry there.
    pub fn origin(&self, inode: u64) -> Option<(Arc<InputTree>, usize)> {
        let (_, inode) = split(inode);
        match self.find(inode)? {
            Target::TreeEntry(inodes, _) => {
                Some((inodes.tree.clone(), (inode - inodes.base) as usize))
            }
            Target::InWorkspace(workspace, at) => workspace.origin(at),
            Target::File { .. } => {
                let (base, position) = self.origins.get(&inode)?;
                Some((self.origin(*base)?.0, *position))
            }
            Target::Directory { .. } | Target::Unlisted | Target::Listing(..) => None,
        }
    }

    /// Calls `add` for each entry of a directory, starting at position `from`, until `add` returns
    /// true to indicate that its buffer is full. Returns false if the inode is not a directory.
    pub fn entries(
        &self,
        inode: u64,
        from: u64,
        add: &mut dyn FnMut(u64, &[u8], &Attr) -> bool,
    ) -> bool {
        let from = usize::try_from(from).unwrap_or(usize::MAX);
        let (owner, inode) = split(inode);
        let mut add = |at: usize, name: &[u8], child: u64| {
            // A child inherits the owner bits of its parent. The numbers of job directories already
            // include their owner bits.
            let Some(attr) = self.attr(owner | child) else {
                return false;
            };
            add(at as u64 + 1, name, &attr)
        };

        match inode {
            ROOT => {
                let names: [(&[u8], u64); 2] = [(b"by-id", BY_ID), (b"job", JOBS)];
                let _ = names
                    .iter()
                    .enumerate()
                    .skip(from)
                    .any(|(at, (name, child))| add(at, name, *child));
                return true;
            }
            BY_ID | ENVIRONMENTS => return true,
            JOBS => {
                let mut jobs = self.jobs.iter().enumerate().skip(from);
                let _ = jobs
                    .any(|(at, (job, inodes))| add(at, job.to_string().as_bytes(), inodes.inode));
                return true;
            }
            _ => {}
        }

        match self.find(inode) {
            Some(Target::Directory {
                children, lower, ..
            }) => {
                let mut own = children.iter().enumerate().skip(from);
                let is_full = own.any(|(at, (name, child))| add(at, name, *child));

                let lower = lower.filter(|_| !is_full).and_then(|it| self.find(it));
                if let Some(Target::InWorkspace(workspace, directory)) = lower {
                    let count = children.len();
                    workspace.entries(directory, from.saturating_sub(count), |at, name, child| {
                        child_named(children, name).is_none() && add(count + at, name, child)
                    });
                }
                true
            }
            Some(Target::TreeEntry(inodes, entry)) => {
                let tree = &inodes.tree.tree;
                let children = tree.children(entry).enumerate().skip(from);
                let mut children = children.filter(|(_, child)| inodes.is_shown(*child));
                let _ = children.any(|(at, child)| {
                    add(
                        at,
                        tree.name(&tree.entries()[child]),
                        inodes.of_entry(child),
                    )
                });
                entry.kind() == EntryKind::Directory
            }
            Some(Target::Listing(listing, base, directory)) => {
                let mut at = from;
                while let Some((name, child)) = listing.child_at(directory, at)
                    && !add(at, &name, base + child)
                {
                    at += 1;
                }
                true
            }
            Some(Target::InWorkspace(workspace, at)) if workspace.is_hollow(owner, at) => true,
            Some(Target::InWorkspace(workspace, at)) => workspace.entries(at, from, add),
            Some(Target::File { .. } | Target::Unlisted) | None => false,
        }
    }

    fn found(&self, inode: u64) -> Lookup {
        self.attr(inode).map_or(Lookup::Missing, Lookup::Found)
    }

    fn whole_file(&self, file: FileId) -> Option<u64> {
        let all = (file, 0, 0, 0, i64::MIN.into())..=(file, 0, u64::MAX, u32::MAX, i64::MAX.into());
        let mut shown = self.files.range(all).filter(|((_, _, _, mode, modified), inode)| {
            let is_whole = matches!(self.inodes.get(inode), Some(Inode::File { content, .. }) if content.is_whole());
            is_whole && (*mode, *modified) == (PLAIN, self.modified)
        });
        shown.next().map(|(_, inode)| *inode)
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
                let at = inodes.tree.tree.find_path(&listing.name(chunk))?;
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

    /// Hides each of `trees` unless a job uses it.
    fn hide_unused(&mut self, trees: &BTreeSet<u64>) {
        for base in trees {
            let is_used = self.jobs.values().any(|job| job.trees.contains(base));
            if !is_used && let Some(Inode::Tree { shown, .. }) = self.inodes.get_mut(base) {
                *shown = None;
            }
        }
    }

    /// Numbers the directories of a job, and returns the inode of the topmost.
    fn number(&mut self, tree: PathTree, directories: &mut Vec<u64>) -> u64 {
        let (children, lower, mode, modified) = match tree {
            PathTree::Inode(inode) => return inode,
            PathTree::Directory {
                children,
                lower,
                mode,
                modified,
            } => (children, lower, mode, modified),
        };

        let children = children
            .into_iter()
            .map(|(name, child)| (name, self.number(child, directories)))
            .collect();
        let inode = self.add(Inode::Directory {
            children,
            lower,
            mode,
            modified,
        });
        directories.push(inode);
        inode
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

fn child_named(children: &[(Vec<u8>, u64)], name: &[u8]) -> Option<u64> {
    let at = children.binary_search_by(|(child, _)| child.as_slice().cmp(name));
    at.ok().map(|at| children[at].1)
}

/// Parses an id in its canonical form only, because the kernel caches each name separately.
fn parsed<T: FromStr + ToString>(name: &[u8]) -> Option<T> {
    let id: T = std::str::from_utf8(name).ok()?.parse().ok()?;
    (id.to_string().as_bytes() == name).then_some(id)
}

#[cfg(test)]
mod tests;
