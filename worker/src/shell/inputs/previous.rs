//! Restores the files that earlier attempts of a chunk have left, for `/zg/prev`.
//!
//! Their names come from other workers, so they are written beneath a directory handle, and no link
//! is followed.
//!
//! An attempt may be stopped while it copies its checkpoint back. So one that has left only
//! beginnings of the files that it was given is skipped: the next starts where that one did.

use std::collections::BTreeMap;
use std::fs::{self, FileTimes, Permissions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;

use content::{DirectoryEntry, DirectoryHandle, Hasher, Wanted};
use wire::result::OutputEntry;
use wire::{EntryKind, FileAddress, Hash, bytes_text};

use super::stage::Stager;
use crate::listing::{OutputScope, Placed, outputs_of_each};
use crate::shell::runs::chunk_run::ChunkRun;
use crate::shell::runs::user::give;
use crate::supply::InputError;

/// A file with more bytes of holes is not compared, because holes cost its program nothing.
const COMPARED_HOLES_MAX: u64 = 1 << 30;

impl Stager {
    /// Writes the files of earlier attempts. Returns false if there are none.
    pub(crate) fn provide_previous(&self, run: &ChunkRun) -> Result<bool, InputError> {
        let Some(masters) = self.context.masters.as_ref().filter(|_| run.attempt > 1) else {
            return Ok(false);
        };
        let bundles = masters.previous(run.job.id, run.chunk, run.attempt)?;
        if bundles.is_empty() {
            return Ok(false);
        }

        let attempts = outputs_of_each(&bundles, OutputScope::Inside, &self.reader())?;
        let mut given = BTreeMap::new();
        let mut useful = Vec::new();
        for outputs in &attempts {
            if !self.is_unfinished_copy(outputs, &given)? {
                given.extend(outputs.iter().map(|output| (&output.0[..], output)));
                useful.push(outputs);
            }
        }

        let path = self.context.directory.previous(run.id);
        fs::create_dir(&path)?;
        let root = DirectoryHandle::open(&path)?;
        // If names collide, the newest file wins.
        for outputs in useful.into_iter().rev() {
            self.write_outputs(outputs, &root)?;
        }
        give(&path, self.owner(&run.job))?;
        Ok(true)
    }

    /// True if each of these files is the beginning of one in `given`, and one is shorter.
    fn is_unfinished_copy(
        &self,
        outputs: &[Placed],
        given: &BTreeMap<&[u8], &Placed>,
    ) -> Result<bool, InputError> {
        let mut pairs = Vec::new();
        let mut is_cut_off = false;
        for output @ (name, entry, _) in outputs {
            let Some(original @ (_, whole, _)) = given.get(&name[..]).copied() else {
                return Ok(false);
            };
            if COMPARED_HOLES_MAX < entry.length.saturating_sub(entry.stored_length())
                || entry.kind != whole.kind
                || entry.target != whole.target
                || whole.length < entry.length
            {
                return Ok(false);
            }

            is_cut_off |= entry.length < whole.length;
            pairs.push((output, original, entry.length));
        }
        if !is_cut_off {
            return Ok(false);
        }

        for (output, original, length) in pairs {
            if self.hash_of_beginning(output, length)?
                != self.hash_of_beginning(original, length)?
            {
                return Ok(false);
            }
        }
        Ok(true)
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
                self.copy_range(wanted, from, length, &mut hasher)?;
                from += length;
                hashed = offset + length;
            }
        }

        io::copy(&mut io::repeat(0).take(end - hashed), &mut hasher)?;
        Ok(hasher.finish())
    }

    fn write_outputs(&self, outputs: &[Placed], root: &DirectoryHandle) -> Result<(), InputError> {
        for (name, entry, place) in outputs {
            // A newer attempt may have a file or link where an older one has a directory.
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
                    .create_link(&entry.target, entry.modified())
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
        self.check_room("it needs", entry.stored_length())?;
        let mut to = to.create_file(0o600)?;

        if let Some((wanted, mut from)) = start_of(place) {
            for (offset, length) in entry.stored_parts() {
                to.seek(SeekFrom::Start(offset))?;
                self.copy_range(wanted, from, length, &mut to)?;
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
