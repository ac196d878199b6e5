//! Describes and uploads files.
//!
//! File contents travel directly between client and storage nodes. The masters only record that a
//! file exists, after they have checked the storage nodes' receipts.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use content::Source;
use wire::{FileAddress, FileClass};

use super::batch::{Staged, Trust};
use crate::error::{file_unknown, put_failed};
use crate::{ClientError, Connection};

/// The source of an input.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InputSource {
    /// A file on this machine.
    Local(PathBuf),
    /// A stored file, or a piece of one.
    Stored(FileAddress),
}

impl Connection {
    /// Hashes a local file, or looks up a stored one.
    pub fn describe(&mut self, source: &InputSource) -> Result<Staged, ClientError> {
        match source {
            InputSource::Local(path) => {
                let mut content = Source::of_file(path).map_err(put_failed)?;
                let hash = content.hash().map_err(put_failed)?;
                let mode = path
                    .metadata()
                    .map_err(|error| ClientError::local(path.display(), error))?
                    .permissions()
                    .mode();
                Ok(Staged {
                    executable: mode & 0o111 != 0,
                    ..Staged::whole(hash, content.length())
                })
            }
            InputSource::Stored(address) => {
                let record = self
                    .file(address.file)?
                    .ok_or_else(|| file_unknown(address.file))?;
                if let Some((offset, length)) = address.piece
                    && offset
                        .checked_add(length)
                        .is_none_or(|end| end > record.length)
                {
                    return Err(ClientError::OutOfRange { address: *address });
                }
                let is_tree = record.class == FileClass::Tree && address.piece.is_none();
                let parts_length = record.parts_length.filter(|_| is_tree);
                let FileAddress { file, piece } = *address;
                Ok(Staged {
                    file,
                    piece,
                    is_tree,
                    parts_length,
                    ..Staged::whole(record.hash, record.length)
                })
            }
        }
    }

    /// Stores a local file. If the file is already stored, the storage node verifies and repairs
    /// its replica.
    pub fn put_file(&mut self, path: &Path) -> Result<Staged, ClientError> {
        let staged = self.describe(&InputSource::Local(path.to_owned()))?;
        let content = Source::of_file(path).map_err(put_failed)?;
        self.store(content, &staged)?;
        Ok(staged)
    }

    /// Like `put_file`, for the contents of a reader.
    pub fn put_reader(&mut self, reader: impl Read) -> Result<Staged, ClientError> {
        let (content, staged) = stage_reader(reader)?;
        self.store(content, &staged)?;
        Ok(staged)
    }

    /// Stores the local files that are not stored yet. Each path is paired with its result from
    /// `describe`. Returns which files were new to the masters.
    pub fn upload_each(&mut self, files: &[(&Path, Staged)]) -> Result<Vec<bool>, ClientError> {
        let staged: Vec<Staged> = files.iter().map(|(_, staged)| *staged).collect();
        self.begin_transfer(staged.iter().map(|staged| staged.length).sum());
        let stored = self.store_each(&staged, &[], Trust::Known, |at| {
            Source::of_file(files[at].0).map_err(put_failed)
        });
        self.end_transfer();
        stored
    }

    /// Stores `content`, whose hash and length are given in `staged`.
    pub fn store(&mut self, content: Source, staged: &Staged) -> Result<(), ClientError> {
        let mut content = Some(content);
        let content = |_| content.take().ok_or_else(|| file_unknown(staged.file));
        self.store_each(&[*staged], &[], Trust::Nothing, content)
            .map(|_| ())
    }
}

/// Copies everything that `reader` returns to a temporary file, for `Connection::store`.
pub fn stage_reader(reader: impl Read) -> Result<(Source, Staged), ClientError> {
    let mut content = Source::of_reader(reader).map_err(put_failed)?;
    let hash = content.hash().map_err(put_failed)?;
    let staged = Staged::whole(hash, content.length());
    Ok((content, staged))
}
