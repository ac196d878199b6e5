//! Reads the records of a job's chunks.
//!
//! Masters keep the newer records. Older ones are in segments, which are files on storage nodes.
//! The masters are asked for chunks first and for the list of segments second: a record that moves
//! to a segment in between is then found twice instead of not at all.

use std::collections::BTreeMap;

use content::StoredRange;
use content::segment::Segment;
use wire::query::{ListChunks, ListPartialOutputs, ListSegments, Page, Paging};
use wire::record::{ChunkRecord, SegmentRecord};
use wire::{ChunkRange, ChunkState, JobId};

use crate::{ClientError, Connection};

/// Number of attempts in one query of `attempts_of`.
const ATTEMPTS_PER_QUERY: u32 = 1_000;

impl Connection {
    /// Returns at most `limit` chunks of a job, in order and without gaps, starting at index
    /// `first`.
    pub fn chunks_from(
        &mut self,
        job: JobId,
        first: u32,
        limit: u32,
    ) -> Result<Vec<ChunkRecord>, ClientError> {
        let query = ListChunks {
            job,
            page: Paging::new(first.into(), limit.max(1)),
        };
        let Page {
            items: mut chunks,
            next,
        } = self.ask(&query)?;
        let answered = answered_range(ChunkRange::new(first, limit.min(u32::MAX - first)), next);
        chunks.retain(|chunk| answered.contains(chunk.chunk));
        self.add_segments(job, answered, chunks)
    }

    /// Returns all chunks of a job.
    pub fn chunks(&mut self, job: JobId) -> Result<Vec<ChunkRecord>, ClientError> {
        let chunks = self.list(ListChunks {
            job,
            page: Paging::default(),
        })?;
        self.add_segments(job, ChunkRange::new(0, u32::MAX), chunks)
    }

    /// Returns the runs that have outputs but are not a chunk's result: earlier attempts and
    /// canceled runs. Starts at chunk index `first`, and returns at most `limit` runs, ordered by
    /// chunk and attempt.
    pub fn partial_outputs_from(
        &mut self,
        job: JobId,
        first: u32,
        limit: u32,
    ) -> Result<Vec<ChunkRecord>, ClientError> {
        Ok(self.partial_outputs_page(job, first, None, limit)?.items)
    }

    /// Returns a page with all partial outputs of chunk `first`, and possibly some of later chunks.
    fn partial_outputs_beyond(
        &mut self,
        job: JobId,
        first: u32,
    ) -> Result<Page<ChunkRecord>, ClientError> {
        let mut page = self.partial_outputs_page(job, first, None, ATTEMPTS_PER_QUERY)?;
        while page.next.is_some() && page.items.last().is_some_and(|run| run.chunk == first) {
            let more = self.partial_outputs_page(job, first, page.next, ATTEMPTS_PER_QUERY)?;
            page.items.extend(more.items);
            page.next = more.next;
        }
        Ok(page)
    }

    fn partial_outputs_page(
        &mut self,
        job: JobId,
        first: u32,
        start: Option<u64>,
        limit: u32,
    ) -> Result<Page<ChunkRecord>, ClientError> {
        let page = Paging {
            start,
            limit: Some(limit),
        };
        self.ask(&ListPartialOutputs {
            job,
            first_chunk: first,
            page,
        })
    }

    /// Returns the record of an attempt of a chunk, with its outputs. Without `attempt`, returns
    /// the chunk's result, or its last run if it has no result. Returns `None` if there is no such
    /// record.
    pub fn attempt_of(
        &mut self,
        job: JobId,
        chunk: &ChunkRecord,
        attempt: Option<u32>,
    ) -> Result<Option<ChunkRecord>, ClientError> {
        let mut runs = self.attempts_of(job, std::slice::from_ref(chunk), attempt)?;
        Ok(runs.pop().flatten())
    }

    /// Like `attempt_of`, for chunks in the order of their indexes.
    pub fn attempts_of(
        &mut self,
        job: JobId,
        chunks: &[ChunkRecord],
        attempt: Option<u32>,
    ) -> Result<Vec<Option<ChunkRecord>>, ClientError> {
        // The wanted run of each chunk, for the indexes below `known_end`.
        let mut known = BTreeMap::new();
        let mut known_end = 0;

        let mut runs = Vec::with_capacity(chunks.len());
        for chunk in chunks {
            let has_bundle = chunk.result.is_some_and(|result| result.bundle.is_some());
            // The record of a finished chunk is its result, even if it has no outputs.
            let is_result = has_bundle || chunk.state == ChunkState::Finished;
            if is_result && attempt.is_none_or(|attempt| attempt == chunk.attempt) {
                runs.push(Some(chunk.clone()));
                continue;
            }

            if u64::from(chunk.chunk) >= known_end {
                let page = self.partial_outputs_beyond(job, chunk.chunk)?;
                // The next page may have further runs of the last chunk.
                let last = page.items.last().filter(|_| page.next.is_some());
                known_end = last.map_or(u64::MAX, |last| last.chunk.into());

                let partial_outputs = page.items.into_iter();
                let wanted =
                    partial_outputs.filter(|run| attempt.is_none_or(|it| it == run.attempt));
                known = wanted.map(|run| (run.chunk, run)).collect();
            }
            runs.push(known.remove(&chunk.chunk));
        }
        Ok(runs)
    }

