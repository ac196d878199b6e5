//! Commands from the worker to a slot process, reports back, and their encoding.
//!
//! The link is a socket pair. Each frame consists of a length, a kind, the number of a run, and a body, all
//! little-endian:
//!
//! ```text
//! u32 length of what follows | u8 kind | u64 run | body
//!   0 Open       u8 sandbox level | u32 hidden | u32 group | directory, hidden.., group.. (each string ends in a NUL;
//!                the run is 0)
//!   1 Start      u64 memory | u64 output_size_max | u64 changes | u8 host_tmp | u8 is_runtime | user |
//!                u32 cpus_milli | u32 cpus | u32 arguments | u32 variables | u32 sweeper | u32 cpu.. |
//!                program, directory, stdin, stdout, stderr, stdout_file, stderr_file, inputs, program_directory,
//!                previous, container, arguments.., variables.., sweeper..
//!   2 Terminate  -
//!   3 Kill       -
//!   4 Join       u64 session | the body of Start
//!   5 Leave      u64 session
//!   6 Signal     u8 signal | u8 1 = for the children of the program
//!   7 Pack       user | u8 scope | u8 kind of directory | u64 size_max | u64 free_bytes_min | u32 patterns |
//!                u32 input_links | pack, directory, patterns.., input_links..
//!   8 StopPack   -
//!  16 Ready      - (the run is 0)
//!  17 Started    u32 pid
//!  18 Exited     u8 0 = exited, 1 = killed by a signal, 2 = out of memory, 3 = output too large |
//!                i32 exit code, signal or 0 | u64 cpu_us | u64 rss_max_bytes | u64 duration_us | u64 memory_peak_bytes
//!  19 Failed     i32 exit code | i32 errno | message (UTF-8, to the end)
//!  20 Joined     u64 session | i32 exit code, or -1 while the command runs
//!  21 Packed     u8 1 = the packer was interrupted
//!  22 Signaled   - (the run is 0)
//!
//! user: u8 0 = none, or u8 1 = of the machine, 2 = of the cluster | u32 user | u32 group | u32 groups | u32 group..
//! ```

use std::ffi::{CStr, CString, NulError};

use wire::{SandboxLevel, bytes_text};

use super::credentials::Credentials;
use super::pack::{PackOrder, PackScope, WorkingDirectory};
use crate::core::{RunEnd, Usage};

/// Maximum size of a frame in bytes. The kernel accepts at most 6 MiB of arguments and environment together.
pub const FRAME_SIZE_MAX: usize = 8 * 1024 * 1024;

/// Runs that a slot process accepts at once: the current one and those waiting for it.
pub const RUNS_MAX: usize = 4;

/// Maximum length of the message in a `Failed` report, in bytes.
pub const MESSAGE_SIZE_MAX: usize = 512;

/// The `errno` reported if a start failed because the Docker Engine is unavailable. The engine is likely to come back,
/// but not immediately.
pub const ENGINE_AWAY: i32 = libc::EHOSTDOWN;

/// Size of a frame's length field.
const LENGTH_SIZE: usize = 4;

/// Number of strings in a `StartProgram` before its arguments.
const FIXED_STRINGS: usize = 11;

/// The settings that a slot process needs before it is ready. Paths are those of the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotSettings {
    pub level: SandboxLevel,
    /// The slot's directory. It contains `zg`, `overlay` and `spool`.
    pub directory: CString,
    /// Files and directories that programs must not see.
    pub hidden: Vec<CString>,
    /// The directories of the slot's control group; empty = it has none.
    pub group: Vec<CString>,
}

