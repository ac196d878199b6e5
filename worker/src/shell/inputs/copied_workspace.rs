//! Turns the view of a job into plain inputs, for a worker that cannot mount it.
//!
//! The folder becomes `zg/work`, each environment a mount, and the rest `zg/view`. All that is
//! stored is copied, except for large files of other rows. Everything else gets a placeholder,
//! whose use fails the run (`crates/sandbox/src/placeholder.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use content::workspace::{CopyChoice, WorkspaceNode};
use sandbox::{PlaceholderOrder, TRAPS, TRAPS_LINK, UsedPlaceholder, WORKSPACE, c_path};
use wire::job::{MountKind, Project, ROOT_PATH, as_path, shell_word};
use wire::tree::EntryTime;
use wire::workspace::JobWorkspace;
use wire::{EntryKind, bytes_text};

use super::stage::InputFile;
use super::workspace::StagedWorkspace;
use crate::core::JobDetails;
use crate::fetcher::InputError;
use crate::shell::runs::isolation::{Isolation, place_in_workspace};
use crate::shell::runs::places::CACHE;

/// Up to this many bytes, each chunk gets the files of all rows.
const ALL_ROWS_SIZE_MAX: u64 = 32 << 20;
/// Number of a directory's placeholders that get a trap of their own. The others share one.
const TRAPS_PER_DIRECTORY_MAX: usize = 100;

/// A file of a row, which is a placeholder for the other chunks. Its tree has an empty file.
#[derive(Clone, Debug)]
pub(crate) struct SparseFile {
    /// Relative to the top of the tree.
    pub(super) path: PathBuf,
    pub(super) length: u64,
    pub(super) mode: u32,
    pub(super) modified: EntryTime,
}

/// What the runs of a job need to know about the copy of its view.
#[derive(Debug, Default)]
pub(crate) struct CopiedWorkspace {
    /// The real paths of the mounts that are inputs of their own.
    pub(crate) software: Vec<PathBuf>,
    /// What each trap stands for.
    traps: Vec<MissingFile>,
    /// The directories with sparse files, relative to `/zg`.
    pub(super) watched: BTreeSet<PathBuf>,
}

#[derive(Clone, Debug, thiserror::Error)]
enum MissingFile {
    #[error("{}", .0.display())]
    Path(PathBuf),
    /// One of the many entries of this directory.
    #[error("a file in {}", .0.display())]
    Inside(PathBuf),
    #[error("{}, which belongs to another row", .0.display())]
    OfRow(PathBuf),
}

impl CopiedWorkspace {
    /// `zg` is the slot's directory as the program sees it.
    pub(crate) fn order(
        &self,
        workspace: &JobWorkspace,
        isolation: Isolation,
        zg: &Path,
    ) -> PlaceholderOrder {
        let checked = |path: &Path| c_path(path).expect("the paths of a view have no NUL");
        let parent = workspace.project_dir().and_then(Path::parent);
        let siblings = parent.filter(|_| !isolation.has_sandbox());

        PlaceholderOrder {
            zg: checked(zg),
            trap_count: self.traps.len() as u32,
            watched: self.watched.iter().map(|it| checked(it)).collect(),
            siblings: siblings.map(|parent| checked(&place_in_workspace(parent))),
        }
    }

    /// Names the file that a run has missed, and the cure.
    pub(crate) fn explain(
        &self,
        workspace: &JobWorkspace,
        isolation: Isolation,
        used: &UsedPlaceholder,
    ) -> String {
        let missing = match used {
            UsedPlaceholder::Trap(number) => self.traps.get(*number as usize).cloned(),
            UsedPlaceholder::File(place) => {
                let path = origin_of(workspace, as_path(place.to_bytes()));
                Some(MissingFile::OfRow(path))
            }
            UsedPlaceholder::Unknown => None,
        };

        match missing {
            Some(missing) => format!(
                "this worker cannot mount your files, and has no copy of {missing}. {}",
                missing.fix(workspace, isolation)
            ),
            None => "this worker has no copy of the files of other rows, and has lost track of \
                     their use. Add --input for their directory"
                .to_owned(),
        }
    }
}

