//! The messages of a connection to an agent. A connection carries one request.

use std::collections::BTreeMap;

use wire::{Instant, choice_record};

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
    /// The rank of the member that sent the command.
    #[bilrost(8)]
    pub caller: u32,
}

/// A member has created, changed or removed a file or a directory.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub(crate) struct Change {
    /// See `stale.rs`.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub name: Vec<u8>,
    #[bilrost(2)]
    pub rank: u32,
    #[bilrost(3)]
    pub state: EntryState,
}

/// All of a member's changes to an entry so far. Times use the gang's clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub(crate) struct EntryState {
    /// A lower bound on the time of the entry's first change.
    #[bilrost(1)]
    pub changed_at: Instant,
    /// Like `changed_at`, ignoring removals.
    #[bilrost(2)]
    pub written_at: Option<Instant>,
    /// Set if the entry was removed. It has not existed since this time.
    #[bilrost(3)]
    pub removed_at: Option<Instant>,
    /// True if it was written without a rename or a removal, so that open descriptors show the
    /// change.
    #[bilrost(4)]
    pub is_in_place: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub(crate) struct Changes {
    #[bilrost(1)]
    pub sender: u32,
    /// By the gang's clock.
    #[bilrost(2)]
    pub sent_at: Instant,
    /// The position of `changes` in the sender's log.
    #[bilrost(3)]
    pub first: u64,
    #[bilrost(4)]
    pub changes: Vec<Change>,
    /// Number of the receiver's changes that the sender has.
    #[bilrost(5)]
    pub received: u64,
    /// Only in a request.
    #[bilrost(6)]
    pub judgement: Judgement,
    /// Only in a reply.
    #[bilrost(7)]
    pub complaint: Option<Complaint>,
}

/// The most serious change that a member has missed.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub(crate) struct Complaint {
    #[bilrost(1)]
    pub text: String,
    /// False for a warning.
    #[bilrost(2)]
    pub is_failure: bool,
}

/// Whether the receiver compares the changes with what it has read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Enumeration)]
pub(crate) enum Judgement {
    None = 0,
    Interim = 1,
    /// The job's command has succeeded.
    Last = 2,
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

    /// A request, and its reply.
    #[bilrost(11)]
    Changes(Changes),
}

choice_record!(Message, 1 - 11);
