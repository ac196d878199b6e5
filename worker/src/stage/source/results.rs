//! Inputs that are results of other jobs. Their stored bytes are used in place, unless several are
//! joined into one file. `selection.rs` has the rules that select them.

mod known;
mod outputs;
mod put_list;
mod selection;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration as StdDuration;

use content::{PathPattern, hash_bytes};
use job::{
    ChunkValues, PlaceholderValues, ResultLayout, RowIdentities, TableRow, TemplateNames,
    WriteOrder, check_distinct_paths, piece_of,
};
use wire::job::{InputRole, ResultChunks, ResultInput, ResultTable};
use wire::path::{as_path, check_path};
use wire::record::{ChunkRecord, JobRecord};
use wire::result::Bundle;
use wire::{ArraySpec, ChunkState, EntryKind, JobId, bytes_text, limit};

use crate::core::JobDetails;
use crate::mount::fetcher::InputError;
use crate::mount::listing::{Listing, OutputScope, PAGE_CHUNKS, Placed, ended_ns, outputs_of_each};
use crate::plan::chunk::Chunk;

use crate::stage::input_file::{InputFile, stored_input};
use crate::stage::masters::MasterQueries;
use crate::stage::records::ChunkRecords;
use crate::stage::stored_files::StoredFiles;
pub(crate) use known::KnownChunks;
use known::SelectedChunks;
use outputs::OutputFiles;
use selection::{Selected, Selection};

/// Interval at which the masters are polled until they have archived the chunk records of an array.
const SEAL_PAUSE: StdDuration = StdDuration::from_millis(50);

/// Maximum number of chunks whose results are listed before the job starts. The results of a larger
/// array are listed when a program accesses them.
const LISTED_MAX: u64 = 1_000;

/// An input, with its path relative to `$ZG_INPUT_DIR`.
type ResultFile = (Vec<u8>, InputFile);

/// The source of the inputs that are results of other jobs.
pub(crate) struct JobResults {
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) masters: MasterQueries,
    pub(crate) records: ChunkRecords,
}

impl JobResults {
    /// Returns the results of other jobs that all chunks of this job get, and adds their paths to
    /// `taken`.
    pub(crate) fn of_job(
        &self,
        job: &JobDetails,
        taken: &mut Vec<Vec<u8>>,
    ) -> Result<Vec<InputFile>, InputError> {
        // See `put_inputs`.
        if WriteOrder::of(&job.spec).is_some() {
            return Ok(Vec::new());
        }

        // These inputs have no placeholders, but they may have escaped ones such as `{{lr}}`.
        let columns = job.spec.table.columns().into_iter();
        let values = ChunkValues {
            row: &TableRow(columns.map(|name| (name.into(), Vec::new())).collect()),
            replace: None,
            placeholders: PlaceholderValues::default(),
        };
        self.result_files(job, None, &values, &KnownChunks::default(), taken)
    }

    /// Returns the results of other jobs that only this run's chunk gets. `taken` has the paths of
    /// the results that all chunks get.
    pub(crate) fn of_chunk(
        &self,
        run: &Chunk,
        taken: &[Vec<u8>],
        known: &KnownChunks,
    ) -> Result<Vec<InputFile>, InputError> {
        if run.job.spec.inputs.results.is_empty() {
            return Ok(Vec::new());
        }

        let values = ChunkValues {
            replace: None,
            ..run.values()
        };
        self.result_files(
            &run.job,
            Some(run.inputs),
            &values,
            known,
            &mut taken.to_vec(),
        )
    }

    /// Fetches the records and the indexes of the single chunks that these runs of one job select.
    pub(crate) fn fetch_ahead(
        &self,
        runs: &[&Chunk],
        known: &KnownChunks,
    ) -> Result<(), InputError> {
        let inputs = runs
            .first()
            .map_or_default(|run| &run.job.spec.inputs.results[..]);
        for wanted in inputs {
            let mut numbers = Vec::new();
            for run in runs {
                let values = ChunkValues {
                    replace: None,
                    ..run.values()
                };
                numbers.extend(
                    selected_numbers(wanted, &values)?.filter(|numbers| numbers.count() == 1),
                );
            }
            if numbers.is_empty() {
                continue;
            }

            let other = known.job_of(wanted, &self.masters)?;
            let chunks = numbers
                .iter()
                .filter_map(|one| other.array.index(one.number(0)))
                .collect();
            let records = self.records.near(other.job, &chunks, &known.segments)?;
            known.add_finished(other.job, &records);

            let indexes = records
                .iter()
                .filter_map(|record| record.result?.bundle?.index());
            self.files.reader().fetch_blocks(indexes)?;
        }
        Ok(())
    }

