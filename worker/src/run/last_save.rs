//! The files of a run's last stored checkpoint, which its next save need not copy or upload again.
//!
//! A save refers to the stored files of earlier saves, and so keeps them from being deleted. To bound
//! that waste, it refers only to a stored file of which the last save has used at least half.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;

use sandbox::{PackManifest, PackedFile, SAVED_STAMPS, Stamps};
use wire::FileId;
use wire::limit::MIB;
use wire::result::OutputEntry;

/// A stored file is not worth a reference if fewer bytes than this are used.
const USED_SIZE_MIN: u64 = MIB as u64;
/// Maximum number of stored files that one save refers to.
const REFERENCES_MAX: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct LastSave {
    /// The files that need not be stored again, by name. Each has `OutputEntry::earlier`.
    files: BTreeMap<Vec<u8>, OutputEntry>,
    /// The lengths of the stored files that have their bytes.
    lengths: BTreeMap<FileId, u64>,
    stamps: Stamps,
}

impl LastSave {
    /// Tells the packer of the slot which files it may leave out if they are unchanged.
    pub(crate) fn write_stamps(&self, slot: &Path) -> io::Result<()> {
        self.stamps.write(&File::create(slot.join(SAVED_STAMPS))?)
    }

    /// Completes the entries of the files that the packer has left out.
    pub(crate) fn fill_in(&self, manifest: &mut PackManifest) -> io::Result<()> {
        for file in &mut manifest.files {
            if file.entry.earlier.is_some() {
                let known = self.files.get(&file.entry.name);
                let known = known.filter(|it| it.stored_length() == file.entry.stored_length());
                let known = known.ok_or_else(|| io::Error::other("a file was not copied"))?;
                file.entry = OutputEntry {
                    is_in_output_dir: file.entry.is_in_output_dir,
                    ..known.clone()
                };
            }
        }
        Ok(())
    }

    /// Describes the save that follows this one. Also returns the stored files that it refers to.
    /// `manifest` must be filled in. `contents` is the stored file with the bytes that were copied,
    /// unless they are in the bundle.
    pub(crate) fn next(
        &self,
        manifest: PackManifest,
        contents: Option<FileId>,
    ) -> (Self, Vec<FileId>) {
        let mut references = BTreeSet::new();
        let mut files = BTreeMap::new();
        let mut used = BTreeMap::<FileId, u64>::new();
        let mut copied = 0;
        for PackedFile { mut entry, .. } in manifest.files {
            if let Some((file, _)) = entry.earlier {
                references.insert(file);
            } else {
                entry.earlier = contents.map(|file| (file, copied));
                copied += entry.stored_length();
            }

            if let Some((file, _)) = entry.earlier {
                *used.entry(file).or_default() += entry.stored_length();
                files.insert(entry.name.clone(), entry);
            }
        }

        let mut lengths = BTreeMap::new();
        for (file, used) in used {
            let length = self.lengths.get(&file).copied().unwrap_or(copied);
            if USED_SIZE_MIN.max(length / 2) <= used && lengths.len() < REFERENCES_MAX {
                lengths.insert(file, length);
            }
        }
        files.retain(|_, entry| entry.earlier.is_some_and(|it| lengths.contains_key(&it.0)));

        let mut stamps = manifest.stamps;
        stamps.retain(|name| files.contains_key(name));
        let next = Self {
            files,
            lengths,
            stamps,
        };
        (next, references.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use sandbox::PackedPlace;

    use super::*;

    const PLACE: PackedPlace = PackedPlace::Copied { offset: 0 };

    /// Stores a save with the number `number`. Each file is a name and a length in MiB, and counts as
    /// unchanged if `last` has it. Returns the numbers of the saves that it refers to.
    fn save(last: &mut LastSave, number: u8, files: &[(&str, u64)]) -> Vec<u8> {
        let mut manifest = PackManifest::default();
        for (name, mebibytes) in files {
            let mut entry = OutputEntry {
                name: name.as_bytes().into(),
                length: mebibytes * MIB as u64,
                ..OutputEntry::empty()
            };
            if last.files.contains_key(&entry.name) {
                entry.earlier = Some((FileId::NIL, 0));
            }
            manifest.files.push(PackedFile {
                entry,
                place: PLACE,
            });
        }

        last.fill_in(&mut manifest).expect("it has them");
        let (next, references) = last.next(manifest, Some(FileId([number; 16])));
        *last = next;
        references.iter().map(|file| file.0[0]).collect()
    }

    #[test]
    fn an_unchanged_file_is_stored_once() {
        let last = &mut LastSave::default();
        assert_eq!(save(last, 1, &[("data", 100), ("epoch1", 10)]), [0; 0]);
        assert_eq!(save(last, 2, &[("data", 100), ("epoch2", 10)]), [1]);
        assert_eq!(save(last, 3, &[("data", 100), ("epoch2", 10)]), [1, 2]);
        assert_eq!(save(last, 4, &[("data", 100), ("epoch3", 10)]), [1]);
    }

    #[test]
    fn a_small_file_does_not_keep_a_large_save_alive() {
        let last = &mut LastSave::default();
        assert_eq!(save(last, 1, &[("data", 2), ("epoch1", 100)]), [0; 0]);
        assert_eq!(save(last, 2, &[("data", 2)]), [1]);
        assert_eq!(save(last, 3, &[("data", 2)]), [0; 0]);
        assert_eq!(save(last, 4, &[("data", 2)]), [3]);
    }

    #[test]
    fn a_packer_cannot_name_a_stored_file_itself() {
        let entry = OutputEntry {
            name: b"stolen".into(),
            earlier: Some((FileId([7; 16]), 0)),
            ..OutputEntry::empty()
        };
        let mut manifest = PackManifest::default();
        manifest.files.push(PackedFile {
            entry,
            place: PLACE,
        });

        assert!(LastSave::default().fill_in(&mut manifest).is_err());
    }
}
