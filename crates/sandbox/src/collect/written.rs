//! Opens the directories that a run has written to: its working directory and the rest of its
//! workspace.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use wire::job::WORK_DIRECTORY;

use super::PackFiles;
use super::manifest::PackManifest;
use crate::area::{Area, SymlinkScope, WorkArea, open_directory, open_directory_of_machine};
use crate::linux::path::descriptor_path;
use crate::protocol::outputs::{OuterArea, Outputs, WorkingDirectory};
use crate::protocol::pack::{PackOrder, PackScope};
use crate::protocol::paths::{INPUT_DIRECTORY, SLOT};

#[derive(Default)]
pub(super) struct WrittenAreas {
    /// The working directory; `None` if no outputs are collected from it.
    pub(super) work: Option<WorkArea>,
    pub(super) outer: Vec<WorkArea>,
    /// The workspace paths whose copies were deleted.
    pub(super) deleted: Vec<PathBuf>,
}

impl WrittenAreas {
    pub(super) fn open(
        order: &PackOrder,
        files: &PackFiles<'_>,
        manifest: &mut PackManifest,
    ) -> Self {
        let mut written = Self::default();
        if order.outputs.skips_workspace {
            return written;
        }

        let workspace = order.outputs.workspace.as_ref();

        let work = if order.takes_work() {
            let part = workspace.and_then(|workspace| workspace.work.as_ref());
            let area = written.open_in_slot(order, files, part, Vec::new());
            area.map(Some)
        } else {
            let inputs = None;
            foreign_area(order, files).map(|area| area.map(|changes| WorkArea { changes, inputs }))
        };
        written.work = existing(work, "the working directory", manifest).flatten();

        for part in workspace.iter().flat_map(|workspace| &workspace.outer) {
            let area = written.open_in_slot(order, files, Some(part), part.prefix());
            written.outer.extend(existing(area, "the view", manifest));
        }
        written
    }

    /// Opens a part of the workspace, or else `/zg/work`.
    fn open_in_slot(
        &mut self,
        order: &PackOrder,
        files: &PackFiles<'_>,
        part: Option<&OuterArea>,
        prefix: Vec<u8>,
    ) -> io::Result<WorkArea> {
        let place = part.map_or(Path::new("work"), |part| &part.place);
        let mut area = WorkArea {
            changes: slot_area(order, files, place, order.scope != PackScope::Save)?,
            inputs: input_area(files, place),
        };

        // Deletions are recorded by their origin, and a checkpoint needs them for all inputs.
        let in_slot = order
            .scope
            .is_checkpoint()
            .then_some(Path::new(WORK_DIRECTORY));
        area.changes.origin = part
            .map(|part| &*part.origin)
            .or(in_slot)
            .map(Path::to_owned);
        if let Some(inputs) = &mut area.inputs {
            inputs.prefix.clone_from(&prefix);
        }
        area.changes.prefix = prefix;

        if order.takes_work() {
            let directory = order.outputs.origin();
            let deleted = files.changes.select(&mut area, place, directory);
            self.deleted.extend(deleted);
        }
        Ok(area)
    }
}

/// Returns an area if it could be opened. A program may delete a directory that it does not need.
pub(super) fn existing<T>(
    opened: io::Result<T>,
    what: &str,
    manifest: &mut PackManifest,
) -> Option<T> {
    match opened {
        Ok(area) => return Some(area),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) if matches!(error.raw_os_error(), Some(libc::ELOOP | libc::ENOTDIR)) => {
            manifest.fail(format!(
                "{what} is not kept: it was replaced by a symlink or a file"
            ));
        }
        Err(error) => manifest.fail(format!("{what} is not kept: {error}")),
    }
    None
}

