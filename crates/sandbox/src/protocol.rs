//! Commands from the worker to a slot process, reports back, and their encoding.
//!
//! The link is a socket pair. Each record is a frame without a header.
//!
//! These modules hold plain data. They make no system calls, and import nothing else of this crate.

pub(crate) mod credentials;
pub(crate) mod files;
mod os_text;
pub mod outcome;
pub(crate) mod outputs;
pub(crate) mod pack;
pub(crate) mod paths;
pub mod relocation;
pub(crate) mod settings;
pub(crate) mod start;

use std::io;

use wire::{Record, choice_record, frame};

use outcome::{EXIT_CODE_NOT_STARTABLE, RunEnd, SlotContents, Usage};
use pack::{Collected, PackOrder};
use settings::SlotSettings;
use start::{NextRun, StartProgram};

/// Maximum size of a frame in bytes. The kernel accepts at most 6 MiB of arguments and environment
/// together.
pub const FRAME_SIZE_MAX: usize = 8 * 1024 * 1024;

/// Maximum number of runs that a slot process accepts at once, including the current run and the
/// waiting ones.
pub const RUNS_MAX: usize = 4;

/// Maximum length of the message in a `Failed` report, in bytes.
pub(crate) const MESSAGE_SIZE_MAX: usize = 512;

/// The `errno` reported if a start failed because the Docker Engine is unavailable. The engine is
/// likely to come back, but not immediately.
pub const ENGINE_AWAY: i32 = libc::EHOSTDOWN;

/// A command from the worker to a slot process.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum SlotCommand {
    /// The first command.
    #[bilrost(1)]
    Open(SlotSettings),
    /// Start this program as soon as all earlier runs have ended.
    #[bilrost(2)]
    Start(StartProgram),
    /// Send SIGTERM to all processes of a run, which then lasts until the last of them has ended. A
    /// waiting run is dropped. `notice` is first appended to the run's `stderr_file`.
    #[bilrost(tag(3), message)]
    Terminate { run: u64, notice: String },
    /// Send SIGKILL to all processes of a run until none is left. A waiting run is dropped.
    #[bilrost(tag(4), message)]
    Kill { run: u64 },
    /// Start a session command alongside the program of `start.run`. It ends with the run at the
    /// latest.
    #[bilrost(tag(5), message)]
    Join { session: u64, start: StartProgram },
    /// Kill a session command and its process group.
    #[bilrost(tag(6), message)]
    Leave { session: u64 },
    /// Send a signal to the program of a run, or to the processes that it has started.
    #[bilrost(tag(7), message)]
    Signal {
        run: u64,
        #[bilrost(encoding(varint))]
        number: u8,
        target: wire::SignalTarget,
    },
    /// Copy the files of the run that has just ended, or of the current run, into a pack. Answered
    /// by `Packed`.
    #[bilrost(8)]
    Pack(PackOrder),
    /// Make the packer finish its pack with the files that it has read so far.
    #[bilrost(tag(9), message)]
    StopPack { number: u64 },
    /// Change the `lease_end` of a run, and thaw the run if it is frozen.
    #[bilrost(tag(10), message)]
    Renew { run: u64, lease_end: u64 },
    /// Tell the user why a checkpoint of a run could not be stored.
    #[bilrost(tag(11), message)]
    NoteFailedSave { run: u64, why: String },
    /// Append a run to the range of the current one. It starts when the slot has collected the run
    /// before it, if its ticket is still there (`tickets.rs`). `Start` begins a new range.
    #[bilrost(12)]
    Append(NextRun),
}

