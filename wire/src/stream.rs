//! Streams between a client and a running chunk: what they are for, and the records on them.
//!
//! See `doc/internals/decisions/0035-streams.md`.

use crate::{ClientKey, Duration, NodeId, OutputStream, choice_record};

/// Number of bytes that a receiver buffers for one stream, and that a sender keeps until they are
/// acknowledged, until the window has grown.
pub const WINDOW_SIZE: usize = 2 << 20;
/// Maximum number of a stream's bytes in one packet.
pub const PACKET_SIZE_MAX: usize = 512 << 10;
/// The same without `StreamPacket::accepts_large`.
pub const SMALL_PACKET_SIZE_MAX: usize = 64 << 10;
/// Maximum amount of input that a worker offers to a program that has not read any yet: the
/// capacity of the smallest pipe.
pub const OFFER_SIZE_MAX: usize = 4_096;
/// A stream of output ends if its other end is silent for this long. Nothing is lost, because the
/// next one continues at the same offsets. Other streams last until their worker ends them.
pub const OUTPUT_SILENCE_MAX: Duration = Duration::from_secs(30);

/// What a stream is connected to on the worker.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum StreamPurpose {
    /// The output of the chunk's program, from the offsets in `ToChunk::Follow` on.
    #[bilrost(tag(1), message)]
    Output,
    /// The standard input of the chunk's program. See `ClientStdin`.
    #[bilrost(tag(2), message)]
    Stdin,
    /// A new command in the sandbox of the chunk's program.
    #[bilrost(3)]
    Session(SessionCommand),
    /// A new connection to a TCP port on which a process of the chunk listens.
    #[bilrost(4)]
    Port(u16),
    /// The client's file server. See `JobInputs::has_live_files`.
    #[bilrost(tag(5), message)]
    Files,
}

choice_record!(StreamPurpose, 1 - 5);

/// The storage node that relays a stream.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RelayAddress {
    #[bilrost(1)]
    pub node: NodeId,
    /// The relay's control socket, which is always encrypted.
    #[bilrost(2)]
    pub endpoint: String,
    #[bilrost(3)]
    pub key: ClientKey,
}

/// The body of the leader's `open_stream` to a worker.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct StreamOrder {
    /// A `StreamPurpose`.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub purpose: Vec<u8>,
    #[bilrost(2)]
    pub relay: RelayAddress,
}

/// The command of a session.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct SessionCommand {
    /// Type of the client's terminal, as in the environment variable `TERM`.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub terminal_type: Vec<u8>,
    /// The program and its arguments.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub words: Vec<Vec<u8>>,
    /// The size of the command's terminal; `None` if the command gets pipes instead.
    #[bilrost(3)]
    pub terminal: Option<TerminalSize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub struct TerminalSize {
    #[bilrost(1)]
    pub rows: u16,
    #[bilrost(2)]
    pub columns: u16,
}

/// How the standard input of a job's programs depends on the client that submits it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Oneof, bilrost::Message)]
pub enum ClientStdin {
    /// Standard input does not depend on the client.
    #[bilrost(empty)]
    Unused,
    /// The client has input that it cannot stream. A run that reads its input fails.
    #[bilrost(tag(1), message)]
    Withheld,
    /// A pipe, to which the worker writes the client's `ToChunk` records.
    #[bilrost(tag(2), message)]
    Pipe,
    /// Like `Pipe`, but with a terminal of this size, which also serves as standard output and
    /// error.
    #[bilrost(3)]
    Terminal(TerminalSize),
    /// A Unix socket that carries the bytes of the stream in both directions, for an executor. No
    /// files are kept as results.
    #[bilrost(tag(4), message)]
    Socket,
}

#[expect(clippy::derivable_impls, reason = "bilrost reads the attributes")]
impl Default for ClientStdin {
    fn default() -> Self {
        Self::Unused
    }
}

impl ClientStdin {
    /// Returns true if a client opens a stream to each run.
    pub fn is_streamed(self) -> bool {
        !matches!(self, Self::Unused | Self::Withheld)
    }

    /// Returns the setting for a rerun of the job, to which no client attaches.
    pub fn detached(self) -> Self {
        match self {
            Self::Unused => Self::Unused,
            Self::Withheld | Self::Pipe | Self::Terminal(_) | Self::Socket => Self::Withheld,
        }
    }
}

/// A record from the client to the worker.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum ToChunk {
    /// Input. To a program's pipe, the client sends at most `OFFER_SIZE_MAX` bytes before it gets
    /// `FromChunk::HasRead`.
    #[bilrost(tag(1), encoding(plainbytes))]
    Input(Vec<u8>),
    /// The input has ended. A stream that ends without this record has lost its client.
    #[bilrost(tag(2), message)]
    End,
    #[bilrost(3)]
    Resize(TerminalSize),
    /// The client cannot provide the input, for this reason. The run fails.
    #[bilrost(4)]
    Refuse(String),
    /// Requests standard output and error from these offsets on. A stream whose offset is `None` is
    /// not sent.
    #[bilrost(tag(5), message)]
    Follow {
        output: Option<u64>,
        error: Option<u64>,
        /// True if the client has printed a part of a line of standard error.
        is_error_first: bool,
    },
}

choice_record!(ToChunk, 1 - 5);

/// A record from the worker to the client.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum FromChunk {
    #[bilrost(tag(1), message)]
    Output {
        stream: OutputStream,
        #[bilrost(encoding(plainbytes))]
        bytes: Vec<u8>,
    },
    /// The program has read from its standard input.
    #[bilrost(tag(2), message)]
    HasRead,
    /// The command of a session has ended with this exit code, and all its output was sent.
    #[bilrost(tag(3), encoding(varint))]
    Exited(u8),
}

choice_record!(FromChunk, 1 - 3);
