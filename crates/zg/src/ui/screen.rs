//! The size and the settings of the terminal.

use std::io::{self, IsTerminal};
use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use wire::stream::TerminalSize;

const RESTORE_TRIES: u32 = 200;

/// Locked by the thread that reads from the terminal.
static MODE: Mutex<TerminalMode> = Mutex::new(TerminalMode { cooked: None });

/// Whether the terminal is in raw mode, in which all keys go to a remote program.
pub struct TerminalMode {
    /// The settings to restore, while the terminal is in raw mode.
    cooked: Option<Termios>,
}

/// Restores the terminal when it is dropped.
pub struct RestoreTerminal;

/// Rows and columns of the terminal of this process.
pub fn terminal_size() -> TerminalSize {
    let size = tcgetwinsize(io::stdin()).ok();
    let size = size.filter(|size| size.ws_row > 0 && size.ws_col > 0);
    TerminalSize {
        rows: size.map_or(24, |size| size.ws_row),
        columns: size.map_or(80, |size| size.ws_col),
    }
}

/// True if a person types the input of this process, and sees its output.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// The value of `TERM` for a remote program.
pub fn terminal_type() -> Vec<u8> {
    let kind = std::env::var_os("TERM").unwrap_or_else(|| "dumb".into());
    kind.into_encoded_bytes()
}

impl TerminalMode {
    pub fn lock() -> MutexGuard<'static, Self> {
        MODE.lock()
    }

    pub fn try_lock() -> Option<MutexGuard<'static, Self>> {
        MODE.try_lock()
    }

    /// Leaves raw mode. Does not wait for the reply to a prompt, because the terminal is not raw
    /// during a prompt anyway.
    pub fn restore() {
        for _ in 0..RESTORE_TRIES {
            if let Some(mut mode) = MODE.try_lock() {
                return mode.set_raw(false);
            }
            thread::sleep(Duration::from_millis(1));
        }
    }

    pub fn is_raw(&self) -> bool {
        self.cooked.is_some()
    }

    /// Enters or leaves raw mode. Does nothing if the terminal was closed.
    pub fn set_raw(&mut self, is_raw: bool) {
        let settings = match (is_raw, self.cooked.take()) {
            (true, cooked) => {
                self.cooked = cooked.or_else(|| tcgetattr(io::stdin()).ok());
                let mut raw = self.cooked.clone();
                if let Some(raw) = &mut raw {
                    raw.make_raw();
                }
                raw
            }
            (false, cooked) => cooked,
        };
        if let Some(settings) = settings {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, &settings);
        }
    }
}

impl Drop for RestoreTerminal {
    fn drop(&mut self) {
        TerminalMode::restore();
    }
}
