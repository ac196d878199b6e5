//! The size and the settings of the terminal.

use std::process::{Command, Stdio};

use wire::TerminalSize;

/// Rows and columns of the terminal of this process.
pub fn terminal_size() -> TerminalSize {
    let size = stty(&["size"]).unwrap_or_default();
    let (rows, columns) = size.split_once(' ').unwrap_or_default();
    let number = |text: &str, default| {
        text.parse()
            .ok()
            .filter(|number| *number > 0)
            .unwrap_or(default)
    };
    TerminalSize {
        rows: number(rows, 24),
        columns: number(columns, 80),
    }
}

/// Runs `stty` on the terminal of this process. `None` if it fails.
pub fn stty(arguments: &[&str]) -> Option<String> {
    let ran = Command::new("stty")
        .args(arguments)
        .stdin(Stdio::inherit())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    ran.status
        .success()
        .then(|| String::from_utf8_lossy(&ran.stdout).trim().to_owned())
}
