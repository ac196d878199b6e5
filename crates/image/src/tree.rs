//! The files of an image, merged from its layers into one tree in memory.
//!
//! Symlinks are resolved within the tree, as the programs in the image will resolve them: `..`
//! stops at the image's root, and an absolute target starts there. The file system is not involved,
//! so no symlink can point to a file on the host.

use std::collections::BTreeMap;
use std::sync::Arc;

use tar::EntryType;

use crate::entry::{NAME_SIZE_MAX, TarEntry};

/// The maximum depth of directories. Real images have a few dozen.
const DEPTH_MAX: usize = 256;
const COMPONENT_SIZE_MAX: usize = 255;
/// The maximum number of symlinks to follow for one path, as in the kernel.
const SYMLINKS_MAX: u32 = 40;
/// The maximum total number of path components in the symlinks of one path. Otherwise targets such
/// as `a/../a/../…` could take hours to resolve.
const LINKED_NAMES_MAX: usize = 4096;

/// Prefix of an entry that removes a file of a lower layer.
const WHITEOUT: &[u8] = b".wh.";
/// An entry that removes all files of lower layers from its directory.
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Prefix of other marks of AUFS, the file system where this notation comes from. They are ignored.
const MARK: &[u8] = b".wh..wh.";

/// An entry of a layer cannot be added to the tree.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EntryError {
    #[error("the symlink has an invalid target")]
    SymlinkTarget,
    #[error("sparse files are not supported")]
    Sparse,
    #[error("the whiteout has no valid name")]
    Whiteout,
    #[error("its parent is not a directory")]
    ParentNotDirectory,
    #[error("the path has too many symlinks, or a symlink loop")]
    SymlinkLoop,
    #[error("name too long")]
    NameTooLong,
    #[error("the name contains a NUL byte")]
    NulByte,
    #[error(
        "the target of the hard link, {}, does not exist in the image",
        String::from_utf8_lossy(target)
    )]
    HardLinkTarget { target: Vec<u8> },
    #[error("the path is more than {DEPTH_MAX} directories deep")]
    TooDeep,
    #[error("the symlinks in the path have more than {LINKED_NAMES_MAX} components")]
    TooManyComponents,
    #[error("{} points outside the image", String::from_utf8_lossy(path))]
    Outside { path: Vec<u8> },
}

/// Permissions and owner, without setuid and setgid bits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rights {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

#[derive(Debug)]
pub(crate) enum TreeNode {
    Directory(DirectoryNode),
    /// The number of a file. Hard links have the same number.
    File(usize),
    Link {
        /// Shared by all hard links to this symlink.
        target: Arc<[u8]>,
        rights: Rights,
    },
}

#[derive(Debug)]
pub(crate) struct DirectoryNode {
    pub(crate) rights: Rights,
    pub(crate) children: BTreeMap<Vec<u8>, Child>,
}

#[derive(Debug)]
pub(crate) struct Child {
    /// The last layer with an entry for this name.
    layer: usize,
    pub(crate) node: TreeNode,
}

#[derive(Debug)]
pub(crate) struct FileTree {
    pub(crate) root: DirectoryNode,
    /// Number of directories without an entry of their own, created for the files in them.
    pub(crate) implied: u64,
    /// Total size of all names and symlink targets that were added, in bytes.
    pub(crate) names_size: u64,
    layer: usize,
}

impl Default for DirectoryNode {
    fn default() -> Self {
        Self {
            rights: Rights {
                mode: 0o755,
                uid: 0,
                gid: 0,
            },
            children: BTreeMap::new(),
        }
    }
}

impl Rights {
    pub(crate) fn of(entry: &TarEntry) -> Self {
        // The sticky bit protects the files of users in a shared directory such as /tmp.
        let kept = if entry.kind == EntryType::Directory {
            0o1777
        } else {
            0o777
        };
        Self {
            mode: entry.mode & kept,
            uid: entry.uid,
            gid: entry.gid,
        }
    }
}

impl FileTree {
    pub(crate) fn new() -> Self {
        Self {
            root: DirectoryNode::default(),
            implied: 0,
            names_size: 0,
            layer: 0,
        }
    }

