//! Finds and lists the records of stored files.

use wire::query::{GetFile, ListFiles, TypedQuery};
use wire::record::FileRecord;
use wire::{ErrorCode, FileId, ToClient};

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

    /// Like `file`, for several files at the same time.
    pub(crate) fn each_file(
        &mut self,
        files: &[FileId],
    ) -> Result<Vec<Option<FileRecord>>, ClientError> {
        let sender = self.cluster.node;
        let index = self.index;
        let answers = self.request_each(files.len(), |at, request| {
            GetFile { file: files[at] }.frame(sender, request, index)
        });
        let mut records = Vec::with_capacity(files.len());
        for (file, answer) in files.iter().zip(answers) {
            let record = match answer.as_deref().map(ToClient::decode) {
                Some(Ok(ToClient::Answer(answer, body))) => {
                    self.index = self.index.max(answer.index);
                    Some(GetFile::read_answer(body)?)
                }
                Some(Ok(ToClient::Error(error, _)))
                    if error.code == ErrorCode::FileUnknown as u16 =>
                {
                    None
                }
                _ => self.file(*file)?,
            };
            records.push(record);
        }
        Ok(records)
    }

    /// Returns all stored files.
    pub fn files(&mut self) -> Result<Vec<FileRecord>, ClientError> {
        self.list(ListFiles::default())
    }
}
