//! Why a file could not be fetched.

use wire::{ErrorCode, FileAddress};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    #[error("file {0} not found")]
    FileUnknown(FileAddress),
    #[error("{address} is outside the file, which has {file_length} bytes")]
    OutOfRange {
        address: FileAddress,
        file_length: u64,
    },
    #[error("refused: {code}: {detail}")]
    Refused { code: ErrorCode, detail: String },
    #[error("invalid response for {address}: {what}")]
    Protocol {
        address: FileAddress,
        what: &'static str,
    },
    #[error("the content of {address} does not match its hash, length or id")]
    Mismatch { address: FileAddress },
    #[error("wrong data for {address} from {}: {what}", replicas.join(", "))]
    Wrong {
        address: FileAddress,
        what: &'static str,
        replicas: Vec<String>,
    },
    #[error("timed out fetching {address}: {held} bytes received")]
    Deadline { address: FileAddress, held: u64 },
    #[error("{what}: {why}")]
    Local { what: String, why: String },
}

impl FetchError {
    /// Returns the same error about another address.
    pub(crate) fn at(mut self, other: FileAddress) -> Self {
        match &mut self {
            Self::FileUnknown(address)
            | Self::OutOfRange { address, .. }
            | Self::Protocol { address, .. }
            | Self::Mismatch { address }
            | Self::Wrong { address, .. }
            | Self::Deadline { address, .. } => *address = other,
            Self::Refused { .. } | Self::Local { .. } => {}
        }
        self
    }

    /// Returns the error for a refusal with this code; `None` for a temporary one, after which the
    /// request can be repeated.
    pub(crate) fn of_refusal(address: FileAddress, code: u16, detail: &[u8]) -> Option<Self> {
        match ErrorCode::from_number(code) {
            Some(ErrorCode::Busy | ErrorCode::NotReady) => None,
            Some(ErrorCode::FileUnknown) => Some(Self::FileUnknown(address)),
            Some(code) => Some(Self::Refused {
                code,
                detail: wire::detail_text(detail),
            }),
            None => Some(Self::Protocol {
                address,
                what: "unknown error code",
            }),
        }
    }
}
