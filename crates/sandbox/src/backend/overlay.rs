//! Shows the inputs through an overlay, which stores the changes in the slot's directory.
//!
//! In a sandbox, the overlay stays mounted for the next run of the same job, unless an input was
//! changed or very many files were written (`collect/additions.rs`). A run with inputs of its own,
//! or on the machine, gets a new one.

pub mod mount;

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{Backend, Changes, Layering};
use crate::area::{Area, joined};
use crate::linux::path::{open_path, remove_overlay};
use crate::protocol::files::OverlayOrder;
use crate::protocol::paths::SLOT;
use crate::rootfs::Sandbox;
use mount::Layers;

pub(super) struct Overlay<'a> {
    pub(super) order: &'a OverlayOrder,
    pub(super) inputs: Option<&'a Path>,
}

impl Overlay<'_> {
    fn is_on_machine(&self) -> bool {
        self.order.at != Path::new(SLOT)
    }
}

impl Backend for Overlay<'_> {
    fn mount(&self, sandbox: &mut Sandbox) -> io::Result<()> {
        let OverlayOrder { at, layers, .. } = self.order;
        if self.is_on_machine() {
            // An earlier start of this run may have failed.
            remove_overlay(at);
        }

        let whole = self.inputs.filter(|_| layers.is_empty());
        let lower = layers.iter().map(PathBuf::as_path).chain(whole);
        let layers = Layers {
            lower: lower.map(|path| sandbox.host_path(path)).collect(),
            upper: sandbox.slot_path("zg"),
            work: sandbox.slot_path("overlay"),
        };
        layers.mount(at)?;
        sandbox.adopt_mount(at)
    }

    fn layering(&self) -> Option<Layering<'_>> {
        self.inputs.map(|inputs| Layering {
            at: &self.order.at,
            inputs,
            common_directory: self.order.common_directory.as_deref(),
        })
    }

    fn changes(&self, sandbox: &Sandbox) -> io::Result<Box<dyn Changes + '_>> {
        let on_machine = self.is_on_machine().then(|| open_path(&self.order.at));
        Ok(Box::new(UpperLayer {
            on_machine: on_machine.and_then(Result::ok),
            is_in_sandbox: sandbox.confines(),
        }))
    }
}

/// The slot's directory has only changes. A deleted input is a whiteout there.
struct UpperLayer {
    on_machine: Option<OwnedFd>,
    is_in_sandbox: bool,
}

impl Changes for UpperLayer {
    fn descriptor(&self) -> Option<RawFd> {
        self.on_machine.as_ref().map(AsRawFd::as_raw_fd)
    }

    fn merged(&self) -> Option<&OwnedFd> {
        self.on_machine.as_ref()
    }

    /// Finds the inputs that disappeared because their directory was deleted and recreated. An
    /// overlay records this in an attribute that only root can read, but it can also be detected
    /// from the link count, which is 1 for a merged directory.
    fn deleted_in(&self, area: &Area, inputs: &Area, directory: &[u8]) -> Vec<PathBuf> {
        let seen = area.seen(directory).filter(|_| area.origin.is_some());
        let merged = seen.and_then(|seen| fs::symlink_metadata(seen).ok());
        if merged.is_none_or(|merged| merged.nlink() <= 1) {
            return Vec::new();
        }

        let names = inputs.names(directory).into_iter().flatten().flatten();
        names
            .map(|child| joined(directory, &child))
            .filter(|child| area.metadata(child).is_err())
            .filter_map(|child| area.origin_of(&child))
            .collect()
    }

    /// The overlay of a sandbox disappears with its slot process.
    fn is_complete(&self) -> bool {
        self.is_in_sandbox || self.on_machine.is_some()
    }
}
