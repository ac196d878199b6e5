//! Sends frames to the Python program.

use std::os::unix::net::UnixStream;

use client::OnProgress;
use client::records::send_all;
use client::report::Notes;
use node::Clock;
use parking_lot::Mutex;

use crate::ProcessId;
use crate::frame::{NOTE, WARNING};

pub(crate) struct Program {
    socket: Mutex<UnixStream>,
}

impl Program {
    pub(crate) fn new(socket: UnixStream) -> Self {
        Self {
            socket: Mutex::new(socket),
        }
    }

    /// Sends a frame about a process, or about no process if `process` is 0. Blocks while Python is
    /// not reading, which in turn pauses the stream of the process.
    pub(crate) fn send(&self, kind: u8, process: ProcessId, body: &[u8]) {
        let mut bytes = Vec::new();
        wire::frame::append(&mut bytes, &[kind], &[&process.to_le_bytes(), body]);
        // The reading thread notices if Python has exited.
        let _ = send_all(&self.socket.lock(), &bytes);
    }

    /// Sends what `zg submit` would print about the files of a job.
    pub(crate) fn send_notes(&self, notes: &[String]) {
        for note in notes {
            self.send(NOTE, 0, note.as_bytes());
        }
    }
}

impl Notes for Program {
    fn note(&self, _: &str) {}

    fn warn(&self, line: &str) {
        self.send(WARNING, 0, line.trim_start_matches("zg: ").as_bytes());
    }

    fn status(&self, _: &str) {}

    fn is_watched(&self) -> bool {
        false
    }

    fn transfer_progress(&self, _: Clock) -> Option<OnProgress> {
        None
    }
}
