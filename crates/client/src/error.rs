//! The errors of the client library. Errors that a caller handles differently are different
//! variants.

use std::path::{Path, PathBuf};

use content::PutError;
use job::secret::SecretError;
use job::{RowError, SpecError};
use node::quantity::ParseError;
use wire::path::PathError;
use wire::{ArraySpecError, DecodeError, Duration, ErrorCode, FileAddress, FileId};

#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// No cluster directory is given, and none is found.
    #[error("no cluster is selected")]
    NoCluster,
    /// A cluster directory cannot be used.
    #[error("cluster directory {}: {why}", path.display())]
    Cluster { path: PathBuf, why: String },
    /// No master answered. The request may have been executed; it is safe to send the same request
    /// again.
    #[error("no master answered within {} s at {endpoints}", waited.as_secs())]
    NoMaster {
        endpoints: String,
        waited: Duration,
        dir: PathBuf,
    },
    /// No storage node answered.
    #[error("{what}")]
    NoStorage { what: String },
    /// The request is invalid.
    #[error("{0}")]
    Request(String),
    /// A field of a job request has an invalid value. In a graph, the field's name is prefixed with
    /// the name of its job.
    #[error("{field}: {why}")]
    Field { field: String, why: String },
    #[error("unknown field {field}")]
    UnknownField { field: String },
    /// The address refers to bytes beyond the end of a file.
    #[error("{address} extends beyond the end of the file")]
    OutOfRange { address: FileAddress },
    /// Something that the caller named does not exist.
    #[error("{0}")]
    NotFound(String),
    /// A master or storage node refused the request.
    #[error("{detail}")]
    Refused { code: ErrorCode, detail: String },
    /// The ledger refused the request.
    #[error("{}", .0.message)]
    Ledger(ledger::Rejection),
    /// A local file cannot be read or written.
    #[error("{what}: {why}")]
    Local { what: String, why: String },
    /// A local file or directory cannot be stored.
    #[error("cannot store {}: {why}", path.display())]
    NotStorable { path: PathBuf, why: String },
    /// The secret key of an account does not exist on this machine.
    #[error("no secret key for account '{account}': {} does not exist", path.display())]
    KeyUnknown {
        account: ledger::Name,
        path: PathBuf,
    },
    /// The file of a secret key has unsafe permissions.
    #[error("other users can read the secret key {}", path.display())]
    KeyOpen { path: PathBuf },
    /// A wait reached its time limit.
    #[error("{what} after {} s", waited.as_secs_f64())]
    TimedOut { what: String, waited: Duration },
    /// The process received a signal to stop.
    #[error("interrupted")]
    Interrupted,
    /// An answer violates the protocol.
    #[error("invalid response from the cluster: {0}")]
    Protocol(String),
}

/// The errors after which retrying the same request may succeed.
pub(crate) const OUTAGES: [ErrorCode; 5] = [
    ErrorCode::NoLeader,
    ErrorCode::NotLeader,
    ErrorCode::NotReady,
    ErrorCode::NoStorage,
    ErrorCode::Busy,
];

impl ClientError {
    /// True if the cluster cannot serve a request now, but may later.
    pub fn is_outage(&self) -> bool {
        self.code().is_ok_and(|code| OUTAGES.contains(&code))
    }

    /// The machine-readable error code. The ledger has its own codes.
    pub fn code(&self) -> Result<ErrorCode, &ledger::Rejection> {
        Ok(match self {
            Self::Ledger(rejection) => return Err(rejection),
            Self::NoCluster => ErrorCode::ClusterUnknown,
            Self::Cluster { .. } => ErrorCode::ClusterInvalid,
            Self::NoMaster { .. } => ErrorCode::NoLeader,
            Self::NoStorage { .. } => ErrorCode::NoStorage,
            Self::Request(_) | Self::OutOfRange { .. } => ErrorCode::InvalidRequest,
            Self::Field { .. } => ErrorCode::FieldInvalid,
            Self::UnknownField { .. } => ErrorCode::FieldUnknown,
            Self::NotFound(_) => ErrorCode::NotFound,
            Self::Refused { code, .. } => *code,
            Self::Local { .. } | Self::NotStorable { .. } | Self::KeyOpen { .. } => {
                ErrorCode::LocalFile
            }
            Self::KeyUnknown { .. } => ErrorCode::KeyUnknown,
            Self::TimedOut { .. } => ErrorCode::TimedOut,
            Self::Interrupted => ErrorCode::Interrupted,
            Self::Protocol(_) => ErrorCode::Protocol,
        })
    }

