//! The description of one run: its program, streams, files, user and limits.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use wire::bytes_text;
use wire::stream::TerminalSize;

use super::credentials::Credentials;
use super::files::RunFiles;
use super::os_text::OsText;
use super::outputs::WorkspaceAreas;
use super::pack::PackOrder;

/// The command to start a program. Paths are paths on the machine, unless a field says that the
/// program sees them.
#[derive(Clone, Debug, PartialEq, Eq, Default, bilrost::Message)]
pub struct StartProgram {
    /// Number of the run. A link reuses it only after the run was reported as failed.
    #[bilrost(1)]
    pub run: u64,
    /// A path that the program sees, or a name to look up in the `PATH` of `variables`, as a shell
    /// does.
    #[bilrost(tag(2), encoding(OsText))]
    pub program: PathBuf,
    /// The complete `argv`, including `argv[0]`.
    #[bilrost(tag(3), encoding(unpacked<OsText>))]
    pub arguments: Vec<OsString>,
    /// The complete environment, with each environment variable as `NAME=value`.
    #[bilrost(tag(4), encoding(unpacked<OsText>))]
    pub variables: Vec<OsString>,
    /// The working directory that the program sees; must exist.
    #[bilrost(tag(5), encoding(OsText))]
    pub directory: PathBuf,
    /// The umask for the program and for creating the files of its streams. `None` keeps the slot
    /// process's umask.
    #[bilrost(6)]
    pub umask: Option<u32>,
    /// The user of the run; `None` = the user of the slot process.
    #[bilrost(7)]
    pub user: Option<Credentials>,
    #[bilrost(oneof(8, 9))]
    pub launcher: Launcher,
    #[bilrost(10)]
    pub streams: StandardStreams,
    #[bilrost(11)]
    pub files: RunFiles,
    #[bilrost(12)]
    pub live: Option<LiveOrder>,
    #[bilrost(13)]
    pub limits: Limits,
    /// True if checkpoints of the run will be saved.
    #[bilrost(14)]
    pub has_checkpoints: bool,
    #[bilrost(15)]
    pub checkpoint: Option<Checkpoint>,
    /// Incremented whenever the worker changes the slot's directory.
    #[bilrost(16)]
    pub changes: u64,
    /// When the run's lease expires, in microseconds of `CLOCK_BOOTTIME`. After that, the run is
    /// frozen or is not started.
    #[bilrost(17)]
    pub lease_end: Option<u64>,
    /// If set, and the program succeeds with small outputs, the slot collects them without a
    /// further command.
    #[bilrost(18)]
    pub pack_on_success: Option<PackOrder>,
}

/// A further run of the same job in a range. It has only what differs between the chunks.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct NextRun {
    /// Only the fields that `following` takes are set.
    #[bilrost(1)]
    pub start: StartProgram,
    /// See `Outputs::patterns`.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub patterns: Vec<Vec<u8>>,
}

impl NextRun {
    /// Completes this run's command from that of the run before it.
    pub(crate) fn following(self, mut previous: StartProgram) -> StartProgram {
        let own = self.start;
        if let Some(order) = &mut previous.pack_on_success {
            order.number = own.run;
            order.outputs.patterns = self.patterns;
        }

        StartProgram {
            run: own.run,
            program: own.program,
            arguments: own.arguments,
            variables: own.variables,
            directory: own.directory,
            streams: own.streams,
            lease_end: own.lease_end,
            ..previous
        }
    }
}

/// The checkpoint that a program starts in.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Checkpoint {
    /// It has the `pack`, and the `stdout` and `stderr` that the run continues.
    #[bilrost(tag(1), encoding(OsText))]
    pub directory: PathBuf,
    /// See `Outputs::workspace`.
    #[bilrost(2)]
    pub workspace: Option<WorkspaceAreas>,
}

impl StartProgram {
    pub fn has_terminal(&self) -> bool {
        matches!(self.streams.connected, Connected::Terminal(_))
    }

    /// True if `program` is a container runtime. It runs as the user of the slot process, and
    /// starts the run's program as `user`. It gets only pipes for standard output and error.
    pub(crate) fn is_runtime(&self) -> bool {
        self.launcher != Launcher::Direct
    }

    /// The user that `program` runs as; `None` = the user of the slot process.
    pub(crate) fn program_user(&self) -> Option<&Credentials> {
        self.user.as_ref().filter(|_| !self.is_runtime())
    }

    /// Checks the strings that come from the job.
    pub fn check(&self) -> Result<(), NulByte> {
        let streams = &self.streams;
        let files = [&streams.stdin, &streams.stdout_file, &streams.stderr_file];
        let paths = files.into_iter().flatten().chain([&self.program]);

        let mut words = self.arguments.iter().chain(&self.variables);
        words.try_for_each(NulByte::check)?;
        paths.chain([&self.directory]).try_for_each(NulByte::check)
    }
}

/// A string contains a NUL byte, and so cannot be passed to the kernel.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{}' contains a NUL byte", bytes_text(.0))]
pub struct NulByte(Vec<u8>);

impl NulByte {
    pub fn check(text: impl AsRef<OsStr>) -> Result<(), Self> {
        let bytes = text.as_ref().as_encoded_bytes();
        if bytes.contains(&0) {
            return Err(Self(bytes.to_vec()));
        }
        Ok(())
    }
}