/// The command to start a program. Paths are paths on the machine, unless a field says that the program sees them.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct StartProgram {
    /// Number of the run. A link reuses it only after the run was reported as failed.
    pub run: u64,
    /// A path that the program sees, or a name to look up in the `PATH` of `variables`, as a shell does.
    pub program: CString,
    /// The complete `argv`, including `argv[0]`.
    pub arguments: Vec<CString>,
    /// The complete environment, each variable as `NAME=value`.
    pub variables: Vec<CString>,
    /// The working directory that the program sees; must exist.
    pub directory: CString,
    /// A file to read, or `/dev/null`.
    pub stdin: CString,
    /// The spool file for standard output.
    pub stdout: CString,
    /// The spool file for standard error.
    pub stderr: CString,
    /// A file that the program itself appends its standard output to, instead of the spool file; empty = none.
    pub stdout_file: CString,
    /// The same for standard error.
    pub stderr_file: CString,
    /// A directory whose subdirectory `work` has the inputs for the program's working directory; empty = none.
    pub inputs: CString,
    /// A directory that the program sees as `/zg/bin`; empty = none.
    pub program_directory: CString,
    /// A directory that the program sees as `/zg/prev`; empty = none.
    pub previous: CString,
    /// Show the machine's `/tmp` instead of a private one.
    pub host_tmp: bool,
    /// The user of the run; `None` = the user of the slot process.
    pub user: Option<Credentials>,
    /// True if `program` is a container runtime. It runs as the user of the slot process, and starts the run's program
    /// as `user`. It gets only pipes for standard output and error.
    pub is_runtime: bool,
    /// Incremented whenever the worker changes the slot's directory.
    pub changes: u64,
    /// For a run in a container, a directory that contains `lower`, `points`, `upper`, `work` and `root`; otherwise
    /// empty. The program (the container runtime) starts in this directory, with an overlay mounted at `root`. `lower`
    /// and `points` are the read-only layers, and changes go to `upper`.
    pub container: CString,
    /// The `argv` of a command that removes the run's leftovers outside this slot, or empty. It runs after all
    /// processes of the run have ended, for whatever reason, and before the end is reported.
    pub sweeper: Vec<CString>,
    /// Memory limit for all processes of the run together, in bytes; 0 for none.
    pub memory: u64,
    /// Limit for standard output and error together, in bytes.
    pub output_size_max: u64,
    /// Numbers of the CPUs that the program may use; empty = all.
    pub cpus: Vec<u32>,
    /// Limit on the program's CPU time, in thousandths of a CPU. Enforced by the slot's control group.
    pub cpus_milli: u32,
}

/// A command from the worker to a slot process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotCommand {
    /// The first command.
    Open(SlotSettings),
    /// Start this program as soon as all earlier runs have ended.
    Start(StartProgram),
    /// Send SIGTERM to all processes of a run, which then lasts until the last of them has ended. A waiting run is
    /// dropped.
    Terminate { run: u64 },
    /// Send SIGKILL to all processes of a run until none is left. A waiting run is dropped.
    Kill { run: u64 },
    /// Start a session command alongside the program of `start.run`. It reads `start.stdin` and writes to
    /// `start.stdout` and `start.stderr`, or uses `stdin` as its terminal if these are empty. It ends with the run at
    /// the latest.
    Join { session: u64, start: StartProgram },
    /// Kill a session command and its process group.
    Leave { run: u64, session: u64 },
    /// Send a signal to the program of a run, or to the processes that it has started.
    Signal { run: u64, number: u8, is_for_children: bool },
    /// Copy the files of the run that has just ended, or of the current run, into a pack. Answered by `Packed`.
    Pack(PackOrder),
    /// Make the packer finish its pack with the files that it has read so far.
    StopPack { number: u64 },
}

/// A report from a slot process to the worker: `Ready` first, then exactly one `Exited` or `Failed` for each run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotReport {
    Ready,
    /// The program has started. If the run ends within a few milliseconds, this is sent together with its end.
    Started {
        run: u64,
        pid: u32,
    },
    /// The main process has ended, and no process of the run is left. Never with `RunEnd::NotStarted`.
    Exited {
        run: u64,
        end: RunEnd,
        /// Usage of all processes of the run. Children of a program that ignores SIGCHLD are missing, because the
        /// kernel discards their usage. The maximum resident set size is at least that of the slot process, because the
        /// program starts as a copy of it.
        usage: Usage,
        /// Peak memory of all processes of the run together if they exceeded its limit, otherwise 0.
        memory_peak_bytes: u64,
    },
    Failed {
        run: u64,
        error: StartError,
    },
    /// A session command of this run has started, or ended with this exit code.
    Joined {
        run: u64,
        session: u64,
        exit_code: Option<u8>,
    },
    /// The packer has ended. `is_interrupted` means that it could not start or was killed, which is no fault of the
    /// run.
    Packed {
        number: u64,
        is_interrupted: bool,
    },
    /// The slot has received SIGTERM from outside its sandbox, so the worker is probably being stopped.
    Signaled,
}

/// The reason why a program could not be started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartError {
    /// As in a shell: 127 if the program does not exist, 126 otherwise.
    pub exit_code: u8,
    /// The system's error number. EAGAIN, ENOMEM and ENOSPC are problems of this machine rather than of the program.
    pub errno: i32,
    pub message: String,
}

