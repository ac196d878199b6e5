//! The status line: progress on standard error, which is redrawn in place. It may have further
//! lines below it.
//!
//! Everything that `zg` prints goes through this module, which first erases the status line. It
//! also ends a line that a program has left incomplete. So progress, messages and the output of
//! programs never share a line of the terminal.

use std::io::{self, IsTerminal, Write};

use parking_lot::{Mutex, MutexGuard};

const ERASE_LINE: &str = "\r\x1b[K";
const ERASE_LINE_ABOVE: &str = "\x1b[A\x1b[K";
const WRAPPING_OFF: &str = "\x1b[?7l";
const WRAPPING_ON: &str = "\x1b[?7h";

static SCREEN: Mutex<Screen> = Mutex::new(Screen {
    line: CursorLine::Empty,
    prompt: None,
});

struct Screen {
    line: CursorLine,
    /// The prompt that waits for a reply. It takes the place of all other progress.
    prompt: Option<String>,
}

/// The content of the line that the cursor is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CursorLine {
    Empty,
    /// The last line of the status, which has this many lines above it.
    Status {
        above: usize,
    },
    /// Output of a program that does not end with a newline.
    ProgramOutput,
}

impl Screen {
    fn lock() -> MutexGuard<'static, Self> {
        SCREEN.lock()
    }

    /// Returns the text that puts the cursor at the start of an empty line.
    fn start_line(&mut self) -> String {
        match std::mem::replace(&mut self.line, CursorLine::Empty) {
            CursorLine::Empty => String::new(),
            CursorLine::Status { above } => ERASE_LINE.to_owned() + &ERASE_LINE_ABOVE.repeat(above),
            CursorLine::ProgramOutput => "\n".to_owned(),
        }
    }

    fn draw(&mut self, text: &str) {
        let cut = |line: &str| line.chars().take(width()).collect();
        let lines: Vec<String> = text.split('\n').map(cut).collect();
        let above = lines.len() - 1;

        let mut text = lines.join("\n");
        // Wide characters could wrap a line, and erasing would then miss the first one.
        if above > 0 {
            text = format!("{WRAPPING_OFF}{text}{WRAPPING_ON}");
        }
        write_stderr(&format!("{}{text}", self.start_line()));
        self.line = CursorLine::Status { above };
    }

    /// Repeats an open prompt below other output, which could scroll it out of sight.
    fn repeat_prompt(&mut self) {
        if let Some(prompt) = self
            .prompt
            .clone()
            .filter(|_| self.line == CursorLine::Empty)
        {
            self.draw(&format!("{prompt} "));
        }
    }

    fn erase(&mut self) {
        if let CursorLine::Status { .. } = self.line {
            write_stderr(&self.start_line());
        }
    }
}

/// The number of characters that fit the status line. A full line would wrap on some terminals.
pub fn width() -> usize {
    columns_of(io::stderr()).unwrap_or(80) - 1
}

/// The number of lines of the terminal.
pub fn height() -> usize {
    let size = rustix::termios::tcgetwinsize(io::stderr()).ok();
    let rows = size.map(|size| size.ws_row).filter(|rows| *rows > 0);
    rows.map_or(24, usize::from)
}

/// Shows `text` until something else is printed. Standard error must be a terminal.
pub fn show(text: &str) {
    let mut screen = Screen::lock();
    if screen.prompt.is_none() {
        screen.draw(text);
    }
}

/// Erases the status line, if it is shown.
pub fn erase() {
    Screen::lock().erase();
}

/// Calls `ask`, which prints `prompt` and reads the reply. No progress is shown meanwhile.
pub fn with_prompt<T>(prompt: &str, ask: impl FnOnce() -> T) -> T {
    let mut screen = Screen::lock();
    write_stderr(&screen.start_line());
    screen.prompt = Some(prompt.to_owned());
    drop(screen);

    let reply = ask();
    Screen::lock().prompt = None;
    reply
}

/// Writes a message to standard error, on a line of its own.
pub(crate) fn print_message(text: &str) {
    let mut screen = Screen::lock();
    write_stderr(&format!("{}{text}", screen.start_line()));
    screen.repeat_prompt();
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
        screen.repeat_prompt();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// The width of a stream, if it is a terminal that has one.
pub(crate) fn columns_of(stream: impl std::os::fd::AsFd) -> Option<usize> {
    rustix::termios::tcgetwinsize(stream)
        .ok()
        .map(|size| size.ws_col.into())
        .filter(|columns| *columns > 0)
}
