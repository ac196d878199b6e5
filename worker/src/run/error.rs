//! The reasons why a program cannot be started on this worker. Users find them in the standard
//! error of the chunk.

use std::ffi::OsString;

use crate::host::file_error::FileError;
use crate::host::gpus::UndescribedGpu;
use crate::plan::error::PlanError;

/// The command that starts a program cannot be built. Trying again does not help.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProgramError {
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error("'{}' is not UTF-8, which containers require", .0.display())]
    NotUtf8(OsString),
    #[error(transparent)]
    Gpu(#[from] UndescribedGpu),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot write the settings of the command: {0}")]
    SessionSettings(FileError),
}
