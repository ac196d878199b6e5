//! The manifest at the end of a pack: which files the pack holds, where, and which were omitted.
//!
//! ```text
//! contents of the files | manifest | u64 length of the manifest
//! ```
//!
//! The packer runs as the job's user, so the worker validates a manifest as untrusted input.

use std::io::{self, Read, Seek, SeekFrom, Write};

use wire::result::{OutputEntry, OutputIndex};
use wire::{DecodeError, EntryKind, Hash, Reader, Record, Writer, bytes_text};

use crate::stamps::Stamps;

/// Maximum number of files, directories and symlinks in the outputs of a chunk.
pub(super) const OUTPUTS_MAX: usize = 65_536;
/// Maximum size of a manifest in bytes.
pub(super) const MANIFEST_SIZE_MAX: usize = 64 << 20;
/// Maximum number of notes about individual files. Further notes are only counted.
const NOTES_MAX: usize = 20;
/// Maximum number of bytes of a file name in a note.
const SHOWN_SIZE_MAX: usize = 200;

/// An output, and the location of its stored bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedFile {
    pub entry: OutputEntry,
    pub place: PackedPlace,
}

/// The location of an output's stored bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackedPlace {
    /// In the pack, from this offset on.
    Copied { offset: u64 },
    /// In the file with this number as its name in `PackOrder::links`, which also has the holes.
    Linked { number: u64 },
}

/// The description of a pack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PackManifest {
    /// The packed files, sorted by the components of their names.
    pub files: Vec<PackedFile>,
    /// Length of `$ZG_ERROR_FILE` in bytes. Its content is at the start of the pack.
    pub error_length: u64,
    /// Lines to append to the chunk's standard error.
    pub notes: Vec<String>,
    /// Number of notes beyond `NOTES_MAX`.
    pub notes_omitted: u64,
    /// True if something that should have been kept is missing.
    pub is_incomplete: bool,
    /// True if the files are a complete checkpoint.
    pub is_checkpoint: bool,
    /// For a save, the stamps of the files. A file that has not changed since the last save has no
    /// bytes in the pack, and a placeholder in `OutputEntry::earlier`.
    pub stamps: Stamps,
}

/// Why a manifest is refused. The texts continue a sentence about a chunk's outputs.
#[derive(Debug, thiserror::Error)]
enum ManifestError {
    #[error("their list is incomplete")]
    Incomplete,
    #[error("their list names bytes that were not copied")]
    OutsideOfPack,
    #[error("their list exceeds the limits")]
    TooLarge,
    #[error("their list is not sorted")]
    Unsorted,
}

impl PackManifest {
    pub fn note(&mut self, note: String) {
        if self.notes.len() < NOTES_MAX {
            self.notes.push(note);
        } else {
            self.notes_omitted += 1;
        }
    }

    /// Records that something is missing from the results.
    pub fn fail(&mut self, note: String) {
        // The first reason is always shown.
        if self.is_incomplete {
            self.note(note);
        } else {
            self.notes.push(note);
        }
        self.is_incomplete = true;
    }

    pub(super) fn leave_out(&mut self, name: &[u8], why: impl std::fmt::Display) {
        self.fail(format!("'{}' is not kept: {why}", shown(name)));
    }

    /// Restores the order of `files`.
    pub fn sort(&mut self) {
        self.files
            .sort_by(|a, b| components(&a.entry.name).cmp(components(&b.entry.name)));
    }

    /// Writes the manifest at the current position of the pack.
    pub fn append_to(self, mut pack: impl Write) -> io::Result<()> {
        let mut to = Writer::new();
        to.varint(self.error_length)
            .varint(self.is_incomplete.into())
            .varint(self.is_checkpoint.into())
            .varint(self.notes_omitted)
            .string(&self.stamps.to_record());
        to.varint(self.notes.len() as u64);
        for note in &self.notes {
            to.string(note.as_bytes());
        }
        let (outputs, places): (Vec<_>, Vec<_>) = self
            .files
            .into_iter()
            .map(|file| (file.entry, file.place))
            .unzip();
        to.string(
            &OutputIndex {
                outputs,
                // Without a hash, the index would end after the usual fields.
                stdout: Some(Hash::NIL),
            }
            .encode(),
        );
        for place in places {
            match place {
                PackedPlace::Copied { offset } => to.varint(0).varint(offset),
                PackedPlace::Linked { number } => to.varint(1).varint(number),
            };
        }
        let length = to.bytes.len() as u64;
        pack.write_all(&to.raw(&length.to_le_bytes()).bytes)
    }

