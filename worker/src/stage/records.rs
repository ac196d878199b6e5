//! The records of chunks, which are either on the masters or archived in segments on storage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use content::segment::Segment;
use wire::query::{ListChunks, Paging};
use wire::record::{ChunkRecord, JobRecord, SegmentRecord};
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

impl ChunkRecords {
    /// The record of the chunk with this index.
    pub(crate) fn record(&self, job: &JobRecord, chunk: u32) -> Result<ChunkRecord, InputError> {
        match self.masters.chunk(job.job, chunk)? {
            Some(record) => Ok(record),
            None => self.archived(job, chunk),
        }
    }

    /// Returns the records of those `chunks` that one query finds. It finds all if they are
    /// neighbours and not archived.
    pub(crate) fn near(
        &self,
        job: JobId,
        chunks: &BTreeSet<u32>,
    ) -> Result<Vec<ChunkRecord>, InputError> {
        let Some(first) = chunks.first() else {
            return Ok(Vec::new());
        };

        let page = Paging::new((*first).into(), chunks.len() as u32);
        let mut records = self.masters.ask(ListChunks { job, page })?.items;
        records.retain(|record| chunks.contains(&record.chunk));
        Ok(records)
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

    /// Reads the record of an archived chunk from its segment on storage.
    fn archived(&self, job: &JobRecord, chunk: u32) -> Result<ChunkRecord, InputError> {
        let segments = self.masters.segments(job.job, chunk)?;
        let segment = segments
            .into_iter()
            .find(|segment| segment.range.contains(chunk));
        let segment =
            segment.ok_or_else(|| InputError::temporary("its record is being moved to storage"))?;

        let record = self
            .read_segment(&segment)?
            .records
            .into_iter()
            .find(|record| record.chunk == chunk);
        record.ok_or_else(|| format!("the record of chunk {chunk} is missing").into())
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
