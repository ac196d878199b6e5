//! What staging has prepared for a run, as plain data.

use std::path::PathBuf;

use image::Image;
use sandbox::SharedInputs;
use wire::secret::SecretValues;

use super::error::UnusableImage;
use super::machine::MachineLayout;
use super::workspace::StoredWorkspace;
use crate::host::container_runtime::{ContainerRuntime, NoRuntime};

/// The staged files of a run. The default has none.
#[derive(Default)]
pub(crate) struct StagedInputs<'a> {
    pub(crate) workspace: Option<StoredWorkspace<'a>>,
    /// See `OverlayOrder::layers`.
    pub(crate) layers: Vec<PathBuf>,
    /// The inputs that only this chunk has, each as its `copy_path`.
    pub(crate) own_paths: &'a [PathBuf],
    /// The input directories that programs could change.
    pub(crate) shared_inputs: &'a [SharedInputs],
    /// Set if the run reads the worker's own directories through the mount.
    pub(crate) machine: Option<&'a MachineLayout>,
    /// The real paths of the worker that a cached run may read without being traced.
    pub(crate) named_inputs: &'a [PathBuf],
    /// True if the run starts in a checkpoint, which is at `Directory::checkpoint`.
    pub(crate) is_resumed: bool,
    pub(crate) image: Option<&'a UnpackedImage>,
    /// The directories of a reserved container's volumes, in the order of `Service::volumes`.
    pub(crate) volumes: Vec<PathBuf>,
    pub(crate) secrets: Option<&'a SecretValues>,
}

/// An image that was unpacked, or found to be unusable.
#[derive(Debug)]
pub(crate) struct UnpackedImage {
    pub(crate) runtime: Result<ContainerRuntime, NoRuntime>,
    pub(crate) root: PathBuf,
    /// The image, or why it cannot be used.
    pub(crate) image: Result<Image, UnusableImage>,
}