/// What starts the program of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Oneof)]
pub enum Launcher {
    /// The slot process itself.
    #[default]
    Direct,
    /// A container runtime. It starts in this directory, which contains `lower`, `points`, `upper`,
    /// `work` and `root`, with an overlay mounted at `root`. `lower` and `points` are the read-only
    /// layers, and changes go to `upper`.
    #[bilrost(tag(8), encoding(OsText))]
    Runtime(PathBuf),
    /// A Docker Engine, so the run's program is no descendant of the slot process.
    #[bilrost(tag(9), message)]
    Engine {
        /// The `argv` of a command that removes the container. It runs after all processes of the
        /// run have ended, for whatever reason, and before the end is reported.
        #[bilrost(encoding(unpacked<OsText>))]
        sweeper: Vec<OsString>,
    },
}

/// The default reads `/dev/null`, and has no spool files.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct StandardStreams {
    /// The file for standard input: a path in `stdin_inputs`, or else a path of the machine that is
    /// opened as the run's user.
    #[bilrost(tag(1), encoding(OsText))]
    pub stdin: Option<PathBuf>,
    /// The input directory that contains `stdin`. Symlinks below it are not followed.
    #[bilrost(tag(2), encoding(OsText))]
    pub stdin_inputs: Option<PathBuf>,
    /// The spool file for standard output.
    #[bilrost(tag(3), encoding(OsText))]
    pub stdout: PathBuf,
    /// The spool file for standard error.
    #[bilrost(tag(4), encoding(OsText))]
    pub stderr: PathBuf,
    /// A file that the program itself appends its standard output to, instead of the spool file.
    #[bilrost(tag(5), encoding(OsText))]
    pub stdout_file: Option<PathBuf>,
    /// Like `stdout_file`, for standard error.
    #[bilrost(tag(6), encoding(OsText))]
    pub stderr_file: Option<PathBuf>,
    /// Truncate `stdout_file` and `stderr_file` first.
    #[bilrost(7)]
    pub truncates: bool,
    #[bilrost(8)]
    pub connected: Connected,
}

/// The standard streams of a program that are connected to the worker. The worker receives their
/// other ends with the `Opened` report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, bilrost::Oneof, bilrost::Message)]
pub enum Connected {
    #[default]
    #[bilrost(empty)]
    Nothing,
    /// Standard input is a pipe. For a session, standard output and error are pipes too.
    #[bilrost(tag(1), message)]
    Pipes,
    /// Standard input, output and error are a terminal of the given size.
    #[bilrost(2)]
    Terminal(TerminalSize),
    /// Standard input is a Unix socket. In a container, so is standard output, because a Docker
    /// Engine copies each stream in one direction.
    #[bilrost(tag(3), message)]
    Socket,
}

/// The resources that a run may use.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Limits {
    /// Memory limit for all processes of the run together, in bytes. Runs without one share the
    /// memory that no run has reserved.
    #[bilrost(1)]
    pub memory: Option<u64>,
    /// The memory limit that the program can read, in bytes: `memory`, or else all memory that the
    /// worker offers.
    #[bilrost(2)]
    pub shown_memory: u64,
    /// The program's soft stack limit in bytes, which is capped by the slot process's hard limit.
    /// `None` keeps the slot process's soft limit.
    #[bilrost(3)]
    pub stack: Option<u64>,
    /// Limit on the program's CPU time, in thousandths of a CPU. Enforced by the slot's cgroup.
    #[bilrost(4)]
    pub cpus_milli: u32,
    /// Numbers of the CPUs that the program may use; empty = all.
    #[bilrost(tag(5), encoding(packed))]
    pub cpus: Vec<u32>,
    /// Limit for standard output and error together, in bytes.
    #[bilrost(6)]
    pub output_size_max: u64,
    /// Device files that the program must not open: the GPUs of other runs.
    #[bilrost(tag(7), encoding(unpacked<OsText>))]
    pub denied_devices: Vec<PathBuf>,
}

/// The command to mount live files for a run. See `process/live.rs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct LiveOrder {
    /// The `argv` with which the worker's executable serves the mount.
    #[bilrost(tag(1), encoding(unpacked<OsText>))]
    pub helper: Vec<OsString>,
    /// The helper's complete environment.
    #[bilrost(tag(2), encoding(unpacked<OsText>))]
    pub variables: Vec<OsString>,
    /// What to mount, with parents before their children.
    #[bilrost(3)]
    pub points: Vec<LivePoint>,
    /// True if the helper reaches its file server through the worker. The worker then receives the
    /// other end of that socket, as the last descriptor of the `Opened` report.
    #[bilrost(4)]
    pub has_stream: bool,
}

/// A path of the sandbox at which a run with live files gets a mount.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct LivePoint {
    #[bilrost(tag(1), encoding(OsText))]
    pub at: PathBuf,
    /// A directory of the live mount. `None` keeps what the sandbox had at this path before.
    #[bilrost(tag(2), encoding(OsText))]
    pub source: Option<PathBuf>,
    #[bilrost(3)]
    pub is_read_only: bool,
}
