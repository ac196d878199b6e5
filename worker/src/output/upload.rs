//! Uploads the outputs of runs on a helper thread. The outputs of a batch share a file.
//!
//! A file with results also enters the cache before it is reported, so that a later job does not
//! fetch it.
//!
//! If storage is full, large outputs wait while smaller ones are uploaded. Waiting outputs are
//! dropped, and their chunk fails, if this worker's disk is almost full too or is shared with the
//! storage node. On a shared disk, the waiting outputs may occupy the space that storage needs.

use std::collections::BTreeMap;
use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, thread};

use content::reads::{Read, ReadRecord};
use content::{Outline, PutError, ReplicaAddress, Source, SourcePart};
use node::Clock;
use node::channel::{Outbox, Receiver, RecvTimeoutError};
use node::disk::free_bytes;
use wire::record::StoredFile;
use wire::result::{Bundle, ContentsFile};
use wire::{Duration, ErrorCode, FileClass, FileId, Hash, Instant};

use super::outbox::{PackedOutputs, RunOutputs};
use crate::core::Parcel;
use crate::host::storage::Connections;
use crate::run::last_save::LastSave;
use crate::stage::cache::Cache;

/// No more chunks are added to a file once it has this size, in bytes. The chunks of a file end
/// together, so with larger files the next stage of a pipeline would get bursts of chunks whose
/// inputs are all on one worker.
pub(super) const FILE_SIZE_MIN: u64 = 4 << 20;
/// Time without progress after which an upload is restarted, if there is only one storage node.
const PUT_TIMEOUT: Duration = Duration::from_secs(30);
/// Like `PUT_TIMEOUT`, if there are other storage nodes to try.
const TURN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a storage node is used only as a last resort after an upload to it has failed.
const REST: Duration = Duration::from_secs(10);
/// Maximum number of retries if content changes after it was hashed.
const CHANGES_MAX: u32 = 3;
/// Pause after all storage nodes have been tried.
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// Pause before retrying outputs that storage had no disk space for.
const FULL_PAUSE: Duration = Duration::from_secs(2);
/// Maximum number of attempts to upload outputs that storage has no disk space for, if
/// `OutboxDisk::may_occupy_space` is true. After that, the outputs are dropped. In the meantime,
/// other outputs are confirmed and deleted, which frees space.
const FULL_TRIES_MAX: u32 = 4;
/// Like `FULL_TRIES_MAX`, for contents files. Storage frees space for them as other contents are
/// written to an external store.
const CONTENTS_TRIES_MAX: u32 = 150;

/// The main loop has closed its channels, so the uploader ends.
struct WorkerStopping;

/// Outputs that were uploaded.
#[derive(Debug, Default)]
pub(crate) struct Uploaded {
    pub(crate) file: Option<StoredFile>,
    /// See `Event::Uploaded`.
    pub(crate) contents: Option<StoredFile>,
    /// See `Event::Uploaded`.
    pub(crate) references: Vec<FileId>,
    /// Set if the only parcel is the checkpoint of a running program.
    pub(crate) checkpoint: Option<Arc<LastSave>>,
    pub(crate) parcels: Vec<Parcel>,
    /// Why the only parcel, which is a save, was not stored.
    pub(crate) failure: Option<String>,
}

impl Uploaded {
    /// Reports that nothing of a run was stored.
    fn nothing(run: u64, is_refused: bool) -> Self {
        Self {
            parcels: vec![Parcel {
                run,
                bundle: None,
                is_refused,
            }],
            ..Self::default()
        }
    }
}

/// Outputs of one job.
pub(super) type Batch = Vec<Arc<RunOutputs>>;

pub(crate) struct Uploader {
    connections: Connections,
    output_size_max: u64,
    disk: OutboxDisk,
    cache: Arc<Cache>,
    clock: Clock,
    /// Storage nodes that made no progress, by endpoint, with the time of the failure.
    slow: BTreeMap<String, Instant>,
    /// Outputs that storage has no disk space for, with the number of attempts.
    postponed: Vec<(Arc<RunOutputs>, u32)>,
    retry_at: Instant,
    /// True if storage has refused contents since the last retry began.
    is_out_of_space: bool,
    done: Outbox<Uploaded>,
}