    /// Adds the chunks of `range` that are in segments to the chunks that the masters returned.
    fn add_segments(
        &mut self,
        job: JobId,
        range: ChunkRange,
        mut chunks: Vec<ChunkRecord>,
    ) -> Result<Vec<ChunkRecord>, ClientError> {
        if chunks.len() as u64 == u64::from(range.count) {
            return Ok(chunks);
        }
        let query = ListSegments {
            job,
            wants_all: false,
            page: Paging::starting_at(range.first.into()),
        };
        for segment in self.list_below(query, range.end())? {
            if let Some(wanted) = missing_range(segment.range, range, &chunks) {
                let read = self.segment(job, segment)?;
                merge(
                    &mut chunks,
                    read.records
                        .iter()
                        .filter(|chunk| wanted.contains(chunk.chunk))
                        .cloned(),
                );
            }
        }
        Ok(chunks)
    }

    fn segment(&mut self, job: JobId, wanted: SegmentRecord) -> Result<&Segment, ClientError> {
        if self
            .last_segment
            .as_ref()
            .is_none_or(|(last, segment)| *last != wanted || segment.job != job)
        {
            let mut bytes = Vec::new();
            let range = StoredRange::of_file(wanted.hash, wanted.length);
            let mut list = self.read_list([range]);
            self.read_range(&mut list, range, &mut bytes)?;
            let segment = Segment::decode(&bytes)?;
            if segment.job != job || segment.range() != wanted.range {
                let what = format!(
                    "file {} is not the segment {:?} of job {job}",
                    wanted.file, wanted.range
                );
                return Err(ClientError::Protocol(what));
            }
            self.last_segment = Some((wanted, segment));
        }
        Ok(&self.last_segment.as_ref().expect("it was read above").1)
    }
}

/// Returns the part of `asked` that one page of the masters' answer covers. `next` is where the
/// following page begins, if there is one. The page may end with chunks beyond `asked` if all of
/// `asked` is in segments.
fn answered_range(asked: ChunkRange, next: Option<u64>) -> ChunkRange {
    let end = next.map_or(asked.end(), |next| next.min(asked.end()));
    ChunkRange::new(asked.first, end.saturating_sub(asked.first.into()) as u32)
}

/// The part of `range` to read from a segment. `None` if `known` contains all its chunks.
fn missing_range(
    segment: ChunkRange,
    range: ChunkRange,
    known: &[ChunkRecord],
) -> Option<ChunkRange> {
    let wanted = segment.within(range)?;
    let known = known
        .iter()
        .filter(|chunk| wanted.contains(chunk.chunk))
        .count();
    (known < wanted.count as usize).then_some(wanted)
}

/// Adds chunks and sorts the list. Duplicates are dropped, because both records of a chunk are
/// equal.
fn merge(chunks: &mut Vec<ChunkRecord>, more: impl Iterator<Item = ChunkRecord>) {
    chunks.extend(more);
    chunks.sort_by_key(|chunk| chunk.chunk);
    chunks.dedup_by_key(|chunk| chunk.chunk);
}

#[cfg(test)]
mod tests {

    use super::*;

    fn chunks(range: ChunkRange) -> Vec<ChunkRecord> {
        let record = |chunk| ChunkRecord {
            chunk,
            load: None,
            state: ChunkState::Canceled,
            attempt: 1,
            failures: 0,
            stops: 0,
            members: Vec::new(),
            node: None,
            started_at: None,
            finished_at: None,
            result: None,
        };
        range.chunks().map(record).collect()
    }

    #[test]
    fn a_page_covers_the_chunks_before_the_next_page() {
        let asked = ChunkRange::new(10, 20);
        assert_eq!(answered_range(asked, None), asked);
        assert_eq!(answered_range(asked, Some(17)), ChunkRange::new(10, 7));
        // The whole range is in segments, and the page contains later chunks.
        assert_eq!(answered_range(asked, Some(500)), asked);
    }

    #[test]
    fn a_segment_is_read_only_for_missing_chunks() {
        let asked = ChunkRange::new(10, 20);
        let segment = ChunkRange::new(0, 16);
        let known = chunks(ChunkRange::new(16, 14));
        assert_eq!(
            missing_range(segment, asked, &known),
            Some(ChunkRange::new(10, 6))
        );
        assert_eq!(
            missing_range(ChunkRange::new(16, 16), asked, &known),
            None,
            "it moved after the answer"
        );
        assert_eq!(missing_range(ChunkRange::new(32, 16), asked, &known), None);
    }

    #[test]
    fn a_chunk_that_moved_between_two_answers_is_returned_once() {
        let mut found = chunks(ChunkRange::new(3, 4));
        merge(&mut found, chunks(ChunkRange::new(0, 5)).into_iter());
        assert_eq!(found, chunks(ChunkRange::new(0, 7)));
    }
}
