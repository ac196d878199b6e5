//! Gives a run a version of its inputs that it may change, and finds the changes afterwards.
//!
//! An overlay does that wherever it can be mounted. Copies do it in copy mode, and on the other
//! machines. Both give the same results.

mod copies;
pub(crate) mod overlay;

use std::ffi::OsString;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use crate::area::{Area, WorkArea};
use crate::protocol::StartError;
use crate::protocol::files::{BackendOrder, RunInputs};
use crate::protocol::start::StartProgram;
use crate::rootfs::Sandbox;
use copies::Copies;
use overlay::Overlay;

/// The defaults are for a run without inputs.
pub(crate) trait Backend {
    /// Mounts the inputs, before the table of the run.
    fn mount(&self, _sandbox: &mut Sandbox) -> io::Result<()> {
        Ok(())
    }

    /// Returns the work that the copier must do before the program starts, if there is any.
    fn preparation(&self, _sandbox: &mut Sandbox) -> io::Result<Option<Box<dyn Preparation + '_>>> {
        Ok(None)
    }

    /// Where `mount` shows the slot's directory above its inputs, and the directory of those inputs.
    fn layering(&self) -> Option<Layering<'_>> {
        None
    }

    /// The directories in `/zg` that `preparation` cleans for the next run. Only `changes` can tell
    /// whether they have results.
    fn own_directories(&self) -> &'static [&'static str] {
        &[]
    }

    /// Opens what the packer needs to find the changes of a run.
    fn changes(&self, _sandbox: &Sandbox) -> io::Result<Box<dyn Changes + '_>> {
        Ok(Box::new(NoInputs))
    }
}

pub(crate) struct Layering<'a> {
    pub(crate) at: &'a Path,
    pub(crate) inputs: &'a Path,
    /// See `OverlayOrder::common_directory`.
    pub(crate) common_directory: Option<&'a Path>,
}

/// Work of the copier, which runs as the run's user and keeps only these descriptors.
pub(crate) trait Preparation {
    fn descriptors(&self) -> Vec<RawFd>;

    fn run(&self) -> Result<(), StartError>;
}

/// Tells the packer what a program has changed. The defaults are for a run without inputs.
pub(crate) trait Changes {
    /// The descriptor that the packer must keep.
    fn descriptor(&self) -> Option<RawFd> {
        None
    }

    /// `/zg` together with its inputs, if the slot's directory lacks them and no sandbox shows them.
    fn merged(&self) -> Option<&OwnedFd> {
        None
    }

    /// Hides the inputs in the area at `place` that are unchanged, and returns those that were
    /// deleted. `directory` is the working directory, which is an area of its own.
    fn select(
        &self,
        _area: &mut WorkArea,
        _place: &Path,
        _directory: Option<&Path>,
    ) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Returns the deleted inputs in a changed directory that `select` has not returned.
    fn deleted_in(&self, _area: &Area, _inputs: &Area, _directory: &[u8]) -> Vec<PathBuf> {
        Vec::new()
    }

    /// False if some deleted inputs cannot be found.
    fn is_complete(&self) -> bool {
        true
    }

    /// Makes sure that no later run changes a file that has been linked into a pack.
    fn release(&self, _area: &Area, _name: &[u8]) -> io::Result<()> {
        Ok(())
    }

    /// The names in `slot` that the program has created while it meant to write beside its project.
    fn misplaced(&self, _slot: &OwnedFd) -> io::Result<Vec<OsString>> {
        Ok(Vec::new())
    }
}

struct NoInputs;

impl Backend for NoInputs {}

impl Changes for NoInputs {}

pub(crate) fn of(files: &RunInputs) -> Box<dyn Backend + '_> {
    let inputs = files.directory.as_deref();
    match &files.backend {
        BackendOrder::None => Box::new(NoInputs),
        BackendOrder::Overlay(order) => Box::new(Overlay { order, inputs }),
        BackendOrder::Copies(order) => Box::new(Copies { order, inputs }),
    }
}

/// Creates all mounts of a run.
pub(crate) fn mount_all(sandbox: &mut Sandbox, start: &StartProgram) -> io::Result<()> {
    sandbox.prepare(start, |sandbox| of(&start.files.inputs).mount(sandbox))
}