/// The disk that holds outputs until they are confirmed.
#[derive(Debug, Clone)]
pub(crate) struct OutboxDisk {
    pub(crate) root: PathBuf,
    /// The disk counts as almost full if fewer bytes than this are free.
    pub(crate) free_bytes_min: u64,
}

impl OutboxDisk {
    /// Returns true if waiting outputs cannot be kept for long: this disk is almost full, or is
    /// shared with one of the storage `nodes`.
    fn may_occupy_space(&self, nodes: &[ReplicaAddress]) -> bool {
        let device = |path: &str| fs::metadata(path).map(|metadata| metadata.dev()).ok();
        let own = fs::metadata(&self.root).map(|metadata| metadata.dev()).ok();
        let is_shared = |node: &ReplicaAddress| {
            node.endpoint
                .strip_prefix("ipc://")
                .is_some_and(|it| device(it) == own)
        };
        free_bytes(&self.root) < self.free_bytes_min || nodes.iter().any(is_shared)
    }
}

impl Uploader {
    pub(super) fn new(
        connections: Connections,
        output_size_max: u64,
        disk: OutboxDisk,
        cache: Arc<Cache>,
        done: Outbox<Uploaded>,
    ) -> Self {
        Self {
            connections,
            output_size_max,
            disk,
            cache,
            clock: Clock::new(),
            slow: BTreeMap::new(),
            postponed: Vec::new(),
            retry_at: Instant::default(),
            is_out_of_space: false,
            done,
        }
    }

    /// Stores batches until the worker stops. `on_stored` follows each, and returns false to stop.
    pub(super) fn run(mut self, batches: &Receiver<Batch>, on_stored: impl Fn() -> bool) {
        while let Ok(batch) = self.next_batch(batches) {
            let is_going = batch.is_none_or(|batch| self.store(&batch).is_ok() && on_stored());
            if !is_going || self.retry().is_err() {
                return;
            }
        }
    }

