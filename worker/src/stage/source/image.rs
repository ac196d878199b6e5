//! Container images: unpacked once per worker, and deleted after the last job that uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use image::{Image, ImageError, UnpackLimits};
use node::disk::free_bytes;
use node::remove::remove_tree;
use parking_lot::Mutex;
use wire::{FileId, JobId};

use crate::core::JobDetails;
use crate::host::container_runtime::{ContainerRuntime, NoRuntime};
use crate::host::file_error::FileError;
use crate::mount::fetcher::InputError;
use crate::plan::error::UnusableImage;
use crate::plan::staged::UnpackedImage;
use crate::stage::input_file::stored_at;
use crate::stage::stored_files::StoredFiles;

/// Limits of an unpacked image.
const LIMITS: UnpackLimits = UnpackLimits {
    bytes_max: 256 << 30,
    entries_max: 4_000_000,
};

/// The images of all current jobs.
#[derive(Debug)]
pub(crate) struct Images {
    runtime: Result<ContainerRuntime, NoRuntime>,
    directory: PathBuf,
    /// Disk space to leave free, in bytes.
    free_bytes_min: u64,
    entries: Mutex<BTreeMap<FileId, ImageEntry>>,
}

#[derive(Debug, Default)]
struct ImageEntry {
    jobs: BTreeSet<JobId>,
    /// Locked while the image is being unpacked: other jobs that need it wait.
    unpacked: Arc<Mutex<Option<Arc<UnpackedImage>>>>,
}

/// Why an image was not unpacked. All but `Invalid` are problems of this machine.
#[derive(Debug, thiserror::Error)]
enum UnpackError {
    #[error(transparent)]
    Invalid(ImageError),
    #[error(transparent)]
    Machine(ImageError),
    #[error(
        "not enough disk space on this worker: an image may use {space} bytes, half of the free space"
    )]
    NoSpace { space: u64 },
    #[error(transparent)]
    Directory(#[from] FileError),
    #[error("{0}")]
    Engine(image::engine::EngineError),
}

impl Images {
    pub(crate) fn new(
        runtime: Result<ContainerRuntime, NoRuntime>,
        directory: PathBuf,
        free_bytes_min: u64,
    ) -> Self {
        Self {
            runtime,
            directory,
            free_bytes_min,
            entries: Mutex::default(),
        }
    }

    /// Unpacks the job's container image, if it uses one.
    pub(crate) fn provide(&self, job: &JobDetails, files: &StoredFiles) -> Result<(), InputError> {
        let Some((file, input)) = stored_at(job, job.spec.inputs.image) else {
            return Ok(());
        };
        if input.piece.is_some() {
            return Err("the image is a piece of a file, not an archive".into());
        }

        let hash = (!input.hash.is_nil()).then_some(input.hash);
        self.fetch(job.id, file, || files.open_whole(file, hash))
    }

    /// Unpacks the image unless it is already unpacked, and keeps it until the job is released.
    ///
    /// If the image is unusable or this worker has no container runtime, this succeeds and records
    /// the reason, with which the job's chunks then fail. An error means a problem with this
    /// machine, which may be temporary.
    pub(crate) fn fetch(
        &self,
        job: JobId,
        file: FileId,
        open: impl FnOnce() -> Result<File, InputError>,
    ) -> Result<(), InputError> {
        let unpacked = {
            let mut entries = self.entries.lock();
            let entry = entries.entry(file).or_default();
            entry.jobs.insert(job);
            entry.unpacked.clone()
        };
        let mut unpacked = unpacked.lock();
        if unpacked.is_some() {
            return Ok(());
        }

        let image = match &self.runtime {
            Ok(_) => match self.unpack(file, &open()?) {
                Ok(image) => Ok(image),
                Err(UnpackError::Invalid(error)) => Err(UnusableImage::Invalid(Arc::new(error))),
                Err(error) => return Err(InputError::lasting(error)),
            },
            Err(why) => Err(UnusableImage::NoRuntime(why.clone())),
        };
        if let Err(why) = &image {
            tracing::warn!(%file, why = why.to_string(), "cannot use a container image");
        }

        *unpacked = Some(Arc::new(UnpackedImage {
            runtime: self.runtime.clone(),
            root: self.path(file).join("rootfs"),
            image,
        }));
        Ok(())
    }

    /// Returns the image of a staged job.
    pub(crate) fn at(&self, file: FileId) -> Option<Arc<UnpackedImage>> {
        let unpacked = self.entries.lock().get(&file)?.unpacked.clone();
        unpacked.lock().clone()
    }

