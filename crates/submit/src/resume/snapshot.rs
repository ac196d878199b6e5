//! Compares the files that the jobs of a study have seen with today's.
//!
//! A job's layers describe everything that its chunks could observe. So a part of the project that
//! no layer lists has had no effect on a result, and is not examined. Outside the project, only the
//! files that a job has received count.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::explain::difference::{LocalTrees, unless_gone};
use client::report::Failure;
use client::{Connection, JobDraft};
use content::reads::BYTECODE_DIRECTORY;
use content::workspace::{Found, NodeContent, Workspace, WorkspaceNode};
use content::{Hasher, Stamp};
use wire::job::{InputRole, LayerKind};
use wire::path::as_path;
use wire::{EntryKind, EntryTime, Hash, JobId, WallTime};

use crate::surroundings::Here;
use crate::workspace::scan::CACHE_TAG;
use crate::workspace::software::is_environment;

/// The names below which nothing counts as a change.
const SKIPPED: [&str; 4] = [".git", ".zg", BYTECODE_DIRECTORY, ".ipynb_checkpoints"];

/// The workspaces of jobs, merged so that the newest description of each path counts.
#[derive(Default)]
pub(super) struct Snapshot {
    workspace: Workspace,
    /// The layers with files that programs have asked for.
    requested: BTreeSet<usize>,
    /// When the newest job was listed.
    listed_at: WallTime,
    /// True if a layer has been deleted. Its files then seem to be absent.
    is_partial: bool,
    /// True if that layer is the newest job's only record of its files.
    hides_deletions: bool,
}

/// A version of a file or symlink.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Version {
    File {
        length: u64,
        modified: EntryTime,
        is_executable: bool,
        /// `None` unless the content was stored.
        hash: Option<Hash>,
    },
    Symlink(Vec<u8>),
}

/// A path that differs.
#[derive(Debug)]
pub(super) struct FileChange {
    pub path: PathBuf,
    /// The new version, or the last one of a deleted file. `None` for a directory.
    pub version: Option<Version>,
}

/// The result of comparing a file or directory.
#[derive(Default)]
pub(super) struct Comparison {
    pub changes: Vec<FileChange>,
    /// True if there may be further changes, such as behind a symlink.
    pub is_incomplete: bool,
}

/// Today's files: the workspace of the new job, and the disk where that knows nothing.
#[derive(Clone, Copy)]
pub(super) struct Present<'a> {
    pub here: &'a Here,
    pub workspace: &'a Workspace,
    /// The real paths that the command or `--input` names for all rows.
    pub named: &'a BTreeSet<PathBuf>,
}

/// What one side of a comparison has at a path.
enum Entry {
    Leaf(Version),
    Directory,
    Absent,
    Unknown,
}

struct Walk<'a> {
    snapshot: &'a Snapshot,
    present: Present<'a>,
    found: Comparison,
}

impl Snapshot {
    /// Reads the layers of these jobs, which are given newest first. `is_partial` is true if a job
    /// that has computed some of their results is missing.
    pub(super) fn load(
        connection: &mut Connection,
        jobs: &[(JobId, &JobDraft)],
        local: &LocalTrees<'_>,
        is_partial: bool,
    ) -> Result<Self, Failure> {
        let mut snapshot = Self {
            is_partial,
            ..Self::default()
        };
        let mut loaded = BTreeSet::new();
        for (position, (job, draft)) in jobs.iter().enumerate() {
            let Some(workspace) = &draft.spec.project.workspace else {
                continue;
            };
            snapshot.listed_at = snapshot.listed_at.max(workspace.origin.listed_at);

            let mut layers = Vec::new();
            for (file, input) in draft.inputs.iter().zip(&draft.spec.inputs.files) {
                if let InputRole::Layer(kind) = input.role() {
                    layers.push((*file, kind));
                }
            }
            let uploads = connection.workspace_update(*job, 0)?.layers;
            layers.extend(uploads.into_iter().map(|file| (file, LayerKind::Hints)));

            for (file, kind) in layers {
                if !loaded.insert(file) {
                    continue;
                }
                let tree = match local.get(&file) {
                    Some(tree) => Some((*tree).clone()),
                    None => unless_gone(connection.layer(file))?,
                };
                let Some(tree) = tree else {
                    snapshot.is_partial = true;
                    snapshot.hides_deletions |=
                        position == 0 && matches!(kind, LayerKind::LargeFiles | LayerKind::Inputs);
                    continue;
                };

                if kind == LayerKind::Hints {
                    snapshot.requested.insert(snapshot.workspace.layers().len());
                }
                snapshot.workspace.push(tree);
            }
        }
        Ok(snapshot)
    }

    /// Compares an absolute path, and everything below it.
    pub(super) fn compare(&self, path: &Path, present: Present<'_>) -> Comparison {
        let mut walk = Walk {
            snapshot: self,
            present,
            found: Comparison::default(),
        };
        let before = self.workspace.find(path);
        walk.visit(path, &before, &present.workspace.find(path), false);

        let is_real = path.canonicalize().ok().is_none_or(|real| real == path);
        walk.found.is_incomplete |= self.is_partial
            || !is_real
            || !present.here.is_in_project(path)
            || before.node().is_none();
        walk.found
    }

