//! The run in a slot, and how far it has got.

use std::path::PathBuf;
use std::sync::Arc;

use image::Port;
use wire::SandboxLevel;

use super::container::UnpackedImage;
use super::program::ChunkRun;
use crate::core::Take;
use crate::slot::Credentials;

/// The run that occupies a slot.
#[derive(Debug)]
pub(super) struct CurrentRun {
    pub(super) run: ChunkRun,
    /// The user that its program was started as; `None` = the worker's user.
    pub(super) ids: Option<Credentials>,
    /// Set once its program has ended, while its outputs are collected.
    pub(super) take: Option<Take>,
    /// True once it was sent SIGTERM or SIGKILL.
    pub(super) is_ending: bool,
    /// The container image that it runs in.
    pub(super) image: Option<Arc<UnpackedImage>>,
    /// Working directory of the program, unless it is the slot's own; for a container, the path inside it.
    pub(super) foreign_directory: Option<PathBuf>,
    /// The open port of a reserved container.
    pub(super) port: Option<Port>,
    /// The reason why the program could not be started.
    pub(super) not_started: Option<String>,
    /// A message to append to the program's standard error.
    pub(super) note: Option<String>,
    /// Failed attempts to start it because the machine lacked resources.
    pub(super) tries: u32,
    /// The reason for killing the run, if it filled the disk.
    pub(super) overfull: Option<String>,
    /// True once its program has started: from then on the spool files contain its output.
    pub(super) has_started: bool,
    /// Which mount has its inputs; see `Mount::current`.
    pub(super) mount: Option<u64>,
    /// Number of times that the start was postponed because there was no mount.
    pub(super) mount_tries: u32,
    /// The sandbox level of the program.
    pub(super) level: SandboxLevel,
    /// The CPUs that it may use; empty = all.
    pub(super) cpus: Vec<u32>,
    /// Lengths of the standard output and error that were last saved, in bytes.
    pub(super) saved: (u64, u64),
    /// The number of the save that is being uploaded, and the stream lengths that it covers.
    pub(super) saving: Option<(u64, (u64, u64))>,
    /// True once the run is written to the slot's `RunRecord`.
    pub(super) is_recorded: bool,
}

impl CurrentRun {
    pub(super) fn new(run: ChunkRun, level: SandboxLevel) -> Self {
        Self {
            run,
            ids: None,
            take: None,
            is_ending: false,
            image: None,
            foreign_directory: None,
            port: None,
            not_started: None,
            note: None,
            tries: 0,
            overfull: None,
            has_started: false,
            mount: None,
            mount_tries: 0,
            level,
            cpus: Vec::new(),
            saved: (0, 0),
            saving: None,
            is_recorded: false,
        }
    }
}
