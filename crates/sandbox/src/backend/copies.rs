//! Copies the inputs into the slot's directory.
//!
//! A slot keeps its copies for the next chunk of the job. Their stamps show which of them a program
//! has changed: only those are results, and only those are copied again.

mod mirror;
mod unchanged;

use std::cell::OnceCell;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use super::{Backend, Changes, Preparation};
use crate::area::{Area, WorkArea};
use crate::linux::path::{descriptor_path, open_path};
use crate::protocol::StartError;
use crate::protocol::files::CopyOrder;
use crate::protocol::paths::{COPIED_DIRECTORIES, SLOT_DIRECTORIES, STAMPS, WORKSPACE, copy_path};
use crate::rootfs::Sandbox;
use crate::stamps::Stamps;

pub(super) struct Copies<'a> {
    pub(super) order: &'a CopyOrder,
    /// `None` after a restart of the worker.
    pub(super) inputs: Option<&'a Path>,
}

impl Backend for Copies<'_> {
    fn preparation(&self, sandbox: &mut Sandbox) -> io::Result<Option<Box<dyn Preparation + '_>>> {
        let Some(inputs) = self.inputs else {
            return Ok(None);
        };

        // The copier may replace the directories that the last run's mounts are on.
        sandbox.unmount_all()?;
        Ok(Some(Box::new(Copying {
            order: self.order,
            slot: open_path(&sandbox.slot_path("zg"))?,
            inputs: open_path(&sandbox.host_path(inputs))?,
            stamps: open_stamps(sandbox)?,
        })))
    }

    fn own_directories(&self) -> &'static [&'static str] {
        COPIED_DIRECTORIES
    }

    fn changes(&self, sandbox: &Sandbox) -> io::Result<Box<dyn Changes + '_>> {
        Ok(Box::new(ChangedCopies {
            order: self.order,
            file: open_stamps(sandbox)?,
            stamps: OnceCell::new(),
        }))
    }
}

/// Opens the file with the stamps of a slot, and creates it if necessary.
fn open_stamps(sandbox: &Sandbox) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.open(sandbox.slot_path(STAMPS))
}

struct Copying<'a> {
    order: &'a CopyOrder,
    /// The directory that programs see as `/zg`.
    slot: OwnedFd,
    /// The input directory that corresponds to `slot`.
    inputs: OwnedFd,
    stamps: File,
}

impl Preparation for Copying<'_> {
    fn descriptors(&self) -> Vec<RawFd> {
        let stamps = self.stamps.as_raw_fd();
        vec![self.slot.as_raw_fd(), self.inputs.as_raw_fd(), stamps]
    }

    fn run(&self) -> Result<(), StartError> {
        mirror::copy_inputs(self.order, &self.slot, &self.inputs, &self.stamps)
            .map_err(|error| error.to_start_error())
    }
}

struct ChangedCopies<'a> {
    order: &'a CopyOrder,
    file: File,
    /// The content of `file`. Only the packer reads it, because it may be large.
    stamps: OnceCell<Stamps>,
}

impl Changes for ChangedCopies<'_> {
    fn descriptor(&self) -> Option<RawFd> {
        Some(self.file.as_raw_fd())
    }

    fn select(&self, area: &mut WorkArea, place: &Path, directory: Option<&Path>) -> Vec<PathBuf> {
        let stamps = self.stamps.get_or_init(|| Stamps::read(&self.file));
        let relocation = self.order.relocation.as_ref();
        unchanged::unlist(area, &copy_path(place), stamps, relocation, directory)
    }

    /// The copies stay in the slot.
    fn release(&self, area: &Area, name: &[u8]) -> io::Result<()> {
        area.remove_file(name)
    }

    fn misplaced(&self, slot: &OwnedFd) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        if self.order.relocation.is_some() {
            for entry in fs::read_dir(descriptor_path(slot))? {
                names.push(entry?.file_name());
            }
        }

        for known in SLOT_DIRECTORIES.iter().chain(&["error", WORKSPACE]) {
            names.retain(|name| name != known);
        }
        Ok(names)
    }
}
