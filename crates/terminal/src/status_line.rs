//! The status line: one line of progress on standard error, which is redrawn in place.
//!
//! Everything that `zg` prints goes through this module, which first erases the status line. It
//! also ends a line that a program has left incomplete. So progress, messages and the output of
//! programs never share a line of the terminal.

use std::io::{self, IsTerminal, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::output::columns_of;

const ERASE_LINE: &str = "\r\x1b[K";

static SCREEN: Mutex<Screen> = Mutex::new(Screen {
    line: CursorLine::Empty,
    is_suspended: false,
});

struct Screen {
    line: CursorLine,
    /// True while a prompt waits for a reply.
    is_suspended: bool,
}

/// The content of the line that the cursor is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CursorLine {
    Empty,
    Status,
    /// Output of a program that does not end with a newline.
    ProgramOutput,
}

impl Screen {
    fn lock() -> MutexGuard<'static, Self> {
        SCREEN.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the text that puts the cursor at the start of an empty line.
    fn start_line(&mut self) -> &'static str {
        match std::mem::replace(&mut self.line, CursorLine::Empty) {
            CursorLine::Empty => "",
            CursorLine::Status => ERASE_LINE,
            CursorLine::ProgramOutput => "\n",
        }
    }

    fn erase(&mut self) {
        if self.line == CursorLine::Status {
            write_stderr(self.start_line());
        }
    }
}

/// The number of characters that fit the status line. A full line would wrap on some terminals.
pub fn width() -> usize {
    columns_of(io::stderr()).unwrap_or(80) - 1
}

/// Shows `text` until something else is printed. Standard error must be a terminal.
pub fn show(text: &str) {
    let mut screen = Screen::lock();
    if !screen.is_suspended {
        let text: String = text.chars().take(width()).collect();
        write_stderr(&format!("{}{text}", screen.start_line()));
        screen.line = CursorLine::Status;
    }
}

/// Erases the status line, if it is shown.
pub fn erase() {
    Screen::lock().erase();
}

/// Runs `prompt` at the start of a line, and shows no status meanwhile.
pub fn suspend<T>(prompt: impl FnOnce() -> T) -> T {
    let mut screen = Screen::lock();
    write_stderr(screen.start_line());
    screen.is_suspended = true;
    drop(screen);

    let reply = prompt();
    Screen::lock().is_suspended = false;
    reply
}

/// Writes a message to standard error, on a line of its own.
pub(crate) fn print_message(text: &str) {
    let mut screen = Screen::lock();
    write_stderr(&format!("{}{text}", screen.start_line()));
}

/// Errors are ignored, because they must not stop the command.
fn write_stderr(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Passes the output of a program on to standard output or error, unchanged.
pub struct ProgramOutput<W> {
    stream: W,
    /// True if the stream shares a terminal with the status line.
    is_on_screen: bool,
}

impl<W: IsTerminal> ProgramOutput<W> {
    pub fn new(stream: W) -> Self {
        Self {
            is_on_screen: stream.is_terminal() && io::stderr().is_terminal(),
            stream,
        }
    }
}

impl<W: Write> Write for ProgramOutput<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The reader of a pipe may pause, which must not block messages.
        if !self.is_on_screen {
            return self.stream.write(bytes);
        }

        let mut screen = Screen::lock();
        screen.erase();
        self.stream.write_all(bytes)?;
        self.stream.flush()?;

        match bytes.last() {
            Some(b'\n') => screen.line = CursorLine::Empty,
            Some(_) => screen.line = CursorLine::ProgramOutput,
            None => {}
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