/// A report from a slot process to the worker: `Ready` first, then exactly one `Exited` or `Failed`
/// for each run. A process that fails to start up reports `Failed` instead, and exits.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum SlotReport {
    #[bilrost(tag(1), message)]
    Ready,
    /// The program has started. If the run ends within a few milliseconds, this is sent together
    /// with its end. An appended run gets no such report.
    #[bilrost(tag(2), message)]
    Started { run: u64, pid: u32 },
    /// The main process has ended, and no process of the run is left. Never with
    /// `RunEnd::NotStarted`.
    #[bilrost(tag(3), message)]
    Exited {
        run: u64,
        end: RunEnd,
        /// Usage of all processes of the run. Children of a program that ignores SIGCHLD are
        /// missing, because the kernel discards their usage. The maximum resident set size is at
        /// least the slot process's own, because the program starts as a copy of that process.
        usage: Usage,
        /// Peak memory of all processes of the run together, if they exceeded its limit.
        memory_peak_bytes: Option<u64>,
        contents: SlotContents,
        /// When the run ended, in microseconds of `CLOCK_BOOTTIME`.
        ended_at: u64,
        /// See `StartProgram::pack_on_success`. If this is `None`, the range has ended.
        collected: Option<Collected>,
    },
    #[bilrost(tag(4), message)]
    Failed { run: u64, error: StartError },
    /// A session command of this run has ended, or could not be started.
    #[bilrost(tag(5), message)]
    Left {
        run: u64,
        session: u64,
        #[bilrost(encoding(varint))]
        exit_code: u8,
    },
    /// The answer to `Pack`.
    #[bilrost(tag(6), message)]
    Packed {
        number: u64,
        /// True if the packer could not start or was killed, which is no fault of the run.
        is_interrupted: bool,
        /// The pack, unless it was written to `PackOrder::pack`.
        #[bilrost(encoding(plainbytes))]
        pack: Option<Vec<u8>>,
        /// True if the run's files are deleted, so that `/zg` needs no cleaning before the next run
        /// with the same inputs.
        is_reset: bool,
    },
    /// The slot has received SIGTERM from outside its sandbox, so the worker is probably being
    /// stopped.
    #[bilrost(tag(7), message)]
    Signaled,
    /// The run is killed, because its lease has ended and it cannot be frozen. `Exited` follows.
    #[bilrost(tag(8), message)]
    Interrupted { run: u64 },
    /// The program of a run, or a session command, is about to start. `count` descriptors come with
    /// this report: the other ends of its `Connected` streams, standard input first.
    #[bilrost(tag(9), message)]
    Opened {
        run: u64,
        session: Option<u64>,
        count: u32,
    },
    /// The run is frozen for a save, and its spool files have these lengths. `Packed` follows.
    #[bilrost(tag(10), message)]
    Frozen {
        number: u64,
        stdout_length: u64,
        stderr_length: u64,
    },
    /// The slot has received SIGCONT from outside its sandbox. Slurm announces SIGTERM in this way.
    #[bilrost(tag(11), message)]
    Continued,
}

/// The reason why a program could not be started.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct StartError {
    /// As in a shell: 127 if the program does not exist, 126 otherwise.
    #[bilrost(tag(1), encoding(varint))]
    pub exit_code: u8,
    /// The system's error number. EAGAIN, ENOMEM and ENOSPC are problems of this machine rather
    /// than of the program.
    #[bilrost(2)]
    pub errno: i32,
    #[bilrost(3)]
    pub message: String,
}

impl StartError {
    /// The error of a program that may exist, but could not be started.
    pub(crate) fn new(errno: i32, message: String) -> Self {
        Self {
            exit_code: EXIT_CODE_NOT_STARTABLE,
            errno,
            message,
        }
    }

    /// A failure of the slot, not of the program.
    pub(crate) fn of_slot(error: &std::io::Error) -> Self {
        Self::new(error.raw_os_error().unwrap_or_default(), error.to_string())
    }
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

/// Decodes the first command or report in `buffer`, and returns it with the bytes that follow it.
/// Returns `None` if it is incomplete. Both ends of a link are the same program, so there are no
/// unknown fields.
pub(crate) fn first_of<T: for<'a> Record<'a>>(buffer: &[u8]) -> io::Result<Option<(T, &[u8])>> {
    let Some(frame) = frame::split::<0>(buffer, FRAME_SIZE_MAX)? else {
        return Ok(None);
    };
    let record = T::from_record_lenient(frame.body).map_err(|_| io::Error::other(Malformed))?;
    Ok(Some((record, frame.rest)))
}

choice_record!(SlotCommand, 1 - 12);

impl SlotCommand {
    /// Appends this command's frame.
    pub fn append_to(&self, buffer: &mut Vec<u8>) -> Result<(), TooLong> {
        let record = self.to_record();
        if record.len() > FRAME_SIZE_MAX {
            return Err(TooLong { size: record.len() });
        }
        frame::append(buffer, &[], &[&record]);
        Ok(())
    }
}

choice_record!(SlotReport, 1 - 11);

impl SlotReport {
    /// The report of a packer that could not start or was killed.
    pub(crate) fn not_packed(number: u64) -> Self {
        Self::Packed {
            number,
            is_interrupted: true,
            pack: None,
            is_reset: false,
        }
    }