    /// True for a file of which chunks have seen only the attributes.
    fn is_unread(&self, path: &Path, found: &Found) -> bool {
        matches!(found, Found::Node(node) if self.workspace.content(node) == NodeContent::Pending)
            && !self.is_partial
            && self.workspace.ranges_of(path).is_empty()
    }

    fn was_requested(&self, node: &WorkspaceNode) -> bool {
        let content = self.workspace.content(node);
        matches!(content, NodeContent::Known(at) if self.requested.contains(&at.layer))
            && self.workspace.entry(node.first).kind() == EntryKind::File
    }
}

impl Walk<'_> {
    /// `counts_new` is true if a program may have found a new file at this path.
    fn visit(&mut self, path: &Path, before: &Found, now: &Found, counts_new: bool) {
        let here = self.present.here;
        let is_skipped = SKIPPED.iter().any(|name| path.ends_with(name));
        let is_own = here.is_in_project(path);
        let old = entry_of(&self.snapshot.workspace, before);
        let is_irrelevant = match old {
            Entry::Leaf(_) => !is_own && !self.was_received(path, before, now),
            Entry::Directory => false,
            Entry::Absent => !is_own && !counts_new && !self.snapshot.is_partial,
            Entry::Unknown => !self.snapshot.is_partial || *before == Found::Hidden,
        };
        if is_skipped || is_irrelevant {
            return;
        }

        let new = match entry_of(self.present.workspace, now) {
            Entry::Unknown if *now == Found::Hidden => Entry::Absent,
            Entry::Unknown => entry_on_disk(path),
            known => known,
        };
        self.found.is_incomplete |= matches!(new, Entry::Leaf(Version::Symlink(_)));

        if matches!(old, Entry::Directory) || matches!(new, Entry::Directory) {
            self.visit_children(path, before, now, counts_new);
        }
        let version = match (old, new) {
            (Entry::Leaf(old), Entry::Leaf(new))
                if is_same(path, &old, &new, self.snapshot.is_unread(path, before)) =>
            {
                return;
            }
            (Entry::Absent | Entry::Unknown, Entry::Leaf(new)) => {
                let is_stored = matches!(new, Version::File { hash: Some(_), .. });
                if !(is_own || counts_new || is_stored) || !self.is_new(path, now) {
                    return;
                }
                new
            }
            (_, Entry::Leaf(version)) | (Entry::Leaf(version), _) => version,
            _ => return,
        };

        if self.is_cached(path, before) {
            self.found.is_incomplete = true;
        } else {
            self.found.changes.push(FileChange {
                path: path.to_owned(),
                version: Some(version),
            });
        }
    }

    fn visit_children(&mut self, path: &Path, before: &Found, now: &Found, counts_new: bool) {
        let Present { here, named, .. } = self.present;
        let old = &self.snapshot.workspace;
        let new = self.present.workspace;

        let mut names = BTreeSet::new();
        let mut was_searched = false;
        let mut is_listed = *before == Found::Absent;
        if let Found::Node(directory) = before {
            for (_, name, node) in old.children(directory, 0) {
                was_searched |= self.snapshot.was_requested(&node);
                names.insert(name.to_vec());
            }
            is_listed = matches!(old.content(directory), NodeContent::Known(_));
        }

        // A program that has read one file of a directory may have listed it.
        let is_own = here.is_in_project(path);
        let counts_new = !is_own
            && !here.is_above_user(path)
            && (was_searched
                || counts_new && *before == Found::Absent
                || path
                    .ancestors()
                    .any(|above| named.contains(above) && !here.is_above_user(above)));
        if let Found::Node(directory) = now {
            names.extend(new.children(directory, 0).map(|(_, name, _)| name.to_vec()));
        }
        if is_listed && (is_own || counts_new) {
            let entries = path.read_dir().into_iter().flatten().flatten();
            names.extend(entries.map(|entry| entry.file_name().into_vec()));
        }

        let count = self.found.changes.len();
        for name in names {
            let child = path.join(as_path(&name));
            self.visit(
                &child,
                &child_of(old, before, &name),
                &child_of(new, now, &name),
                counts_new,
            );
        }

        // Only the time of its directory shows that a file of a deleted layer is gone.
        if let Found::Node(directory) = before
            && self.snapshot.hides_deletions
            && self.found.changes.len() == count
            && is_listed
            && (is_own || counts_new)
            && let Ok(found) = path.metadata()
            && Stamp::of(&found).modified != old.entry(directory.first).modified()
        {
            self.found.changes.push(FileChange {
                path: path.to_owned(),
                version: None,
            });
        }
    }

    /// True for a symlink, and for a file that a job has received. If a layer has been deleted, that
    /// may be any file that the new job stores.
    fn was_received(&self, path: &Path, before: &Found, now: &Found) -> bool {
        let is_stored = |workspace: &Workspace, found: &Found| {
            matches!(found, Found::Node(node)
                if workspace.entry(node.first).kind() == EntryKind::Symlink
                    || matches!(workspace.content(node), NodeContent::Known(_) | NodeContent::Changed))
        };
        is_stored(&self.snapshot.workspace, before)
            || !self.snapshot.workspace.ranges_of(path).is_empty()
            || self.snapshot.is_partial && is_stored(self.present.workspace, now)
    }

    /// False for a file that may be missing from the snapshot although it existed: it is hidden, or
    /// its layer has been deleted.
    fn is_new(&self, path: &Path, now: &Found) -> bool {
        if matches!(now, Found::Node(_)) && !self.snapshot.is_partial {
            return true;
        }

        let is_recent = |path: &Path| {
            let changed = path
                .symlink_metadata()
                .map(|found| Stamp::of(&found).changed);
            changed.is_ok_and(|changed| {
                let changed_us = changed.s * 1_000_000 + i64::from(changed.ns / 1_000);
                changed_us >= self.snapshot.listed_at.0 as i64
            })
        };
        // The files of a directory that was moved here keep their times.
        let workspace = &self.snapshot.workspace;
        let mut unknown = path
            .ancestors()
            .take_while(|above| workspace.find(above).node().is_none());
        unknown.any(is_recent)
    }

    /// True for a file in a cache, unless the command names it or it is part of an environment. A tree
    /// with a `CACHEDIR.TAG` may be a build, so its programs and the files that chunks read count too.
    fn is_cached(&self, path: &Path, before: &Found) -> bool {
        let Present { here, named, .. } = self.present;
        let workspace = &self.snapshot.workspace;
        let is_used = matches!(before, Found::Node(node) if self.snapshot.was_requested(node))
            || matches!(
                entry_of(workspace, before),
                Entry::Leaf(Version::File {
                    hash: Some(_),
                    is_executable: true,
                    ..
                })
            );

        for directory in path.ancestors() {
            if named.contains(directory) || is_environment(directory) {
                return false;
            }

            let tag = directory.join(CACHE_TAG);
            let is_of_home =
                directory.ends_with(".cache") && directory.parent() == here.home.as_deref();
            let is_tagged = tag.exists() || workspace.find(&tag).node().is_some();
            if is_of_home || is_tagged && !is_used {
                return true;
            }
        }
        false
    }
}

