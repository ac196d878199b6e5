//! The error of all decoding.

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// An error in a received frame. Its text is sent back to the peer in an `error`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("a frame of {length} bytes is shorter than the 25-byte header")]
    Short { length: usize },
    #[error(
        "zg {VERSION} does not know message type {number}: upgrade the older of the two programs"
    )]
    UnknownType { number: u8 },
    #[error("the role {role} does not accept {kind}")]
    NotTaken {
        kind: &'static str,
        role: &'static str,
    },
    #[error("header_length {header_length} of {kind} is below the minimum of {min}")]
    HeaderShort {
        kind: &'static str,
        header_length: u64,
        min: usize,
    },
    #[error("header_length {header_length} of {kind} exceeds the frame of {length} bytes")]
    HeaderBeyondFrame {
        kind: &'static str,
        header_length: u64,
        length: usize,
    },
    #[error(
        "it has a field that zg {VERSION} does not know: upgrade the older of the two programs"
    )]
    UnknownField,
    #[error("malformed body: {what}")]
    Body { what: &'static str },
}
