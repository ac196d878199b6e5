//! Runs `zg` and other programs, and checks their output.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use super::disk::short_directory;
use super::machine::Machine;
use super::wait::{LAST_COMMAND, SOON, time_out, until_within};

/// The program that cargo has built. Tests run copies of it.
pub const ZG: &str = env!("CARGO_BIN_EXE_zg");

/// Exit code and output of a command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit code as a shell reports it: 128 + N after signal N.
    pub code: Option<i32>,
    pub stdout: Vec<u8>,
    pub stderr: String,
}

impl CommandOutput {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// The list with this name in the output of `--json`, or `None` if the command has failed.
    pub fn list(&self, name: &str) -> Option<Vec<Value>> {
        if self.code != Some(0) {
            return None;
        }

        let answer: Value = serde_json::from_slice(&self.stdout).expect("it is JSON");
        Some(answer[name].as_array().expect("a list").clone())
    }

    /// Asserts that the command failed with `code` and that its error contains all of `words`.
    #[track_caller]
    pub fn expect_error(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        for word in words {
            assert!(
                self.stderr.contains(word),
                "the error does not contain '{word}': {self:?}"
            );
        }
    }

    #[track_caller]
    pub fn expect_success(self) -> Self {
        assert_eq!(self.code, Some(0), "{}", self.stderr);
        self
    }
}

/// A command that has `zg` in its `PATH`, and finds no cluster.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    Machine::of_test().command(program)
}

pub fn zg(arguments: &[&str]) -> Command {
    let mut command = command(Machine::of_test().zg());
    command.args(arguments);
    command
}

/// The program of a role, such as `zg-worker`. It is `zg` under that name, because cargo builds no
/// other program for these tests.
pub fn role_command(name: &str) -> Command {
    let mut command = zg(&[]);
    command.arg0(name);
    command
}

/// Copies a program in another process. If the test process wrote the file, the child of another
/// test could inherit the descriptor, and the copy would fail to start with ETXTBSY.
pub fn copy_program(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    run(Command::new("cp").args([from.as_ref(), to.as_ref()])).expect_success();
}

/// Runs a command to completion. Kills it and panics if it takes longer than three times `SOON`.
pub fn run(command: &mut Command) -> CommandOutput {
    run_within(3 * SOON, command)
}

/// Like `run`, with another time limit.
pub fn run_within(limit: Duration, command: &mut Command) -> CommandOutput {
    let directory = short_directory();
    let path = |name: &str| directory.path().join(name);
    let file = |name: &str| File::create(path(name)).expect("a file");
    let mut child = command
        .stdout(file("out"))
        .stderr(file("err"))
        .spawn()
        .expect("it starts");
    let status = until_within(limit, || child.try_wait().expect("it is ours"));
    let stderr =
        String::from_utf8_lossy(&fs::read(path("err")).expect("it was written")).into_owned();
    let Some(status) = status else {
        child.kill().expect("it runs");
        child.wait().expect("it is ours");
        time_out(&format!("{command:?} ends: {stderr}"));
    };

    let output = CommandOutput {
        code: status.code().or(status.signal().map(|signal| 128 + signal)),
        stdout: fs::read(path("out")).expect("it was written"),
        stderr,
    };
    let words: Vec<_> = command.get_args().collect();
    LAST_COMMAND.set(format!(
        "{words:?} ({status})\n{:.4000}{}",
        output.text(),
        output.stderr
    ));
    output
}
