//! Test-runs another program before this process relies on it.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::fs::MemfdFlags;

use crate::Clock;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum length of a failure reason in bytes, chosen to fit into a node's record.
const REASON_SIZE_MAX: usize = 180;

/// A program has failed its trial. The text is one short line.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    Io(#[from] io::Error),
    TimedOut,
    WrongOutput {
        printed: String,
        expected: String,
    },
    /// The program has failed, and `last_line` is the end of its error output.
    Reported {
        last_line: String,
    },
    Exited(ExitStatus),
}

impl fmt::Display for TrialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self {
            Self::Io(error) => format!("cannot run it: {error}"),
            Self::TimedOut => format!("it has not ended within {} s", TIMEOUT.as_secs()),
            Self::WrongOutput { printed, expected } => {
                format!("it has printed '{printed}' instead of '{expected}'")
            }
            Self::Reported { last_line } => last_line.clone(),
            Self::Exited(status) => format!("it has ended with {status}"),
        };

        let line = reason.split_whitespace().collect::<Vec<_>>().join(" ");
        f.write_str(&line[..line.floor_char_boundary(REASON_SIZE_MAX)])
    }
}

/// Creates an unnamed, executable file in memory.
pub fn memory_file() -> io::Result<File> {
    // Kernels before 6.3 do not know the flag, and always allow execution.
    let create = |flags| rustix::fs::memfd_create("zg", MemfdFlags::CLOEXEC | flags);
    Ok(create(MemfdFlags::EXEC)
        .or_else(|_| create(MemfdFlags::empty()))?
        .into())
}

/// Runs a command with this standard input. It must succeed within a minute, and print `expected`.
pub fn try_program(command: &mut Command, input: &[u8], expected: &str) -> Result<(), TrialError> {
    // With files instead of pipes, a program that hangs cannot block this thread.
    let mut stdin = memory_file()?;
    let stdout = memory_file()?;
    let stderr = memory_file()?;
    stdin.write_all(input).and_then(|()| stdin.rewind())?;
    let mut child = command
        .stdin(stdin)
        .stdout(stdout.try_clone()?)
        .stderr(stderr.try_clone()?)
        .spawn()?;

    let clock = Clock::new();
    let deadline = clock.now() + TIMEOUT;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if clock.now() >= deadline {
            child.kill().and_then(|()| child.wait())?;
            return Err(TrialError::TimedOut);
        }
        std::thread::park_timeout(POLL_INTERVAL);
    };

    let printed = text_of(stdout)?;
    let errors = text_of(stderr)?;
    let last_line = errors
        .lines()
        .rfind(|line| !line.trim().is_empty() && !line.starts_with("note: "));
    match last_line {
        _ if status.success() && printed.trim() == expected => Ok(()),
        _ if status.success() => Err(TrialError::WrongOutput {
            printed: printed.trim().to_owned(),
            expected: expected.to_owned(),
        }),
        Some(line) => Err(TrialError::Reported {
            last_line: line.to_owned(),
        }),
        None => Err(TrialError::Exited(status)),
    }
}

fn text_of(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()
        .and_then(|()| file.take(1 << 16).read_to_end(&mut bytes))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
