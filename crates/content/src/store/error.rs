//! The errors of a store.

use std::io;
use std::path::PathBuf;

use wire::{ErrorCode, FileId, Hash};

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{path}: {why}", path = path.display())]
    Unusable { path: PathBuf, why: String },
    #[error("an fsync failed: the store is unusable until it is opened again")]
    Bad,
    #[error("no space left on the disk")]
    DiskFull,
    #[error("no file {0} in this store")]
    FileUnknown(FileId),
    #[error("file {0} may have been modified and has to be verified first")]
    Unchecked(FileId),
    #[error("the outline of file {0} has to be computed first")]
    OutlineUnknown(FileId),
    #[error("unknown upload {0:016x}")]
    UploadUnknown(u64),
    #[error(
        "file {file} exists with hash {here}: content with hash {asked} cannot have the same id"
    )]
    ExistsDifferent {
        file: FileId,
        here: Hash,
        asked: Hash,
    },
    #[error("wrong content: {0}")]
    Mismatch(String),
    #[error(transparent)]
    Io(io::Error),
}

impl StoreError {
    /// Returns the code that is sent to a peer.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Unusable { .. }
            | Self::Bad
            | Self::Unchecked(_)
            | Self::OutlineUnknown(_)
            | Self::Io(_) => ErrorCode::NotReady,
            Self::DiskFull => ErrorCode::DiskFull,
            Self::FileUnknown(_) => ErrorCode::FileUnknown,
            Self::UploadUnknown(_) => ErrorCode::UploadUnknown,
            Self::ExistsDifferent { .. } => ErrorCode::ExistsDifferent,
            Self::Mismatch(_) => ErrorCode::HashMismatch,
        }
    }
}

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT | libc::EFBIG) => Self::DiskFull,
            Some(_) | None => Self::Io(error),
        }
    }
}
