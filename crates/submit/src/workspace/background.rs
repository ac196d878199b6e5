//! Uploads whole environments in the background, after their jobs have started.
//!
//! Each upload is a record in the user's home until it is done, so it survives the process that runs
//! it (`agent.rs`). It pauses while that process serves file requests, and while a command stores an
//! environment, which is often the same one.

use std::fs::{self, File, TryLockError};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use client::report::Failure;
use client::{ClientError, Cluster, Connection, Trust};
use content::tree::Tree;
use content::workspace::Workspace;
use serde::{Deserialize, Serialize};
use wire::workspace::WorkspaceUpload;
use wire::{ErrorCode, FileId, Hash, JobId, WallTime};

use super::environment_layer::{EnvironmentLayer, PartialUploads, is_completed_by};
use super::places::records_directory;
use super::records::{self, computer_id, short};
use crate::tree::{CacheFile, FileSet, HashIndex, LocalTree, put_tree};

/// The subdirectory of the records that has the uploads.
const UPLOADS: &str = "uploads";
/// An upload continues once no file request has been served for this long.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Pause after an upload has found the cluster unavailable.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The niceness of uploads and compilers, which must not slow down a job on this computer.
const NICENESS: i32 = 10;

/// The upload of an environment that a job uses.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BackgroundUpload {
    pub layer: EnvironmentLayer,
    /// The ID of the job.
    pub job: String,
    pub cause: UploadCause,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum UploadCause {
    /// The job has the environment as the listing with this ID.
    Listed(String),
    /// The job has requested a file of the environment.
    Requested {
        /// The job's remaining limit of uploads, in bytes.
        bytes_max: u64,
        /// The job must not get the environment if that has changed after this time, in microseconds.
        unchanged_since: Option<u64>,
    },
}

/// The result of the upload of a listed environment.
#[derive(Serialize, Deserialize)]
struct Outcome {
    /// The ID of the stored layer.
    layer: String,
    /// False if the environment has changed since it was listed.
    is_complete: bool,
}

/// An environment that is uploaded while its job runs.
#[derive(Clone)]
pub struct ListedEnvironment {
    /// Its path, for messages.
    pub shown: String,
    computer: Hash,
    listing: FileId,
    record: String,
}

/// The thread that runs the uploads of one computer.
pub(super) struct Uploader {
    computer: Hash,
    thread: Option<JoinHandle<()>>,
    /// Set by each file request, and cleared by the thread.
    is_busy: Arc<AtomicBool>,
}

struct RunningUpload<'a> {
    connection: Connection,
    computer: Hash,
    is_busy: &'a AtomicBool,
}

impl BackgroundUpload {
    /// Records the upload. The process that serves file requests then runs it.
    pub(crate) fn save(&self, computer: Hash) -> Result<String, Failure> {
        let root = short(content::hash_bytes(&self.layer.root.0));
        let name = format!("{}{}-{root}", prefix_of(computer), self.job);
        records::save(&name, self)?;
        Ok(name)
    }
}

impl ListedEnvironment {
    /// Records the upload for a job that has this listing.
    pub(crate) fn new(
        layer: EnvironmentLayer,
        shown: String,
        job: JobId,
        listing: FileId,
        computer: Hash,
    ) -> Result<Self, Failure> {
        let upload = BackgroundUpload {
            layer,
            job: job.to_string(),
            cause: UploadCause::Listed(listing.to_string()),
        };
        records::remove(&outcome_name(computer, &listing.to_string()));
        Ok(Self {
            shown,
            computer,
            listing,
            record: upload.save(computer)?,
        })
    }

    pub fn is_uploading(&self) -> bool {
        records_directory().is_some_and(|directory| directory.join(&self.record).exists())
    }

    /// Whether the job has got all listed files, or `None` until the upload has succeeded.
    pub fn is_complete(&self) -> Option<bool> {
        let outcome: Outcome =
            records::load(&outcome_name(self.computer, &self.listing.to_string()))?;
        Some(outcome.is_complete)
    }
}

/// Pauses the uploads of this computer until the result is dropped.
pub(crate) fn pause_uploads(computer: Hash) -> Option<File> {
    pause_lock(computer).filter(|file| file.lock_shared().is_ok())
}

fn pause_lock(computer: Hash) -> Option<File> {
    CacheFile::new("uploading", &computer.0).open_lock()
}

/// The layer that this computer has stored for a listed environment.
pub(super) fn stored_layer(computer: Hash, listing: FileId) -> Option<FileId> {
    let outcome: Outcome = records::load(&outcome_name(computer, &listing.to_string()))?;
    outcome.layer.parse().ok()
}

fn outcome_name(computer: Hash, listing: &str) -> String {
    format!("stored-{}-{listing}", short(computer))
}

/// Each login node uploads the environments that it has listed.
fn prefix_of(computer: Hash) -> String {
    let host = short(content::hash_bytes(node::directory::host_name().as_bytes()));
    format!("{UPLOADS}/{}-{host}-", short(computer))
}

/// The name of the oldest record of an upload.
fn next_record(computer: Hash) -> Option<String> {
    let found = fs::read_dir(records_directory()?.join(UPLOADS))
        .ok()?
        .flatten();
    let names = found.map(|entry| format!("{UPLOADS}/{}", entry.file_name().display()));

    let prefix = prefix_of(computer);
    names.filter(|name| name.starts_with(&prefix)).min()
}

