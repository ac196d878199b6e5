//! The ledger's journal: stored files, followed by the records that are not in a file yet.

use wire::limit::BLOCK_SIZE;
use wire::query::JournalPart;
use wire::record::StoredFile;
use wire::{FileClass, FileId};

use super::{Changed, RequestOutcome, State};

#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct StoredJournal {
    /// The stored files, in order. They are never deleted.
    #[bilrost(1)]
    files: Vec<JournalFile>,
    /// The bytes after the last file.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub tail: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, bilrost::Message)]
pub(super) struct JournalFile {
    #[bilrost(0)]
    pub file: FileId,
    /// The position of the file's end in the journal, in bytes.
    #[bilrost(1)]
    pub end: u64,
}

impl StoredJournal {
    pub fn files(&self) -> impl Iterator<Item = FileId> {
        self.files.iter().map(|part| part.file)
    }

    /// The position of the file with this index, or of the tail.
    fn start_of(&self, index: usize) -> u64 {
        index
            .checked_sub(1)
            .map_or(0, |before| self.files[before].end)
    }

    /// Reads the part of the journal that begins at byte `position`.
    pub fn read(&self, position: u64) -> JournalPart {
        let index = self.files.partition_point(|part| part.end <= position);
        let start = self.start_of(index);
        if let Some(part) = self.files.get(index) {
            return JournalPart {
                bytes: Vec::new(),
                file: Some((part.file, start)),
            };
        }

        let rest = self
            .tail
            .get(position.saturating_sub(start) as usize..)
            .unwrap_or_default();
        JournalPart {
            bytes: rest[..rest.len().min(BLOCK_SIZE)].to_vec(),
            file: None,
        }
    }
}

impl State {
    /// Replaces the beginning of the journal's tail with a reference to a stored file of the same
    /// content.
    pub(super) fn archive_journal(&mut self, file: &StoredFile) -> Changed {
        let bytes = self
            .journal
            .tail
            .get(..file.length as usize)
            .filter(|bytes| !bytes.is_empty());
        if bytes.map(content::hash_bytes) != Some(file.hash) {
            return Err(RequestOutcome::refused(format!(
                "file {} is not the next part of the journal",
                file.file
            )));
        }

        self.files.store(file, &[], self.stamp)?;
        self.files.set_class(file.file, FileClass::Segment);
        self.files.need(file.file);

        let start = self.journal.start_of(self.journal.files.len());
        self.journal.files.push(JournalFile {
            file: file.file,
            end: start.saturating_add(file.length),
        });
        self.journal.tail.drain(..file.length as usize);
        Ok(1)
    }

    /// True for a file of the journal, which all accounts may read.
    pub(super) fn is_in_journal(&self, file: FileId) -> bool {
        self.files
            .get(file)
            .is_some_and(|known| known.class == FileClass::Segment)
            && self.journal.files().any(|part| part == file)
    }
}
