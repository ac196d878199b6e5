//! Errors of an upload.

use wire::{ErrorCode, FileId};

/// Why an upload failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PutError {
    #[error("refused: {code}: {detail}")]
    Refused { code: ErrorCode, detail: String },
    #[error("invalid response: {what}")]
    Protocol { what: &'static str },
    #[error("timed out storing {file}: {held} of {length} bytes transferred")]
    Deadline {
        file: FileId,
        held: u64,
        length: u64,
    },
    #[error("{what}: {why}")]
    Local { what: String, why: String },
}
