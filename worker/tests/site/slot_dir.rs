//! A directory for running programs in a slot, and helpers to start them and receive their reports.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use sandbox::{
    Limits, SlotEvent, SlotLink, SlotReport, SlotSettings, StandardStreams, StartError,
    StartProgram,
};
use tempfile::{NamedTempFile, TempDir};
use wire::SandboxLevel;
use worker::core::{RunEnd, Usage};

use super::{TIMEOUT, wait_until};

pub const EXECUTABLE: &str = env!("CARGO_BIN_EXE_zg-worker");

/// Makes an argument or a path.
pub fn string<T: From<OsString>>(bytes: impl AsRef<[u8]>) -> T {
    OsString::from_vec(bytes.as_ref().to_vec()).into()
}

/// Copies a file in a child process. If this process wrote it, the child of another test could
/// inherit the descriptor, and a file that is open for writing cannot be executed.
pub fn install(from: &Path, to: &Path, mode: u32) {
    let status = Command::new("install")
        .arg(format!("--mode={mode:o}"))
        .args([from, to])
        .status()
        .expect("install exists");
    assert!(status.success());
}

/// A directory with a slot's spool files.
pub struct SlotDir {
    pub directory: TempDir,
    pub runs: u64,
}

impl SlotDir {
    pub fn new() -> SlotDir {
        SlotDir {
            directory: TempDir::new().expect("a temporary directory"),
            runs: 0,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn program(&mut self, program: impl AsRef<[u8]>, arguments: &[&[u8]]) -> StartProgram {
        self.runs += 1;
        let mut argv = vec![string(&program)];
        argv.extend(arguments.iter().map(string));
        StartProgram {
            run: self.runs,
            program: string(program),
            arguments: argv,
            variables: vec![string("PATH=/usr/bin:/bin")],
            directory: self.directory.path().to_owned(),
            streams: StandardStreams {
                stdout: self.path("stdout"),
                stderr: self.path("stderr"),
                ..StandardStreams::default()
            },
            limits: Limits {
                output_size_max: u64::MAX,
                ..Limits::default()
            },
            ..StartProgram::default()
        }
    }

    pub fn script(&mut self, script: &str) -> StartProgram {
        self.program("/bin/sh", &[b"-c", script.as_bytes()])
    }

    pub fn file(&self, name: &str, text: &str, mode: u32) -> PathBuf {
        let path = self.path(name);
        let draft = NamedTempFile::new().expect("a temporary file");
        fs::write(&draft, text).expect("it is writable");
        install(draft.path(), &path, mode);
        path
    }

    pub fn stdout(&self) -> Vec<u8> {
        fs::read(self.path("stdout")).expect("a run created it")
    }

    /// Waits until a program has written its process id to this file, and returns it.
    pub fn pid_in(&self, name: &str) -> u32 {
        let mut pid = None;
        wait_until("the program writes its process id", TIMEOUT, || {
            pid = fs::read_to_string(self.path(name))
                .ok()
                .and_then(|text| text.strip_suffix('\n')?.parse().ok());
            pid.is_some()
        });
        pid.expect("the loop ends with one")
    }
}

/// The reported end of a run.
#[derive(Debug)]
pub struct End {
    pub end: RunEnd,
    pub usage: Usage,
    pub memory_peak_bytes: Option<u64>,
}

/// The settings of a slot without a sandbox.
pub fn no_sandbox() -> SlotSettings {
    SlotSettings {
        level: SandboxLevel::None,
        directory: string("/"),
        hidden: Vec::new(),
        is_foreign: false,
        group: Vec::new(),
        namespaces: None,
    }
}

pub fn a_slot() -> SlotLink {
    SlotLink::spawn(Path::new(EXECUTABLE), no_sandbox()).expect("the worker's executable is there")
}

pub fn report(slot: &mut SlotLink) -> SlotReport {
    match slot.recv().expect("the link is readable") {
        Some(SlotEvent::Reported(report)) => report,
        other => panic!("a report was due, not {other:?}"),
    }
}

pub fn started(slot: &mut SlotLink, start: StartProgram) -> u32 {
    let expected = start.run;
    slot.start(start).expect("short enough");
    match report(slot) {
        SlotReport::Started { run, pid } if run == expected => pid,
        other => panic!("run {expected} was to start, not {other:?}"),
    }
}

pub fn end(slot: &mut SlotLink, expected: u64) -> End {
    match report(slot) {
        SlotReport::Exited {
            run,
            end,
            usage,
            memory_peak_bytes,
            ..
        } if run == expected => End {
            end,
            usage,
            memory_peak_bytes,
        },
        other => panic!("run {expected} was to end, not {other:?}"),
    }
}

pub fn run(slot: &mut SlotLink, start: StartProgram) -> End {
    let run = start.run;
    started(slot, start);
    end(slot, run)
}

/// Starts a program that cannot be started, and returns the exit code and message.
pub fn failure(slot: &mut SlotLink, start: StartProgram) -> (u8, String) {
    let expected = start.run;
    slot.start(start).expect("short enough");
    match report(slot) {
        SlotReport::Failed {
            run,
            error:
                StartError {
                    exit_code,
                    errno: _,
                    message,
                },
        } if run == expected => (exit_code, message),
        other => panic!("run {expected} was not to start, but {other:?}"),
    }
}
