//! Restores the files that earlier attempts of a chunk have left, for `/zg/prev`.
//!
//! Their names come from other workers, so they are written beneath a directory handle, and no link
//! is followed.
//!
//! An attempt may be stopped while it copies its checkpoint back. So one that has left only the
//! beginning of any file that it was given is skipped as a whole. That is safe even if the program
//! has shortened the file on purpose: the next attempt starts as after the loss of a worker.

use std::collections::{BTreeMap, BTreeSet};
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

/// A shortened file with more bytes of holes counts as cut off without a comparison, because holes
/// cost its program nothing.
const COMPARED_HOLES_MAX: u64 = 1 << 30;

impl Stager {
    /// Writes the files of earlier attempts, if there are any.
    pub(crate) fn provide_previous(&self, run: &mut ChunkRun) -> Result<(), InputError> {
        let Some(masters) = self.context.masters.as_ref().filter(|_| run.attempt > 1) else {
            return Ok(());
        };
        let bundles = masters.previous(run.job.id, run.chunk, run.attempt)?;
        if bundles.is_empty() {
            return Ok(());
        }

        let mut attempts = outputs_of_each(&bundles, OutputScope::Inside, &self.reader())?;
        if let Some(roster) = &run.roster {
            attempts = attempts
                .into_iter()
                .map(|it| of_member(it, roster))
                .collect();
        }

        let mut given = BTreeMap::new();
        let mut useful = Vec::new();
        let mut cut_off = None;
        for outputs in &attempts {
            cut_off = self.find_cut_off(outputs, &given)?;
            if cut_off.is_none() {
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

        run.has_previous = true;
        run.previous_note = cut_off.map(|name| {
            format!(
                "the files of the last attempt were not used, because its '{}' is only the \
                 beginning of an earlier one. If that is intended, put $ZG_ATTEMPT into its name",
                bytes_text(name)
            )
        });
        Ok(())
    }

    /// The name of an output that is only the beginning of the file with its name in `given`.
    fn find_cut_off<'a>(
        &self,
        outputs: &'a [Placed],
        given: &BTreeMap<&[u8], &Placed>,
    ) -> Result<Option<&'a [u8]>, InputError> {
        for output @ (name, entry, _) in outputs {
            let Some(original @ (_, whole, _)) = given.get(&name[..]).copied() else {
                continue;
            };
            if entry.kind != EntryKind::File || whole.length <= entry.length {
                continue;
            }

            if COMPARED_HOLES_MAX < entry.length.saturating_sub(entry.stored_length())
                || self.hash_of_beginning(output, entry.length)?
                    == self.hash_of_beginning(original, entry.length)?
            {
                return Ok(Some(name));
            }
        }
        Ok(None)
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

/// The files of a gang as one member has left them: those below its rank get their names back.
fn of_member(outputs: Vec<Placed>, roster: &gang::Roster) -> Vec<Placed> {
    let prefixes: Vec<String> = (0..roster.peers.len())
        .map(|rank| wire::gang::rank_directory(rank as u32) + "/")
        .collect();

    let mut own = Vec::new();
    let mut shared = Vec::new();
    for (name, entry, place) in outputs {
        if let Some(inner) = name.strip_prefix(prefixes[roster.rank].as_bytes()) {
            own.push((inner.to_vec(), entry, place));
        } else if !prefixes.iter().any(|it| name.starts_with(it.as_bytes())) {
            shared.push((name, entry, place));
        }
    }

    let own_names: BTreeSet<&[u8]> = own.iter().map(|(name, ..)| &name[..]).collect();
    shared.retain(|(name, ..)| !own_names.contains(&name[..]));
    [own, shared].concat()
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