    /// Waits for a batch, or until the next retry is due.
    fn next_batch(&self, batches: &Receiver<Batch>) -> Result<Option<Batch>, WorkerStopping> {
        if self.postponed.is_empty() {
            return batches.recv().map(Some).map_err(|_| WorkerStopping);
        }
        match batches.recv_timeout(self.retry_at.since(self.clock.now())) {
            Ok(batch) => Ok(Some(batch)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err(WorkerStopping),
        }
    }

    /// Retries outputs that storage had no disk space for.
    fn retry(&mut self) -> Result<(), WorkerStopping> {
        if self.postponed.is_empty() || self.clock.now() < self.retry_at {
            return Ok(());
        }
        // Contents that never fit must not hold up the others.
        self.postponed.rotate_left(1);
        self.is_out_of_space = false;

        for (outputs, tries) in std::mem::take(&mut self.postponed) {
            // If this is the last reference, the shell has released the outputs.
            if Arc::strong_count(&outputs) > 1 {
                self.store_one(outputs, tries)?;
            }
        }
        Ok(())
    }

    /// Uploads outputs of one job, in as few files as the size limit allows.
    fn store(&mut self, of_job: &[Arc<RunOutputs>]) -> Result<(), WorkerStopping> {
        let (live, ended): (Vec<_>, Vec<_>) =
            of_job.iter().cloned().partition(|outputs| outputs.is_live);
        live.iter().try_for_each(|outputs| self.save(outputs))?;

        let (alone, ended): (Vec<_>, Vec<_>) = ended
            .into_iter()
            .partition(|outputs| outputs.contents(self.output_size_max).is_some());
        for outputs in alone {
            self.store_one(outputs, 0)?;
        }

        let mut rest = &ended[..];
        while !rest.is_empty() {
            let mut file = ResultFile::default();
            let mut taken = 0;
            while taken < rest.len() && file.length < FILE_SIZE_MIN {
                self.add(&mut file, &rest[taken], None);
                taken += 1;
            }
            let (together, after) = rest.split_at(taken);
            self.finish(file, together)?;
            rest = after;
        }
        Ok(())
    }

    fn add(&self, file: &mut ResultFile, outputs: &RunOutputs, contents: Option<ContentsFile>) {
        let record = outputs
            .is_reusable()
            .then(|| outputs.run.read_record(outputs.trace.as_ref()));
        let record = record.flatten().map(|record| ReadRecord {
            contents: contents.as_ref().map(ContentsFile::file),
            ..record
        });

        file.is_save |= outputs.is_live;
        let packed = outputs.bundle(self.output_size_max, contents.map(Arc::new));
        file.add(outputs.run.id, packed, record);
    }

    /// Uploads the outputs that a running program has written so far. If that fails, the next save
    /// includes them.
    fn save(&mut self, outputs: &RunOutputs) -> Result<(), WorkerStopping> {
        let run = outputs.run.id;
        let uploaded = self.upload_save(outputs).unwrap_or_else(|error| {
            tracing::warn!(run, %error, "cannot save the outputs of a running program");
            Uploaded {
                failure: Some(error.to_string()),
                ..Uploaded::nothing(run, false)
            }
        });
        self.done.send(uploaded).map_err(|_| WorkerStopping)
    }

    fn upload_save(&mut self, outputs: &RunOutputs) -> Result<Uploaded, Box<dyn Error>> {
        let manifest = outputs.manifest(self.output_size_max)?;
        let mut uploaded = self.upload_alone(outputs, outputs.contents(self.output_size_max))?;

        if uploaded.parcels[0]
            .bundle
            .is_some_and(|it| it.is_checkpoint)
        {
            let contents = uploaded.contents.as_ref().map(|stored| stored.file);
            let (checkpoint, references) = outputs.last_save.next(manifest, contents);
            uploaded.checkpoint = Some(Arc::new(checkpoint));
            uploaded.references = references;
        }
        Ok(uploaded)
    }

    fn finish(
        &mut self,
        file: ResultFile,
        together: &[Arc<RunOutputs>],
    ) -> Result<(), WorkerStopping> {
        match self.upload_file(file) {
            Ok(uploaded) => self.done.send(uploaded).map_err(|_| WorkerStopping),
            // One of the outputs is unreadable, still changing, or too large for the free space.
            // Upload each separately, so that the others succeed.
            Err(_) => together
                .iter()
                .try_for_each(|outputs| self.store_one(outputs.clone(), 0)),
        }
    }

    /// Uploads the outputs of one run after `tries` failed attempts. If that fails, uploads a part
    /// of them or postpones them.
    fn store_one(&mut self, outputs: Arc<RunOutputs>, tries: u32) -> Result<(), WorkerStopping> {
        let run = outputs.run.id;
        let contents = outputs.contents(self.output_size_max);
        let is_written = contents.is_some() && outputs.is_result;
        let tries_max = if is_written {
            CONTENTS_TRIES_MAX
        } else {
            FULL_TRIES_MAX
        };

        // Each attempt reads all bytes, and hundreds of chunks may wait.
        if is_written && self.is_out_of_space {
            self.postponed.push((outputs, tries.saturating_add(1)));
            return Ok(());
        }

        let uploaded = match self.upload_alone(&outputs, contents) {
            Ok(uploaded) => uploaded,
            Err(error) if is_full(&error) => {
                let nodes = self.connections.endpoints();
                if tries.saturating_add(1) < tries_max || !self.disk.may_occupy_space(&nodes) {
                    self.is_out_of_space |= tries_max == CONTENTS_TRIES_MAX;
                    tracing::warn!(run, %error, tries, "cannot upload outputs yet: trying again");
                    self.postponed.push((outputs, tries.saturating_add(1)));
                    self.retry_at = self.clock.now() + FULL_PAUSE;
                    return Ok(());
                }
                tracing::error!(run, %error, "storage is full and so is this worker: outputs are dropped");
                let why = "storage has no disk space for the outputs of this run, and its worker cannot keep them either";
                self.upload_rest(run, outputs.bundle_heads(why.to_owned()))
            }
            Err(error) => {
                tracing::error!(run, %error, "cannot read outputs: they are lost");
                let why = format!("cannot read the outputs: {error}");
                self.upload_rest(run, outputs.bundle_streams(why, self.output_size_max))
            }
        };
        self.done.send(uploaded).map_err(|_| WorkerStopping)
    }

    /// Uploads a file with only the bundle of these outputs. Their `contents` are uploaded first.
    fn upload_alone(
        &mut self,
        outputs: &RunOutputs,
        contents: Option<Vec<SourcePart>>,
    ) -> Result<Uploaded, PutError> {
        let upload = |parts| self.upload_parts(parts, FileClass::Contents, !outputs.is_live);
        let contents = contents.map(upload).transpose()?;

        let destination = outputs.run.job.spec.outputs.destination.clone();
        let described = contents.as_ref().map(|stored| ContentsFile {
            hash: stored.hash,
            length: stored.length,
            destination: destination.filter(|_| outputs.is_result),
        });

        let mut file = ResultFile::default();
        self.add(&mut file, outputs, described);
        Ok(Uploaded {
            contents,
            ..self.upload_file(file)?
        })
    }

    /// Uploads the streams of a run whose complete outputs could not be stored.
    fn upload_rest(&mut self, run: u64, rest: PackedOutputs) -> Uploaded {
        let mut file = ResultFile::default();
        file.add(run, rest, None);
        self.upload_file(file).unwrap_or_else(|error| {
            tracing::error!(run, %error, "cannot upload standard output and error either");
            Uploaded::nothing(run, true)
        })
    }

    fn upload_file(&mut self, file: ResultFile) -> Result<Uploaded, PutError> {
        let ResultFile {
            parts,
            mut parcels,
            length,
            is_save,
            ..
        } = file;
        if length == 0 {
            return Ok(Uploaded {
                parcels,
                ..Uploaded::default()
            });
        }

        // Jobs do not read the streams of other jobs, and the next save replaces this one.
        let has_files = parcels
            .iter()
            .filter_map(|parcel| parcel.bundle)
            .any(|bundle| bundle.outputs_length > 0);
        let stored = self.upload_parts(parts, FileClass::Result, has_files && !is_save)?;

        for bundle in parcels
            .iter_mut()
            .filter_map(|parcel| parcel.bundle.as_mut())
        {
            bundle.file = stored.file;
        }
        Ok(Uploaded {
            file: Some(stored),
            parcels,
            ..Uploaded::default()
        })
    }

    fn upload_parts(
        &mut self,
        parts: Vec<SourcePart>,
        class: FileClass,
        is_cached: bool,
    ) -> Result<StoredFile, PutError> {
        // Outputs that cannot be read are dropped, and their chunk fails.
        let mut source = Source::new(parts);
        source.is_patient = true;
        let (stored, outline) = self.put(&mut source, class)?;

        if is_cached && let Err(error) = self.cache.keep_upload(stored.file, &mut source, &outline)
        {
            tracing::debug!(file = %stored.file, %error, "cannot keep an uploaded file in the cache");
        }
        Ok(stored)
    }

    /// Tries until the source is stored. Fails only if the source cannot be read or keeps changing,
    /// or if all storage nodes are full.
    fn put(
        &mut self,
        source: &mut Source,
        class: FileClass,
    ) -> Result<(StoredFile, Outline), PutError> {
        let mut changes = 0;
        let mut outline = source.outline()?;
        loop {
            let hash = outline.root().expect("a computed outline has its hash");
            let nodes = self.connections.endpoints();
            let mut why = "no storage node is known yet".to_owned();
            let mut full = None;
            let mut full_count = 0;
            let timeout = if nodes.len() > 1 {
                TURN_TIMEOUT
            } else {
                PUT_TIMEOUT
            };

            let now = self.clock.now();
            self.slow.retain(|_, since| now.since(*since) < REST);
            // The hash determines the first node, which spreads load over the nodes.
            let mut order: Vec<usize> = rotated(hash, nodes.len()).collect();
            order.sort_by_key(|at| {
                (
                    nodes[*at].is_drained,
                    self.slow.contains_key(&nodes[*at].endpoint),
                )
            });

            for at in order {
                let put = match self.connections.to(&nodes[at]) {
                    Ok(replica) => replica.put_hashed(source, hash, class, timeout),
                    Err(error) => {
                        why = error.to_string();
                        continue;
                    }
                };
                match put {
                    Ok(stored) => return Ok((stored, outline)),
                    Err(error @ PutError::Local { .. }) => return Err(error),
                    // The spool file of a save has been reused by the next run. Upload its current
                    // content instead.
                    Err(
                        error @ PutError::Refused {
                            code: ErrorCode::HashMismatch,
                            ..
                        },
                    ) => {
                        changes += 1;
                        if changes > CHANGES_MAX {
                            return Err(error);
                        }
                        outline = source.outline()?;
                        why = format!("{}: {error}", nodes[at].shown());
                        break;
                    }
                    Err(error) if is_full(&error) => {
                        full = Some(error);
                        full_count += 1;
                    }
                    Err(error) => {
                        why = format!("{}: {error}", nodes[at].shown());
                        self.slow
                            .insert(nodes[at].endpoint.clone(), self.clock.now());
                    }
                }
            }

            if let Some(error) = full.filter(|_| full_count == nodes.len()) {
                return Err(error);
            }
            tracing::warn!(file = %FileId::of(hash), why, "cannot upload outputs yet: trying again");
            thread::sleep(ROUND_PAUSE);
        }
    }
}

fn is_full(error: &PutError) -> bool {
    matches!(
        error,
        PutError::Refused {
            code: ErrorCode::DiskFull,
            ..
        }
    )
}

/// Returns the positions `0..count`, rotated by the hash.
fn rotated(hash: Hash, count: usize) -> impl Iterator<Item = usize> {
    let first = usize::from(hash.0[0]);
    (0..count).map(move |at| (first + at) % count)
}

/// A file that is being assembled from the bundles of several runs.
#[derive(Default)]
struct ResultFile {
    parts: Vec<SourcePart>,
    parcels: Vec<Parcel>,
    length: u64,
    /// True if the file has the outputs of a program that is still running.
    is_save: bool,
    /// The reads of the file's first record, with that record's offset and length. Other records
    /// share these reads.
    first_reads: Option<(Vec<Read>, (u64, u64))>,
}

impl ResultFile {
    fn add(&mut self, run: u64, packed: PackedOutputs, record: Option<ReadRecord>) {
        let length = packed.length();
        let bundle = (length > 0 || record.is_some()).then_some(Bundle {
            offset: self.length,
            ..packed.bundle
        });

        self.parts.extend(packed.parts);
        self.length += length;
        self.parcels.push(Parcel {
            run,
            bundle,
            is_refused: packed.is_refused,
        });

        if let Some(record) = record {
            self.add_record(record);
        }
    }

    fn add_record(&mut self, mut record: ReadRecord) {
        if let Some((reads, place)) = &self.first_reads {
            record.share_with(reads, *place);
        }

        let (bytes, offset) = record.encode();
        let place = (self.length + offset, bytes.len() as u64 - offset);
        self.first_reads.get_or_insert((record.reads, place));
        self.length += bytes.len() as u64;
        self.parts.push(SourcePart::Bytes(bytes));
    }
}
