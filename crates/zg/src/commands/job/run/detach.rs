//! Asks after Ctrl-C whether to cancel several chunks, which may hold hours of work, or to leave
//! them running.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::time::Duration;

use client::{ClientError, Connection, ReadError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use terminal::output::eprint;
use terminal::prompt::open_terminal;
use terminal::status_line;

use crate::ui::screen::TerminalMode;

/// The exit code after detaching. As after any Ctrl-C, a script must not continue.
pub const EXIT_CODE: u8 = 128 + libc::SIGINT as u8;
/// Interval at which signals are checked while the prompt is open.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// Asks the user if `error` comes from Ctrl-C at a terminal. Returns true if the user detaches.
pub fn offer(connection: &Connection, error: &ReadError, number: u64) -> bool {
    let is_interrupted = matches!(error, ReadError::Client(ClientError::Interrupted));
    // If the lock is taken, another prompt is reading from the terminal.
    let Some((terminal, _lock)) = open_terminal().zip(TerminalMode::try_lock()) else {
        return false;
    };
    if !is_interrupted || !node::signal::take_interrupt() {
        return false;
    }

    let prompt = format!(
        "Cancel job {number}, or detach and leave it running? Ctrl-C cancels. [cancel, detach]"
    );
    let read = || wants_to_detach(connection, terminal, &prompt);
    let detaches = status_line::with_prompt(&prompt, read).unwrap_or(false);

    if detaches {
        eprint(&format!(
            "zg: job {number} continues. To watch it: zg wait {number}. For its files: zg get {number}\n"
        ));
    }
    detaches
}

/// Reads the reply. A further signal, or the end of the input, counts as `cancel`.
fn wants_to_detach(connection: &Connection, mut terminal: File, prompt: &str) -> io::Result<bool> {
    let timeout = Timespec::try_from(SIGNAL_INTERVAL).expect("it is short");
    loop {
        writeln!(terminal, "{prompt}")?;
        while poll(&mut [PollFd::new(&terminal, PollFlags::IN)], Some(&timeout)) != Ok(1) {
            if connection.check_signals().is_err() {
                return Ok(false);
            }
        }

        let mut reply = String::new();
        let length = BufReader::new(&terminal).read_line(&mut reply)?;
        match reply.trim().to_lowercase().as_str() {
            _ if length == 0 => return Ok(false),
            "c" | "cancel" => return Ok(false),
            "d" | "detach" => return Ok(true),
            _ => {}
        }
    }
}