    /// Reads and checks the manifest of a pack whose files may have `size_max` stored bytes in
    /// total.
    pub fn read(mut pack: impl Read + Seek, size_max: u64) -> io::Result<Self> {
        let invalid = || io::Error::other(ManifestError::Incomplete);
        let mut length = [0; 8];
        let end = pack
            .seek(SeekFrom::End(0))?
            .checked_sub(length.len() as u64)
            .ok_or_else(invalid)?;
        pack.seek(SeekFrom::Start(end))?;
        pack.read_exact(&mut length)?;

        let length = u64::from_le_bytes(length);
        let start = end
            .checked_sub(length)
            .filter(|_| length <= MANIFEST_SIZE_MAX as u64)
            .ok_or_else(invalid)?;
        let mut bytes = vec![0; length as usize];
        pack.seek(SeekFrom::Start(start))?;
        pack.read_exact(&mut bytes)?;

        let manifest = Self::decode(&bytes).map_err(io::Error::other)?;
        manifest.check(start, size_max).map_err(io::Error::other)?;
        Ok(manifest)
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        let error_length = from.varint()?;
        let is_incomplete = from.varint()? != 0;
        let is_checkpoint = from.varint()? != 0;
        let notes_omitted = from.varint()?;
        let stamps = Stamps::from_record(from.string()?)?;
        let mut notes = Vec::new();
        for _ in 0..from.varint()?.min(NOTES_MAX as u64 + 1) {
            notes.push(String::from_utf8_lossy(from.string()?).into_owned());
        }
        let mut files = Vec::new();
        for entry in OutputIndex::decode(from.string()?)?.outputs {
            let place = match (from.varint()?, from.varint()?) {
                (0, offset) => PackedPlace::Copied { offset },
                (_, number) => PackedPlace::Linked { number },
            };
            files.push(PackedFile { entry, place });
        }
        from.end()?;
        Ok(Self {
            files,
            error_length,
            notes,
            notes_omitted,
            is_incomplete,
            is_checkpoint,
            stamps,
        })
    }

    /// Validates the manifest. `contents_length` is the number of bytes before the manifest.
    fn check(&self, contents_length: u64, size_max: u64) -> Result<(), ManifestError> {
        let mut total = self.error_length;
        let mut copied = self.error_length;
        for PackedFile { entry, place } in &self.files {
            total = total.saturating_add(entry.stored_length());
            let (offset, length) = match *place {
                PackedPlace::Copied { offset } if entry.earlier.is_none() => {
                    (offset, entry.stored_length())
                }
                PackedPlace::Copied { offset } => (offset, 0),
                // The worker checks the linked files.
                PackedPlace::Linked { .. } => (0, 0),
            };
            let is_inside = offset
                .checked_add(length)
                .is_some_and(|end| end <= contents_length);
            if !is_inside || entry.kind != EntryKind::File && entry.length != 0 {
                return Err(ManifestError::OutsideOfPack);
            }
            copied = copied.saturating_add(length);
        }
        if copied > contents_length || total > size_max || self.files.len() > OUTPUTS_MAX {
            return Err(ManifestError::TooLarge);
        }
        let is_sorted = self
            .files
            .is_sorted_by(|a, b| components(&a.entry.name).lt(components(&b.entry.name)));
        if is_sorted {
            Ok(())
        } else {
            Err(ManifestError::Unsorted)
        }
    }
}

pub(super) fn components(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    name.split(|byte| *byte == b'/')
}

/// Formats a file name for a note.
pub(super) fn shown(name: &[u8]) -> String {
    match name.get(..SHOWN_SIZE_MAX) {
        Some(start) => format!("{}…", bytes_text(start)),
        None => bytes_text(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a_file(name: &str, offset: u64, length: u64) -> PackedFile {
        let entry = OutputEntry {
            name: name.into(),
            length,
            ..OutputEntry::empty()
        };
        let place = PackedPlace::Copied { offset };
        PackedFile { entry, place }
    }

    /// Writes a pack with ten bytes of contents, and reads its manifest.
    fn read_back(files: Vec<PackedFile>, size_max: u64) -> io::Result<PackManifest> {
        let mut pack = tempfile::tempfile().expect("a file");
        pack.write_all(b"0123456789").expect("written");
        PackManifest {
            files,
            ..PackManifest::default()
        }
        .append_to(&pack)
        .expect("written");
        PackManifest::read(&pack, size_max)
    }

    #[test]
    fn a_manifest_that_lies_is_refused() {
        let honest = vec![a_file("a", 4, 6), a_file("b", 0, 4)];
        assert_eq!(read_back(honest.clone(), 10).expect("valid").files, honest);
        read_back(honest, 9).expect_err("above the limit");
        for files in [
            vec![a_file("a", 5, 6)],
            vec![a_file("a", u64::MAX, 1)],
            vec![a_file("a", 0, 10), a_file("b", 0, 10)],
            vec![a_file("a", 0, 1), a_file("a", 1, 1)],
            vec![a_file("../a", 0, 1)],
        ] {
            assert!(read_back(files.clone(), 100).is_err(), "{files:?}");
        }
        PackManifest::read(tempfile::tempfile().expect("a file"), 100).expect_err("it is empty");
    }
}
