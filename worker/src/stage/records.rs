//! The records of chunks, which are either on the masters or archived in segments on storage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use content::segment::Segment;
use parking_lot::Mutex;
use wire::query::{ListChunks, Paging};
use wire::record::{ChunkRecord, SegmentRecord};
use wire::result::Bundle;
use wire::{ChunkState, FileAddress, JobId};

use super::masters::MasterQueries;
use super::stored_files::StoredFiles;
use crate::mount::fetcher::InputError;

/// Reads the records of the chunks of other jobs.
#[derive(Clone)]
pub(crate) struct ChunkRecords {
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) masters: MasterQueries,
}

/// The segment of each job that was read last. Decoding one takes longer than a short chunk.
#[derive(Debug, Default)]
pub(crate) struct RecentSegments(Mutex<BTreeMap<JobId, Arc<Segment>>>);

impl ChunkRecords {
    /// The record of the chunk with this index.
    pub(crate) fn record(
        &self,
        job: JobId,
        chunk: u32,
        recent: &RecentSegments,
    ) -> Result<ChunkRecord, InputError> {
        let record = self.near(job, &BTreeSet::from([chunk]), recent)?.pop();
        record.ok_or_else(|| InputError::temporary("its record is being moved to storage"))
    }

    /// Returns the records of those `chunks` that one page or one segment has. Those are all if
    /// they are neighbours, unless a segment begins or ends among them.
    pub(crate) fn near(
        &self,
        job: JobId,
        chunks: &BTreeSet<u32>,
        recent: &RecentSegments,
    ) -> Result<Vec<ChunkRecord>, InputError> {
        let Some(&first) = chunks.first() else {
            return Ok(Vec::new());
        };

        let known = recent.0.lock().get(&job).cloned();
        if let Some(segment) = known.filter(|segment| segment.range().contains(first)) {
            return Ok(records_in(&segment, chunks));
        }

        let page = Paging::new(first.into(), chunks.len() as u32);
        let mut records = self.masters.ask(ListChunks { job, page })?.items;
        if records.first().is_some_and(|record| record.chunk == first) {
            records.retain(|record| chunks.contains(&record.chunk));
            return Ok(records);
        }

        let segments = self.masters.list_segments(job, first, false)?;
        let Some(stored) = segments.iter().find(|stored| stored.range.contains(first)) else {
            return Ok(Vec::new());
        };
        let segment = Arc::new(self.read_segment(stored)?);
        recent.0.lock().insert(job, segment.clone());
        Ok(records_in(&segment, chunks))
    }

    /// Calls `visit` with the record of each chunk of a job, in any order. A record that is being
    /// archived may be visited twice.
    pub(crate) fn for_each(
        &self,
        job: JobId,
        mut visit: impl FnMut(ChunkRecord),
    ) -> Result<(), InputError> {
        // Records move from the masters to segments, so reading the masters first cannot miss any.
        let mut start = Some(0);
        while let Some(first) = start {
            let page = self.masters.ask(ListChunks {
                job,
                page: Paging::starting_at(first),
            })?;
            start = page.next.filter(|next| *next > first);
            page.items.into_iter().for_each(&mut visit);
        }

        for segment in self.masters.list_segments(job, 0, false)? {
            self.read_segment(&segment)?
                .records
                .into_iter()
                .for_each(&mut visit);
        }
        Ok(())
    }

    /// The bundles of a job's finished chunks that have files, by index.
    pub(crate) fn finished_bundles(&self, job: JobId) -> Result<BTreeMap<u32, Bundle>, InputError> {
        let mut bundles = BTreeMap::new();
        self.for_each(job, |record| {
            let bundle = record
                .result
                .and_then(|result| result.bundle)
                .filter(Bundle::has_outputs);
            bundles.extend(
                bundle
                    .filter(|_| record.state == ChunkState::Finished)
                    .map(|it| (record.chunk, it)),
            );
        })?;

        Ok(bundles)
    }

    fn read_segment(&self, segment: &SegmentRecord) -> Result<Segment, InputError> {
        let address = FileAddress {
            file: segment.file,
            piece: Some((0, segment.length)),
        };
        let bytes = self
            .files
            .reader()
            .read_all(&[address])?
            .pop()
            .unwrap_or_default();
        Ok(Segment::decode(&bytes).map_err(|error| error.to_string())?)
    }
}

fn records_in(segment: &Segment, chunks: &BTreeSet<u32>) -> Vec<ChunkRecord> {
    let first = segment.range().first;
    let positions = chunks.iter().filter_map(|chunk| chunk.checked_sub(first));
    positions
        .filter_map(|position| segment.records.get(position as usize).cloned())
        .collect()
}