/// Converts an argument or path for a [`StartProgram`].
pub fn c_string(bytes: impl Into<Vec<u8>>) -> Result<CString, String> {
    CString::new(bytes).map_err(|error: NulError| {
        let value = bytes_text(&error.into_vec());
        format!("'{value}' contains a NUL byte")
    })
}

/// The command does not fit into a frame. To the user, this is equivalent to the kernel's E2BIG.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("arguments and environment take {size} bytes, more than a program can receive")]
pub struct TooLong {
    pub size: usize,
}

/// The link contains bytes that are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed frame on a slot's link")]
pub struct Malformed;

/// Returns the body of the first complete frame in `buffer`, or `None` if it is incomplete. The frame occupies
/// [`frame_size`] bytes.
pub(super) fn first_frame(buffer: &[u8]) -> Result<Option<&[u8]>, Malformed> {
    let Some(length) = buffer.first_chunk::<LENGTH_SIZE>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > FRAME_SIZE_MAX {
        return Err(Malformed);
    }
    Ok(buffer.get(LENGTH_SIZE..LENGTH_SIZE + length))
}

/// Size of the frame with this body.
pub(super) fn frame_size(body: &[u8]) -> usize {
    LENGTH_SIZE + body.len()
}

/// Appends a frame. `write` appends its body.
fn append_frame(buffer: &mut Vec<u8>, kind: u8, run: u64, write: impl FnOnce(&mut Vec<u8>)) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; LENGTH_SIZE]);
    buffer.push(kind);
    buffer.extend_from_slice(&run.to_le_bytes());
    write(buffer);
    // The caller removes a frame that is too long.
    let length = u32::try_from(buffer.len() - start - LENGTH_SIZE).unwrap_or(u32::MAX);
    buffer[start..start + LENGTH_SIZE].copy_from_slice(&length.to_le_bytes());
}

/// Reads the fields of a frame in order.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (array, rest) = self.0.split_first_chunk::<N>().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*array)
    }

    fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(u8::from_le_bytes(self.array()?))
    }

    fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    fn i32(&mut self) -> Result<i32, Malformed> {
        Ok(i32::from_le_bytes(self.array()?))
    }

    /// An exit code or signal, which is sent as an `i32`.
    fn small_i32(&mut self) -> Result<u8, Malformed> {
        u8::try_from(self.i32()?).map_err(|_| Malformed)
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn string(&mut self) -> Result<CString, Malformed> {
        let string = CStr::from_bytes_until_nul(self.0).map_err(|_| Malformed)?;
        self.0 = &self.0[string.count_bytes() + 1..];
        Ok(string.to_owned())
    }

    fn strings(&mut self, count: u32) -> Result<Vec<CString>, Malformed> {
        // A wrong count fails at the first missing string, before any large allocation.
        (0..count).map(|_| self.string()).collect()
    }

    fn user(&mut self) -> Result<Option<Credentials>, Malformed> {
        let is_of_cluster = match self.u8()? {
            0 => return Ok(None),
            kind => kind == 2,
        };
        let (user, group) = (self.u32()?, self.u32()?);
        let groups = (0..self.u32()?).map(|_| self.u32()).collect::<Result<_, _>>()?;
        Ok(Some(Credentials { user, group, groups, is_of_cluster }))
    }

    fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    fn end(self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed) }
    }
}

impl StartProgram {
    fn strings(&self) -> impl Iterator<Item = &CString> {
        let fixed: [&CString; FIXED_STRINGS] = [
            &self.program,
            &self.directory,
            &self.stdin,
            &self.stdout,
            &self.stderr,
            &self.stdout_file,
            &self.stderr_file,
            &self.inputs,
            &self.program_directory,
            &self.previous,
            &self.container,
        ];
        fixed.into_iter().chain(&self.arguments).chain(&self.variables).chain(&self.sweeper)
    }

    /// Appends a frame of this kind. The body begins with the bytes of `first`.
    fn append_to(&self, buffer: &mut Vec<u8>, kind: u8, first: &[u8]) {
        append_frame(buffer, kind, self.run, |body| {
            body.extend_from_slice(first);
            for number in [self.memory, self.output_size_max, self.changes] {
                body.extend_from_slice(&number.to_le_bytes());
            }
            body.extend([u8::from(self.host_tmp), u8::from(self.is_runtime)]);
            append_user(body, self.user.as_ref());
            body.extend_from_slice(&self.cpus_milli.to_le_bytes());
            append_count(body, &self.cpus);
            for list in [&self.arguments, &self.variables, &self.sweeper] {
                append_count(body, list);
            }
            self.cpus.iter().for_each(|cpu| body.extend_from_slice(&cpu.to_le_bytes()));
            append_strings(body, self.strings());
        });
    }

