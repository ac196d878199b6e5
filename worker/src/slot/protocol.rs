//! Commands from the worker to a slot process, reports back, and their encoding.
//!
//! The link is a socket pair. Each frame consists of a length, a kind, the number of a run, and a body, all
//! little-endian:
//!
//! ```text
//! u32 length of what follows | u8 kind | u64 run | body
//!   0 Open       u8 sandbox level | u32 hidden | u32 group | directory, hidden.., group.. (each string ends in a NUL;
//!                the run is 0)
//!   1 Start      u64 memory | u64 output_size_max | u64 changes | u8 host_tmp | u32 user_id | u32 group_id |
//!                u32 cpus_milli | u32 cpus | u32 arguments | u32 variables | u32 sweeper | u32 cpu.. |
//!                program, directory, stdin, stdout, stderr, stdout_file, stderr_file, inputs, program_directory,
//!                previous, container, arguments.., variables.., sweeper..
//!   2 Terminate  -
//!   3 Kill       -
//!   4 Join       u64 session | the body of Start
//!   5 Leave      u64 session
//!   6 Signal     u8 signal | u8 1 = for the children of the program
//!  16 Ready      - (the run is 0)
//!  17 Started    u32 pid
//!  18 Exited     u8 0 = exited, 1 = killed by a signal, 2 = out of memory, 3 = output too large |
//!                i32 exit code, signal or 0 | u64 cpu_us | u64 rss_max_bytes | u64 duration_us | u64 memory_peak_bytes
//!  19 Failed     i32 exit code | i32 errno | message (UTF-8, to the end)
//!  20 Joined     u64 session | i32 exit code, or -1 while the command runs
//! ```

use std::ffi::{CStr, CString, NulError};

use wire::{SandboxLevel, bytes_text};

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

/// Size of the fixed part of a `Join` frame's body; that of a `Start` frame is smaller.
const START_SIZE: usize = 9 + 8 + 3 * 8 + 1 + 7 * 4;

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
    /// The user and group that the program runs as; 0 = those of the slot process.
    pub user_id: u32,
    pub group_id: u32,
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
    /// Send SIGTERM to all processes of a run. A waiting run is dropped.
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
    let length = u32::try_from(buffer.len() - start - LENGTH_SIZE)
        .expect("the size of a command is checked before it is written");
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

    /// Appends a frame of this kind, or nothing if it is too long. The body begins with the bytes of `first`.
    fn append_to(&self, buffer: &mut Vec<u8>, kind: u8, first: &[u8]) -> Result<(), TooLong> {
        let size = self.strings().map(|string| string.count_bytes() + 1).sum::<usize>() + 4 * self.cpus.len();
        if size > FRAME_SIZE_MAX - START_SIZE {
            return Err(TooLong { size });
        }
        append_frame(buffer, kind, self.run, |body| {
            body.extend_from_slice(first);
            for number in [self.memory, self.output_size_max, self.changes] {
                body.extend_from_slice(&number.to_le_bytes());
            }
            body.push(self.host_tmp.into());
            for number in [self.user_id, self.group_id, self.cpus_milli] {
                body.extend_from_slice(&number.to_le_bytes());
            }
            append_count(body, &self.cpus);
            for list in [&self.arguments, &self.variables, &self.sweeper] {
                append_count(body, list);
            }
            self.cpus.iter().for_each(|cpu| body.extend_from_slice(&cpu.to_le_bytes()));
            append_strings(body, self.strings());
        });
        Ok(())
    }

    fn decode(run: u64, fields: &mut Fields<'_>) -> Result<Self, Malformed> {
        let (memory, output_size_max, changes) = (fields.u64()?, fields.u64()?, fields.u64()?);
        let (host_tmp, user_id, group_id) = (fields.u8()? != 0, fields.u32()?, fields.u32()?);
        let (cpus_milli, cpus) = (fields.u32()?, fields.u32()?);
        let (arguments, variables, sweeper) = (fields.u32()?, fields.u32()?, fields.u32()?);
        Ok(Self {
            run,
            memory,
            output_size_max,
            changes,
            host_tmp,
            user_id,
            group_id,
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

    /// Appends the command's frame, or nothing if it is too long.
    pub fn append_to(&self, buffer: &mut Vec<u8>) -> Result<(), TooLong> {
        match self {
            SlotCommand::Open(SlotSettings { level, directory, hidden, group }) => {
                append_frame(buffer, Self::OPEN, 0, |body| {
                    body.push(*level as u8);
                    append_count(body, hidden);
                    append_count(body, group);
                    append_strings(body, [directory].into_iter().chain(hidden).chain(group));
                });
            }
            SlotCommand::Start(start) => start.append_to(buffer, Self::START, &[])?,
            SlotCommand::Join { session, start } => start.append_to(buffer, Self::JOIN, &session.to_le_bytes())?,
            SlotCommand::Leave { run, session } => {
                append_frame(buffer, Self::LEAVE, *run, |body| body.extend_from_slice(&session.to_le_bytes()));
            }
            SlotCommand::Signal { run, number, is_for_children } => {
                append_frame(buffer, Self::SIGNAL, *run, |body| body.extend([*number, (*is_for_children).into()]));
            }
            SlotCommand::Terminate { run } => append_frame(buffer, Self::TERMINATE, *run, |_| ()),
            SlotCommand::Kill { run } => append_frame(buffer, Self::KILL, *run, |_| ()),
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

    /// Appends this report's frame.
    pub fn append_to(&self, buffer: &mut Vec<u8>) {
        match self {
            SlotReport::Ready => append_frame(buffer, Self::READY, 0, |_| ()),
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
            user_id: 1001,
            group_id: 100,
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
        let reports = others.into_iter().chain(ends).chain(joined);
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
