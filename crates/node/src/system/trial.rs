//! Test-runs another program before this process relies on it.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::process::Command;
use std::time::Duration;

use rustix::fs::MemfdFlags;

use crate::Clock;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum length of a failure reason in bytes, chosen to fit into a node's record.
const REASON_SIZE_MAX: usize = 180;

/// Creates an unnamed, executable file in memory.
pub fn memory_file() -> io::Result<File> {
    // Kernels before 6.3 do not know the flag, and always allow execution.
    let create = |flags| rustix::fs::memfd_create("zg", MemfdFlags::CLOEXEC | flags);
    Ok(create(MemfdFlags::EXEC)
        .or_else(|_| create(MemfdFlags::empty()))?
        .into())
}

/// Runs a command with this standard input. It must succeed within a minute, and print `expected`.
///
/// The error is one short line: the end of the program's output, or its exit status.
pub fn try_program(command: &mut Command, input: &[u8], expected: &str) -> Result<(), String> {
    let reason = run(command, input, expected)
        .unwrap_or_else(|error| Some(format!("cannot run it: {error}")));
    let Some(reason) = reason else { return Ok(()) };
    let line = reason.split_whitespace().collect::<Vec<_>>().join(" ");
    Err(line[..line.floor_char_boundary(REASON_SIZE_MAX)].to_owned())
}

fn run(command: &mut Command, input: &[u8], expected: &str) -> io::Result<Option<String>> {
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
            return Ok(Some(format!(
                "it has not ended within {} s",
                TIMEOUT.as_secs()
            )));
        }
        std::thread::park_timeout(POLL_INTERVAL);
    };

    let printed = text_of(stdout)?;
    let errors = text_of(stderr)?;
    Ok(
        match errors
            .lines()
            .rfind(|line| !line.trim().is_empty() && !line.starts_with("note: "))
        {
            _ if status.success() && printed.trim() == expected => None,
            _ if status.success() => Some(format!(
                "it has printed '{}' instead of '{expected}'",
                printed.trim()
            )),
            Some(last) => Some(last.to_owned()),
            None => Some(format!("it has ended with {status}")),
        },
    )
}

fn text_of(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()
        .and_then(|()| file.take(1 << 16).read_to_end(&mut bytes))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
