//! Questions to the user, on the terminal.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};

use rustix::termios::{QueueSelector, tcflush, tcgetpgrp};

use crate::status_line;

/// Opens the terminal. Returns `None` unless a user can see this process's messages and reply to
/// them.
pub fn open_terminal() -> Option<File> {
    let terminal = File::options()
        .read(true)
        .write(true)
        .open("/dev/tty")
        .ok()?;
    let is_foreground = tcgetpgrp(&terminal) == Ok(rustix::process::getpgrp());
    (is_foreground && io::stderr().is_terminal()).then_some(terminal)
}

/// Returns the line that the user replies. `None` if there is no terminal, or its input ends.
pub fn ask(question: &str) -> Option<String> {
    let mut terminal = open_terminal()?;

    status_line::with_prompt(question, || {
        // Input that was typed before the question is not a reply.
        tcflush(&terminal, QueueSelector::IFlush).ok()?;
        writeln!(terminal, "{question}").ok()?;
        BufReader::new(&terminal).lines().next()?.ok()
    })
}

/// Asks a question whose default is no. Returns false if there is no terminal.
pub fn confirm(question: &str) -> bool {
    while let Some(reply) = ask(&format!("{question} [yes, no]")) {
        match reply.trim().to_lowercase().as_str() {
            "y" | "yes" => return true,
            "" | "n" | "no" => return false,
            _ => {}
        }
    }
    false
}
