//! The results of ended chunks, kept until the masters confirm them.
//!
//! Results are sent in batches. The chunks of a batch have the same job, attempt and epoch, and
//! have all succeeded, all failed or all been canceled. A batch never changes after it is sent, so
//! the leader can recognize a duplicate by its batch number.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use wire::record::{ChunkItem, Seal, StoredFile, holding};
use wire::result::{Bundle, ChunkResult};
use wire::run::{Run, encode_results};
use wire::{Cause, ChunkRange, ChunkSet, Duration, FileId, Instant, JobId, StatusState};

use super::event::{Action, Parcel, SlotIndex};
use super::job::WorkerJobs;
use super::queue::Origin;

/// Maximum number of chunks in a batch. One chunk takes less than 256 bytes, even if it has its own
/// file, seal and digest.
const BATCH_CHUNKS_MAX: u32 = 1024;
const _: () = assert!(BATCH_CHUNKS_MAX as usize * 256 <= wire::limit::RESULT_BATCH_SIZE_MAX);
const _: () = assert!(BATCH_CHUNKS_MAX as usize <= wire::limit::RESULT_RUNS_MAX);
const _: () = assert!(BATCH_CHUNKS_MAX as usize <= wire::limit::RESULTS_MAX);

#[derive(Clone, Copy, Debug)]
pub(super) struct EndedChunk {
    pub(super) attempt: u32,
    pub(super) origin: Origin,
    /// The run whose collected outputs are kept.
    pub(super) kept: Option<u64>,
    pub(super) result: ChunkResult,
    pub(super) state: ResultState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ResultState {
    /// The result's outputs are being uploaded.
    Uploading,
    /// The result is complete, but is held back. See `Results::holds`.
    Held,
    /// The result can be sent with the next batch.
    Ready,
    Sent {
        batch: u64,
    },
}

impl EndedChunk {
    pub(super) fn new(
        attempt: u32,
        origin: Origin,
        kept: Option<u64>,
        result: ChunkResult,
    ) -> Self {
        let state = if kept.is_some() {
            ResultState::Uploading
        } else {
            ResultState::Ready
        };
        Self {
            attempt,
            origin,
            kept,
            result,
            state,
        }
    }

    pub(super) fn is_success(&self) -> bool {
        self.result.cause == Cause::None
    }

    fn state(&self) -> StatusState {
        match self.result.cause == Cause::Canceled {
            true => StatusState::Canceled,
            false if self.is_success() => StatusState::Succeeded,
            false => StatusState::Failed,
        }
    }

    fn key(&self, job: JobId) -> BatchKey {
        (job, self.state(), self.attempt, self.origin.epoch)
    }

    /// The outputs that this worker has uploaded.
    fn own_bundle(&self) -> Option<Bundle> {
        self.result.bundle.filter(|_| !self.result.is_reused())
    }

    fn drop_bundle(&self, files: &mut BTreeMap<FileId, OutputFile>) {
        let Some(bundle) = self.own_bundle() else {
            return;
        };
        let file = files
            .get_mut(&bundle.file)
            .expect("a file is kept as long as its bundles");
        file.references -= 1;
        if file.references == 0 {
            files.remove(&bundle.file);
        }
    }
}

/// The fields that all chunks of a batch share: job, state, attempt, epoch.
pub(super) type BatchKey = (JobId, StatusState, u32, u64);

/// The keys of a job's chunks in `Results::ended`. The range must not be empty.
fn keys(job: JobId, range: ChunkRange) -> RangeInclusive<(JobId, u32)> {
    (job, range.first)..=(job, (range.end() - 1).min(u64::from(u32::MAX)) as u32)
}

/// A batch that was sent and is not yet confirmed.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) job: JobId,
    /// The chunks of the batch whose results are still kept.
    pub(super) chunks: ChunkSet,
    pub(super) frame: Vec<u8>,
    /// Time of the next resend.
    pub(super) due: Instant,
    pub(super) interval: Duration,
    /// True if the batch's storage receipts were refused or are too old. When the batch is due, its
    /// outputs are uploaded again and the batch itself is not resent.
    pub(super) is_refused: bool,
    /// True if the leader refused the batch because it was busy or its disk was full.
    pub(super) is_postponed: bool,
    /// Time of the batch's oldest storage receipt.
    pub(super) receipts_at: Option<Instant>,
}

