//! The reads of a cached run. A later chunk with the same key reuses the run's result if everything
//! that it read is unchanged. See `doc/internals/decisions/0023-reusing-results.md`.
//!
//! ```text
//! in the stored file of a result:  the bundle | length of the record u32 | a `ReadRecord`
//! ```

use std::collections::BTreeSet;
use std::path::Path;

use wire::result::Bundle;
use wire::{DecodeError, FileAddress, FileId, Hash, Record};

/// Maximum size of a record, in bytes. A run that has read more is not reused.
pub const RECORD_SIZE_MAX: usize = 64 << 20;

/// Python's bytecode directory, which any local run may create. It is ignored in listings, because
/// its contents are derived from the sources, which are tracked.
pub const BYTECODE_DIRECTORY: &str = "__pycache__";

/// True for a module's cached bytecode. If Python cannot read that, it compiles the source.
pub fn is_bytecode(path: &Path) -> bool {
    path.parent()
        .is_some_and(|above| above.ends_with(BYTECODE_DIRECTORY))
        && path.extension().is_some_and(|ending| ending == "pyc")
}

const LENGTH_SIZE: u64 = 4;

/// How a run has used a path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Enumeration)]
pub enum Access {
    /// The run looked up the path in the workspace, and may have read the file.
    Entry = 0,
    /// The run looked up a file that was never uploaded, so it saw only the file's size and time.
    Attributes = 1,
    /// The run listed a directory of the workspace.
    Listing = 2,
    /// The run may have read anything below a directory of the workspace.
    Tree = 3,
    /// The run may have read anything at or below a path of the worker: an input that is used in
    /// place, or the command's program.
    Machine = 4,
    /// The run looked up a path in a directory of the worker, and may have read the file.
    MachineEntry = 5,
    /// The run listed a directory of the worker.
    MachineListing = 6,
    /// Used only as the reason for a cache miss: the files of the earlier result were dropped.
    Dropped = 7,
    /// The run received files from an earlier attempt, whose reads are unknown.
    EarlierAttempt = 8,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Message)]
pub struct Read {
    #[bilrost(1)]
    pub access: Access,
    /// The absolute path that was read. Only `Access::Machine` follows symlinks in it.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub path: Vec<u8>,
    /// Hash of what the run found at the path. `None` means unknown, which never matches.
    #[bilrost(3)]
    pub found: Option<Hash>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ReadRecord {
    /// The key of the run.
    #[bilrost(1)]
    pub key: Hash,
    /// The run's reads, sorted.
    #[bilrost(2)]
    pub reads: Vec<Read>,
    /// The offset and length of a base record in the same stored file, whose reads this run has
    /// made too. That record has no base itself.
    #[bilrost(3)]
    pub base: Option<(u64, u64)>,
    /// The positions of the base's reads that this run has not made.
    #[bilrost(tag(4), encoding(packed))]
    pub unshared: BTreeSet<u32>,
    /// Why the newest result with the same key was not reused: the first of its reads that had
    /// changed, with the value in this run's workspace.
    #[bilrost(5)]
    pub miss: Option<Read>,
    /// True if the run was part of a refresh, which replaces all older results with its key.
    #[bilrost(6)]
    pub is_refresh: bool,
    /// The `ContentsFile` of the result, if it has one.
    #[bilrost(7)]
    pub contents: Option<FileId>,
}

impl ReadRecord {
    /// Keeps only the reads that differ from the reads of the record at `place`.
    pub fn share_with(&mut self, base: &[Read], place: (u64, u64)) {
        let positions = 0..base.len() as u32;
        self.unshared = positions
            .filter(|at| self.reads.binary_search(&base[*at as usize]).is_err())
            .collect();
        self.reads.retain(|read| base.binary_search(read).is_err());
        self.base = Some(place);
    }

    /// Returns the bytes that follow the bundle, and the offset of the record in them.
    pub fn encode(&self) -> (Vec<u8>, u64) {
        let record = self.to_record();
        let length = (record.len() as u32).to_le_bytes();
        ([&length, &record[..]].concat(), LENGTH_SIZE)
    }

    /// Reads the record of a keyed result, with the reads of its base. `read` returns a piece of a
    /// stored file.
    pub fn load<E: From<DecodeError>>(
        bundle: &Bundle,
        mut read: impl FnMut(FileAddress) -> Result<Vec<u8>, E>,
    ) -> Result<Self, E> {
        let malformed = || DecodeError::Body {
            what: "a result has no record of its reads",
        };
        let mut read_piece = |offset: u64, length: u64| {
            if length > RECORD_SIZE_MAX as u64 {
                return Err(malformed().into());
            }
            read(FileAddress {
                file: bundle.file,
                piece: Some((offset, length)),
            })
        };

        let length = read_piece(bundle.end(), LENGTH_SIZE)?;
        let length = u32::from_le_bytes(length.try_into().map_err(|_| malformed())?);
        let bytes = read_piece(bundle.end().saturating_add(LENGTH_SIZE), length.into())?;
        let mut record = Self::from_record(&bytes)?;

        if let Some((offset, length)) = record.base.take() {
            let base = Self::from_record(&read_piece(offset, length)?)?;
            let unshared = std::mem::take(&mut record.unshared);
            let shared = (0..).zip(base.reads).filter(|it| !unshared.contains(&it.0));
            record.reads.extend(shared.map(|(_, read)| read));
            record.reads.sort();
        }
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record_of(paths: &[&str]) -> ReadRecord {
        let read = |path: &&str| Read {
            access: Access::Entry,
            path: path.as_bytes().to_vec(),
            found: None,
        };
        ReadRecord {
            reads: paths.iter().map(read).collect(),
            ..ReadRecord::default()
        }
    }

    #[test]
    fn a_record_stores_only_what_differs_from_its_base() {
        let first = record_of(&["/a", "/one", "/z"]);
        let second = record_of(&["/a", "/two", "/z"]);
        let (mut file, offset) = first.encode();

        let mut shared = second.clone();
        shared.share_with(&first.reads, (offset, file.len() as u64 - offset));
        assert_eq!(shared.reads, record_of(&["/two"]).reads);

        let bundle = Bundle {
            offset: file.len() as u64,
            ..Bundle::default()
        };
        file.extend(shared.encode().0);
        let loaded = ReadRecord::load::<DecodeError>(&bundle, |address| {
            let (offset, length) = address.piece.unwrap();
            Ok(file[offset as usize..][..length as usize].to_vec())
        });
        assert_eq!(loaded.unwrap(), second);
    }
}
