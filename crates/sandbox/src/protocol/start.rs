//! The description of one run: its program, streams, mounts, user and limits.

use std::ffi::CString;

use wire::stream::TerminalSize;

use super::c_string::CText;
use super::credentials::Credentials;
use super::pack::WorkspaceAreas;
use super::relocation::Relocation;

/// The command to start a program. Paths are paths on the machine, unless a field says that the
/// program sees them.
#[derive(Clone, Debug, PartialEq, Eq, Default, bilrost::Message)]
pub struct StartProgram {
    /// Number of the run. A link reuses it only after the run was reported as failed.
    #[bilrost(1)]
    pub run: u64,
    /// A path that the program sees, or a name to look up in the `PATH` of `variables`, as a shell
    /// does.
    #[bilrost(tag(2), encoding(CText))]
    pub program: CString,
    /// The complete `argv`, including `argv[0]`.
    #[bilrost(tag(3), encoding(unpacked<CText>))]
    pub arguments: Vec<CString>,
    /// The complete environment, with each environment variable as `NAME=value`.
    #[bilrost(tag(4), encoding(unpacked<CText>))]
    pub variables: Vec<CString>,
    /// The working directory that the program sees; must exist.
    #[bilrost(tag(5), encoding(CText))]
    pub directory: CString,
    /// The path of standard input in `stdin_files`. If `stdin_files` is unset, the program reads
    /// `/dev/null`.
    #[bilrost(tag(6), encoding(CText))]
    pub stdin: CString,
    /// The spool file for standard output.
    #[bilrost(tag(7), encoding(CText))]
    pub stdout: CString,
    /// The spool file for standard error.
    #[bilrost(tag(8), encoding(CText))]
    pub stderr: CString,
    /// A file that the program itself appends its standard output to, instead of the spool file.
    #[bilrost(tag(9), encoding(CText))]
    pub stdout_file: Option<CString>,
    /// Like `stdout_file`, for standard error.
    #[bilrost(tag(10), encoding(CText))]
    pub stderr_file: Option<CString>,
    /// A directory whose subdirectory `work` has the inputs for the program's working directory.
    #[bilrost(tag(11), encoding(CText))]
    pub inputs: Option<CString>,
    /// A directory that the program sees as `/zg/bin`.
    #[bilrost(tag(12), encoding(CText))]
    pub program_directory: Option<CString>,
    /// The checkpoint that the program starts in.
    #[bilrost(13)]
    pub restore: Option<RestoreOrder>,
    /// Show the machine's `/tmp` instead of a private one.
    #[bilrost(14)]
    pub host_tmp: bool,
    /// The user of the run; `None` = the user of the slot process.
    #[bilrost(15)]
    pub user: Option<Credentials>,
    /// True if `program` is a container runtime. It runs as the user of the slot process, and
    /// starts the run's program as `user`. It gets only pipes for standard output and error.
    #[bilrost(16)]
    pub is_runtime: bool,
    /// Incremented whenever the worker changes the slot's directory.
    #[bilrost(17)]
    pub changes: u64,
    /// For a run in a container, a directory that contains `lower`, `points`, `upper`, `work` and
    /// `root`. The program (the container runtime) starts in this directory, with an overlay
    /// mounted at `root`. `lower` and `points` are the read-only layers, and changes go to `upper`.
    #[bilrost(tag(18), encoding(CText))]
    pub container: Option<CString>,
    /// The `argv` of a command that removes the run's leftovers outside this slot, or empty. It
    /// runs after all processes of the run have ended, for whatever reason, and before the end is
    /// reported.
    #[bilrost(tag(19), encoding(unpacked<CText>))]
    pub sweeper: Vec<CString>,
    /// Memory limit for all processes of the run together, in bytes.
    #[bilrost(20)]
    pub memory: Option<u64>,
    /// Limit for standard output and error together, in bytes.
    #[bilrost(21)]
    pub output_size_max: u64,
    /// Numbers of the CPUs that the program may use; empty = all.
    #[bilrost(tag(22), encoding(packed))]
    pub cpus: Vec<u32>,
    /// Limit on the program's CPU time, in thousandths of a CPU. Enforced by the slot's cgroup.
    #[bilrost(23)]
    pub cpus_milli: u32,
    /// The input directory that contains `stdin`. Symlinks below it are not followed.
    #[bilrost(tag(24), encoding(CText))]
    pub stdin_files: Option<CString>,
    /// Further directories to show in the sandbox, in this order.
    #[bilrost(25)]
    pub shown: Vec<ShownDirectory>,
    /// Device files that the program must not open: the GPUs of other runs.
    #[bilrost(tag(26), encoding(unpacked<CText>))]
    pub denied_devices: Vec<CString>,
    /// A file that is opened as the run's user, instead of `stdin`.
    #[bilrost(tag(27), encoding(CText))]
    pub stdin_file: Option<CString>,
    /// Truncate `stdout_file` and `stderr_file` first.
    #[bilrost(28)]
    pub truncates: bool,
    /// The umask for the program and for creating `stdout_file` and `stderr_file`. `None` keeps the
    /// slot process's umask.
    #[bilrost(29)]
    pub umask: Option<u32>,
    /// When the run's lease expires, in microseconds of `CLOCK_BOOTTIME`. After that, the run is
    /// frozen or is not started.
    #[bilrost(30)]
    pub lease_end: Option<u64>,
    /// Copy `inputs` into the slot's working directory, instead of mounting an overlay.
    #[bilrost(31)]
    pub copy: Option<CopyOrder>,
    /// Without a sandbox: the directory of the machine at which the overlay is mounted.
    #[bilrost(tag(32), encoding(CText))]
    pub machine_overlay: Option<CString>,
    /// The directory below `inputs` that the program sees as `/zg/in`; `None` = `work`.
    #[bilrost(tag(33), encoding(CText))]
    pub work_inputs: Option<CString>,
    /// Directories that together have the same content as `inputs`, but are faster to read. If
    /// there are any, they are the lower layers of the overlay, the topmost first.
    #[bilrost(tag(36), encoding(unpacked<CText>))]
    pub layers: Vec<CString>,
    /// The home directory in the `/etc/passwd` entry of a user who exists only in the cluster.
    #[bilrost(tag(34), encoding(CText))]
    pub home: Option<CString>,
    #[bilrost(37)]
    pub connected: Connected,
    /// The memory limit that the program can read, in bytes: `memory`, or else all memory that the
    /// worker offers.
    #[bilrost(38)]
    pub shown_memory: u64,
    /// Addresses and their host names, which override the machine's entries in the sandbox's
    /// `/etc/hosts`.
    #[bilrost(39)]
    pub hosts: Vec<(String, String)>,
    /// True if checkpoints of the run will be saved.
    #[bilrost(40)]
    pub has_checkpoints: bool,
    /// The program's soft stack limit in bytes, which is capped by the slot process's hard limit.
    /// `None` keeps the slot process's soft limit.
    #[bilrost(41)]
    pub stack_limit: Option<u64>,
    #[bilrost(42)]
    pub live: Option<LiveOrder>,
}

