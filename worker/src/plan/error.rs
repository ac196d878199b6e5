//! The reasons why a run cannot be planned. Users find them in the standard error of the chunk.

use std::sync::Arc;

use image::ImageError;
use sandbox::NulByte;

use crate::host::container_runtime::NoRuntime;

/// A run has no plan on this worker. Trying again does not help.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlanError {
    #[error(transparent)]
    NulByte(#[from] NulByte),
    #[error("the command is empty")]
    EmptyCommand,
    #[error(transparent)]
    NoRuntime(#[from] NoRuntime),
    #[error("cannot use the image: {0}")]
    Image(#[from] UnusableImage),
    #[error("the image has no command of its own: specify one")]
    ImageWithoutCommand,
    #[error(
        "outputs in {directory} are lost with the Docker Engine of this worker: write them to $ZG_OUTPUT_DIR"
    )]
    OutputsInEngine { directory: String },
}

/// Why all chunks with an image fail on this worker.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum UnusableImage {
    #[error(transparent)]
    NoRuntime(NoRuntime),
    #[error(transparent)]
    Invalid(Arc<ImageError>),
}