    fn decode(run: u64, fields: &mut Fields<'_>) -> Result<Self, Malformed> {
        let (memory, output_size_max, changes) = (fields.u64()?, fields.u64()?, fields.u64()?);
        let (host_tmp, is_runtime, user) = (fields.u8()? != 0, fields.u8()? != 0, fields.user()?);
        let (cpus_milli, cpus) = (fields.u32()?, fields.u32()?);
        let (arguments, variables, sweeper) = (fields.u32()?, fields.u32()?, fields.u32()?);
        Ok(Self {
            run,
            memory,
            output_size_max,
            changes,
            host_tmp,
            is_runtime,
            user,
            cpus_milli,
            cpus: (0..cpus).map(|_| fields.u32()).collect::<Result<_, _>>()?,
            program: fields.string()?,
            directory: fields.string()?,
            stdin: fields.string()?,
            stdout: fields.string()?,
            stderr: fields.string()?,
            stdout_file: fields.string()?,
            stderr_file: fields.string()?,
            inputs: fields.string()?,
            program_directory: fields.string()?,
            previous: fields.string()?,
            container: fields.string()?,
            arguments: fields.strings(arguments)?,
            variables: fields.strings(variables)?,
            sweeper: fields.strings(sweeper)?,
        })
    }
}

impl PackOrder {
    const SCOPES: [PackScope; 4] = [PackScope::ErrorFile, PackScope::Save, PackScope::Remains, PackScope::Results];

    fn encode(&self, body: &mut Vec<u8>) {
        let (kind, directory) = match &self.directory {
            WorkingDirectory::Slot => (0, CString::default()),
            WorkingDirectory::Machine(path) => (1, path.clone()),
            WorkingDirectory::Container(path) => (2, path.clone()),
        };
        append_user(body, self.user.as_ref());
        body.extend([self.scope as u8, kind]);
        body.extend_from_slice(&self.size_max.to_le_bytes());
        body.extend_from_slice(&self.free_bytes_min.to_le_bytes());
        append_count(body, &self.patterns);
        append_count(body, &self.input_links);
        append_strings(body, [&self.pack, &directory].into_iter().chain(&self.patterns).chain(&self.input_links));
    }

    fn decode(number: u64, fields: &mut Fields<'_>) -> Result<Self, Malformed> {
        let user = fields.user()?;
        let scope = *Self::SCOPES.get(usize::from(fields.u8()?)).ok_or(Malformed)?;
        let kind = fields.u8()?;
        let (size_max, free_bytes_min) = (fields.u64()?, fields.u64()?);
        let (patterns, input_links) = (fields.u32()?, fields.u32()?);
        let pack = fields.string()?;
        let directory = match (kind, fields.string()?) {
            (0, _) => WorkingDirectory::Slot,
            (1, path) => WorkingDirectory::Machine(path),
            (2, path) => WorkingDirectory::Container(path),
            _ => return Err(Malformed),
        };
        let (patterns, input_links) = (fields.strings(patterns)?, fields.strings(input_links)?);
        Ok(Self { number, user, pack, scope, directory, patterns, input_links, size_max, free_bytes_min })
    }
}

fn append_user(body: &mut Vec<u8>, user: Option<&Credentials>) {
    let Some(Credentials { user, group, groups, is_of_cluster }) = user else { return body.push(0) };
    body.push(if *is_of_cluster { 2 } else { 1 });
    for id in [*user, *group, groups.len() as u32].iter().chain(groups) {
        body.extend_from_slice(&id.to_le_bytes());
    }
}

fn append_strings<'a>(body: &mut Vec<u8>, strings: impl IntoIterator<Item = &'a CString>) {
    strings.into_iter().for_each(|string| body.extend_from_slice(string.to_bytes_with_nul()));
}

/// Appends the length of a list. It fits into a `u32`, because each item takes at least one byte of the frame.
fn append_count<T>(body: &mut Vec<u8>, list: &[T]) {
    body.extend_from_slice(&(list.len() as u32).to_le_bytes());
}

