//! Why an input could not be provided, and whether trying again may help.

use std::fmt::Display;
use std::io;

use content::{FetchError, StoreError};
use job::RowError;
use node::exhaustion::is_exhausted;
use wire::DecodeError;

use crate::core::Disturbance;

/// An input could not be provided. Errors converted from strings and local errors count as
/// permanent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct InputError {
    pub why: String,
    pub kind: Disturbance,
}

impl InputError {
    /// A temporary error, caused by the engine.
    pub fn temporary(why: impl Display) -> Self {
        Self {
            why: why.to_string(),
            kind: Disturbance::Temporary,
        }
    }

    /// A permanent error, which retrying does not fix.
    pub fn lasting(why: impl Display) -> Self {
        why.to_string().into()
    }

    /// Every storage node has answered that it does not have a file.
    pub fn file_lost() -> Self {
        "no storage node has the file".into()
    }

    /// Puts the name of the input in front of the reason.
    pub fn about(self, what: impl Display) -> Self {
        Self {
            why: format!("{what}: {}", self.why),
            ..self
        }
    }
}

impl From<String> for InputError {
    fn from(why: String) -> Self {
        Self {
            why,
            kind: Disturbance::InputMissing,
        }
    }
}

impl From<&str> for InputError {
    fn from(why: &str) -> Self {
        why.to_owned().into()
    }
}

impl From<io::Error> for InputError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::StorageFull || is_exhausted(&error) {
            Self::temporary(error)
        } else {
            error.to_string().into()
        }
    }
}

impl From<RowError> for InputError {
    fn from(error: RowError) -> Self {
        Self::lasting(error)
    }
}

impl From<DecodeError> for InputError {
    fn from(error: DecodeError) -> Self {
        Self::lasting(error)
    }
}

impl From<StoreError> for InputError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::DiskFull => Self::temporary(error),
            // The cache is broken, so the worker becomes unhealthy and another one takes over.
            StoreError::Io(error) => Self::temporary(error),
            _ => error.to_string().into(),
        }
    }
}

impl From<&FetchError> for InputError {
    fn from(error: &FetchError) -> Self {
        match error {
            FetchError::Deadline { .. } | FetchError::Local { .. } => Self::temporary(error),
            // Storage was asked on behalf of an earlier job, which had ended.
            FetchError::Refused { code: wire::ErrorCode::NotAllowed, .. } => Self::temporary(error),
            FetchError::FileUnknown(_) => Self::file_lost(),
            FetchError::OutOfRange { .. }
            | FetchError::Refused { .. }
            | FetchError::Protocol { .. }
            | FetchError::Mismatch { .. } => error.to_string().into(),
            FetchError::Wrong { .. } => format!(
                "{error}. The storage node was asked to check its replica; if it had the only one, send the file again"
            )
            .into(),
        }
    }
}

impl From<FetchError> for InputError {
    fn from(error: FetchError) -> Self {
        (&error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_cache_does_not_make_an_input_missing() {
        let kind_of = |errno| {
            let error = StoreError::from(io::Error::from_raw_os_error(errno));
            InputError::from(error).kind
        };
        for errno in [libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::EACCES] {
            assert_eq!(kind_of(errno), Disturbance::Temporary);
        }
    }
}
