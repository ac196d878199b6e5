//! The layer of one software environment, and what this computer remembers about it.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use client::Cluster;
use client::report::Failure;
use client::request::Text;
use content::reads::is_bytecode;
use content::tree::{EntryState, Tree};
use content::workspace::{LayerEntry, NodeContent, Workspace};
use serde::{Deserialize, Serialize};
use wire::workspace::FileRequest;
use wire::{EntryKind, Hash};

use super::bytecode::Compilation;
use super::index::Fingerprint;
use super::policy::{Grants, UploadPolicy};
use super::rules::UserRules;
use super::scan::Scan;
use crate::tree::{CacheFile, FileSet, SavedTree};

/// In `PartialUploads`, records that the background upload has failed.
const FAILED: &[u8] = b"failed";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EnvironmentLayer {
    /// The real path of the environment.
    pub root: Text,
    /// The job's environments inside this one, which are part of its layer.
    pub inner: Vec<Text>,
    /// True if its Python may be started on this computer.
    pub is_trusted: bool,
    pub grants: Grants,
}

/// What the index shows about an environment.
#[derive(Default)]
pub(crate) enum Recognition {
    #[default]
    Unknown,
    /// It was scanned, and has this fingerprint.
    Scanned(Fingerprint),
    /// It was not scanned, because it is the same as this tree.
    Unchanged(SavedTree),
}

/// The files and ranges of an environment that were uploaded on request, until all of it is stored.
/// Later jobs get them in advance. Each is a `FileRequest` that ends with a zero byte.
pub(crate) struct PartialUploads(CacheFile);

impl EnvironmentLayer {
    pub(crate) fn root(&self) -> &Path {
        self.root.as_path()
    }

    /// The file of the tree that was last stored for the environment.
    pub(crate) fn saved_tree(&self, computer: Hash) -> CacheFile {
        CacheFile::new("software", &key_of(computer, self.root()))
    }

    pub(crate) fn recognize(&self, computer: Hash, fingerprint: Fingerprint) -> Recognition {
        let saved = self.fingerprint_file(computer).read().and_then(|record| {
            let tree = record.strip_prefix(&fingerprint.hash.0)?;
            let saved = SavedTree::load(&self.saved_tree(computer), &FileSet::layer())?;
            (saved.hash.0 == tree).then_some(saved)
        });
        saved.map_or(Recognition::Scanned(fingerprint), Recognition::Unchanged)
    }

    /// Records that a scan with this fingerprint has given the saved tree. That counts only if the tree
    /// stores every entry, since no job can then need more of the environment.
    pub(crate) fn remember(&self, computer: Hash, fingerprint: Fingerprint, saved: &SavedTree) {
        let entries = saved.tree.entries().iter();
        let stored = entries.filter(|entry| entry.state() == EntryState::Present);
        if stored.count() == fingerprint.entries {
            self.fingerprint_file(computer)
                .write([fingerprint.hash.0, saved.hash.0].concat());
        }
    }

    fn fingerprint_file(&self, computer: Hash) -> CacheFile {
        CacheFile::new("fingerprint", &key_of(computer, self.root()))
    }

    pub(crate) fn compilation(&self) -> Compilation {
        if self.is_trusted {
            Compilation::find(self.root())
        } else {
            Compilation::default()
        }
    }

    /// Scans the environment as it is now.
    pub(crate) fn scan(&self, cluster: &Cluster) -> Result<FileSet, Failure> {
        let policy = UploadPolicy::new(&UserRules::of_cluster(&cluster.dir)?, &self.grants);
        let mut scan = Scan::new(&policy)?;
        for root in [&self.root].into_iter().chain(&self.inner) {
            if let Some(id) = scan.find(root.as_path()) {
                scan.store_all(id, 0);
            }
        }

        // The second layer has the directories above it.
        Ok(scan.to_layers(2, &|_| false)?.swap_remove(0))
    }
}

impl PartialUploads {
    pub(crate) fn of(computer: Hash, root: &Path) -> Self {
        Self(CacheFile::new("partial-software", &key_of(computer, root)))
    }

    /// The encoded requests. `None` if the background upload has failed, so that the next job has to
    /// upload the environment itself, and reports why that is impossible.
    pub(crate) fn load(&self) -> Option<Vec<Vec<u8>>> {
        let bytes = self.0.0.as_ref().and_then(|path| fs::read(path).ok());
        let bytes = bytes.unwrap_or_default();

        let items = Vec::from_iter(bytes.split(|byte| *byte == 0).map(<[u8]>::to_vec));
        items.iter().all(|item| item != FAILED).then_some(items)
    }

    pub(super) fn add<'a>(&self, requests: impl Iterator<Item = FileRequest<'a>>) {
        self.append(requests.map(FileRequest::encode));
    }

    pub(super) fn mark_failed(&self) {
        self.append([FAILED.to_vec()].into_iter());
    }

    pub(crate) fn remove(&self) {
        self.0.remove();
    }

    /// A failure only causes more file requests later.
    fn append(&self, items: impl Iterator<Item = Vec<u8>>) {
        let bytes = Vec::from_iter(items.flat_map(|item| item.into_iter().chain([0])));
        if let Some(path) = &self.0.0 {
            let file = File::options().append(true).create(true).open(path);
            let _ = file.and_then(|mut file| file.write_all(&bytes));
        }
    }
}

/// The files of a listing that it does not store.
pub(super) fn pending(listed: &Workspace) -> impl Iterator<Item = LayerEntry> {
    let count = listed
        .layers()
        .next()
        .map_or(0, |tree| tree.entries().len());
    let entries = (0..count).map(|position| LayerEntry { layer: 0, position });
    entries.filter(|at| {
        let entry = listed.entry(*at);
        (entry.kind(), entry.state()) == (EntryKind::File, EntryState::Pending)
    })
}

/// True if a layer has the listed version of each pending file, apart from refreshed bytecode.
pub(super) fn is_completed_by(listed: &Workspace, layer: Tree<Vec<u8>>) -> bool {
    let mut both = listed.clone();
    both.push(layer);

    pending(listed).all(|at| {
        let path = both.path(at);
        match both.find(&path).node().map(|node| both.content(&node)) {
            Some(NodeContent::Known(_)) => true,
            Some(NodeContent::Changed) => is_bytecode(&path),
            _ => false,
        }
    })
}

fn key_of(computer: Hash, root: &Path) -> Vec<u8> {
    [&computer.0, root.as_os_str().as_bytes()].concat()
}