impl SlotCommand {
    const OPEN: u8 = 0;
    const START: u8 = 1;
    const TERMINATE: u8 = 2;
    const KILL: u8 = 3;
    const JOIN: u8 = 4;
    const LEAVE: u8 = 5;
    const SIGNAL: u8 = 6;
    const PACK: u8 = 7;
    const STOP_PACK: u8 = 8;

    /// Appends the command's frame, or nothing if it is too long.
    pub fn append_to(&self, buffer: &mut Vec<u8>) -> Result<(), TooLong> {
        let start = buffer.len();
        match self {
            SlotCommand::Open(SlotSettings { level, directory, hidden, group }) => {
                append_frame(buffer, Self::OPEN, 0, |body| {
                    body.push(*level as u8);
                    append_count(body, hidden);
                    append_count(body, group);
                    append_strings(body, [directory].into_iter().chain(hidden).chain(group));
                });
            }
            SlotCommand::Start(start) => start.append_to(buffer, Self::START, &[]),
            SlotCommand::Join { session, start } => start.append_to(buffer, Self::JOIN, &session.to_le_bytes()),
            SlotCommand::Leave { run, session } => {
                append_frame(buffer, Self::LEAVE, *run, |body| body.extend_from_slice(&session.to_le_bytes()));
            }
            SlotCommand::Signal { run, number, is_for_children } => {
                append_frame(buffer, Self::SIGNAL, *run, |body| body.extend([*number, (*is_for_children).into()]));
            }
            SlotCommand::Terminate { run } => append_frame(buffer, Self::TERMINATE, *run, |_| ()),
            SlotCommand::Kill { run } => append_frame(buffer, Self::KILL, *run, |_| ()),
            SlotCommand::Pack(order) => append_frame(buffer, Self::PACK, order.number, |body| order.encode(body)),
            SlotCommand::StopPack { number } => append_frame(buffer, Self::STOP_PACK, *number, |_| ()),
        }
        let size = buffer.len() - start - LENGTH_SIZE;
        if size > FRAME_SIZE_MAX {
            buffer.truncate(start);
            return Err(TooLong { size });
        }
        Ok(())
    }

    /// Decodes the body of one frame.
    pub fn decode(body: &[u8]) -> Result<SlotCommand, Malformed> {
        let mut fields = Fields(body);
        let kind = fields.u8()?;
        let run = fields.u64()?;
        let command = match kind {
            Self::OPEN => {
                let level = SandboxLevel::from_number(fields.u8()?).ok_or(Malformed)?;
                let (hidden, group) = (fields.u32()?, fields.u32()?);
                SlotCommand::Open(SlotSettings {
                    level,
                    directory: fields.string()?,
                    hidden: fields.strings(hidden)?,
                    group: fields.strings(group)?,
                })
            }
            Self::START => SlotCommand::Start(StartProgram::decode(run, &mut fields)?),
            Self::JOIN => {
                let session = fields.u64()?;
                SlotCommand::Join { session, start: StartProgram::decode(run, &mut fields)? }
            }
            Self::LEAVE => SlotCommand::Leave { run, session: fields.u64()? },
            Self::SIGNAL => SlotCommand::Signal { run, number: fields.u8()?, is_for_children: fields.u8()? != 0 },
            Self::TERMINATE => SlotCommand::Terminate { run },
            Self::KILL => SlotCommand::Kill { run },
            Self::PACK => SlotCommand::Pack(PackOrder::decode(run, &mut fields)?),
            Self::STOP_PACK => SlotCommand::StopPack { number: run },
            _ => return Err(Malformed),
        };
        fields.end()?;
        Ok(command)
    }
}

impl SlotReport {
    const READY: u8 = 16;
    const STARTED: u8 = 17;
    const EXITED: u8 = 18;
    const FAILED: u8 = 19;
    const JOINED: u8 = 20;
    const PACKED: u8 = 21;
    const SIGNALED: u8 = 22;

