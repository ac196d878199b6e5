//! Restores the files that earlier attempts of a chunk have left, for `/zg/prev`.
//!
//! Their names come from other workers, so they are written beneath a directory handle, and no link
//! is followed.

use std::fs::{self, FileTimes, Permissions};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;

use content::{DirectoryEntry, DirectoryHandle, Wanted};
use wire::result::{Bundle, OutputEntry};
use wire::{EntryKind, FileAddress, bytes_text};

use super::stage::Stager;
use crate::listing::{OutputScope, outputs_of_each};
use crate::shell::runs::chunk_run::ChunkRun;
use crate::shell::runs::user::give;
use crate::supply::InputError;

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

        let path = self.context.directory.previous(run.id);
        fs::create_dir(&path)?;
        let root = DirectoryHandle::open(&path)?;
        // If names collide, the newest file wins.
        for bundle in bundles.iter().rev() {
            self.write_bundle(bundle, &root)?;
        }
        give(&path, self.owner(&run.job))?;
        Ok(true)
    }

    fn write_bundle(&self, bundle: &Bundle, root: &DirectoryHandle) -> Result<(), InputError> {
        for (name, entry, place) in
            outputs_of_each(&[*bundle], OutputScope::Inside, &self.reader())?.concat()
        {
            // A newer attempt may have a file or link where an older one has a directory.
            let to = match root.entry(&name) {
                Err(error) if error.kind() == std::io::ErrorKind::NotADirectory => continue,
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
                EntryKind::File => self.write_output(&entry, place, &to),
            };
            written.map_err(|error| error.about(bytes_text(&name)))?;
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

        if let Some((file, (mut from, _))) =
            place.and_then(|place| Some((place.file, place.piece?)))
        {
            for (offset, length) in entry.stored_parts() {
                to.seek(SeekFrom::Start(offset))?;
                self.copy_range(
                    Wanted {
                        file,
                        hash: None,
                        length: None,
                    },
                    from,
                    length,
                    &mut to,
                )?;
                from += length;
            }
        }

        to.set_len(entry.length)?;
        to.set_permissions(Permissions::from_mode(entry.mode & 0o777))?;
        Ok(to.set_times(FileTimes::new().set_modified(content::entry_time(entry.modified())))?)
    }
}