/// The directory at this path in `/zg`.
pub(super) fn slot_area(
    order: &PackOrder,
    files: &PackFiles<'_>,
    place: &Path,
    is_disposable: bool,
) -> io::Result<Area> {
    let outputs = &order.outputs;
    let symlinks = if files.is_in_sandbox {
        let roots = outputs.workspace.iter().flat_map(|areas| &areas.roots);
        SymlinkScope::Sandbox {
            area: seen_path(outputs, place),
            project_dirs: outputs.project_dirs.clone(),
            roots: roots.cloned().collect(),
        }
    } else {
        let base = files.changes.merged().unwrap_or(&files.slot);
        SymlinkScope::Beneath {
            base: base.try_clone()?,
            area: place.into(),
            seen: SLOT.into(),
            has_tmp: outputs.has_own_tmp,
        }
    };

    let merged = match files.changes.merged() {
        Some(overlay) => Some(Path::new(&descriptor_path(overlay)).join(place)),
        None => files.is_in_sandbox.then(|| seen_path(outputs, place)),
    };

    let directory = open_directory(&files.slot, place)?;
    let mut area = Area::new(directory, is_disposable, symlinks);
    area.merged = merged;
    Ok(area)
}

/// The path against which a sandboxed program resolved the relative symlinks in a directory.
fn seen_path(outputs: &Outputs, place: &Path) -> PathBuf {
    let work = outputs
        .workspace
        .as_ref()
        .and_then(|areas| areas.work.as_ref());
    let has_own_path = |work: &OuterArea| {
        let mut project_dirs = outputs.project_dirs.iter();
        project_dirs.any(|project_dir| work.origin.starts_with(project_dir))
    };
    match work.filter(|work| work.place == place && has_own_path(work)) {
        Some(work) => work.origin.clone(),
        None => Path::new(SLOT).join(place),
    }
}

/// The inputs that a directory of `/zg` began with.
pub(super) fn input_area(files: &PackFiles<'_>, place: &Path) -> Option<Area> {
    let directory = open_directory(files.inputs.as_ref()?, place).ok()?;
    let symlinks = beneath(&directory, Path::new(INPUT_DIRECTORY)).ok()?;
    Some(Area::new(directory, false, symlinks))
}

fn beneath(directory: &OwnedFd, seen: &Path) -> io::Result<SymlinkScope> {
    Ok(SymlinkScope::Beneath {
        base: directory.try_clone()?,
        area: PathBuf::new(),
        seen: seen.into(),
        has_tmp: false,
    })
}

/// Adds a note if the run may have written to a working directory in its image.
pub(super) fn note_image_directory(
    order: &PackOrder,
    files: &PackFiles<'_>,
    manifest: &mut PackManifest,
) {
    let WorkingDirectory::Container(seen) = &order.outputs.directory else {
        return;
    };
    let inner = seen.strip_prefix("/").unwrap_or(seen);

    let changes = files.container.as_ref();
    if !seen.starts_with(SLOT) && changes.is_none_or(|it| open_directory(it, inner).is_ok()) {
        manifest.note(format!(
            "the image's working directory {} is not part of the checkpoint. Write the program's \
             state to {WORK_DIRECTORY}",
            seen.display()
        ));
    }
}

/// Opens a working directory on the host or in an image. Returns `None` if no outputs are collected
/// from it.
fn foreign_area(order: &PackOrder, files: &PackFiles<'_>) -> io::Result<Option<Area>> {
    if order.outputs.patterns.is_empty() {
        return Ok(None);
    }

    let area = match &order.outputs.directory {
        WorkingDirectory::Slot => return Ok(None),
        WorkingDirectory::Machine(seen) => {
            let directory = open_directory_of_machine(seen)?;
            let symlinks = if files.is_in_sandbox {
                SymlinkScope::Sandbox {
                    area: seen.into(),
                    project_dirs: Vec::new(),
                    roots: Vec::new(),
                }
            } else {
                beneath(&directory, seen)?
            };
            Area::new(directory, false, symlinks)
        }
        WorkingDirectory::Container(seen) => {
            let directory = match (seen.strip_prefix(SLOT), &files.container) {
                (Ok(in_slot), _) => open_directory(&files.slot, in_slot)?,
                (Err(_), Some(changes)) => {
                    open_directory(changes, seen.strip_prefix("/").unwrap_or(seen))?
                }
                (Err(_), None) => return Ok(None),
            };
            let symlinks = beneath(&directory, seen)?;
            Area::new(directory, true, symlinks)
        }
    };
    Ok(Some(area))
}