    /// `own_inputs` is `Chunk::inputs` for the results of one chunk, and `None` for shared ones.
    fn result_files(
        &self,
        job: &JobDetails,
        own_inputs: Option<JobId>,
        values: &ChunkValues<'_>,
        known: &KnownChunks,
        taken: &mut Vec<Vec<u8>>,
    ) -> Result<Vec<InputFile>, InputError> {
        let outputs = OutputFiles {
            files: &self.files,
            readable: &self.masters.files_of(job.id),
            inputs: own_inputs.unwrap_or(job.id),
        };
        let names = TemplateNames::of(&job.spec);
        let inputs = job.spec.inputs.results.iter();

        let mut files = Vec::new();
        for wanted in
            inputs.filter(|it| job::result_input::varies(it, &names) == own_inputs.is_some())
        {
            let other = known.job_of(wanted, &self.masters)?;
            let found = self.resolve(job, &other, wanted, values, known, &outputs);
            let about = format!("the input from job {}", other.number);
            for (path, file) in found.map_err(|error| error.about(about))? {
                check_path(&path).map_err(InputError::lasting)?;
                taken.push(path);
                files.push(file);
            }
        }

        if files.len() > limit::INPUTS_MAX {
            return Err(format!(
                "the results would be {} inputs, but the limit is {}. To put them in one directory, \
                 end the input with :DIR/",
                files.len(),
                limit::INPUTS_MAX
            )
            .into());
        }
        if !files.is_empty() {
            let stored = job
                .spec
                .inputs
                .files
                .iter()
                .map(|input| input.path.as_bytes());
            let paths = stored.chain(taken.iter().map(Vec::as_slice));
            check_distinct_paths(paths.collect()).map_err(InputError::lasting)?;
        }
        Ok(files)
    }

    /// Turns one `job:` input of `job` into files. `other` is the job that it names.
    fn resolve(
        &self,
        job: &JobDetails,
        other: &JobRecord,
        wanted: &ResultInput,
        values: &ChunkValues<'_>,
        known: &KnownChunks,
        outputs: &OutputFiles<'_>,
    ) -> Result<Vec<ResultFile>, InputError> {
        let to = values.argument(&wanted.to);
        if to.is_empty() != wanted.to.is_empty() {
            return Err(format!("'{}' is empty in this row", bytes_text(&wanted.to)).into());
        }
        if !InputRole::of(&to).is_file() && InputRole::of(&wanted.to).is_file() {
            let to = bytes_text(&to);
            return Err(format!("'{to}' is below .zg, which is reserved. Use another name").into());
        }

        let needs_all = matches!(wanted.chunks, ResultChunks::All | ResultChunks::Merged);
        if needs_all && other.counts.finished < other.counts.total() {
            return Err(format!(
                "only {} of its {} chunks have finished. To use only those: --input job:{}.finished",
                other.counts.finished,
                other.counts.total(),
                other.number
            )
            .into());
        }

        let is_whole = wanted.chunks == ResultChunks::All && wanted.path.is_empty();
        if is_whole && !to.is_empty() && other.counts.total() > LISTED_MAX {
            let listing = self.listing(job, other, wanted)?;
            return Ok(vec![(to.clone(), InputFile::of_listing(listing, &to))]);
        }

        let mut files = Vec::new();
        let selection = self.select(job, other, wanted, values, known)?;
        for (to, selected) in selection.place(&to).map_err(InputError::lasting)? {
            let file = match &selected {
                Selected::Directory(entries) => outputs.tree_of(entries, &to)?,
                Selected::Files(all) => match &all[..] {
                    [(_, entry, place)] => outputs.file_of(entry, *place, &to)?,
                    all => outputs.joined_file(all, &to)?,
                },
            };
            files.push((to, file));
        }
        Ok(files)
    }