    /// The error code as a string.
    pub fn word(&self) -> &str {
        self.code()
            .map_or_else(|rejection| &*rejection.code, |code| code.word())
    }

    /// True if the same request for another file would fail too.
    pub fn affects_all(&self) -> bool {
        matches!(self, Self::Interrupted | Self::NoMaster { .. })
    }

    pub fn field(field: &str, why: impl std::fmt::Display) -> Self {
        Self::Field {
            field: field.into(),
            why: why.to_string(),
        }
    }

    pub fn not_storable(path: &Path, why: String) -> Self {
        Self::NotStorable {
            path: path.to_owned(),
            why,
        }
    }

    /// Returns the error for a file that changed between the walk of its directory and its upload.
    pub fn changed(path: &Path) -> Self {
        Self::not_storable(
            path,
            "the content changed while it was read; try again".into(),
        )
    }

    /// Returns the error for a field value that only `zg` on the user's machine can resolve, such
    /// as a local path.
    pub(crate) fn local_form(field: &str, what: impl std::fmt::Display, instead: &str) -> Self {
        Self::field(
            field,
            format!("{what} can only be resolved by zg on your own machine; {instead}"),
        )
    }

    /// Adds the location of a job within a graph to a request error.
    pub fn at(self, place: &str) -> Self {
        match self {
            Self::Field { field, why } => Self::Field {
                field: format!("{place}: {field}"),
                why,
            },
            Self::UnknownField { field } => Self::UnknownField {
                field: format!("{field} in {place}"),
            },
            Self::Request(why) => Self::Request(format!("{place}: {why}")),
            other => other,
        }
    }

    /// A local I/O error: `what` could not be read or written.
    pub fn local(what: impl std::fmt::Display, why: impl std::fmt::Display) -> Self {
        Self::Local {
            what: what.to_string(),
            why: why.to_string(),
        }
    }
}

macro_rules! from_invalid_request {
    ($($error:ty),*) => {
        $(impl From<$error> for ClientError {
            fn from(error: $error) -> Self {
                Self::Request(error.to_string())
            }
        })*
    };
}

from_invalid_request!(
    SpecError,
    PathError,
    SecretError,
    ArraySpecError,
    ParseError
);

impl From<RowError> for ClientError {
    fn from(error: RowError) -> Self {
        Self::Protocol(error.to_string())
    }
}

impl From<DecodeError> for ClientError {
    fn from(error: DecodeError) -> Self {
        Self::Protocol(error.to_string())
    }
}

/// Why a download failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The caller's writer failed.
    #[error("cannot write: {0}")]
    Output(std::io::Error),
}

impl From<ReadError> for ClientError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Client(error) => error,
            ReadError::Output(error) => Self::local("cannot write", error),
        }
    }
}

/// Converts the error of hashing or uploading a file.
pub fn put_failed(error: PutError) -> ClientError {
    match error {
        PutError::Refused { code, detail } => ClientError::Refused {
            code,
            detail: format!("the storage node refused the file: {detail}"),
        },
        PutError::Local { what, why } => ClientError::Local { what, why },
        error @ (PutError::Protocol { .. } | PutError::Deadline { .. }) => {
            ClientError::Protocol(error.to_string())
        }
    }
}

pub(crate) fn file_unknown(file: FileId) -> ClientError {
    ClientError::Refused {
        code: ErrorCode::FileUnknown,
        detail: format!("no file {file}"),
    }
}
