//! The error with which each part of the state refuses an inconsistent snapshot.

use wire::DecodeError;

/// Fails with `what` unless a snapshot is consistent in some respect.
pub(super) fn require(is_consistent: bool, what: &'static str) -> Result<(), DecodeError> {
    if is_consistent {
        Ok(())
    } else {
        Err(DecodeError::Body { what })
    }
}