impl MissingFile {
    fn fix(&self, workspace: &JobWorkspace, isolation: Isolation) -> String {
        let path = match self {
            Self::Path(path) | Self::Inside(path) => path,
            Self::OfRow(path) => path.parent().unwrap_or(path),
        };
        let word = bytes_text(&shell_word(path.as_os_str().as_bytes(), false));

        let is_in_project_dir = workspace
            .project_dir()
            .is_some_and(|it| path.starts_with(it));
        let mut fix = if isolation.has_sandbox() || is_in_project_dir {
            format!("Add --input {word}")
        } else {
            format!("Move it into your project, or use the worker's own: zg allow --shared {word}")
        };

        if matches!(self, Self::Path(_)) {
            fix += &format!(". To run without it: zg allow --hide {word}");
        }
        fix
    }
}

/// The place of a real path of the view, relative to `/zg`.
pub(crate) fn place_of_copy(workspace: &JobWorkspace, path: &Path) -> PathBuf {
    match workspace
        .project_dir()
        .and_then(|it| path.strip_prefix(it).ok())
    {
        Some(inner) => Path::new("work").iter().chain(inner).collect(),
        None => place_in_workspace(path),
    }
}

/// The inverse of `place_of_copy`.
fn origin_of(workspace: &JobWorkspace, place: &Path) -> PathBuf {
    match place.strip_prefix("work").ok().zip(workspace.project_dir()) {
        Some((inner, project_dir)) => project_dir.join(inner),
        None => Path::new("/").join(place.strip_prefix(WORKSPACE).unwrap_or(place)),
    }
}

/// The input path of a real path of the view.
pub(super) fn input_path(workspace: &JobWorkspace, path: &Path) -> Vec<u8> {
    let place = Path::new("zg").join(place_of_copy(workspace, path));
    place.into_os_string().into_encoded_bytes()
}

/// Builds the plain trees of a view.
pub(super) struct WorkspaceCopier<'a> {
    staged: &'a StagedWorkspace,
    project: &'a Project,
    isolation: Isolation,
    /// The layer whose files become sparse.
    withheld: Option<usize>,
    /// The traps of the entries of each directory.
    traps: BTreeMap<PathBuf, Vec<usize>>,
    copied: CopiedWorkspace,
}

impl<'a> WorkspaceCopier<'a> {
    /// Returns the inputs that all chunks share.
    pub(super) fn copy(
        staged: &'a StagedWorkspace,
        job: &'a JobDetails,
        isolation: Isolation,
    ) -> Result<(Vec<InputFile>, CopiedWorkspace), InputError> {
        let project = &job.spec.project;
        let mounts = project.mounts.iter();
        let software = mounts.filter(|it| it.kind == MountKind::Software);
        let software: Vec<&Path> = software.map(|it| it.path()).collect();

        let mut copier = Self {
            staged,
            project,
            isolation,
            withheld: None,
            traps: BTreeMap::new(),
            copied: CopiedWorkspace::default(),
        };
        let real = software.iter().filter(|it| staged.resolve(it) == **it);
        copier.copied.software = real.map(|it| it.to_path_buf()).collect();

        let mut inputs = Vec::new();
        for path in software {
            let place = [ROOT_PATH, path.as_os_str().as_bytes()].concat();
            inputs.push(copier.input_at(path, place)?);
        }

        // The slot process cannot watch a container.
        let is_large = staged.size_of_rows() > ALL_ROWS_SIZE_MAX && !isolation.has_image;
        copier.withheld = staged.rows_layer.filter(|_| is_large);

        let root = Path::new("/");
        let project_dir = staged.spec.project_dir();
        let sees_rest =
            !isolation.has_image && !job.spec.host.no_sandbox && project_dir != Some(root);
        for top in project_dir.into_iter().chain(sees_rest.then_some(root)) {
            inputs.push(copier.input_at(top, input_path(&staged.spec, top))?);
        }
        Ok((inputs, copier.copied))
    }

