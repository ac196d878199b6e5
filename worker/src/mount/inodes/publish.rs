//! Adds the inputs of jobs to the inode table, and removes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wire::{EntryKind, EntryTime, FileId, JobId};

use super::{
    BRANCH_BITS, BRANCH_SHIFT, BRANCHES, BaseWithdrawn, HOLLOW_NAME, Inode, InodeTable, JobInodes,
    OWNER_SHIFT, environments, split,
};
use crate::mount::input::{Attr, InputTree};
use crate::mount::published::{InputKind, PublishedInput};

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
                    self.file_inode(content, mode | 0o400, modified)
                }
                InputKind::Directory => {
                    let place = self.descend(&mut root, path.as_bytes());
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
            *self.descend(&mut root, path.as_bytes()) = PathTree::Inode(leaf);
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

    pub(super) fn add_tree_of(&mut self, job: &mut JobInodes, tree: Arc<InputTree>) -> u64 {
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

    /// Hides each of `trees` unless a job uses it.
    fn hide_unused(&mut self, trees: &BTreeSet<u64>) {
        for base in trees {
            let is_used = self.jobs.values().any(|job| job.trees.contains(base));
            if !is_used && let Some(Inode::Tree { shown, .. }) = self.inodes.get_mut(base) {
                *shown = None;
            }
        }
    }
}
