//! The body of `session_request`. A session is a command that a user runs beside the program of a
//! chunk.

use crate::OutputStream;

/// Input for a session, and the request for its output.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct SessionStep {
    /// Starts the session, unless it has started. Without it, an unknown session is reported as not
    /// found.
    #[bilrost(1)]
    pub start: Option<SessionCommand>,
    /// `None` = the client has no terminal.
    #[bilrost(2)]
    pub terminal: Option<TerminalSize>,
    #[bilrost(tag(3), encoding(plainbytes))]
    pub input: Vec<u8>,
    /// Offset in the command's input stream at which `input` starts.
    #[bilrost(4)]
    pub input_offset: u64,
    /// True if nothing follows `input`.
    #[bilrost(5)]
    pub is_input_complete: bool,
    /// The stream to read. A terminal has only one.
    #[bilrost(6)]
    pub stream: OutputStream,
    /// The worker discards the output before this offset.
    #[bilrost(7)]
    pub offset: u64,
    /// Maximum number of bytes to return. The worker returns at most 64 KiB.
    #[bilrost(8)]
    pub length: u32,
    /// Ends the command.
    #[bilrost(9)]
    pub is_last: bool,
}

/// The command of a session.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct SessionCommand {
    /// Type of the client's terminal, as in the variable `TERM`.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub terminal: Vec<u8>,
    /// The program and its arguments.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub words: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct TerminalSize {
    #[bilrost(1)]
    pub rows: u16,
    #[bilrost(2)]
    pub columns: u16,
}
