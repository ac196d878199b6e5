//! Inputs that are results of other jobs. Their stored bytes are used in place, without copying.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration as StdDuration;

use content::hash_bytes;
use wire::array_results::ArrayResults;
use wire::job::ResultInput;
use wire::query::{ListChunks, Paging};
use wire::record::{ChunkRecord, JobRecord};
use wire::result::{Bundle, OutputEntry};
use wire::segment::{Segment, SegmentRecord};
use wire::{ChunkState, EntryKind, FileAddress, FileId, JobId, bytes_text};

use super::masters::MasterQueries;
use super::stage::{InputFile, Stager};
use crate::core::JobDetails;
use crate::fetcher::InputError;
use crate::listing::{
    OutputScope, PAGE_CHUNKS, Placed, StoredReader, check_contents, compose, outputs_of_each,
    restore,
};
use crate::shell::directory::place_of;

/// Interval at which the masters are polled until they have archived the chunk records of an array.
const SEAL_PAUSE: StdDuration = StdDuration::from_millis(50);

impl Stager {
    /// Returns the results of other jobs that all chunks of this job get, or those that only
    /// `chunk` gets.
    pub(crate) fn result_files(
        &self,
        job: &JobDetails,
        chunk: Option<u32>,
    ) -> Result<Vec<InputFile>, InputError> {
        // See `put_inputs`.
        if job.spec.write_order().is_some() {
            return Ok(Vec::new());
        }

        let number = chunk.map(|chunk| job.spec.array.number(chunk));
        let file = |wanted: &ResultInput| {
            let masters = self.masters()?;
            let other = masters.job(wanted.job)?;
            self.result_file(masters, &other, wanted, number)
                .map_err(|error| {
                    error.about(format_args!(
                        "{} of job {}",
                        bytes_text(&wanted.to),
                        other.number
                    ))
                })
        };
        job.spec
            .inputs
            .results
            .iter()
            .filter(|wanted| wanted.is_same_chunk == chunk.is_some())
            .map(file)
            .collect()
    }

    fn result_file(
        &self,
        masters: &MasterQueries,
        job: &JobRecord,
        wanted: &ResultInput,
        number: Option<u64>,
    ) -> Result<InputFile, InputError> {
        if wanted.is_merged {
            return self.tree_of(&self.merged_outputs(job, OutputScope::Inside)?, &wanted.to);
        }

        let is_array = job.array.directory(0).is_some();
        let (number, path) = match number.filter(|_| wanted.is_same_chunk) {
            Some(number) => (number, &wanted.path[..]),
            None if !is_array => (job.array.number(0), &wanted.path[..]),
            None if wanted.path.is_empty() => return self.array_results(masters, job, &wanted.to),
            None => split_chunk_number(&wanted.path)?,
        };

        let (state, outputs) = self.chunk_outputs(job, number, OutputScope::Inside)?;
        if path.is_empty() {
            return self.tree_of(&outputs, &wanted.to);
        }

        let found = outputs.iter().find(|(name, ..)| name == path);
        if let Some((_, entry, place)) = found.filter(|(_, entry, _)| entry.kind == EntryKind::File)
        {
            return self.file_of(entry, *place, &wanted.to);
        }

        let below = [path, b"/"].concat();
        let is_directory = found.is_some_and(|(_, entry, _)| entry.kind == EntryKind::Directory)
            || outputs.iter().any(|(name, ..)| name.starts_with(&below));
        if !is_directory {
            let state = if state == ChunkState::Finished {
                ""
            } else {
                " (the chunk did not finish)"
            };
            return Err(format!("there is no file '{}'{state}", bytes_text(path)).into());
        }

        let mut inner = Vec::new();
        for (name, entry, place) in outputs {
            if let Some(name) = name.strip_prefix(&below[..]) {
                inner.push((name.to_vec(), entry, place));
            }
        }
        self.tree_of(&inner, &wanted.to)
    }

