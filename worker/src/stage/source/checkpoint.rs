//! Restores the files that earlier attempts of a chunk have left, for `/zg/prev`.
//!
//! Their names come from other workers, so they are written beneath a directory handle, without
//! following symlinks.
//!
//! An attempt may be stopped while it copies its checkpoint back. So an attempt is skipped entirely
//! if it has left a truncated version of any file that it was given. That is safe even if the
//! program truncated the file on purpose: the next attempt starts as it would after the loss of a
//! worker.

mod versions;

use std::collections::BTreeMap;
use std::fs::{self, FileTimes, Permissions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use content::{DirectoryEntry, DirectoryHandle, Hasher, Wanted};
use wire::EntryKind;
use wire::result::OutputEntry;
use wire::{FileAddress, Hash, bytes_text};

use crate::host::directory::Directory;
use crate::host::user::give;
use crate::mount::fetcher::InputError;
use crate::mount::listing::{OutputScope, Placed, outputs_of_each};
use crate::plan::chunk::Chunk;
use crate::stage::masters::MasterQueries;
use crate::stage::stored_files::StoredFiles;
use versions::{Checkpoint, PartialOutputs};

/// A shortened file with more than this many bytes of holes counts as truncated without a
/// comparison, because a program can create holes at no cost.
const COMPARED_HOLES_MAX: u64 = 1 << 30;

/// The files of earlier attempts were written.
pub(crate) struct Restored {
    /// Explains why the files of the last attempt were not used.
    pub(crate) note: Option<String>,
}

/// The source of the files of earlier attempts.
pub(crate) struct Checkpoints {
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) masters: MasterQueries,
    pub(crate) directory: Directory,
}

impl Checkpoints {
    /// Writes the files of earlier attempts as files of the user `owner`, if there are any.
    pub(crate) fn restore(&self, run: &Chunk, owner: u32) -> Result<Option<Restored>, InputError> {
        if run.attempt <= 1 || !self.masters.are_configured() {
            return Ok(None);
        }
        let bundles = self.masters.previous(run.job.id, run.chunk, run.attempt)?;
        if bundles.is_empty() {
            return Ok(None);
        }

        let width = run.roster.as_ref().map_or(1, |roster| roster.peers.len());
        let rank = run.roster.as_ref().map_or(0, |roster| roster.rank);
        let mut checkpoint = Checkpoint::new(width);
        let mut cut_off = None;
        for outputs in outputs_of_each(&bundles, OutputScope::All, &self.files.reader())? {
            let attempt = PartialOutputs::of_each(outputs, width);
            cut_off = self.find_cut_off(&attempt, &checkpoint)?;
            if cut_off.is_none() {
                checkpoint.add(attempt);
            }
        }

        let path = self.directory.previous(run.id);
        fs::create_dir(&path)?;
        let root = DirectoryHandle::open(&path)?;
        self.write_outputs(&checkpoint.files_for(rank), &root)?;
        give(&path, owner)?;

        let note = cut_off.map(|name| {
            format!(
                "the files of the last attempt were not used, because its '{}' is only the \
                 beginning of an earlier one. If that is intended, put $ZG_ATTEMPT into its name",
                bytes_text(&name)
            )
        });
        Ok(Some(Restored { note }))
    }

    /// Returns the name of a file that is a truncated version of the file that its member was
    /// given. All members skip such an attempt, so that they continue from the same one.
    fn find_cut_off(
        &self,
        attempt: &[PartialOutputs],
        checkpoint: &Checkpoint,
    ) -> Result<Option<Vec<u8>>, InputError> {
        for (rank, partial_outputs) in attempt.iter().enumerate() {
            let given = checkpoint.files_for(rank).into_iter();
            let given: BTreeMap<&[u8], &Placed> = given.map(|it| (&it.0[..], it)).collect();

            for output @ (name, ..) in &partial_outputs.files {
                if let Some(original) = given.get(&name[..])
                    && self.is_cut_off(output, original)?
                {
                    return Ok(Some(name.clone()));
                }
            }
        }
        Ok(None)
    }

    fn is_cut_off(&self, output: &Placed, original: &Placed) -> Result<bool, InputError> {
        let (_, entry, _) = output;
        let (_, whole, _) = original;
        if entry.kind != EntryKind::File || whole.length <= entry.length {
            return Ok(false);
        }
        if COMPARED_HOLES_MAX < entry.length.saturating_sub(entry.stored_length()) {
            return Ok(true);
        }

        let beginning = self.hash_of_beginning(original, entry.length)?;
        Ok(self.hash_of_beginning(output, entry.length)? == beginning)
    }

    /// The hash of the first `end` bytes of an output, with zeros for its holes.
    fn hash_of_beginning(&self, output: &Placed, end: u64) -> Result<Hash, InputError> {
        let (_, entry, place) = output;
        let mut hasher = Hasher::default();
        let mut hashed = 0;

        if let Some((wanted, mut from)) = start_of(*place) {
            for (offset, length) in entry.stored_parts() {
                if end <= offset {
                    break;
                }
                let length = length.min(end - offset);
                io::copy(
                    &mut io::repeat(0).take(offset.saturating_sub(hashed)),
                    &mut hasher,
                )?;
                self.files.copy_range(wanted, from, length, &mut hasher)?;
                from += length;
                hashed = offset + length;
            }
        }

        io::copy(&mut io::repeat(0).take(end - hashed), &mut hasher)?;
        Ok(hasher.finish())
    }

    fn write_outputs(&self, outputs: &[&Placed], root: &DirectoryHandle) -> Result<(), InputError> {
        for (name, entry, place) in outputs {
            // A newer attempt may have a file or symlink where an older one has a directory.
            let to = match root.entry(name) {
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => continue,
                to => to?,
            };
            if to.metadata()?.is_some() {
                continue;
            }

            let written = match entry.kind {
                EntryKind::Directory => to.create_directory().map(drop).map_err(InputError::from),
                EntryKind::Symlink => to
                    .create_symlink(&entry.target, entry.modified())
                    .map_err(InputError::from),
                EntryKind::File => self.write_output(entry, *place, &to),
            };
            written.map_err(|error| error.about(bytes_text(name)))?;
        }
        Ok(())
    }

    /// Restores an output file with its original holes, mode and modification time.
    fn write_output(
        &self,
        entry: &OutputEntry,
        place: Option<FileAddress>,
        to: &DirectoryEntry,
    ) -> Result<(), InputError> {
        self.files.check_space("it needs", entry.stored_length())?;
        let mut to = to.create_file(0o600)?;

        if let Some((wanted, mut from)) = start_of(place) {
            for (offset, length) in entry.stored_parts() {
                to.seek(SeekFrom::Start(offset))?;
                self.files.copy_range(wanted, from, length, &mut to)?;
                from += length;
            }
        }

        to.set_len(entry.length)?;
        to.set_permissions(Permissions::from_mode(entry.mode & 0o777))?;
        Ok(to.set_times(FileTimes::new().set_modified(content::entry_time(entry.modified())))?)
    }
}

/// The stored file that has the bytes of an output, and their offset in it.
fn start_of(place: Option<FileAddress>) -> Option<(Wanted, u64)> {
    let (offset, _) = place?.piece?;
    let wanted = Wanted {
        file: place?.file,
        hash: None,
        length: None,
    };
    Some((wanted, offset))
}