impl StartProgram {
    pub fn has_terminal(&self) -> bool {
        matches!(self.connected, Connected::Terminal(_))
    }

    /// The user that `program` runs as; `None` = the user of the slot process.
    pub(crate) fn program_user(&self) -> Option<&Credentials> {
        self.user.as_ref().filter(|_| !self.is_runtime)
    }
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

/// A directory or file that programs see at an absolute path.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ShownDirectory {
    /// The input directory that contains `source`, which is then read-only. Symlinks below it are
    /// not followed. If `None`, `source` is a real path in the sandbox, or with `in_place` any
    /// host path.
    #[bilrost(tag(1), encoding(CText))]
    pub files: Option<CString>,
    #[bilrost(tag(2), encoding(CText))]
    pub source: CString,
    #[bilrost(tag(3), encoding(CText))]
    pub at: CString,
    #[bilrost(4)]
    pub in_place: Option<InPlace>,
}

/// The settings for a directory that comes from the machine's own file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct InPlace {
    /// True if the directory is skipped unless the run's user can open it.
    #[bilrost(1)]
    pub is_optional: bool,
    /// The files and directories to cover if they exist, relative to the directory.
    #[bilrost(tag(2), encoding(unpacked<CText>))]
    pub masked: Vec<CString>,
    /// True for an input of a cached run, which may be a file too. It is read-only, and is skipped
    /// if it cannot be opened without following a symlink, because the run sees the same path
    /// through its overlay.
    #[bilrost(3)]
    pub is_input: bool,
}

/// The command to copy the inputs of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct CopyOrder {
    /// The paths at which this run's inputs differ from the previous run's. They are relative to
    /// the working directory, or absolute for the rest of the workspace.
    #[bilrost(tag(1), encoding(unpacked<CText>))]
    pub renewed: Vec<CString>,
    #[bilrost(2)]
    pub relocation: Option<Relocation>,
}

/// The command to put the files of a checkpoint back into the slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct RestoreOrder {
    /// The checkpoint, as a pack on the machine.
    #[bilrost(tag(1), encoding(CText))]
    pub pack: CString,
    /// See `PackOrder::workspace`.
    #[bilrost(2)]
    pub workspace: Option<WorkspaceAreas>,
    /// The files with the standard output and error of the checkpoint, which the run continues.
    #[bilrost(tag(3), encoding(CText))]
    pub stdout: CString,
    #[bilrost(tag(4), encoding(CText))]
    pub stderr: CString,
}

/// The command to mount live files for a run. See `process/live.rs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct LiveOrder {
    /// The `argv` with which the worker's executable serves the mount.
    #[bilrost(tag(1), encoding(unpacked<CText>))]
    pub helper: Vec<CString>,
    /// The helper's complete environment.
    #[bilrost(tag(2), encoding(unpacked<CText>))]
    pub variables: Vec<CString>,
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
    #[bilrost(tag(1), encoding(CText))]
    pub at: CString,
    /// A directory of the live mount. `None` keeps what the sandbox had at this path before.
    #[bilrost(tag(2), encoding(CText))]
    pub source: Option<CString>,
    #[bilrost(3)]
    pub is_read_only: bool,
}
