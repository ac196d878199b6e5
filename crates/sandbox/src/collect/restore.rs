//! Puts the files of a checkpoint back where `collect/pack.rs` has found them.
//!
//! The copier does this as the run's user, through the same overlay as the program. The slot is
//! then in the state that the program itself would have left, so the next checkpoint, or the
//! result, includes the restored files and deletions. The names come from another worker, so no
//! symlink is followed.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use content::{DirectoryHandle, set_attributes};
use node::remove::remove_tree;
use wire::EntryKind;
use wire::job::{OutputRole, WORK_DIRECTORY};
use wire::path::as_path;
use wire::result::OutputEntry;

use super::manifest::{PackManifest, PackedFile, PackedPlace, shown};
use crate::area::{allow, open_directory};
use crate::backend::{self, Preparation};
use crate::linux::path::{descriptor_path, open_path};
use crate::protocol::StartError;
use crate::protocol::outputs::WorkspaceAreas;
use crate::protocol::paths::SLOT;
use crate::protocol::start::{Checkpoint, StartProgram};
use crate::rootfs::Sandbox;

/// A checkpoint that is about to be restored.
pub(crate) struct Restore<'a> {
    pack: File,
    /// The directory `/zg`, as the program will see it.
    slot: OwnedFd,
    workspace: Option<&'a WorkspaceAreas>,
}

impl Preparation for Restore<'_> {
    fn descriptors(&self) -> Vec<RawFd> {
        vec![self.pack.as_raw_fd(), self.slot.as_raw_fd()]
    }

    fn run(&self) -> Result<(), StartError> {
        self.restore().map_err(|error| StartError {
            message: error.to_string(),
            ..StartError::of_slot(&error.source)
        })
    }
}

impl<'a> Restore<'a> {
    /// Opens the pack of `checkpoint`, and mounts the run's overlay if it has one.
    pub(crate) fn open(
        sandbox: &mut Sandbox,
        start: &StartProgram,
        checkpoint: &'a Checkpoint,
    ) -> io::Result<Self> {
        let slot = match backend::of(&start.files.inputs).layering() {
            Some(layering) => {
                backend::mount_all(sandbox, start)?;
                open_path(layering.at)?
            }
            None => open_path(&sandbox.slot_path("zg"))?,
        };

        Ok(Self {
            pack: File::open(sandbox.host_path(&checkpoint.directory.join("pack")))?,
            slot,
            workspace: checkpoint.workspace.as_ref(),
        })
    }

    fn restore(&self) -> Result<(), RestoreError> {
        let top = Path::new("");
        let root = Path::new(&descriptor_path(&self.slot)).join(".");
        let root = DirectoryHandle::open(&root).map_err(at(top))?;
        let manifest = PackManifest::read(&self.pack, u64::MAX).map_err(at(top))?;

        let mut deleted = Vec::new();
        let mut files = Vec::new();
        for file in manifest.files {
            match OutputRole::of(&file.entry.name) {
                OutputRole::Deleted(path) => deleted.push(self.place_of_origin(path)),
                _ => files.push((self.place_of(&file.entry), file)),
            }
        }
        files.sort_by(|a, b| a.0.cmp(&b.0));

        for place in &deleted {
            self.remove(place).map_err(at(place))?;
        }
        for (place, file) in &files {
            self.write(&root, place, file).map_err(at(place))?;
        }

        // New entries change the time of their directory, and need its permissions.
        for (place, file) in files.iter().rev() {
            if file.entry.kind == EntryKind::Directory {
                let directory = open_directory(&self.slot, place).map_err(at(place))?;
                File::open(descriptor_path(&directory))
                    .and_then(|directory| {
                        set_attributes(&directory, file.entry.mode, file.entry.modified())
                    })
                    .map_err(at(place))?;
            }
        }
        Ok(())
    }

    /// The path of an output, relative to `/zg`.
    fn place_of(&self, entry: &OutputEntry) -> PathBuf {
        if entry.is_in_output_dir {
            return Path::new("out").join(as_path(&entry.name));
        }

        let name = match OutputRole::of(&entry.name) {
            OutputRole::Shadowed(name) => name.as_os_str().as_bytes(),
            _ => &entry.name,
        };
        if let OutputRole::Outside(path) = OutputRole::of(name) {
            return self.place_of_origin(path);
        }
        let work = self.workspace.and_then(|workspace| workspace.work.as_ref());
        work.map_or(Path::new("work"), |work| &work.place)
            .join(as_path(name))
    }

    /// The place of an absolute path of the workspace, relative to `/zg`.
    fn place_of_origin(&self, path: &Path) -> PathBuf {
        let areas = self
            .workspace
            .iter()
            .flat_map(|it| it.work.iter().chain(&it.outer));
        let areas = areas.map(|area| (&*area.origin, &*area.place));

        let mut deepest = (0, path.to_owned());
        for (origin, place) in areas.chain([(Path::new(WORK_DIRECTORY), Path::new("work"))]) {
            let depth = origin.iter().count();
            if let Ok(inner) = path.strip_prefix(origin)
                && depth > deepest.0
            {
                deepest = (depth, place.iter().chain(inner).collect());
            }
        }
        deepest.1
    }

    /// Deletes whatever is at this place.
    fn remove(&self, place: &Path) -> io::Result<()> {
        let parent = place.parent().unwrap_or(Path::new(""));
        let name = place.file_name().ok_or(ErrorKind::InvalidInput)?;
        let removed = open_directory(&self.slot, parent).and_then(|parent| {
            allow(&parent, 0o700);
            let path = Path::new(&descriptor_path(&parent)).join(name);
            if fs::symlink_metadata(&path)?.is_dir() {
                // `remove_tree` renames directories, which an overlay refuses for inputs.
                fs::remove_dir_all(&path).or_else(|_| remove_tree(&path))
            } else {
                fs::remove_file(&path)
            }
        });

        match removed {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(())
            }
            removed => removed,
        }
    }

    fn write(&self, root: &DirectoryHandle, place: &Path, file: &PackedFile) -> io::Result<()> {
        let entry = &file.entry;
        if entry.kind == EntryKind::Directory
            && let Ok(directory) = open_directory(&self.slot, place)
        {
            allow(&directory, 0o700);
            return Ok(());
        }

        self.remove(place)?;
        let to = root.entry(place)?;
        match entry.kind {
            EntryKind::Directory => to.create_directory().map(drop),
            EntryKind::Symlink => to.create_symlink(&entry.target, entry.modified()),
            EntryKind::File => {
                to.write_file(entry.mode, entry.modified(), |to| self.fill(to, file))
            }
        }
    }

    /// Writes a file with its original holes.
    fn fill(&self, to: &mut File, file: &PackedFile) -> io::Result<()> {
        let PackedPlace::Copied { offset } = file.place else {
            return Err(io::Error::other("it is not in the pack"));
        };

        let mut pack = &self.pack;
        pack.seek(SeekFrom::Start(offset))?;
        for (offset, length) in file.entry.stored_parts() {
            to.seek(SeekFrom::Start(offset))?;
            io::copy(&mut pack.take(length), to)?;
        }

        to.set_len(file.entry.length)
    }
}

/// A file that could not be restored.
#[derive(Debug, thiserror::Error)]
#[error("cannot restore '{place}' from the checkpoint: {source}")]
struct RestoreError {
    place: String,
    source: io::Error,
}

fn at(place: &Path) -> impl Fn(io::Error) -> RestoreError {
    move |source| RestoreError {
        place: shown(Path::new(SLOT).join(place).as_os_str().as_bytes()),
        source,
    }
}
