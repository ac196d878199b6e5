//! The nodes that the kernel knows, with their paths and the versions of their cached contents.
//!
//! A node is a name, not an inode. So a cached directory cannot lead into one that another machine
//! has renamed. A file that is replaced gets a new node, because the old one may still be open.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use rustix::fs::FileType;
use rustix::io::Errno;

use super::fuse::ROOT;
use super::handle::Handle;
use crate::message::{Attributes, Time};

/// The directory of a node, and its name there.
type Name = (u64, OsString);

pub(super) struct Nodes {
    nodes: HashMap<u64, Node>,
    by_name: HashMap<Name, u64>,
    last_id: u64,
}

pub(super) struct Node {
    /// `None` for the root, and once the name has been removed or replaced.
    name: Option<Name>,
    /// Number of lookups that the kernel has not forgotten yet.
    lookups: u64,
    file_type: FileType,
    /// The device and the inode on the server.
    file: (u64, u64),
    /// The size and the time of the last change.
    version: (u64, Time),
    /// True if any further change will also change `version`.
    is_settled: bool,
    /// Incremented whenever the content may have changed.
    pub epoch: u64,
    /// The epoch of the kernel's cached pages. `None` if the node has never been open.
    pub cached_epoch: Option<u64>,
    handles: Vec<Weak<Handle>>,
    /// The owners that may hold record locks.
    pub lock_owners: HashSet<u64>,
}

impl Node {
    fn new(name: Option<Name>, attributes: &Attributes) -> Self {
        Self {
            name,
            lookups: 0,
            file_type: attributes.file_type(),
            file: (attributes.device, attributes.inode),
            version: (attributes.size, attributes.changed),
            is_settled: false,
            epoch: 0,
            cached_epoch: None,
            handles: Vec::new(),
            lock_owners: HashSet::new(),
        }
    }

    /// True if these attributes belong to the node's own file. All directories of a name are one.
    fn is_same(&self, attributes: &Attributes) -> bool {
        let is_same_file = self.file == (attributes.device, attributes.inode);
        self.file_type == attributes.file_type() && (is_same_file || self.file_type.is_dir())
    }

    /// Records the current attributes. If the file was replaced, the node now stands for the new
    /// one. That fails if the old one is open, or has another type.
    pub(super) fn update(&mut self, attributes: &Attributes) -> Result<(), Errno> {
        if self.file_type != attributes.file_type() || !self.is_same(attributes) && self.is_open() {
            return Err(Errno::STALE);
        }

        if !self.is_settled || !self.has_attributes(attributes) {
            self.epoch += 1;
        }
        self.file = (attributes.device, attributes.inode);
        self.version = (attributes.size, attributes.changed);
        self.is_settled = attributes.is_settled;
        Ok(())
    }

    /// True if these attributes equal the last ones.
    pub(super) fn has_attributes(&self, attributes: &Attributes) -> bool {
        self.is_same(attributes) && self.version == (attributes.size, attributes.changed)
    }

    /// Records that the content has changed, or may have.
    pub(super) fn touch(&mut self) {
        self.epoch += 1;
        self.is_settled = false;
    }

    pub(super) fn add_handle(&mut self, handle: &Arc<Handle>) {
        self.handles.retain(|it| it.strong_count() > 0);
        self.handles.push(Arc::downgrade(handle));
    }

    pub(super) fn handles(&self) -> Vec<Arc<Handle>> {
        self.handles.iter().filter_map(Weak::upgrade).collect()
    }

    fn is_open(&self) -> bool {
        self.handles.iter().any(|it| it.strong_count() > 0)
    }
}

impl Nodes {
    pub(super) fn new() -> Self {
        let directory = Attributes {
            mode: FileType::Directory.as_raw_mode(),
            ..Attributes::default()
        };
        Self {
            nodes: HashMap::from([(ROOT, Node::new(None, &directory))]),
            by_name: HashMap::new(),
            last_id: ROOT,
        }
    }

    pub(super) fn at(&mut self, id: u64) -> Result<&mut Node, Errno> {
        self.nodes.get_mut(&id).ok_or(Errno::STALE)
    }

    /// The path of a node, relative to the root. Fails if its name no longer leads to it.
    pub(super) fn path(&self, mut id: u64) -> Result<PathBuf, Errno> {
        let mut names = Vec::new();
        while id != ROOT {
            let name = self.nodes.get(&id).and_then(|node| node.name.as_ref());
            let (parent, name) = name.ok_or(Errno::STALE)?;
            names.push(name);
            id = *parent;
        }
        Ok(names.into_iter().rev().collect())
    }

    /// Counts a lookup of an entry that has these attributes, and returns its node.
    pub(super) fn look_up(&mut self, parent: u64, name: &OsStr, attributes: &Attributes) -> u64 {
        let key = (parent, name.to_owned());
        let known = self.by_name.get(&key).copied();
        let id = match known.filter(|id| self.nodes[id].is_same(attributes)) {
            Some(id) => id,
            None => {
                self.remove_name(parent, name);
                self.last_id += 1;
                self.by_name.insert(key.clone(), self.last_id);
                let node = Node::new(Some(key), attributes);
                self.nodes.insert(self.last_id, node);
                self.last_id
            }
        };

        let node = self.at(id).expect("it has a name");
        node.lookups += 1;
        node.update(attributes).expect("it is the same file");
        id
    }

    pub(super) fn forget(&mut self, id: u64, lookups: u64) {
        let Some(node) = self.nodes.get_mut(&id).filter(|_| id != ROOT) else {
            return;
        };
        node.lookups = node.lookups.saturating_sub(lookups);
        if node.lookups == 0
            && let Some(name) = self.nodes.remove(&id).and_then(|node| node.name)
        {
            self.by_name.remove(&name);
        }
    }

    /// Returns the node that had this name.
    pub(super) fn remove_name(&mut self, parent: u64, name: &OsStr) -> Option<u64> {
        let id = self.by_name.remove(&(parent, name.to_owned()))?;
        self.at(id).expect("it had a name").name = None;
        Some(id)
    }

    pub(super) fn rename(&mut self, from: (u64, &OsStr), to: (u64, &OsStr)) {
        self.remove_name(to.0, to.1);
        if let Some(id) = self.remove_name(from.0, from.1) {
            let key = (to.0, to.1.to_owned());
            self.by_name.insert(key.clone(), id);
            self.at(id).expect("it had a name").name = Some(key);
        }
    }
}
