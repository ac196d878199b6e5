//! Chooses the data to move from memory to files. There are four kinds: segments (the records of a
//! range of a job's ended chunks), definitions of ended jobs, shards of the ledger's table of
//! recorded work, and parts of its journal.
//!
//! One item is stored at a time. A segment is archived as soon as all its chunks have ended. Jobs
//! that are smaller than a segment keep their records in memory, because many small files would
//! cost more than they save. But if the records take more than half of the allowed memory, small
//! jobs are archived too, and then parts of segments. If storage is unavailable, the upload is
//! repeated later. Meanwhile, the only requests that have to wait are results, and only if there is
//! no memory left for them.
//!
//! None of this is replicated: a new leader examines all jobs again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use node::core::range_map::complement;
use wire::event::LogEvent;
use wire::record::StoredFile;
use wire::{ChunkRange, Duration, Hash, Instant, JobId};

use super::entry::{ArchivedDefinition, ArchivedSegment, ArchivedShard, journal_frame};
use super::event::Ticket;
use super::state::{AcceptedJob, State};
use crate::config::Limits;

/// Delay after a failed upload. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Delay until jobs are examined again, if memory is low but nothing can be archived.
const SCAN_PAUSE: Duration = Duration::from_secs(1);
/// How long a shard with too many rows stays in memory. Users who load archived rows need time to
/// change them.
const SHARD_DELAY: Duration = Duration::from_secs(60);

/// The data that one archive file holds.
#[derive(Clone, Copy, Debug)]
pub(super) enum ArchiveItem {
    Segment { job: JobId, range: ChunkRange },
    Definition(JobId),
    Shard(u16),
    Journal,
}

/// An item that is being stored.
#[derive(Clone, Copy, Debug)]
struct PendingUpload {
    ticket: Ticket,
    item: ArchiveItem,
    hash: Hash,
    /// True once the file is stored and the log entry that records it has been proposed.
    is_stored: bool,
}

/// Data to archive, and the upload in progress.
#[derive(Debug, Default)]
pub(super) struct Archiver {
    /// Segments whose chunks have all ended. Some may be archived already.
    ready: BTreeSet<(JobId, ChunkRange)>,
    /// Jobs whose records a client has asked to archive now.
    wanted: BTreeSet<JobId>,
    /// Ended jobs that are smaller than a segment, largest first.
    small: BTreeSet<(Reverse<u64>, JobId)>,
    /// Shards with too many rows, each with the time at which this was first noticed.
    long: BTreeMap<u16, Instant>,
    upload: Option<PendingUpload>,
    /// Number of consecutive failures.
    failures: u32,
    /// No upload starts before this time.
    pause_until: Instant,
    /// Whether the memory for records was full when its state was last logged.
    pub is_full: bool,
}

impl Archiver {
    /// Examines all jobs, for a new leader.
    pub(super) fn new(state: &State, segment_chunks: u32) -> Self {
        let mut archiver = Self::default();
        for job in state.jobs.values() {
            archiver.examine(job, job.range(), segment_chunks);
        }
        archiver
    }