/// A stored file with outputs.
#[derive(Debug)]
struct OutputFile {
    stored: StoredFile,
    /// See `Event::Uploaded`.
    contents: Option<StoredFile>,
    /// Time at which the file's storage receipts arrived.
    at: Instant,
    /// Number of results whose outputs are in the file.
    references: u32,
}

#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) ended: BTreeMap<(JobId, u32), EndedChunk>,
    ready: BTreeMap<BatchKey, ChunkSet>,
    pub(super) ready_count: u64,
    /// The chunk of each run whose outputs are being uploaded.
    uploading: BTreeMap<u64, (JobId, u32)>,
    /// The results that are held back, each with the end of its hold and the slot of its run. See
    /// `RESULT_HOLD`.
    holds: BTreeMap<(JobId, u32), (Instant, SlotIndex)>,
    pub(super) batches: BTreeMap<u64, Batch>,
    pub(super) last_batch: u64,
    /// Time at which new results were last sent.
    pub(super) sent_at: Option<Instant>,
    files: BTreeMap<FileId, OutputFile>,
}

impl Results {
    pub(super) fn len(&self) -> usize {
        self.ended.len()
    }

    pub(super) fn items(&self) -> impl Iterator<Item = ChunkItem> {
        self.ended.iter().map(|((job, chunk), ended)| {
            let state = if ended.is_success() {
                holding::ENDED_WELL
            } else {
                holding::ENDED_BADLY
            };
            ChunkItem::new(*job, ChunkRange::one(*chunk), ended.attempt, state)
        })
    }

    /// Adds the same result for all chunks of a range. If the result has outputs, the range must be
    /// a single chunk, and the result becomes ready once the outputs are stored.
    pub(super) fn add(&mut self, job: JobId, range: ChunkRange, ended: EndedChunk) {
        for chunk in range.chunks() {
            assert!(
                self.ended.insert((job, chunk), ended).is_none(),
                "chunk {chunk} of job {job} ended twice"
            );
        }
        match ended.kept {
            Some(run) => {
                self.uploading.insert(run, (job, range.first));
            }
            None => {
                self.ready.entry(ended.key(job)).or_default().insert(range);
                self.ready_count += u64::from(range.count);
            }
        }
    }

    /// Like `add` for one chunk, but the result does not become ready before `release_holds`
    /// selects it.
    pub(super) fn add_held(
        &mut self,
        job: JobId,
        chunk: u32,
        ended: EndedChunk,
        until: Instant,
        slot: SlotIndex,
    ) {
        self.holds.insert((job, chunk), (until, slot));
        if ended.kept.is_some() {
            return self.add(job, ChunkRange::one(chunk), ended);
        }
        let known = self.ended.insert(
            (job, chunk),
            EndedChunk {
                state: ResultState::Held,
                ..ended
            },
        );
        assert!(known.is_none(), "chunk {chunk} of job {job} ended twice");
    }

    /// Ends the holds that `is_selected` accepts, given their end time and slot. With
    /// `is_returned`, their chunks run again.
    pub(super) fn release_holds(
        &mut self,
        is_selected: impl Fn(Instant, SlotIndex) -> bool,
        is_returned: bool,
    ) {
        let released: Vec<_> = self
            .holds
            .extract_if(.., |_, (until, slot)| is_selected(*until, *slot))
            .collect();
        for ((job, chunk), _) in released {
            let ended = self
                .ended
                .get_mut(&(job, chunk))
                .expect("a hold is dropped with its result");
            if is_returned {
                ended.result.cause = Cause::Requeued;
            }
            if ended.state == ResultState::Held {
                self.make_ready(job, chunk);
            }
        }
    }

