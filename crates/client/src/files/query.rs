//! Finds and lists the records of stored files.

use wire::query::{GetFile, ListFiles};
use wire::record::FileRecord;
use wire::{ErrorCode, FileId};

use crate::{ClientError, Connection};

impl Connection {
    /// Returns the record of a stored file, if it exists.
    pub fn file(&mut self, file: FileId) -> Result<Option<FileRecord>, ClientError> {
        match self.ask(&GetFile { file }) {
            Ok(record) => Ok(Some(record)),
            Err(ClientError::Refused {
                code: ErrorCode::FileUnknown,
                ..
            }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns all stored files.
    pub fn files(&mut self) -> Result<Vec<FileRecord>, ClientError> {
        self.list(ListFiles::default())
    }
}
