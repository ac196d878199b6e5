//! The messages of a connection to an agent. A connection carries one request.

use std::collections::BTreeMap;

use wire::choice_record;

/// Environment variables, by name.
pub(crate) type Variables = BTreeMap<Vec<u8>, Vec<u8>>;

/// Maximum number of bytes of a stream in one message.
pub(crate) const PIECE_SIZE_MAX: usize = 60 * 1024;

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub(crate) struct RemoteCommand {
    /// The program and its arguments. `None` runs the job's command with the member's own stdin.
    #[bilrost(tag(1), encoding(packed<plainbytes>))]
    pub words: Option<Vec<Vec<u8>>>,
    /// The command's working directory: absolute, or relative to the member's working directory.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub directory: Vec<u8>,
    /// Changes to the member's own environment variables.
    #[bilrost(tag(3), encoding(map<plainbytes, plainbytes>))]
    pub set: Variables,
    #[bilrost(tag(4), encoding(plainbytes))]
    pub unset: Vec<Vec<u8>>,
    /// True for one of several tasks that share an output stream. A task's lines are not split, and
    /// it ends when its main process exits. Any other command must also close its output, as with
    /// ssh.
    #[bilrost(5)]
    pub is_task: bool,
    /// `None` keeps the member's umask.
    #[bilrost(6)]
    pub umask: Option<u32>,
    /// The soft limit on the stack size, in bytes. Many scripts for Fortran programs raise it.
    #[bilrost(7)]
    pub stack_size: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub(crate) enum Message {
    /// Requests the member's environment variables. The reply is `Variables`.
    #[bilrost(tag(1), message)]
    Describe,
    #[bilrost(tag(2), encoding(map<plainbytes, plainbytes>))]
    Variables(Variables),
    #[bilrost(3)]
    Run(RemoteCommand),
    /// A piece of standard input. An empty piece marks the end of the input.
    #[bilrost(tag(4), encoding(plainbytes))]
    Input(Vec<u8>),
    #[bilrost(tag(5), message)]
    Taken,
    #[bilrost(6)]
    Signal(i32),
    #[bilrost(tag(7), encoding(plainbytes))]
    Output(Vec<u8>),
    #[bilrost(tag(8), encoding(plainbytes))]
    Error(Vec<u8>),
    /// The status that `waitpid` has returned.
    #[bilrost(9)]
    Exited(i32),
    /// Like `Input`, but `Taken` follows only when the command has read it.
    #[bilrost(tag(10), encoding(plainbytes))]
    Peeked(Vec<u8>),

    /// Opens a session with the file server, or carries a part of its stream.
    #[bilrost(tag(11), encoding(plainbytes))]
    Files(Vec<u8>),
}

choice_record!(Message, 1 - 11);