fn child_of(workspace: &Workspace, directory: &Found, name: &[u8]) -> Found {
    match directory {
        Found::Node(directory) => workspace.child(directory, name),
        other => other.clone(),
    }
}

fn entry_of(workspace: &Workspace, found: &Found) -> Entry {
    let node = match found {
        Found::Node(node) => node,
        Found::Absent => return Entry::Absent,
        Found::Hidden | Found::Unlisted => return Entry::Unknown,
    };

    let entry = workspace.entry(node.first);
    match entry.kind() {
        EntryKind::Directory => Entry::Directory,
        EntryKind::Symlink => Entry::Leaf(Version::Symlink(
            workspace.tree(node.first).target(entry).to_vec(),
        )),
        EntryKind::File => Entry::Leaf(Version::File {
            length: entry.length(),
            modified: entry.modified(),
            is_executable: entry.is_executable(),
            hash: match workspace.content(node) {
                NodeContent::Known(at) => Some(workspace.entry(at).hash()),
                NodeContent::Pending | NodeContent::Denied | NodeContent::Changed => None,
            },
        }),
    }
}

fn entry_on_disk(path: &Path) -> Entry {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => Entry::Directory,
        Ok(found) if found.is_file() => Entry::Leaf(Version::File {
            length: found.len(),
            modified: Stamp::of(&found).modified,
            is_executable: found.mode() & 0o100 != 0,
            hash: None,
        }),
        Ok(_) | Err(_) => path.read_link().map_or(Entry::Absent, |target| {
            Entry::Leaf(Version::Symlink(target.as_os_str().as_bytes().to_vec()))
        }),
    }
}

/// A file that was stored is compared by its content. Without its hash, the time tells whether it has
/// changed, which does not matter if it `is_unread`.
fn is_same(path: &Path, old: &Version, new: &Version, is_unread: bool) -> bool {
    let (
        Version::File {
            length,
            modified,
            is_executable,
            hash,
        },
        Version::File {
            length: new_length,
            modified: new_modified,
            is_executable: is_new_executable,
            hash: new_hash,
        },
    ) = (old, new)
    else {
        return old == new;
    };

    length == new_length
        && is_executable == is_new_executable
        && match (hash, new_hash) {
            (Some(hash), Some(new_hash)) => hash == new_hash,
            (Some(hash), None) => modified == new_modified || hash_of(path) == Some(*hash),
            (None, _) => is_unread || modified == new_modified,
        }
}

fn hash_of(path: &Path) -> Option<Hash> {
    let mut hasher = Hasher::default();
    io::copy(&mut fs::File::open(path).ok()?, &mut hasher).ok()?;
    Some(hasher.finish())
}