    /// Releases the job's images. `discard` deletes the directory of an image that no other job
    /// needs.
    pub(crate) fn release(&self, job: JobId, mut discard: impl FnMut(&Path)) {
        self.entries.lock().retain(|file, entry| {
            entry.jobs.remove(&job);
            // An image that is still being unpacked stays: the job is released again afterwards.
            let is_needed = !entry.jobs.is_empty() || Arc::strong_count(&entry.unpacked) > 1;
            if !is_needed && let Ok(ContainerRuntime::Docker(engine)) = &self.runtime {
                let engine = engine.clone();
                let file = file.to_string();
                // Remove it in the background, because that takes time. If it fails, the worker
                // removes the image at its next start.
                thread::spawn(move || {
                    engine.forget(&file).inspect_err(|why| {
                        tracing::warn!(why = why.to_string(), "cannot remove an image")
                    })
                });
            } else if !is_needed {
                discard(&self.path(*file));
            }
            is_needed
        });
    }

    /// Removes all images and containers from the Docker Engine, since this worker may never run
    /// again.
    pub(crate) fn close(&self) {
        if let Ok(ContainerRuntime::Docker(engine)) = &self.runtime
            && let Err(why) = engine.sweep()
        {
            tracing::warn!(
                why = why.to_string(),
                "cannot remove images: left until the next start"
            );
        }
    }

    fn path(&self, file: FileId) -> PathBuf {
        self.directory.join(file.to_string())
    }

    fn unpack(&self, file: FileId, archive: &File) -> Result<Image, UnpackError> {
        let path = self.path(file);
        let new = path.with_extension("new");
        remove_tree(&new).map_err(FileError::at(&new))?;

        // Use at most half of the free space: the other stager may be unpacking too, and programs
        // write files.
        let space = free_bytes(&self.directory).saturating_sub(self.free_bytes_min) / 2;
        let limits = UnpackLimits {
            bytes_max: LIMITS.bytes_max.min(space),
            ..LIMITS
        };
        let image = match image::unpack(archive, &new, limits) {
            Ok(image) => image,
            Err(error) => {
                remove_tree(&new).map_err(FileError::at(&new))?;
                return Err(match error {
                    ImageError::TooLarge { what: "bytes", .. } if space < LIMITS.bytes_max => {
                        UnpackError::NoSpace { space }
                    }
                    error if error.is_of_machine() => UnpackError::Machine(error),
                    error => UnpackError::Invalid(error),
                });
            }
        };

        if let Ok(ContainerRuntime::Docker(engine)) = &self.runtime {
            let imported = engine.import(&file.to_string(), &new.join("rootfs"));
            remove_tree(&new).map_err(FileError::at(&new))?;
            imported.map_err(UnpackError::Engine)?;
        } else {
            fs::rename(&new, &path).map_err(FileError::at(&new))?;
        }
        Ok(image)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_container_runtime_no_image_is_fetched() {
        let dir = tempfile::tempdir().expect("a directory");
        let runtime = Err(NoRuntime::NotInstalled("crun"));
        let images = Images::new(runtime, dir.path().to_owned(), 0);
        let file = FileId([1; 16]);

        images
            .fetch(JobId([1; 16]), file, || panic!("no runtime needs it"))
            .expect("this is not an error");

        let unpacked = images.at(file).expect("known");
        assert!(matches!(
            unpacked.runtime,
            Err(NoRuntime::NotInstalled("crun"))
        ));
    }

    #[test]
    fn an_image_is_unpacked_once_and_deleted_with_its_last_job() {
        let dir = tempfile::tempdir().expect("a directory");
        let archive = dir.path().join("archive");
        fs::write(&archive, "no image").expect("written");
        let runtime = ContainerRuntime::Crun("crun".into());
        let images = Images::new(Ok(runtime), dir.path().to_owned(), 0);
        let (file, jobs) = (FileId([1; 16]), [JobId([1; 16]), JobId([2; 16])]);
        images
            .fetch(jobs[0], file, || {
                Ok(File::open(&archive).expect("it exists"))
            })
            .expect("this machine can read it");
        images
            .fetch(jobs[1], file, || panic!("it is read again"))
            .expect("known");
        let why = images
            .at(file)
            .expect("known")
            .image
            .clone()
            .expect_err("it is unusable");
        assert!(why.to_string().contains("docker save"), "{why}");

        let released = |job| {
            let mut discarded = Vec::new();
            images.release(job, |path| discarded.push(path.to_owned()));
            discarded
        };
        assert!(released(jobs[0]).is_empty());
        assert_eq!(released(jobs[1]), [dir.path().join(file.to_string())]);
        assert!(images.at(file).is_none());
    }
}