    /// Looks for data to archive among the chunks that a log entry has ended.
    pub(super) fn on_events(
        &mut self,
        events: &[LogEvent<'_>],
        state: &State,
        segment_chunks: u32,
    ) {
        for event in events {
            if let LogEvent::ChunksEnded { job, ranges, .. } = event {
                // The same entry may have deleted the job.
                let Some(job) = state.jobs.get(job) else {
                    continue;
                };
                for range in ranges {
                    self.examine(job, *range, segment_chunks);
                }
            }

            // A job can become ready after its last chunk has ended: a canceled job ends when its
            // programs have stopped, and the outputs of a redundant run are unhidden later.
            if let LogEvent::JobEnded { job, .. } | LogEvent::JobChanged { job, .. } = event
                && let Some(job) = state.jobs.get(job).filter(|job| !job.is_live())
            {
                self.examine(job, job.range(), segment_chunks);
            }
        }
    }

    /// Queues the segments that overlap `within` and whose chunks have all ended. A job that is
    /// smaller than a segment is added to `small` instead, once it has ended.
    fn examine(&mut self, job: &AcceptedJob, within: ChunkRange, segment_chunks: u32) {
        if job.settings.chunk_count < segment_chunks {
            if !job.is_live() && job.record_bytes() > 0 {
                self.small.insert((Reverse(job.record_bytes()), job.job));
            }
            return;
        }

        let blocks = kept_blocks(
            job,
            within.first / segment_chunks * segment_chunks,
            segment_chunks,
        );
        for block in blocks.take_while(|block| u64::from(block.first) < within.end()) {
            if job.open.count_in(block) == 0 {
                self.ready
                    .extend(kept_gaps(job, block).map(|range| (job.job, range)));
            }
        }
    }

    /// Archives the records of this job before all others.
    pub(super) fn want(&mut self, job: JobId) {
        self.wanted.insert(job);
    }

    /// Chooses the next item and returns its bytes, unless an upload is in progress. `is_proposed`
    /// is true while the log entry about the last upload is not applied.
    pub(super) fn start_upload(
        &mut self,
        state: &State,
        limits: &Limits,
        is_proposed: bool,
        ticket: Ticket,
        now: Instant,
    ) -> Option<Vec<u8>> {
        // An entry that was proposed but never applied is lost, so the item is stored again.
        self.upload
            .take_if(|upload| upload.is_stored && !is_proposed);
        if self.upload.is_some() || now < self.pause_until {
            return None;
        }

        let segment = self.next_segment(state, limits, now);
        let item = match segment {
            Some((job, range)) => ArchiveItem::Segment { job, range },
            None => match state.definitions.surplus(limits.definition_bytes_max) {
                Some(job) => ArchiveItem::Definition(job),
                None if state.journal.tail.len() >= limits.journal_bytes_max => {
                    ArchiveItem::Journal
                }
                None => ArchiveItem::Shard(self.next_shard(state, limits, now)?),
            },
        };

        let bytes = match item {
            ArchiveItem::Segment { job, range } => state.jobs[&job]
                .segment(range)
                .expect("the chunks have ended and are not archived")
                .encode(),
            ArchiveItem::Definition(job) => state.jobs[&job]
                .definition()
                .expect("it is in memory")
                .to_vec(),
            ArchiveItem::Shard(shard) => state
                .ledger
                .as_ref()
                .expect("shards are in the ledger")
                .shard_content(shard),
            ArchiveItem::Journal => state.journal.tail.clone(),
        };

        self.upload = Some(PendingUpload {
            ticket,
            item,
            hash: content::hash_bytes(&bytes),
            is_stored: false,
        });
        Some(bytes)
    }

    fn next_segment(
        &mut self,
        state: &State,
        limits: &Limits,
        now: Instant,
    ) -> Option<(JobId, ChunkRange)> {
        while let Some((id, range)) = self.ready.first().copied() {
            // Parts of the segment may have been archived before, so the rest can consist of
            // several ranges.
            if let Some(gap) = state
                .jobs
                .get(&id)
                .and_then(|job| kept_gaps(job, range).next())
            {
                return Some((id, gap));
            }
            self.ready.pop_first();
        }

        while let Some(id) = self.wanted.first().copied() {
            let job = state.jobs.get(&id).filter(|job| !job.is_live());
            // A large job is in `ready` already.
            if let Some(range) = job.and_then(|job| kept_gaps(job, job.range()).next()) {
                return Some((id, range));
            }
            self.wanted.pop_first();
        }

        if state.record_bytes <= limits.record_bytes_max / 2 {
            return None;
        }
        while let Some((_, id)) = self.small.first().copied() {
            let job = state.jobs.get(&id);
            if let Some(range) = job.and_then(|job| kept_gaps(job, job.range()).next()) {
                return Some((id, range));
            }
            self.small.pop_first();
        }

        let longest = longest_ended(state, limits.segment_chunks);
        if longest.is_none() {
            self.pause_until = now + SCAN_PAUSE;
        }
        longest
    }

    /// Returns the first shard that has had too many rows for `SHARD_DELAY`.
    fn next_shard(&mut self, state: &State, limits: &Limits, now: Instant) -> Option<u16> {
        let long = state.ledger.as_ref()?.long_shards(limits.shard_rows_max);
        let before = std::mem::take(&mut self.long);
        self.long = long
            .map(|shard| (shard, before.get(&shard).copied().unwrap_or(now)))
            .collect();
        let mut long = self.long.iter();
        long.find(|(_, since)| now.since(**since) >= SHARD_DELAY)
            .map(|(shard, _)| *shard)
    }

    /// Handles a successful upload, and returns the request for the log. `None` if the file is not
    /// the expected one.
    pub(super) fn on_stored(&mut self, ticket: Ticket, file: &StoredFile) -> Option<Vec<u8>> {
        let upload = self
            .upload
            .as_mut()
            .filter(|upload| upload.ticket == ticket && upload.hash == file.hash)?;
        upload.is_stored = true;
        self.failures = 0;
        let file = file.clone();
        Some(match upload.item {
            ArchiveItem::Segment { job, range } => ArchivedSegment { job, range, file }.frame(),
            ArchiveItem::Definition(job) => ArchivedDefinition { job, file }.frame(),
            ArchiveItem::Shard(shard) => ArchivedShard { shard, file }.frame(),
            ArchiveItem::Journal => journal_frame(file),
        })
    }

    /// Handles a failed upload.
    pub(super) fn on_not_stored(&mut self, ticket: Ticket, now: Instant) {
        if self
            .upload
            .take_if(|upload| upload.ticket == ticket)
            .is_some()
        {
            self.pause(now);
        }
    }

    fn pause(&mut self, now: Instant) {
        self.pause_until = now + (PAUSE_MIN * (1 << self.failures.min(10))).min(PAUSE_MAX);
        self.failures += 1;
    }

    /// Called when the log entry that records the last upload has been applied. Returns the
    /// archived item, or `None` if the entry had no effect.
    pub(super) fn on_applied(&mut self, state: &State, now: Instant) -> Option<ArchiveItem> {
        let PendingUpload { item, .. } = self.upload.take()?;
        match item {
            ArchiveItem::Segment { job, range } => {
                let job = state.jobs.get(&job);
                if job.is_some_and(|job| {
                    job.segments
                        .with(range.first)
                        .is_none_or(|(known, _)| known != range)
                }) {
                    self.pause(now);
                    return None;
                }
            }
            ArchiveItem::Definition(job) => {
                if state
                    .jobs
                    .get(&job)
                    .is_some_and(|job| job.definition().is_some())
                {
                    self.pause(now);
                    return None;
                }
            }
            // If the shard got another row meanwhile, it stays in memory, and `SHARD_DELAY` starts
            // again.
            ArchiveItem::Shard(shard) => drop(self.long.remove(&shard)),
            ArchiveItem::Journal => {}
        }
        Some(item)
    }
}

/// The ranges of the segments that have records in memory, from chunk `from` on. Segments without
/// records are skipped, so that scanning a huge canceled job is cheap.
fn kept_blocks(
    job: &AcceptedJob,
    from: u32,
    segment_chunks: u32,
) -> impl Iterator<Item = ChunkRange> {
    let block_from = move |from| {
        let block = ChunkRange::new(
            job.next_kept(from)? / segment_chunks * segment_chunks,
            segment_chunks,
        );
        block.within(job.range())
    };
    std::iter::successors(block_from(from), move |before| {
        block_from(u32::try_from(before.end()).ok()?)
    })
}

/// The parts of `range` that are not archived and have records.
fn kept_gaps(job: &AcceptedJob, range: ChunkRange) -> impl Iterator<Item = ChunkRange> + '_ {
    // The results of redundant runs are needed until they are compared.
    let gaps = job
        .segments
        .gaps(range)
        .into_iter()
        .filter(|_| !job.is_hidden);
    gaps.filter(|gap| {
        job.next_kept(gap.first)
            .is_some_and(|chunk| gap.contains(chunk))
    })
}

/// The longest range of ended chunks within a segment of a live job. A single running chunk delays
/// its whole segment, but its neighbours can be archived before it.
fn longest_ended(state: &State, segment_chunks: u32) -> Option<(JobId, ChunkRange)> {
    let mut longest: Option<(JobId, ChunkRange)> = None;
    for job in state.jobs_live.iter().map(|id| &state.jobs[id]) {
        let gaps = kept_blocks(job, 0, segment_chunks).flat_map(|block| job.segments.gaps(block));
        let ended = gaps.flat_map(|gap| complement(gap, job.open.ranges_in(gap)));
        for range in ended.flat_map(|range| kept_gaps(job, range)) {
            if longest.is_none_or(|(_, known)| known.count < range.count) {
                longest = Some((job.job, range));
            }
        }
    }
    longest
}