impl Uploader {
    pub(super) fn new(computer: Hash) -> Self {
        Self {
            computer,
            thread: None,
            is_busy: Arc::default(),
        }
    }

    pub(super) fn pause(&self) {
        self.is_busy.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_records(&self) -> bool {
        next_record(self.computer).is_some()
    }

    /// Starts the thread if it is needed. Returns true while there are uploads.
    pub(super) fn poll(&mut self, cluster: &Cluster) -> bool {
        self.thread.take_if(|thread| thread.is_finished());
        let is_locked = |file: File| matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        if self.thread.is_some() && pause_lock(self.computer).is_some_and(is_locked) {
            self.pause();
        }

        if self.thread.is_none() && self.has_records() {
            self.pause();

            let cluster = cluster.clone();
            let is_busy = self.is_busy.clone();
            self.thread = thread::Builder::new()
                .spawn(move || run_all(&cluster, &is_busy))
                .ok();
        }
        self.thread.is_some()
    }
}

fn run_all(cluster: &Cluster, is_busy: &Arc<AtomicBool>) {
    // On Linux, this applies to the calling thread.
    let _ = rustix::process::setpriority_process(None, NICENESS);
    let computer = computer_id(cluster);

    while let Some(name) = next_record(computer) {
        if let Some(upload) = records::load::<BackgroundUpload>(&name) {
            let outcome = Connection::open(cluster.clone())
                .map_err(Failure::from)
                .and_then(|mut connection| {
                    connection.interruption = Some(is_busy.clone());
                    RunningUpload {
                        connection,
                        computer,
                        is_busy,
                    }
                    .run(&upload)
                });

            match outcome {
                Err(failure) if failure.is_outage() => {
                    return thread::sleep(RETRY_PAUSE);
                }
                Err(_) => PartialUploads::of(computer, upload.layer.root()).mark_failed(),
                Ok(()) => {}
            }
        }

        // A record that cannot be removed would be run again and again.
        records::remove(&name);
        if next_record(computer) == Some(name) {
            return thread::sleep(RETRY_PAUSE);
        }
    }
}

impl RunningUpload<'_> {
    fn run(&mut self, upload: &BackgroundUpload) -> Result<(), Failure> {
        let layer = &upload.layer;
        self.wait_until_quiet();
        let set = layer.scan(self.connection.cluster())?;

        let mut is_for_job = true;
        if let UploadCause::Requested {
            bytes_max,
            unchanged_since,
        } = upload.cause
        {
            if set.stored_length() > bytes_max {
                return Ok(());
            }
            is_for_job = unchanged_since.is_none_or(|time| !set.has_changes_after(WallTime(time)));
        }

        let compilation = layer.compilation();
        let tree = thread::scope(|scope| {
            // Without bytecode, later jobs only start slower.
            scope.spawn(|| compilation.run());

            let tree = self.store(layer, set)?;
            if is_for_job {
                self.add_to_job(upload, &tree)?;
            }
            Ok::<_, Failure>(tree)
        })?;

        let tree = match compilation.module_count() {
            0 => tree,
            _ => self.store(layer, layer.scan(self.connection.cluster())?)?,
        };
        tree.save(&layer.saved_tree(self.computer));
        PartialUploads::of(self.computer, layer.root()).remove();
        Ok(())
    }

    fn store(&mut self, layer: &EnvironmentLayer, set: FileSet) -> Result<LocalTree, ClientError> {
        let mut tree = LocalTree::read(layer.root(), set, &mut HashIndex::of_sent(layer.root()))?;
        self.when_quiet(|connection| put_tree(connection, &mut tree, Trust::Known))?;
        Ok(tree)
    }

    fn add_to_job(&mut self, upload: &BackgroundUpload, tree: &LocalTree) -> Result<(), Failure> {
        let layer = tree.staged().file;
        if let Ok(job) = upload.job.parse() {
            let extension = WorkspaceUpload {
                layer: Some(layer),
                paths: Vec::new(),
                is_software: true,
            };
            match self.when_quiet(|connection| connection.extend_workspace(job, &extension)) {
                // The job was refused, or has been removed.
                Err(ClientError::Refused {
                    code: ErrorCode::UnknownJob,
                    ..
                }) => {}
                extended => extended?,
            }
        }

        let UploadCause::Listed(listing) = &upload.cause else {
            return Ok(());
        };

        // The listing may have been deleted with its job.
        let mut listed = Workspace::default();
        let found = listing
            .parse()
            .ok()
            .and_then(|file| self.when_quiet(|connection| connection.layer(file)).ok());
        let is_complete = found.is_some_and(|found| {
            listed.push(found);
            is_completed_by(&listed, Tree::clone(tree.tree()))
        });

        let layer = layer.to_string();
        records::save(
            &outcome_name(self.computer, listing),
            &Outcome { layer, is_complete },
        )
    }

    /// Repeats a step until no file request interrupts it. An interrupted upload keeps its progress.
    fn when_quiet<T>(
        &mut self,
        mut step: impl FnMut(&mut Connection) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        loop {
            self.wait_until_quiet();
            match step(&mut self.connection) {
                Err(ClientError::Interrupted) => {}
                outcome => return outcome,
            }
        }
    }

    fn wait_until_quiet(&self) {
        while self.is_busy.swap(false, Ordering::Relaxed) {
            thread::sleep(QUIET_TIME);
        }
    }
}