    /// Appends this report's frame.
    pub fn append_to(&self, buffer: &mut Vec<u8>) {
        let Self::Failed { run, error } = self else {
            return frame::append(buffer, &[], &[&self.to_record()]);
        };

        let mut error = error.clone();
        let length = error.message.floor_char_boundary(MESSAGE_SIZE_MAX);
        error.message.truncate(length);
        frame::append(
            buffer,
            &[],
            &[&Self::Failed { run: *run, error }.to_record()],
        );
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;

    use wire::SandboxLevel;

    use super::files::{BackendOrder, CopyOrder, Mount, RunFiles, RunInputs, Source};
    use super::pack::PackScope;
    use super::start::Launcher;
    use super::*;

    fn string<T: From<OsString>>(bytes: &[u8]) -> T {
        OsString::from_vec(bytes.to_vec()).into()
    }

    fn a_start() -> StartProgram {
        let sources = [Source::Slot, Source::Inputs("/w".into()), Source::Host];
        let files = RunFiles {
            inputs: RunInputs {
                directory: None,
                backend: BackendOrder::Copies(CopyOrder::default()),
            },
            mounts: sources.map(|source| Mount::new("/a", source, "")).into(),
            ..RunFiles::default()
        };

        StartProgram {
            run: 7,
            program: string(b"/bin/echo"),
            arguments: vec![string(b"echo"), string(b""), string(b"a b\nc\xff")],
            launcher: Launcher::Engine {
                sweeper: Vec::new(),
            },
            files,
            ..StartProgram::default()
        }
    }

    #[test]
    fn commands_survive_encoding() {
        let settings = SlotSettings {
            level: SandboxLevel::User,
            is_foreign: true,
            namespaces: None,
            directory: string(b"/w/slot/0"),
            hidden: vec![string(b"/w"), string(b"/keys")],
            group: vec![string(b"/sys/fs/cgroup/0")],
        };
        let commands = [
            SlotCommand::Open(settings),
            SlotCommand::Start(a_start()),
            SlotCommand::Terminate {
                run: 8,
                notice: "stopped".into(),
            },
            SlotCommand::Kill { run: u64::MAX },
            SlotCommand::Join {
                session: 9,
                start: a_start(),
            },
            SlotCommand::Leave { session: 9 },
            SlotCommand::Pack(PackOrder {
                number: 3,
                user: None,
                scope: PackScope::PartialOutputs,
                inputs: a_start().files.inputs,
                outputs: Default::default(),
                pack: string(b"/w/outbox/3"),
                links: string(b"/w/outbox/3.links"),
                size_max: 9,
                free_bytes_min: 7,
                may_send: true,
            }),
            SlotCommand::StopPack { number: 3 },
            SlotCommand::Signal {
                run: 8,
                number: 10,
                target: wire::SignalTarget::Steps,
            },
        ];
        for command in commands {
            let mut buffer = Vec::new();
            command.append_to(&mut buffer).expect("short enough");
            assert_eq!(
                first_of(&buffer).expect("well formed"),
                Some((command, &[][..]))
            );
        }
    }

    #[test]
    fn reports_survive_encoding() {
        let usage = Usage {
            duration_us: 5,
            cpu_us: 3,
            max_rss_kib: 4,
        };
        let exited = |end| SlotReport::Exited {
            run: 2,
            end,
            usage,
            memory_peak_bytes: Some(6),
            contents: SlotContents::Scratch,
            ended_at: 7,
            collected: Some(Collected {
                stdout: b"out".to_vec(),
                pack: Some(Vec::new()),
                ..Collected::default()
            }),
        };
        let error = StartError {
            exit_code: 127,
            errno: 2,
            message: "no such program: ü".to_owned(),
        };
        let ends = [
            RunEnd::Code(255),
            RunEnd::Signal(9),
            RunEnd::OutOfMemory,
            RunEnd::OutputTooLarge,
        ]
        .map(exited);
        let others = [
            SlotReport::Ready,
            SlotReport::Started { run: 1, pid: 99 },
            SlotReport::Failed { run: 6, error },
        ];
        let joined = [0, 2].map(|exit_code| SlotReport::Left {
            run: 6,
            session: 9,
            exit_code,
        });
        let rest = [
            SlotReport::Signaled,
            SlotReport::not_packed(4),
            SlotReport::Packed {
                number: 5,
                is_interrupted: false,
                pack: Some(vec![0, 255]),
                is_reset: true,
            },
        ];
        let reports = others.into_iter().chain(ends).chain(joined).chain(rest);
        for report in reports {
            let mut buffer = Vec::new();
            report.append_to(&mut buffer);
            assert_eq!(
                first_of(&buffer).expect("well formed"),
                Some((report, &[][..]))
            );
        }
    }

    #[test]
    fn a_long_message_is_truncated_between_characters() {
        let mut buffer = Vec::new();
        let error = StartError {
            exit_code: 126,
            errno: 7,
            message: "€".repeat(MESSAGE_SIZE_MAX),
        };
        SlotReport::Failed { run: 1, error }.append_to(&mut buffer);
        let Ok(Some((SlotReport::Failed { error, .. }, _))) = first_of(&buffer) else {
            panic!("a failure was sent")
        };
        assert_eq!(error.message, "€".repeat(MESSAGE_SIZE_MAX / "€".len()));
    }

    #[test]
    fn a_command_too_long_for_a_frame_is_refused() {
        let mut start = a_start();
        start.arguments = vec![string(&vec![b'x'; FRAME_SIZE_MAX])];
        let mut buffer = Vec::new();
        assert!(SlotCommand::Start(start).append_to(&mut buffer).is_err());
        assert!(buffer.is_empty());
    }
}