    /// The state and the outputs of the chunk with this number, which must have ended.
    pub(super) fn chunk_outputs(
        &self,
        job: &JobRecord,
        number: u64,
        scope: OutputScope,
    ) -> Result<(ChunkState, Vec<Placed>), InputError> {
        let masters = self.masters()?;
        let chunk = job.array.index(number);
        let chunk = chunk.ok_or_else(|| format!("it has no chunk {number}"))?;
        let record = match masters.chunk(job.job, chunk)? {
            Some(record) => record,
            None => self.archived(masters, job, chunk)?,
        };
        if !record.state.is_terminal() {
            return Err(format!("chunk {number} has not ended").into());
        }

        let bundle = record.result.and_then(|result| result.bundle);
        let outputs = outputs_of_each(bundle.as_slice(), scope, &self.reader())?;
        Ok((record.state, outputs.concat()))
    }

    /// Makes an input from one output file. A file with holes is rebuilt in the cache.
    fn file_of(
        &self,
        entry: &OutputEntry,
        place: Option<FileAddress>,
        to: &[u8],
    ) -> Result<InputFile, InputError> {
        check_contents([entry].into_iter(), &self.reader())?;

        let to = place_of(to);
        let file = match place.filter(|_| entry.holes.is_empty()) {
            Some(address) => InputFile::new(address, to),
            None => {
                let file = FileId::of(entry.hash);
                self.context.cache.keep_for(self.job, file);
                restore(entry, place, &self.reader())?;
                InputFile::of_cached(entry.hash, entry.length, to)
            }
        };

        Ok(InputFile {
            mode: entry.mode & 0o777,
            modified: Some(entry.modified()),
            content: Some(entry.hash),
            ..file
        })
    }

    fn tree_of(&self, outputs: &[Placed], to: &[u8]) -> Result<InputFile, InputError> {
        check_contents(outputs.iter().map(|(_, entry, _)| entry), &self.reader())?;
        self.unchecked_tree_of(outputs, to)
    }

    /// Builds a tree without checking whether the contents were dropped. If they were, reading them
    /// fails.
    pub(super) fn unchecked_tree_of(
        &self,
        outputs: &[Placed],
        to: &[u8],
    ) -> Result<InputFile, InputError> {
        let reader = self.reader();
        for (_, entry, place) in outputs
            .iter()
            .filter(|(_, entry, _)| !entry.holes.is_empty())
        {
            self.context
                .cache
                .keep_for(self.job, FileId::of(entry.hash));
            restore(entry, *place, &reader)?;
        }
        Ok(InputFile::of_tree(compose(outputs, &reader)?, place_of(to)))
    }

