//! Requests for backup and restore. All are restricted to operators.

use wire::change::AccessChange;
use wire::query::ReadBackup;

use crate::{ClientError, Connection};

impl Connection {
    /// Returns a backup with everything that was acknowledged before this call. It contains secret
    /// keys.
    pub fn read_backup(&mut self) -> Result<Vec<u8>, ClientError> {
        let number = self.next_request();
        let mut bytes = Vec::new();
        loop {
            let part = self.ask(&ReadBackup {
                number,
                position: bytes.len() as u64,
            })?;
            bytes.extend(&part.bytes);
            if bytes.len() as u64 >= part.length || part.bytes.is_empty() {
                return Ok(bytes);
            }
        }
    }

    /// Records that a backup was written.
    pub fn note_backup(&mut self) -> Result<(), ClientError> {
        self.change_access(&AccessChange::NoteBackup).map(drop)
    }

    /// Lets the cluster delete jobs and files again after a restore. Returns false if deletion was
    /// not paused.
    pub fn resume_deletion(&mut self) -> Result<bool, ClientError> {
        self.change_access(&AccessChange::ResumeDeletion)
    }
}
