//! How a run ended, and what it used.
//!
//! This is the only module of the crate that the worker's core imports, so it holds plain data
//! only.

use std::time::Duration;

/// How long the result of a run is held back, because its worker may be about to receive SIGTERM.
/// Slurm and Kubernetes signal all processes at once, so a program can end just before its worker
/// notices.
pub const RESULT_HOLD: Duration = Duration::from_millis(250);

/// Maximum number of runs that wait in a slot's range.
pub const RANGE_LENGTH_MAX: usize = 128;

/// Standard output and error up to this size are kept in memory, in bytes.
pub const SHORT_STREAM_SIZE_MAX: u64 = 16 * 1024;

/// As in a shell, the exit code of a program that exists, but could not be started.
pub const EXIT_CODE_NOT_STARTABLE: u8 = 126;

/// How a run's program ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Oneof, bilrost::Message)]
pub enum RunEnd {
    #[bilrost(tag(1), encoding(varint))]
    Code(u8),
    #[bilrost(tag(2), encoding(varint))]
    Signal(u8),
    /// The kernel killed one of the run's processes because memory ran out.
    // A record needs one variant without a number.
    #[bilrost(empty)]
    OutOfMemory,
    /// The program was killed because its standard output and error exceeded their limit, or could
    /// not be stored.
    #[bilrost(tag(4), message)]
    OutputTooLarge,
    /// The program could not be started: 127 = not found, 126 = not executable.
    #[bilrost(tag(5), encoding(varint))]
    NotStarted { exit_code: u8 },
}

impl RunEnd {
    /// The end of a program that exists, but could not be started.
    pub const NOT_STARTABLE: Self = Self::NotStarted {
        exit_code: EXIT_CODE_NOT_STARTABLE,
    };
}

/// What a run has left in `/zg`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Enumeration)]
pub enum SlotContents {
    /// Files that may be outputs.
    #[default]
    Outputs = 0,
    /// Only files that are outputs if `--output` names them, such as those in `/tmp`.
    Scratch = 1,
    /// Nothing, so the slot needs no cleaning.
    Nothing = 2,
}

/// Resources that a run used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Usage {
    #[bilrost(1)]
    pub duration_us: u64,
    /// User and system time of the whole process tree.
    #[bilrost(2)]
    pub cpu_us: u64,
    #[bilrost(3)]
    pub max_rss_kib: u64,
}

/// The exit code of a program that does not exist, as in a shell.
pub const EXIT_CODE_NOT_FOUND: u8 = 127;