    /// The bundles of a job's finished chunks that have files, by index.
    pub(super) fn finished_bundles(&self, job: JobId) -> Result<BTreeMap<u32, Bundle>, InputError> {
        let mut bundles = BTreeMap::new();
        self.for_each_record(job, |record| {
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

    /// The files of all finished chunks. Fails if two chunks differ at the same path.
    pub(super) fn merged_outputs(
        &self,
        job: &JobRecord,
        scope: OutputScope,
    ) -> Result<Vec<Placed>, InputError> {
        let bundles: Vec<Bundle> = self.finished_bundles(job.job)?.into_values().collect();
        let mut merged: BTreeMap<Vec<u8>, Placed> = BTreeMap::new();
        let conflict = |name: &[u8]| {
            format!(
                "cannot merge the results: two chunks differ at '{}'",
                bytes_text(name)
            )
        };
        for page in bundles.chunks(PAGE_CHUNKS as usize) {
            for output in outputs_of_each(page, scope, &self.reader())?.concat() {
                let content =
                    |(_, entry, _): &Placed| (entry.kind, entry.hash, entry.target.clone());
                match merged.get(&output.0) {
                    Some(known) if content(known) != content(&output) => {
                        return Err(conflict(&output.0).into());
                    }
                    Some(_) => {}
                    None => drop(merged.insert(output.0.clone(), output)),
                }
            }
        }

        for name in merged.keys() {
            let mut above = (0..name.len())
                .filter(|at| name[*at] == b'/')
                .filter_map(|at| merged.get(&name[..at]));
            if let Some((file, ..)) = above.find(|(_, entry, _)| entry.kind != EntryKind::Directory)
            {
                return Err(conflict(file).into());
            }
        }

        Ok(merged.into_values().collect())
    }

    /// Calls `visit` with the record of each chunk of a job, in any order. A record that is being
    /// archived may be visited twice.
    pub(super) fn for_each_record(
        &self,
        job: JobId,
        mut visit: impl FnMut(ChunkRecord),
    ) -> Result<(), InputError> {
        let masters = self.masters()?;
        // Records move from the masters to segments, so reading the masters first cannot miss any.
        let mut start = Some(0);
        while let Some(first) = start {
            let page = masters.ask(ListChunks {
                job,
                page: Paging::starting_at(first),
            })?;
            start = page.next.filter(|next| *next > first);
            page.items.into_iter().for_each(&mut visit);
        }

        for segment in masters.list_segments(job, 0, false)? {
            self.read_segment(&segment)?
                .records
                .into_iter()
                .for_each(&mut visit);
        }
        Ok(())
    }

    fn read_segment(&self, segment: &SegmentRecord) -> Result<Segment, InputError> {
        let address = FileAddress {
            file: segment.file,
            piece: Some((0, segment.length)),
        };
        let bytes = self
            .reader()
            .read_all(&[address])?
            .pop()
            .unwrap_or_default();
        Ok(Segment::decode(&bytes).map_err(|error| error.to_string())?)
    }

    /// Reads the record of an archived chunk from its segment on storage.
    fn archived(
        &self,
        masters: &MasterQueries,
        job: &JobRecord,
        chunk: u32,
    ) -> Result<ChunkRecord, InputError> {
        let segments = masters.segments(job.job, chunk)?;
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

    /// Returns an input with all results of an array. They are listed only when a program accesses
    /// them.
    fn array_results(
        &self,
        masters: &MasterQueries,
        job: &JobRecord,
        to: &[u8],
    ) -> Result<InputFile, InputError> {
        let mut known = 0;
        let mut waited = StdDuration::ZERO;
        while waited < self.context.timeout {
            let segments = masters.segments(job.job, 0)?;
            if segments.len() > known {
                (known, waited) = (segments.len(), StdDuration::ZERO);
            }
            let bytes = ArrayResults {
                job: job.job,
                array: job.array.clone(),
                segments,
            }
            .encode();
            if matches!(ArrayResults::decode(&bytes), Some(Ok(_))) {
                return Ok(InputFile::of_tree(bytes, place_of(to)));
            }
            thread::sleep(SEAL_PAUSE);
            waited += SEAL_PAUSE;
        }

        let why = format!(
            "the masters have not stored the records of job {} for {} s",
            job.number,
            waited.as_secs()
        );
        Err(InputError::temporary(why))
    }

    pub(crate) fn reader(&self) -> StoredReader<'_> {
        let context = &self.context;
        StoredReader {
            fetcher: &context.fetcher,
            cache: &*context.cache,
            timeout: context.timeout,
        }
    }
}

/// Splits a path in the results of an array into the number of a chunk and the path below its
/// directory.
fn split_chunk_number(path: &[u8]) -> Result<(u64, &[u8]), InputError> {
    let (chunk, below) = match path.iter().position(|byte| *byte == b'/') {
        Some(at) => (&path[..at], &path[at + 1..]),
        None => (path, &b""[..]),
    };
    let chunk = bytes_text(chunk);
    let number = chunk
        .parse()
        .map_err(|_| format!("'{chunk}' is not the number of a chunk"))?;
    Ok((number, below))
}

impl InputFile {
    /// A file of which only the address is known.
    pub(crate) fn new(address: FileAddress, path: Vec<u8>) -> Self {
        let hash = None;
        let file_length = None;
        let tree = None;
        Self {
            address,
            hash,
            file_length,
            path,
            mode: 0o644,
            modified: None,
            is_tree: false,
            tree,
            content: None,
        }
    }

    /// A tree that exists only in memory.
    pub(super) fn of_tree(bytes: Vec<u8>, path: Vec<u8>) -> Self {
        let file = FileId::of(hash_bytes(&bytes));
        Self {
            is_tree: true,
            tree: Some(bytes),
            ..Self::new(FileAddress { file, piece: None }, path)
        }
    }
}
