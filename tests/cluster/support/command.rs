//! Runs `zg` and other programs, and checks their output.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};

use super::wait::{SOON, until_within};

pub const ZG: &str = env!("CARGO_BIN_EXE_zg");

/// Jobs get this variable, so it must not lead to the programs of the person who runs the tests.
pub const PATH: &str = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin";

/// Exit code and output of a command.
#[derive(Debug)]
pub struct CommandOutput {
    /// As a shell reports it: 128 + N after signal N.
    pub code: Option<i32>,
    pub stdout: Vec<u8>,
    pub stderr: String,
}

impl CommandOutput {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Asserts that the command failed with `code` and that its error contains all of `words`.
    pub fn expect_error(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        for word in words {
            assert!(
                self.stderr.contains(word),
                "the error does not contain '{word}': {self:?}"
            );
        }
    }

    pub fn expect_success(self) -> Self {
        assert_eq!(self.code, Some(0), "{}", self.stderr);
        self
    }
}

/// Returns a `zg` command that finds neither a cluster nor the settings of the person who runs the
/// tests.
pub fn zg(arguments: &[&str]) -> Command {
    let mut command = Command::new(ZG);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .env_remove("ZG_CLUSTER");
    command
        .env("XDG_RUNTIME_DIR", "/nonexistent")
        .env("HOME", "/nonexistent")
        .env("NO_COLOR", "1");
    command.env("PATH", PATH);
    command
}

/// The program of a role, such as `zg-worker`. It is `zg` under that name, because cargo builds no
/// other program for these tests.
pub fn role_command(name: &str) -> Command {
    let mut command = Command::new(ZG);
    command.arg0(name);
    command
}

/// `PATH` with the directory of `zg` in front.
pub fn path_with_zg() -> String {
    let programs = Path::new(ZG).parent().expect("it is in a directory");
    format!("{}:{PATH}", programs.display())
}

/// Copies a program in another process. If this one wrote the file, the child of another test could
/// inherit the descriptor, and the copy would fail to start with ETXTBSY.
pub fn copy_program(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    run(Command::new("cp").args([from.as_ref(), to.as_ref()])).expect_success();
}

/// Runs a command to completion. Kills it and panics if it takes longer than three times `SOON`.
pub fn run(command: &mut Command) -> CommandOutput {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    let file = |name: &str| File::create(path(name)).expect("a file");
    let mut child = command
        .stdout(file("out"))
        .stderr(file("err"))
        .spawn()
        .expect("it starts");
    let status = until_within(3 * SOON, || child.try_wait().expect("it is ours"));
    let stderr =
        String::from_utf8_lossy(&fs::read(path("err")).expect("it was written")).into_owned();
    let Some(status) = status else {
        child.kill().expect("it runs");
        child.wait().expect("it is ours");
        panic!("{command:?} does not end: {stderr}");
    };
    CommandOutput {
        code: status.code().or(status.signal().map(|signal| 128 + signal)),
        stdout: fs::read(path("out")).expect("it was written"),
        stderr,
    }
}
