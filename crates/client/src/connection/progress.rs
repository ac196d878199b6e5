//! Reports the progress of transfers to the caller.

use crate::Connection;

impl Connection {
    /// Begins a transfer of several files. Until `end_transfer`, progress is reported relative to
    /// `total` bytes.
    pub fn begin_transfer(&mut self, total: u64) {
        self.transfer = Some((0, total));
    }

    /// Counts the bytes of a finished file of the current transfer.
    pub fn add_transferred(&mut self, bytes: u64) {
        if let Some((transferred, _)) = &mut self.transfer {
            *transferred += bytes;
            self.report_progress(0, None);
        }
    }

    pub fn end_transfer(&mut self) {
        self.transfer = None;
    }

    pub(crate) fn report_progress(&mut self, done: u64, total: Option<u64>) {
        let (done, total) = match self.transfer {
            Some((before, all)) => (before + done, Some(all)),
            None => (done, total),
        };
        if let Some(on_progress) = &mut self.on_progress {
            on_progress(done, total);
        }
    }
}
