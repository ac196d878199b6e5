//! The reply to a command.
//!
//! Replies are part of the ledger's hash, except for the messages of rejections: these may be
//! reworded.

use std::borrow::Cow;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::packed::pack;

/// Maximum size of a rejection's message in bytes. Messages may quote the command, and are kept
/// with the account's last replies.
const MESSAGE_MAX: usize = 256;

/// A result whose error type defaults to `Rejection`.
pub(crate) type Result<T, E = Rejection> = std::result::Result<T, E>;

/// Why a command was rejected. Only the code is a stable interface.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Rejection {
    pub code: Cow<'static, str>,
    pub message: String,
}

impl Rejection {
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_MAX));
        Self {
            code: Cow::Borrowed(code),
            message,
        }
    }
}

/// Returns early with a rejection that has this code and message.
macro_rules! reject {
    ($code:literal, $($message:tt)+) => {
        return Err($crate::Rejection::new($code, format!($($message)+)))
    };
}
pub(crate) use reject;

/// Rejects unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($rejection:tt)+) => {
        if !$condition {
            $crate::reply::reject!($($rejection)+);
        }
    };
}
pub(crate) use ensure;

/// Unwraps an option, or rejects if it is `None`.
macro_rules! require {
    ($option:expr, $($rejection:tt)+) => {
        match $option {
            Some(value) => value,
            None => $crate::reply::reject!($($rejection)+),
        }
    };
}
pub(crate) use require;

/// The reply to a command that was applied, or refused before it entered the log.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Reply {
    /// True if the command had already been answered, and this reply repeats the original one.
    pub is_replayed: bool,
    pub height: u64,
    /// Seconds since 1970.
    pub epoch: u64,
    /// Number of the last event.
    pub seq: u64,
    /// The packed return values of the action.
    pub outcome: Result<Vec<u8>, Rejection>,
}

/// The fields of an encoded reply: `is_rejected`, `is_replayed`, height, epoch, seq, code, message
/// and result.
type PackedReply = (bool, bool, u64, u64, u64, String, String, Vec<u8>);

impl Reply {
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with(
            self.outcome
                .as_ref()
                .err()
                .map_or("", |rejection| &rejection.message),
        )
    }

    /// The encoding that goes into the ledger's hash.
    pub(crate) fn encode_without_message(&self) -> Vec<u8> {
        self.encode_with("")
    }

    fn encode_with(&self, message: &str) -> Vec<u8> {
        let (code, result) = match &self.outcome {
            Ok(result) => ("", result.as_slice()),
            Err(rejection) => (rejection.code.as_ref(), &[][..]),
        };
        let Self {
            is_replayed,
            height,
            epoch,
            seq,
            ref outcome,
        } = *self;
        pack(&(
            outcome.is_err(),
            is_replayed,
            height,
            epoch,
            seq,
            code,
            message,
            result,
        ))
    }

    /// Returns `None` if the bytes are not exactly one reply.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (is_rejected, is_replayed, height, epoch, seq, code, message, result): PackedReply =
            borsh::from_slice(bytes).ok()?;
        let outcome = if is_rejected {
            Err(Rejection {
                code: code.into(),
                message,
            })
        } else {
            Ok(result)
        };
        Some(Self {
            is_replayed,
            height,
            epoch,
            seq,
            outcome,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_covers_the_code_of_a_rejection_but_not_its_message() {
        let hashed = |code, message| {
            let outcome = Err(Rejection::new(code, message));
            Reply {
                is_replayed: false,
                height: 1,
                epoch: 2,
                seq: 3,
                outcome,
            }
            .encode_without_message()
        };
        assert_eq!(
            hashed("overdrawn", "too little"),
            hashed("overdrawn", "the balance is too low")
        );
        assert_ne!(
            hashed("overdrawn", "too little"),
            hashed("not_authorized", "too little")
        );
    }
}
