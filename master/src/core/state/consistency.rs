//! The error with which each part of the state refuses an inconsistent snapshot.

use wire::DecodeError;

/// Fails with the message `what` unless `is_consistent` is true.
pub(super) fn require(is_consistent: bool, what: &'static str) -> Result<(), DecodeError> {
    if is_consistent {
        Ok(())
    } else {
        Err(DecodeError::Body { what })
    }
}
