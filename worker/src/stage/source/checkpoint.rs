//! Fetches the checkpoint that a run starts in.
//!
//! That is the newest complete checkpoint of its chunk, and never a mixture of several. Its names
//! come from another worker, so they are not opened here: the checkpoint becomes a pack again, which
//! the slot restores with the rights of the job's user.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{self, Seek, Write};
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;

use content::Wanted;
use sandbox::{PackManifest, PackedFile, PackedPlace};
use wire::result::Bundle;
use wire::{ChunkState, FileAddress, FileId};

use crate::host::directory::Directory;
use crate::mount::fetcher::InputError;
use crate::mount::listing::{OutputScope, outputs_of_each};
use crate::plan::chunk::Chunk;
use crate::stage::masters::MasterQueries;
use crate::stage::records::{ChunkRecords, RecentSegments};
use crate::stage::stored_files::StoredFiles;

const LOST_NOTE: &str = "zg: the checkpoint is lost, so the chunk starts from the beginning\n";

/// The source of checkpoints.
pub(crate) struct Checkpoints {
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) masters: MasterQueries,
    pub(crate) records: ChunkRecords,
    pub(crate) directory: Directory,
}

impl Checkpoints {
    /// Writes the run's checkpoint to `Directory::checkpoint`. Returns false if it has none.
    pub(crate) fn fetch(&self, run: &Chunk) -> Result<bool, InputError> {
        let Some(bundle) = self.find(run)? else {
            return Ok(false);
        };

        match self.write(run, bundle) {
            Ok(()) => Ok(true),
            // A worker that was counted as lost may still replace its checkpoint.
            Err(error) if self.find(run)? != Some(bundle) => Err(InputError::temporary(error.why)),
            // A restored backup lists checkpoints that have since been replaced and deleted.
            Err(error) if error == InputError::file_lost() => {
                let [_, mut stderr, pack] = self.create_files(run)?;
                stderr.write_all(LOST_NOTE.as_bytes())?;
                PackManifest::default().append_to(&pack)?;
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    fn find(&self, run: &Chunk) -> Result<Option<Bundle>, InputError> {
        if !run.has_checkpoints() || !self.masters.are_configured() {
            return Ok(None);
        }
        // Even attempt 1 may have one. An attempt is repeated under its own number if its worker
        // and the load balancers were lost together, as in a power cut or a restore.
        let own = self.masters.last_checkpoint(run.job.id, run.chunk)?;
        if own.is_some() {
            return Ok(own);
        }

        for id in &run.job.spec.outputs.continues {
            let job = self.masters.job(*id)?;
            let Some(chunk) = job.array.index(run.chunk_number()) else {
                break;
            };

            let record = self
                .records
                .record(*id, chunk, &RecentSegments::default())?;
            if record.state == ChunkState::Finished {
                break;
            }
            let found = match record.result.and_then(|result| result.checkpoint()) {
                Some(of_failure) => Some(of_failure),
                None => self.masters.last_checkpoint(*id, chunk)?,
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn write(&self, run: &Chunk, bundle: Bundle) -> Result<(), InputError> {
        let outputs = outputs_of_each(&[bundle], OutputScope::All, &self.files.reader())?.concat();

        let places = outputs.iter().filter_map(|(_, _, place)| *place);
        let stored: BTreeSet<FileId> = places.map(|it| it.file).chain([bundle.file]).collect();
        self.masters
            .check_files(&run.job, &Vec::from_iter(stored))?;

        // These files and the restored ones exist side by side.
        let lengths = outputs.iter().map(|(_, entry, _)| entry.stored_length());
        let lengths = lengths.chain([bundle.stdout_length, bundle.stderr_length]);
        let length = lengths.fold(0, u64::saturating_add);
        self.files
            .check_space("it needs", length.saturating_mul(2))?;

        let [mut stdout, mut stderr, mut pack] = self.create_files(run)?;
        self.copy(bundle.stdout(), &mut stdout)?;
        self.copy(bundle.stderr(), &mut stderr)?;

        let mut manifest = PackManifest::default();
        for (_, mut entry, place) in outputs {
            entry.earlier = None;
            let offset = pack.stream_position()?;
            let packed = PackedPlace::Copied { offset };
            manifest.files.push(PackedFile {
                entry,
                place: packed,
            });
            self.copy(place, &mut pack)?;
        }
        Ok(manifest.append_to(&pack)?)
    }

    /// Creates or empties the files of the checkpoint's standard output, standard error and pack.
    fn create_files(&self, run: &Chunk) -> io::Result<[File; 3]> {
        let directory = self.directory.checkpoint(run.id);
        DirBuilder::new()
            .mode(0o700)
            .recursive(true)
            .create(&directory)?;

        let create = |name| File::create(directory.join(name));
        Ok([create("stdout")?, create("stderr")?, create("pack")?])
    }

    fn copy(&self, place: Option<FileAddress>, to: &mut File) -> Result<(), InputError> {
        let Some(FileAddress {
            file,
            piece: Some((from, length)),
        }) = place
        else {
            return Ok(());
        };

        let wanted = Wanted {
            file,
            hash: None,
            length: None,
        };
        self.files.copy_range(wanted, from, length, to)
    }
}