    /// Appends this report's frame.
    pub fn append_to(&self, buffer: &mut Vec<u8>) {
        match self {
            SlotReport::Ready => append_frame(buffer, Self::READY, 0, |_| ()),
            SlotReport::Signaled => append_frame(buffer, Self::SIGNALED, 0, |_| ()),
            SlotReport::Packed { number, is_interrupted } => {
                append_frame(buffer, Self::PACKED, *number, |body| body.push((*is_interrupted).into()));
            }
            SlotReport::Started { run, pid } => {
                append_frame(buffer, Self::STARTED, *run, |body| body.extend_from_slice(&pid.to_le_bytes()));
            }
            SlotReport::Exited { run, end, usage, memory_peak_bytes } => {
                append_frame(buffer, Self::EXITED, *run, |body| {
                    let (how, value) = match end {
                        RunEnd::Code(code) => (0, *code),
                        RunEnd::Signal(signal) => (1, *signal),
                        RunEnd::OutOfMemory => (2, 0),
                        RunEnd::OutputTooLarge => (3, 0),
                        RunEnd::NotStarted { .. } => unreachable!("it is reported as failed"),
                    };
                    body.push(how);
                    body.extend_from_slice(&i32::from(value).to_le_bytes());
                    for number in [usage.cpu_us, usage.max_rss_kib * 1024, usage.duration_us, *memory_peak_bytes] {
                        body.extend_from_slice(&number.to_le_bytes());
                    }
                });
            }
            SlotReport::Failed { run, error: StartError { exit_code, errno, message } } => {
                append_frame(buffer, Self::FAILED, *run, |body| {
                    body.extend_from_slice(&i32::from(*exit_code).to_le_bytes());
                    body.extend_from_slice(&errno.to_le_bytes());
                    body.extend_from_slice(&message.as_bytes()[..message.floor_char_boundary(MESSAGE_SIZE_MAX)]);
                });
            }
            SlotReport::Joined { run, session, exit_code } => {
                append_frame(buffer, Self::JOINED, *run, |body| {
                    body.extend_from_slice(&session.to_le_bytes());
                    body.extend_from_slice(&exit_code.map_or(-1, i32::from).to_le_bytes());
                });
            }
        }
    }