    /// Starts the next layer, whose entries replace the entries of lower layers.
    pub(crate) fn begin_layer(&mut self) {
        self.layer += 1;
    }

    /// Adds an entry. Returns true if it is a regular file, which then gets the number `new_file`.
    pub(crate) fn add(&mut self, entry: &TarEntry, new_file: usize) -> Result<bool, EntryError> {
        let mut path = components(&entry.name)?;
        let Some(name) = path.pop() else {
            if entry.kind == EntryType::Directory {
                self.root.rights = Rights::of(entry);
            }
            return Ok(false);
        };
        if name.starts_with(WHITEOUT) {
            self.remove(&path, &name)?;
            return Ok(false);
        }

        let node = match entry.kind {
            EntryType::Directory => TreeNode::Directory(DirectoryNode {
                rights: Rights::of(entry),
                ..DirectoryNode::default()
            }),
            EntryType::Regular | EntryType::Continuous => TreeNode::File(new_file),
            EntryType::Symlink if entry.link.is_empty() || entry.link.contains(&0) => {
                return Err(EntryError::SymlinkTarget);
            }
            EntryType::Symlink => {
                self.names_size += entry.link.len() as u64;
                TreeNode::Link {
                    target: entry.link.as_slice().into(),
                    rights: Rights::of(entry),
                }
            }
            EntryType::Link => self.hard_link(&entry.link)?,
            EntryType::GNUSparse => return Err(EntryError::Sparse),
            // Devices and the like are ignored: the runtime provides /dev.
            _ => return Ok(false),
        };

        self.names_size += name.len() as u64;
        let layer = self.layer;
        let parent = self.directory(&path)?;
        let is_file = entry.kind != EntryType::Link && matches!(node, TreeNode::File(_));
        match (parent.children.get_mut(&name), node) {
            (
                Some(Child {
                    layer: seen,
                    node: TreeNode::Directory(old),
                }),
                TreeNode::Directory(new),
            ) => {
                *seen = layer;
                old.rights = new.rights;
            }
            (_, node) => drop(parent.children.insert(name, Child { layer, node })),
        }
        Ok(is_file)
    }

    /// Returns the number of the file at `path`, after following symlinks.
    pub(crate) fn file(&self, path: &[u8]) -> Option<usize> {
        match self.at(&self.resolve(&components(path).ok()?, true).ok()?)? {
            TreeNode::File(number) => Some(*number),
            TreeNode::Directory(_) | TreeNode::Link { .. } => None,
        }
    }

    /// Applies an entry that removes files of lower layers.
    fn remove(&mut self, path: &[Vec<u8>], name: &[u8]) -> Result<(), EntryError> {
        let layer = self.layer;
        if name == OPAQUE {
            self.directory(path)?
                .children
                .retain(|_, child| child.retain_layer(layer));
            return Ok(());
        }
        if name.starts_with(MARK) {
            return Ok(());
        }
        let name = &name[WHITEOUT.len()..];
        if matches!(name, b"" | b"." | b"..") {
            return Err(EntryError::Whiteout);
        }
        let parent = self.directory(path)?;
        if parent
            .children
            .get_mut(name)
            .is_some_and(|child| !child.retain_layer(layer))
        {
            parent.children.remove(name);
        }
        Ok(())
    }

    /// Returns the node for a hard link to `target`: the same file, or a copy of the symbolic link.
    fn hard_link(&self, target: &[u8]) -> Result<TreeNode, EntryError> {
        match self.at(&self.resolve(&components(target)?, false)?) {
            Some(TreeNode::File(number)) => Ok(TreeNode::File(*number)),
            Some(TreeNode::Link { target, rights }) => Ok(TreeNode::Link {
                target: target.clone(),
                rights: *rights,
            }),
            Some(TreeNode::Directory(_)) | None => Err(EntryError::HardLinkTarget {
                target: target.to_vec(),
            }),
        }
    }

