//! Answers the kernel's lookups in the inode table: names, attributes, contents and listings.

use std::sync::Arc;

use wire::{EntryKind, FileId, JobId};

use super::{
    BRANCH_BITS, BY_ID, ENVIRONMENTS, HOLLOW_BIT, Inode, InodeTable, JOBS, Lookup, OWNER_SHIFT,
    PLAIN, ROOT, Target, parsed, split,
};
use crate::mount::input::{Attr, Content, InputTree};

impl InodeTable {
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

    pub(super) fn found(&self, inode: u64) -> Lookup {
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
}

fn child_named(children: &[(Vec<u8>, u64)], name: &[u8]) -> Option<u64> {
    let at = children.binary_search_by(|(child, _)| child.as_slice().cmp(name));
    at.ok().map(|at| children[at].1)
}