    /// The earliest end of a hold.
    pub(super) fn next_release(&self) -> Option<Instant> {
        self.holds.values().map(|(until, _)| *until).min()
    }

    pub(super) fn is_uploading(&self) -> bool {
        !self.uploading.is_empty()
    }

    fn make_ready(&mut self, job: JobId, chunk: u32) {
        let ended = self
            .ended
            .get_mut(&(job, chunk))
            .expect("only an ended chunk becomes ready");
        if self.holds.contains_key(&(job, chunk)) {
            ended.state = ResultState::Held;
            return;
        }
        ended.state = ResultState::Ready;
        self.ready
            .entry(ended.key(job))
            .or_default()
            .insert(ChunkRange::one(chunk));
        self.ready_count += 1;
    }

    pub(super) fn on_uploaded(
        &mut self,
        file: Option<&StoredFile>,
        contents: Option<&StoredFile>,
        parcels: &[Parcel],
        now: Instant,
    ) {
        for parcel in parcels {
            // The result may have been dropped by a kill or a higher attempt.
            let Some((job, chunk)) = self.uploading.remove(&parcel.run) else {
                continue;
            };
            let ended = self
                .ended
                .get_mut(&(job, chunk))
                .expect("a chunk has ended before its upload");
            if parcel.is_refused && ended.is_success() {
                ended.result.cause = Cause::Policy;
            }

            ended.result.bundle = parcel.bundle;
            if parcel.bundle.is_some() {
                let file = file.expect("a bundle is in a file");
                let references = self
                    .files
                    .get(&file.file)
                    .map_or(0, |known| known.references)
                    + 1;
                self.files.insert(
                    file.file,
                    OutputFile {
                        stored: file.clone(),
                        contents: contents.cloned(),
                        at: now,
                        references,
                    },
                );
            }
            self.make_ready(job, chunk);
        }
    }

    /// Drops the selected results of a range.
    pub(super) fn drop_range(
        &mut self,
        job: JobId,
        range: ChunkRange,
        is_selected: impl Fn(&EndedChunk) -> bool,
        jobs: &mut WorkerJobs,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        if range.count == 0 {
            return;
        }
        let within = self.ended.range(keys(job, range));
        let chunks: Vec<u32> = within
            .filter(|(_, ended)| is_selected(ended))
            .map(|((_, chunk), _)| *chunk)
            .collect();
        for chunk in chunks {
            self.drop_chunk(job, chunk, actions);
            jobs.release(job, ChunkRange::one(chunk), now);
        }
    }

    fn drop_chunk(&mut self, job: JobId, chunk: u32, actions: &mut Vec<Action>) {
        let ended = self
            .ended
            .remove(&(job, chunk))
            .expect("only an ended chunk has a result");
        self.holds.remove(&(job, chunk));

        match ended.state {
            ResultState::Held => {}
            ResultState::Uploading => {
                self.uploading
                    .remove(&ended.kept.expect("an upload has outputs"));
            }
            ResultState::Ready => {
                let chunks = self
                    .ready
                    .get_mut(&ended.key(job))
                    .expect("a ready chunk is listed by its key");
                chunks.remove(ChunkRange::one(chunk));
                if chunks.is_empty() {
                    self.ready.remove(&ended.key(job));
                }
                self.ready_count -= 1;
            }
            ResultState::Sent { batch } => {
                let sent = self
                    .batches
                    .get_mut(&batch)
                    .expect("a batch is kept as long as its chunks");
                sent.chunks.remove(ChunkRange::one(chunk));
                if sent.chunks.is_empty() {
                    self.batches.remove(&batch);
                }
            }
        }

        ended.drop_bundle(&mut self.files);
        actions.extend(ended.kept.map(|run| Action::Release { run }));
    }

