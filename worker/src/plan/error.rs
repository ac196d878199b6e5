//! The reasons why a program cannot be started on this worker. Users find them in the standard
//! error of the chunk.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use image::ImageError;
use sandbox::NulByte;

use crate::host::gpus::UndescribedGpu;

/// The command that starts a program cannot be built. Trying again does not help.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProgramError {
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
    #[error("'{}' is not UTF-8, which containers require", .0.display())]
    NotUtf8(OsString),
    #[error(
        "outputs in {directory} are lost with the Docker Engine of this worker: write them to $ZG_OUTPUT_DIR"
    )]
    OutputsInEngine { directory: String },
    #[error(transparent)]
    Gpu(#[from] UndescribedGpu),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot write the settings of the command: {0}")]
    SessionSettings(FileError),
}

/// Why this worker has no container runtime.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NoRuntime {
    #[error("this worker runs no containers: it must run as root")]
    NotRoot,
    #[error("this worker runs no containers: {0}")]
    Engine(std::sync::Arc<image::engine::EngineError>),
    #[error("this worker runs no containers: install the package {0} and restart the worker")]
    NotInstalled(&'static str),
}

/// Why all chunks with an image fail on this worker.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum UnusableImage {
    #[error(transparent)]
    NoRuntime(NoRuntime),
    #[error(transparent)]
    Invalid(Arc<ImageError>),
}

/// An operation on a file or directory has failed.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub(crate) struct FileError {
    path: PathBuf,
    source: io::Error,
}

impl FileError {
    /// Returns a function that adds `path` to an error.
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self {
            path: path.to_owned(),
            source,
        }
    }
}