    /// Returns the directory at `path`, after following symlinks. Creates it if necessary.
    fn directory(&mut self, path: &[Vec<u8>]) -> Result<&mut DirectoryNode, EntryError> {
        let path = self.resolve(path, true)?;
        let layer = self.layer;
        let mut at = &mut self.root;
        for name in path {
            let size = name.len() as u64;
            let new = || {
                self.implied += 1;
                self.names_size += size;
                Child {
                    layer,
                    node: TreeNode::Directory(DirectoryNode::default()),
                }
            };
            match &mut at.children.entry(name).or_insert_with(new).node {
                TreeNode::Directory(directory) => at = directory,
                TreeNode::File(_) | TreeNode::Link { .. } => {
                    return Err(EntryError::ParentNotDirectory);
                }
            }
        }
        Ok(at)
    }

    fn at(&self, path: &[Vec<u8>]) -> Option<&TreeNode> {
        let (last, parents) = path.split_last()?;
        let mut at = &self.root;
        for name in parents {
            match &at.children.get(name)?.node {
                TreeNode::Directory(directory) => at = directory,
                TreeNode::File(_) | TreeNode::Link { .. } => return None,
            }
        }
        Some(&at.children.get(last)?.node)
    }

    /// Resolves the symlinks in `path`, including the last component if `follow_last` is set. The
    /// result need not exist.
    fn resolve(&self, path: &[Vec<u8>], follow_last: bool) -> Result<Vec<Vec<u8>>, EntryError> {
        // The components resolved so far, each with its directory if it is one.
        let mut at: Vec<(Vec<u8>, Option<&DirectoryNode>)> = Vec::new();
        let mut rest: Vec<Vec<u8>> = path.iter().rev().cloned().collect();
        let mut links = 0;
        let mut linked_names = 0;
        while let Some(name) = rest.pop() {
            if name == b".." {
                at.pop();
                continue;
            }

            let parent = at
                .last()
                .map_or(Some(&self.root), |(_, directory)| *directory);
            let node = parent
                .and_then(|parent| parent.children.get(&name))
                .map(|child| &child.node);
            let target = match node {
                Some(TreeNode::Link { target, .. }) if follow_last || !rest.is_empty() => target,
                Some(TreeNode::Directory(_) | TreeNode::File(_) | TreeNode::Link { .. }) | None => {
                    let directory = if let Some(TreeNode::Directory(directory)) = node {
                        Some(directory)
                    } else {
                        None
                    };
                    at.push((name, directory));
                    if at.len() > DEPTH_MAX {
                        return Err(EntryError::TooDeep);
                    }
                    continue;
                }
            };

            links += 1;
            if links > SYMLINKS_MAX {
                return Err(EntryError::SymlinkLoop);
            }

            if target.starts_with(b"/") {
                at.clear();
            }
            let names = target
                .split(|byte| *byte == b'/')
                .filter(|name| !matches!(*name, b"" | b"."));
            let others = rest.len();
            rest.extend(names.rev().map(<[u8]>::to_vec));
            linked_names += rest.len() - others;
            if linked_names > LINKED_NAMES_MAX {
                return Err(EntryError::TooManyComponents);
            }
        }

        Ok(at.into_iter().map(|(name, _)| name).collect())
    }
}

impl Child {
    /// Removes the nodes of lower layers; returns false if nothing is left.
    fn retain_layer(&mut self, layer: usize) -> bool {
        if let TreeNode::Directory(directory) = &mut self.node {
            directory
                .children
                .retain(|_, child| child.retain_layer(layer));
            return self.layer == layer || !directory.children.is_empty();
        }
        self.layer == layer
    }
}

/// Splits a path, which is relative to the root of the image even if it starts with a slash.
fn components(path: &[u8]) -> Result<Vec<Vec<u8>>, EntryError> {
    let names = path
        .split(|byte| *byte == b'/')
        .filter(|name| !matches!(*name, b"" | b"."));
    let names: Vec<Vec<u8>> = names.map(<[u8]>::to_vec).collect();
    if path.len() > NAME_SIZE_MAX || names.iter().any(|name| name.len() > COMPONENT_SIZE_MAX) {
        return Err(EntryError::NameTooLong);
    }
    if names.iter().any(|name| name == b"..") {
        return Err(EntryError::Outside {
            path: path.to_vec(),
        });
    }
    if path.contains(&0) {
        return Err(EntryError::NulByte);
    }
    Ok(names)
}