    /// Decodes the body of one frame.
    pub fn decode(body: &[u8]) -> Result<SlotReport, Malformed> {
        let mut fields = Fields(body);
        let kind = fields.u8()?;
        let run = fields.u64()?;
        let report = match kind {
            Self::READY => SlotReport::Ready,
            Self::SIGNALED => SlotReport::Signaled,
            Self::PACKED => SlotReport::Packed { number: run, is_interrupted: fields.u8()? != 0 },
            Self::STARTED => SlotReport::Started { run, pid: fields.u32()? },
            Self::EXITED => {
                let (how, value) = (fields.u8()?, fields.small_i32()?);
                let end = match how {
                    0 => RunEnd::Code(value),
                    1 => RunEnd::Signal(value),
                    2 => RunEnd::OutOfMemory,
                    3 => RunEnd::OutputTooLarge,
                    _ => return Err(Malformed),
                };
                let (cpu_us, max_rss_kib, duration_us) = (fields.u64()?, fields.u64()? / 1024, fields.u64()?);
                let usage = Usage { duration_us, cpu_us, max_rss_kib };
                SlotReport::Exited { run, end, usage, memory_peak_bytes: fields.u64()? }
            }
            Self::FAILED => {
                let (exit_code, errno) = (fields.small_i32()?, fields.i32()?);
                let message = String::from_utf8(fields.rest().to_vec()).map_err(|_| Malformed)?;
                SlotReport::Failed { run, error: StartError { exit_code, errno, message } }
            }
            Self::JOINED => {
                let (session, code) = (fields.u64()?, fields.i32()?);
                let exit_code = if code == -1 { None } else { Some(u8::try_from(code).map_err(|_| Malformed)?) };
                SlotReport::Joined { run, session, exit_code }
            }
            _ => return Err(Malformed),
        };
        fields.end()?;
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(bytes: &[u8]) -> CString {
        CString::new(bytes).expect("no NUL in it")
    }

    fn a_start() -> StartProgram {
        StartProgram {
            run: 7,
            program: string(b"/bin/echo"),
            arguments: vec![string(b"echo"), string(b""), string(b"a b\nc\xff")],
            variables: vec![string(b"PATH=/bin")],
            directory: string(b"/"),
            stdin: string(b"/dev/null"),
            stdout: string(b"/tmp/out"),
            stderr: string(b"/tmp/err"),
            stdout_file: string(b"/home/u/log"),
            stderr_file: string(b""),
            inputs: string(b"/run/in"),
            program_directory: string(b"/w/bin"),
            previous: string(b"/w/previous/7"),
            host_tmp: true,
            user: Some(Credentials { user: 1001, group: 100, groups: vec![100, 27], is_of_cluster: true }),
            is_runtime: true,
            changes: 5,
            container: string(b"/tmp/container"),
            sweeper: vec![string(b"/bin/rm"), string(b"-rf"), string(b"/tmp/left")],
            memory: 1 << 40,
            output_size_max: 1 << 30,
            cpus: vec![0, 3],
            cpus_milli: 1500,
        }
    }

    #[test]
    fn commands_survive_encoding_and_truncated_ones_are_malformed() {
        let settings = SlotSettings {
            level: SandboxLevel::User,
            directory: string(b"/w/slot/0"),
            hidden: vec![string(b"/w"), string(b"/keys")],
            group: vec![string(b"/sys/fs/cgroup/0")],
        };
        let commands = [
            SlotCommand::Open(settings),
            SlotCommand::Start(a_start()),
            SlotCommand::Terminate { run: 8 },
            SlotCommand::Kill { run: u64::MAX },
            SlotCommand::Join { session: 9, start: a_start() },
            SlotCommand::Leave { run: 8, session: 9 },
            SlotCommand::Pack(PackOrder {
                number: 3,
                user: None,
                pack: string(b"/w/outbox/3"),
                scope: PackScope::Remains,
                directory: WorkingDirectory::Container(string(b"/srv")),
                patterns: vec![string(b"*.txt")],
                input_links: vec![string(b"a"), string(b"b")],
                size_max: 9,
                free_bytes_min: 7,
            }),
            SlotCommand::StopPack { number: 3 },
            SlotCommand::Signal { run: 8, number: 10, is_for_children: true },
        ];
        for command in commands {
            let mut buffer = Vec::new();
            command.append_to(&mut buffer).expect("short enough");
            let body = first_frame(&buffer).expect("well formed").expect("whole");
            assert_eq!(frame_size(body), buffer.len());
            assert_eq!(SlotCommand::decode(body), Ok(command));
            for cut in 0..body.len() {
                assert_eq!(SlotCommand::decode(&body[..cut]), Err(Malformed));
                assert_eq!(first_frame(&buffer[..cut]), Ok(None));
            }
        }
    }

    #[test]
    fn reports_survive_encoding() {
        let usage = Usage { duration_us: 5, cpu_us: 3, max_rss_kib: 4 };
        let exited = |end| SlotReport::Exited { run: 2, end, usage, memory_peak_bytes: 6 };
        let error = StartError { exit_code: 127, errno: 2, message: "no such program: ü".to_owned() };
        let ends = [RunEnd::Code(255), RunEnd::Signal(9), RunEnd::OutOfMemory, RunEnd::OutputTooLarge].map(exited);
        let others = [SlotReport::Ready, SlotReport::Started { run: 1, pid: 99 }, SlotReport::Failed { run: 6, error }];
        let joined = [None, Some(2)].map(|exit_code| SlotReport::Joined { run: 6, session: 9, exit_code });
        let rest = [SlotReport::Signaled, SlotReport::Packed { number: 4, is_interrupted: true }];
        let reports = others.into_iter().chain(ends).chain(joined).chain(rest);
        for report in reports {
            let mut buffer = Vec::new();
            report.append_to(&mut buffer);
            let body = first_frame(&buffer).expect("well formed").expect("whole");
            assert_eq!(SlotReport::decode(body), Ok(report));
        }
    }

    #[test]
    fn a_long_message_is_truncated_between_characters() {
        let mut buffer = Vec::new();
        let error = StartError { exit_code: 126, errno: 7, message: "€".repeat(MESSAGE_SIZE_MAX) };
        SlotReport::Failed { run: 1, error }.append_to(&mut buffer);
        let body = first_frame(&buffer).expect("well formed").expect("whole");
        let Ok(SlotReport::Failed { error, .. }) = SlotReport::decode(body) else { panic!("a failure was sent") };
        assert_eq!(error.message, "€".repeat(MESSAGE_SIZE_MAX / "€".len()));
    }

    #[test]
    fn a_command_too_long_for_a_frame_is_refused() {
        let mut start = a_start();
        start.arguments = vec![string(&vec![b'x'; FRAME_SIZE_MAX])];
        let mut buffer = Vec::new();
        assert!(SlotCommand::Start(start).append_to(&mut buffer).is_err());
        assert!(buffer.is_empty());
        assert_eq!(first_frame(&u32::MAX.to_le_bytes()), Err(Malformed));
    }
}