    /// Drops a confirmed batch and its results. Returns false if the batch is unknown.
    pub(super) fn drop_batch(
        &mut self,
        batch: u64,
        jobs: &mut WorkerJobs,
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> bool {
        let Some(Batch { job, chunks, .. }) = self.batches.remove(&batch) else {
            return false;
        };
        for range in chunks.ranges() {
            for (_, ended) in self.ended.extract_if(keys(job, range), |_, _| true) {
                ended.drop_bundle(&mut self.files);
                actions.extend(ended.kept.map(|run| Action::Release { run }));
            }
            jobs.release(job, range, now);
        }
        true
    }

    /// Dissolves a batch and uploads its outputs again. Its results are sent in new batches.
    pub(super) fn upload_again(&mut self, batch: u64, actions: &mut Vec<Action>) {
        let Batch { job, chunks, .. } = self
            .batches
            .remove(&batch)
            .expect("only an unconfirmed batch is dissolved");
        for chunk in chunks.iter() {
            let ended = self.ended[&(job, chunk)];
            let Some(run) = ended.kept else {
                self.make_ready(job, chunk);
                continue;
            };
            ended.drop_bundle(&mut self.files);
            let result = ChunkResult {
                bundle: None,
                ..ended.result
            };
            self.ended.insert(
                (job, chunk),
                EndedChunk {
                    result,
                    state: ResultState::Uploading,
                    ..ended
                },
            );
            self.uploading.insert(run, (job, chunk));
            actions.push(Action::Upload { job, run });
        }
    }

    /// Takes ready chunks for one batch.
    pub(super) fn take_ready(&mut self) -> Option<(BatchKey, ChunkSet)> {
        let mut entry = self.ready.first_entry()?;
        // A chunk with two files takes twice the space in a batch.
        let has_contents = self.files.values().any(|file| file.contents.is_some());
        let count_max = BATCH_CHUNKS_MAX / if has_contents { 2 } else { 1 };

        let key = *entry.key();
        let mut taken = ChunkSet::new();
        while taken.len() < u64::from(count_max)
            && let Some(range) = entry.get_mut().take_first(count_max - taken.len() as u32)
        {
            taken.insert(range);
        }
        if entry.get().is_empty() {
            entry.remove();
        }
        self.ready_count -= taken.len();
        Some((key, taken))
    }

    /// Records that chunks returned by `take_ready` were sent in this batch.
    pub(super) fn mark_sent(&mut self, job: JobId, chunks: &ChunkSet, batch: u64) {
        for range in chunks.ranges() {
            self.ended
                .range_mut(keys(job, range))
                .for_each(|(_, ended)| ended.state = ResultState::Sent { batch });
        }
    }

    /// Returns the results of a range of ended chunks, using a single lookup.
    fn of(&self, job: JobId, range: ChunkRange) -> impl Iterator<Item = &EndedChunk> {
        self.ended.range(keys(job, range)).map(|(_, ended)| ended)
    }

    /// Returns the time of the oldest receipt for the outputs of `chunks`.
    pub(super) fn receipts_at(&self, job: JobId, chunks: &ChunkSet) -> Option<Instant> {
        let bundles = chunks
            .ranges()
            .flat_map(|range| self.of(job, range))
            .filter_map(EndedChunk::own_bundle);
        bundles.map(|bundle| self.files[&bundle.file].at).min()
    }

    /// Returns the seals of `chunks`, which prove that the chunks were assigned to this worker.
    pub(super) fn seals(&self, job: JobId, chunks: &ChunkSet) -> Vec<Seal> {
        let mut seals: Vec<Seal> = chunks
            .ranges()
            .flat_map(|range| self.of(job, range))
            .map(|ended| ended.origin.seal)
            .collect();
        seals.dedup();
        seals
    }

    /// Encodes the part of the batch body that follows the seals. Also returns the number of files
    /// and the number of `Run`s (sequences of consecutive chunks) in it.
    pub(super) fn encode(&self, job: JobId, chunks: &ChunkSet) -> (Vec<u8>, u32, u32) {
        let mut positions: BTreeMap<(FileId, bool), u32> = BTreeMap::new();
        let mut files = Vec::new();
        let mut runs = Vec::new();
        for range in chunks.ranges() {
            let mut results = Vec::with_capacity(range.count as usize);
            for mut result in self.of(job, range).map(|ended| ended.result) {
                let is_reused = result.is_reused();
                if let Some(bundle) = &mut result.bundle {
                    bundle.file_index =
                        *positions
                            .entry((bundle.file, is_reused))
                            .or_insert_with(|| {
                                if is_reused {
                                    files.push(StoredFile::reference(bundle.file));
                                } else {
                                    // The masters expect a contents file immediately before its
                                    // bundle's file.
                                    let own = &self.files[&bundle.file];
                                    files.extend(own.contents.iter().chain([&own.stored]).cloned());
                                }
                                files.len() as u32 - 1
                            });
                }
                results.push(result);
            }
            runs.push(Run::new(range.first, results));
        }
        (
            encode_results(&files, &runs),
            files.len() as u32,
            runs.len() as u32,
        )
    }

    /// Returns the oldest postponed batch. Only that batch is resent; once the leader accepts it,
    /// the other batches follow.
    pub(super) fn first_postponed(&self) -> Option<u64> {
        self.batches
            .iter()
            .find(|(_, batch)| batch.is_postponed)
            .map(|(id, _)| *id)
    }

    /// Returns the number and due time of each batch that may be resent.
    pub(super) fn due(&self) -> impl Iterator<Item = (u64, Instant)> + '_ {
        let first = self.first_postponed();
        let batches = self
            .batches
            .iter()
            .filter(move |(id, batch)| !batch.is_postponed || Some(**id) == first);
        batches.map(|(id, batch)| (*id, batch.due))
    }