    /// Lists the results that an input selects.
    fn select(
        &self,
        job: &JobDetails,
        other: &JobRecord,
        wanted: &ResultInput,
        values: &ChunkValues<'_>,
        known: &KnownChunks,
    ) -> Result<Selection, InputError> {
        let escape = |cell: &[u8]| PathPattern::escape(&String::from_utf8_lossy(cell)).into_bytes();
        let pattern = String::from_utf8_lossy(&values.escaped(&wanted.path, escape)).into_owned();
        if pattern.is_empty() != wanted.path.is_empty() {
            return Err(format!("'{}' is empty in this row", bytes_text(&wanted.path)).into());
        }

        // Files that a chunk wrote outside its working directory have to be selected by name.
        let scope = if pattern.contains(".zg") {
            OutputScope::All
        } else {
            OutputScope::Inside
        };
        let mut selection = Selection::new(pattern, values.argument(&wanted.path));

        if wanted.chunks == ResultChunks::Merged {
            let outputs = self.merged_outputs(other, scope)?;
            let parts = selection.parts(&[Vec::new()]);
            for part in parts.map_err(InputError::lasting)?.iter().flatten() {
                selection.add(b"", 0, part, &outputs);
            }
            return Ok(selection);
        }

        let selected = self.selected_chunks(job, other, wanted, values, known)?;
        let SelectedChunks {
            records,
            directories,
        } = &*selected;

        let parts = selection.parts(directories).map_err(InputError::lasting)?;
        let mut chunks = Vec::new();
        for ((record, name), part) in records.iter().zip(directories).zip(parts) {
            chunks.extend(part.map(|part| (record, name, part)));
        }

        let bundle_of = |record: &ChunkRecord| record.result.and_then(|result| result.bundle);
        for page in chunks.chunks(PAGE_CHUNKS as usize) {
            let bundles = Vec::from_iter(page.iter().filter_map(|it| bundle_of(it.0)));
            let mut lists = outputs_of_each(&bundles, scope, &self.files.reader())?.into_iter();
            for (record, name, part) in page {
                let outputs = bundle_of(record).and_then(|_| lists.next());
                selection.add(name, ended_ns(record), part, &outputs.unwrap_or_default());
            }
        }
        Ok(selection)
    }

    fn selected_chunks(
        &self,
        job: &JobDetails,
        other: &JobRecord,
        wanted: &ResultInput,
        values: &ChunkValues<'_>,
        known: &KnownChunks,
    ) -> Result<Arc<SelectedChunks>, InputError> {
        if let Some((_, selected)) = known
            .selected
            .lock()
            .iter()
            .find(|(input, _)| input == wanted)
        {
            return Ok(selected.clone());
        }

        let numbers = selected_numbers(wanted, values)?;
        let records = self.selected_records(other, wanted, numbers.as_ref(), known)?;
        let directories = if numbers.as_ref().is_some_and(|it| it.count() == 1) {
            vec![Vec::new()]
        } else {
            let indexes = records.iter().map(|record| record.chunk);
            self.directories(job, other, wanted, indexes)?
        };
        let selected = Arc::new(SelectedChunks {
            records,
            directories,
        });

        let is_same_for_all = numbers.is_none() || wanted.chunks.numbers().is_some();
        if is_same_for_all && other.state.is_terminal() {
            known
                .selected
                .lock()
                .push((wanted.clone(), selected.clone()));
        }
        Ok(selected)
    }

    /// The records of the selected chunks, in their order. Fails unless they have finished.
    fn selected_records(
        &self,
        other: &JobRecord,
        wanted: &ResultInput,
        numbers: Option<&ArraySpec>,
        known: &KnownChunks,
    ) -> Result<Vec<ChunkRecord>, InputError> {
        let selected = other.array.positions(numbers.unwrap_or(&other.array));

        let mut records = BTreeMap::new();
        match selected.ranges().next() {
            None => {
                let number = numbers.map_or(0, |numbers| numbers.number(0));
                return Err(format!("it has no chunk {number}").into());
            }
            Some(only) if selected.len() == 1 => {
                let record = match known.finished(other.job, only.first) {
                    Some(record) => record,
                    None => self
                        .records
                        .record(other.job, only.first, &known.segments)?,
                };
                records.insert(only.first, record);
            }
            Some(_) => self.records.for_each(other.job, |record| {
                if selected.contains(record.chunk) {
                    records.insert(record.chunk, record);
                }
            })?,
        }
        if (records.len() as u64) < selected.len() {
            return Err(InputError::temporary(
                "its records are being moved to storage",
            ));
        }

        let is_finished = |record: &ChunkRecord| record.state == ChunkState::Finished;
        if wanted.chunks == ResultChunks::Finished {
            records.retain(|_, record| is_finished(record));
        }
        if let Some(record) = records.values().find(|record| !is_finished(record)) {
            let number = other.array.number(record.chunk);
            return Err(format!("its chunk {number} did not finish").into());
        }
        Ok(records.into_values().collect())
    }