    fn input_at(&mut self, path: &Path, place: Vec<u8>) -> Result<InputFile, InputError> {
        let node = self.staged.find_stored(path)?.0;
        if self.staged.workspace.entry(node.first).kind() != EntryKind::Directory {
            return self.staged.input_at(path, place);
        }
        Ok(self.tree_at(&node, &self.staged.resolve(path), place))
    }

    fn tree_at(&mut self, node: &WorkspaceNode, top: &Path, place: Vec<u8>) -> InputFile {
        let staged = self.staged;

        let mut sparse_files = Vec::new();
        let tree = staged.workspace.to_tree(node, &mut |path, entry, layer| {
            let is_withheld = layer.is_some() && layer == self.withheld;
            let has_bytes = entry.kind() == EntryKind::File && entry.length() > 0;
            if !is_withheld || !has_bytes || self.is_apart(path) {
                return self.choose(path, layer.is_some());
            }

            let directory = path.parent().expect("a file has a directory");
            let watched = place_of_copy(&staged.spec, directory);
            self.copied.watched.insert(watched);
            sparse_files.push(SparseFile {
                path: path.strip_prefix(top).expect("it is below").to_owned(),
                length: entry.length(),
                mode: entry.mode(),
                modified: entry.modified(),
            });
            CopyChoice::Empty
        });

        InputFile {
            sparse_files,
            ..InputFile::of_tree(tree, place)
        }
    }

    /// True for a path that is not in the tree above it, but a part of its own or of the worker.
    fn is_apart(&self, path: &Path) -> bool {
        let workspace = &self.staged.spec;
        workspace.project_dir() == Some(path)
            || self.copied.software.iter().any(|it| it == path)
            || workspace.shared.iter().any(|it| as_path(it) == path)
    }

    fn choose(&mut self, path: &Path, is_stored: bool) -> CopyChoice {
        let workspace = &self.staged.spec;
        if self.is_apart(path) {
            return self.stand_in_for_part(path);
        }

        if is_stored {
            return CopyChoice::Copy;
        }

        // Programs fill their caches again.
        let cache = workspace.home().map(|home| home.join(CACHE));
        let is_in = |directory: Option<&Path>| directory.is_some_and(|it| path.starts_with(it));
        if is_in(cache.as_deref()) && !is_in(workspace.project_dir()) {
            return CopyChoice::Skip;
        }
        CopyChoice::Symlink(self.trap_for(path))
    }

    /// A sandbox mounts a part at its path. Without one, a link leads to where it is.
    fn stand_in_for_part(&self, path: &Path) -> CopyChoice {
        let workspace = &self.staged.spec;
        let is_shared = workspace.shared.iter().any(|it| as_path(it) == path);

        if self.isolation.is_confined() {
            CopyChoice::Empty
        } else if workspace.project_dir() == Some(path) {
            CopyChoice::Symlink(way_up(&place_in_workspace(path)).join("work"))
        } else if is_shared || self.project.in_project_dir(path).is_none() {
            CopyChoice::Symlink(path.to_owned())
        } else {
            CopyChoice::Skip
        }
    }

    /// The target of the placeholder at this path.
    fn trap_for(&mut self, path: &Path) -> PathBuf {
        // A container cannot be watched, so the client keeps a job that needs traps from it.
        if self.isolation.has_image {
            return path.file_name().unwrap_or_default().into();
        }

        let directory = path.parent().expect("an entry has a directory");
        let numbers = self.traps.entry(directory.to_owned()).or_default();
        if numbers.len() <= TRAPS_PER_DIRECTORY_MAX {
            let missing = match numbers.len() {
                TRAPS_PER_DIRECTORY_MAX => MissingFile::Inside(directory.to_owned()),
                _ => MissingFile::Path(path.to_owned()),
            };
            numbers.push(self.copied.traps.len());
            self.copied.traps.push(missing);
        }

        let name = numbers.last().expect("it has a trap").to_string();
        if self.isolation.has_sandbox() {
            return Path::new(TRAPS).join(name);
        }
        let place = place_of_copy(&self.staged.spec, path);
        way_up(&place).join(TRAPS_LINK).join(name)
    }
}

/// The relative path from a link at this place to `/zg`.
fn way_up(place: &Path) -> PathBuf {
    place.iter().skip(1).map(|_| "..").collect()
}