    pub(super) fn check_invariants(&self) {
        let mut ready = 0;
        let mut held = 0;
        let mut references: BTreeMap<FileId, u32> = BTreeMap::new();
        for ((job, chunk), ended) in &self.ended {
            match ended.state {
                ResultState::Uploading => {
                    let run = ended.kept.expect("an upload has outputs");
                    assert_eq!(self.uploading.get(&run), Some(&(*job, *chunk)));
                }
                ResultState::Held => {
                    assert!(self.holds.contains_key(&(*job, *chunk)));
                    held += 1;
                }
                ResultState::Ready => ready += 1,
                ResultState::Sent { batch } => {
                    assert!(self.batches[&batch].chunks.contains(*chunk))
                }
            }
            if let Some(bundle) = ended.own_bundle() {
                *references.entry(bundle.file).or_default() += 1;
            }
        }

        assert_eq!(ready, self.ready_count);
        assert_eq!(ready, self.ready.values().map(ChunkSet::len).sum::<u64>());
        for (key, chunks) in &self.ready {
            assert!(!chunks.is_empty());
            for ended in chunks.iter().map(|chunk| &self.ended[&(key.0, chunk)]) {
                assert_eq!((ended.key(key.0), ended.state), (*key, ResultState::Ready));
            }
        }

        for (id, batch) in &self.batches {
            assert!(!batch.chunks.is_empty());
            let is_in_batch =
                |chunk| self.ended[&(batch.job, chunk)].state == ResultState::Sent { batch: *id };
            assert!(
                batch.chunks.iter().all(is_in_batch),
                "batch {id} lists a chunk of another batch"
            );
        }

        let sent: u64 = self.batches.values().map(|batch| batch.chunks.len()).sum();
        assert_eq!(
            self.uploading.len() as u64 + held + ready + sent,
            self.ended.len() as u64
        );
        assert!(
            self.files
                .iter()
                .all(|(id, file)| references.remove(id) == Some(file.references))
        );
        assert!(references.is_empty());
    }
}