    /// The directories of the chunks with these indexes, as `--get` names them. A job that is not
    /// an array has one, which is empty.
    fn directories(
        &self,
        job: &JobDetails,
        other: &JobRecord,
        wanted: &ResultInput,
        indexes: impl Iterator<Item = u32>,
    ) -> Result<Vec<Vec<u8>>, InputError> {
        let Some(names) = &wanted.names else {
            let by_number = |index| other.array.directory(index).unwrap_or_default();
            return Ok(indexes.map(by_number).map(String::into_bytes).collect());
        };

        let table = &names.table;
        job::check_array(table, &other.array).map_err(InputError::lasting)?;
        let mut factors = BTreeMap::new();
        for (position, file) in ResultTable::stored_positions(table).zip(&names.files) {
            let at = job.spec.input_at(&ResultTable::input_path(*file));
            let input = stored_input(job, at.expect("the spec was checked"));
            factors.insert(position, self.files.read_whole(job.id, &input)?);
        }
        let read = |position, piece| piece_of(&factors[&position], piece);

        let layout = ResultLayout {
            naming: names.naming,
            template: None,
            array: &other.array,
            table,
            identities: &RowIdentities::find(table, read)?,
            hash: hash_bytes,
        };
        let mut directories = Vec::new();
        for index in indexes {
            let row = TableRow::read(table, other.array.number(index), read)?;
            directories.push(layout.directory(index, &row).unwrap_or_default());
        }

        check_directories(&directories)?;
        Ok(directories)
    }

    /// The files of the chunk with this index, which must have ended.
    fn chunk_outputs(
        &self,
        job: &JobRecord,
        chunk: u32,
        known: &KnownChunks,
    ) -> Result<Vec<Placed>, InputError> {
        let record = self.records.record(job.job, chunk, &known.segments)?;
        if !record.state.is_terminal() {
            return Err(format!("chunk {} has not ended", job.array.number(chunk)).into());
        }

        let bundle = record.result.and_then(|result| result.bundle);
        let outputs = outputs_of_each(
            bundle.as_slice(),
            OutputScope::AllFiles,
            &self.files.reader(),
        )?;
        Ok(outputs.concat())
    }

    /// The files of all finished chunks. Fails if two chunks differ at the same path.
    fn merged_outputs(
        &self,
        job: &JobRecord,
        scope: OutputScope,
    ) -> Result<Vec<Placed>, InputError> {
        let bundles: Vec<Bundle> = self
            .records
            .finished_bundles(job.job)?
            .into_values()
            .collect();
        let mut merged: BTreeMap<Vec<u8>, Placed> = BTreeMap::new();
        let conflict = |name: &[u8]| {
            format!(
                "cannot merge the results: two chunks differ at '{}'",
                bytes_text(name)
            )
        };
        for page in bundles.chunks(PAGE_CHUNKS as usize) {
            for output in outputs_of_each(page, scope, &self.files.reader())?.concat() {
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

    /// Returns all results of an array. They are listed only when a program accesses them.
    fn listing(
        &self,
        job: &JobDetails,
        other: &JobRecord,
        wanted: &ResultInput,
    ) -> Result<Listing, InputError> {
        let count = other.array.count();
        let names = match wanted.names {
            Some(_) => self.directories(job, other, wanted, 0..count as u32)?,
            None => Vec::new(),
        };

        let mut known = 0;
        let mut waited = StdDuration::ZERO;
        while waited < self.files.timeout {
            let segments = self.masters.segments(other.job)?;
            let archived: u64 = segments.iter().map(|it| u64::from(it.range.count)).sum();
            if archived == count {
                let array = other.array.clone();
                let readable = Box::new(self.masters.files_of(job.id));
                return Ok(Listing::new(other.job, array, segments, names, readable));
            }

            if archived > known {
                known = archived;
                waited = StdDuration::ZERO;
            }
            thread::sleep(SEAL_PAUSE);
            waited += SEAL_PAUSE;
        }

        let why = format!(
            "the masters have not stored the records of job {} for {} s",
            other.number,
            waited.as_secs()
        );
        Err(InputError::temporary(why))
    }
}

/// The numbers of the chunks that an input selects, or `None` if it does not select by number.
fn selected_numbers(
    wanted: &ResultInput,
    values: &ChunkValues<'_>,
) -> Result<Option<ArraySpec>, InputError> {
    let text = match &wanted.chunks {
        ResultChunks::Same => values.placeholders.chunk.to_string(),
        ResultChunks::Numbers(text) => bytes_text(&values.argument(text.as_bytes())),
        ResultChunks::All | ResultChunks::Merged | ResultChunks::Finished => return Ok(None),
    };
    let numbers = ArraySpec::parse(&text);
    Ok(Some(numbers.map_err(|_| {
        format!("'{text}' is not the number of a chunk")
    })?))
}

/// Fails if the directory of one chunk is at or below that of another.
fn check_directories(directories: &[Vec<u8>]) -> Result<(), InputError> {
    for directory in directories {
        check_path(directory).map_err(InputError::lasting)?;
    }

    let mut paths = Vec::from_iter(directories.iter().map(|it| as_path(it)));
    paths.sort();
    match paths.windows(2).find(|pair| pair[1].starts_with(pair[0])) {
        Some(pair) => Err(format!(
            "the results of two chunks would both be in {}. Select chunks by number, or use .merged",
            pair[0].display()
        )
        .into()),
        None => Ok(()),
    }
}
