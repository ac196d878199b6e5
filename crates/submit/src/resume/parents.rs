//! Compares what a row gets from other jobs with what it got when it ran.
//!
//! Results that are stored in the same place are equal, which is the case if a resumed parent has
//! adopted them. Other results are compared by their names and contents. A result that does not
//! exist yet is equal only to that of a chunk which waits for it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use client::escape::printable;
use client::explain::difference::unless_gone;
use client::report::Failure;
use client::study::StudyJob;
use client::{ClientError, Connection, JobDraft, LoadedTable, ResultDirectoryNames};
use content::PathPattern;
use job::ChunkValues;
use wire::job::{ResultChunks, ResultInput};
use wire::path::as_path;
use wire::record::{ChunkRecord, JobRecord};
use wire::result::OutputEntry;
use wire::{ArraySpec, ChunkSet, ChunkState, DependencyKind, EntryKind, FileId, Hash, JobId};

use super::row::Row;
use crate::url::Import;

/// The jobs whose results the earlier and the new jobs use.
pub(super) struct Parents {
    /// The jobs that import URLs for this submission.
    imports: BTreeSet<JobId>,
    /// The jobs that have been looked at. `None` if a job has been deleted.
    jobs: BTreeMap<JobId, Option<Parent>>,
    /// The comparisons so far, because all rows may have the same input.
    compared: BTreeMap<[RowInput; 2], bool>,
    /// The numbers of the outdated chunks of earlier jobs.
    outdated: BTreeSet<(JobId, u64)>,
}

struct Parent {
    array: ArraySpec,
    names: ResultDirectoryNames,
    /// True for a job of this submission.
    is_new: bool,
    has_ended: bool,
    /// The finished chunks by index. For a new job, these are the chunks that it keeps.
    finished: BTreeMap<u32, ChunkRecord>,
    /// For each chunk that has not ended, or that waits for an earlier job: the job and the index of
    /// the chunk that runs it.
    pending: BTreeMap<u32, (JobId, u32)>,
    /// The outputs of the finished chunks, once they were needed. Unreadable lists are left out.
    outputs: Option<BTreeMap<u32, Vec<OutputEntry>>>,
}

/// A `job:` input with the values of one row.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RowInput {
    to: Vec<u8>,
    pattern: String,
    is_merged: bool,
    /// True if the row also runs without the chunks that fail.
    is_lenient: bool,
    job: JobId,
    /// The numbers of the selected chunks, or `None` for all chunks.
    numbers: Option<String>,
}

/// The name of a selected chunk's directory, and the chunk's index.
type SelectedChunk = (Vec<u8>, u32);

impl Parents {
    pub(super) fn new(imports: &[Import]) -> Self {
        Self {
            imports: imports.iter().map(|import| import.draft.job).collect(),
            jobs: BTreeMap::new(),
            compared: BTreeMap::new(),
            outdated: BTreeSet::new(),
        }
    }

    /// Adds a job of this submission, with the chunks that it keeps.
    pub(super) fn add_new(
        &mut self,
        draft: &JobDraft,
        table: &LoadedTable,
        kept: BTreeMap<u32, (JobId, ChunkRecord)>,
    ) -> Result<(), Failure> {
        let mut finished = BTreeMap::new();
        let mut pending = BTreeMap::new();
        for (index, (job, record)) in kept {
            if record.state == ChunkState::Finished {
                finished.insert(index, record);
            } else {
                pending.insert(index, (job, record.chunk));
            }
        }

        let parent = Parent {
            array: draft.spec.array.clone(),
            names: ResultDirectoryNames::new(&draft.spec, table.clone())?,
            is_new: true,
            has_ended: false,
            finished,
            pending,
            outputs: None,
        };
        self.jobs.insert(draft.job, Some(parent));
        Ok(())
    }

    /// Adds a job of a study in the state in which its own rows were planned.
    pub(super) fn add_earlier(
        &mut self,
        draft: &JobDraft,
        job: &StudyJob,
        outdated: Option<&ChunkSet>,
    ) -> Result<(), Failure> {
        let numbers = outdated
            .into_iter()
            .flat_map(ChunkSet::iter)
            .map(|index| job.record.array.number(index));
        self.outdated
            .extend(numbers.map(|number| (job.record.job, number)));

        let names = ResultDirectoryNames::new(&draft.spec, job.table.loaded.clone())?;
        let parent = Parent::new(&job.record, names, job.chunks.clone());
        self.jobs.insert(job.record.job, Some(parent));
        Ok(())
    }

    /// Returns the reason why other jobs make a row run again, if they do.
    pub(super) fn change(
        &mut self,
        connection: &mut Connection,
        before: &Row<'_>,
        now: &Row<'_>,
    ) -> Result<Option<String>, Failure> {
        let inputs = [before, now].map(|row| RowInput::all_of(row, |_| true));
        let change = self.changed_input(connection, inputs)?;
        Ok(change.or_else(|| {
            self.waits_for_new_run(now)
                .then(|| "it waits for a chunk that runs".into())
        }))
    }

    /// True if other jobs have outdated a row that is left out. `now` has its cells and the new spec.
    pub(super) fn outdates(
        &mut self,
        connection: &mut Connection,
        before: &Row<'_>,
        now: &Row<'_>,
    ) -> Result<bool, Failure> {
        let followed = before
            .spec
            .inputs
            .results
            .iter()
            .filter(|input| input.is_same_chunk());
        let awaited = before
            .spec
            .start
            .after
            .iter()
            .filter(|after| after.kind == DependencyKind::Each);
        let mut jobs = followed
            .map(|input| input.job)
            .chain(awaited.map(|after| after.job));
        if jobs.any(|job| self.outdated.contains(&(job, before.number))) {
            return Ok(true);
        }

        let shared = [before, now].map(|row| RowInput::all_of(row, |input| !input.is_same_chunk()));
        Ok(self.changed_input(connection, shared)?.is_some())
    }

    fn changed_input(
        &mut self,
        connection: &mut Connection,
        [mut earlier, mut new]: [Vec<RowInput>; 2],
    ) -> Result<Option<String>, Failure> {
        // A URL that all rows share is a change that concerns all rows.
        for import in new.extract_if(.., |input| self.imports.contains(&input.job)) {
            earlier.retain(|input| input.to != import.to);
        }
        if earlier.len() != new.len() {
            return Ok(Some("a job: input was added or removed".into()));
        }

        for pair in earlier.into_iter().zip(new).map(<[RowInput; 2]>::from) {
            if !self.compared.contains_key(&pair) {
                let is_same = self.is_same(connection, &pair)?;
                self.compared.insert(pair.clone(), is_same);
            }
            if !self.compared[&pair] {
                let name = pair[1].name();
                return Ok(Some(format!("its input {name} may have changed")));
            }
        }
        Ok(None)
    }

    /// True if a row comes `after` a chunk of its graph that is not kept. The two may exchange files
    /// through a shared directory, where nothing can be compared.
    fn waits_for_new_run(&self, row: &Row<'_>) -> bool {
        let spec = row.spec;
        spec.start.after.iter().any(|after| {
            let Some(Some(parent)) = self.jobs.get(&after.job) else {
                return false;
            };
            if !parent.is_new || spec.inputs.results.iter().any(|it| it.job == after.job) {
                return false;
            }

            let own = (after.kind == DependencyKind::Each).then_some(row.number);
            // If a pending chunk fails, only a row that needs its success does not finish either.
            let none = BTreeMap::new();
            let needs_success = matches!(after.kind, DependencyKind::Ok | DependencyKind::Each);
            let pending = if needs_success {
                &parent.pending
            } else {
                &none
            };
            match after.chunk.or(own).and_then(|it| parent.array.index(it)) {
                Some(index) => {
                    !parent.finished.contains_key(&index) && !pending.contains_key(&index)
                }
                None => ((parent.finished.len() + pending.len()) as u64) < parent.array.count(),
            }
        })
    }

    /// True if the earlier and the new input have the same names and contents.
    fn is_same(
        &mut self,
        connection: &mut Connection,
        [before, now]: &[RowInput; 2],
    ) -> Result<bool, Failure> {
        if before.to != now.to || before.pattern != now.pattern || before.is_merged != now.is_merged
        {
            return Ok(false);
        }

        let earlier = self.select(connection, before)?;
        let new = self.select(connection, now)?;
        let Some((earlier, new)) = earlier.zip(new).filter(|(a, b)| a.len() == b.len()) else {
            return Ok(false);
        };

        for ((earlier_name, earlier_index), (name, index)) in earlier.into_iter().zip(new) {
            if earlier_name != name {
                return Ok(false);
            }
            let earlier_run = self
                .selected(before.job)
                .pending
                .get(&earlier_index)
                .copied();
            let run = self.selected(now.job).pending.get(&index).copied();
            if earlier_run != run || run.is_some() && (before.is_lenient || now.is_lenient) {
                return Ok(false);
            } else if run.is_some() {
                continue;
            }

            let earlier_bundle = self.selected(before.job).bundle(earlier_index);
            if earlier_bundle == self.selected(now.job).bundle(index) {
                continue;
            }

            let mut contents = Vec::new();
            for (job, index) in [(before.job, earlier_index), (now.job, index)] {
                let outputs = self.selected(job).outputs(connection, index)?;
                contents.push(outputs.map(|outputs| contents_of(outputs, &now.pattern, &name)));
            }
            if contents[0].is_none() || contents[0] != contents[1] {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the finished and pending chunks that an input selects. `None` if the job has been
    /// deleted, or if another selected chunk may still run.
    fn select(
        &mut self,
        connection: &mut Connection,
        input: &RowInput,
    ) -> Result<Option<Vec<SelectedChunk>>, Failure> {
        if let Entry::Vacant(entry) = self.jobs.entry(input.job) {
            entry.insert(unless_gone(Parent::load(connection, input.job))?);
        }
        let Some(parent) = &self.jobs[&input.job] else {
            return Ok(None);
        };

        let numbers = match input.numbers.as_deref().map(ArraySpec::parse) {
            None => parent.array.clone(),
            Some(Ok(numbers)) => numbers,
            Some(Err(_)) => return Ok(None),
        };
        let is_single = input.numbers.is_some() && numbers.count() == 1;

        let mut selected = Vec::new();
        let positions = parent.array.positions(&numbers);
        for index in positions.ranges().flat_map(|it| it.first..it.end() as u32) {
            let name = parent.names.directory(index)?.filter(|_| !is_single);
            selected.push((name.unwrap_or_default(), index));
        }

        // A path that begins with the directory of a chunk selects nothing of unrelated chunks.
        let names = input.pattern.split('/');
        let literal = PathBuf::from_iter(names.take_while(|it| !PathPattern::has_wildcard(it)));
        let is_named = |name: &[u8]| !name.is_empty() && literal.starts_with(as_path(name));
        let has_result = |(_, index): &SelectedChunk| {
            parent.finished.contains_key(index) || parent.pending.contains_key(index)
        };
        if !input.is_merged && selected.iter().any(|it| is_named(&it.0) && has_result(it)) {
            selected.retain(|(name, _)| is_named(name) || as_path(name).starts_with(&literal));
        }

        if !parent.has_ended && !selected.iter().all(has_result) {
            return Ok(None);
        }
        selected.retain(has_result);

        // The files that a pattern matches may be joined, in the order of their chunks.
        if input.pattern.is_empty() {
            selected.sort();
        }
        Ok(Some(selected))
    }

    fn selected(&mut self, job: JobId) -> &mut Parent {
        let parent = self.jobs.get_mut(&job).and_then(Option::as_mut);
        parent.expect("its chunks were selected")
    }
}

impl Parent {
    fn load(connection: &mut Connection, job: JobId) -> Result<Self, ClientError> {
        let record = connection.job_by_id(job)?;
        let names = connection.directory_names(&record)?;
        Ok(Self::new(&record, names, connection.chunks(job)?))
    }

    fn new(job: &JobRecord, names: ResultDirectoryNames, mut chunks: Vec<ChunkRecord>) -> Self {
        let open = chunks.iter().filter(|chunk| !chunk.state.is_terminal());
        let pending = open
            .map(|chunk| (chunk.chunk, (job.job, chunk.chunk)))
            .collect();
        chunks.retain(|chunk| chunk.state == ChunkState::Finished);

        Self {
            names,
            array: job.array.clone(),
            is_new: false,
            has_ended: job.state.is_terminal(),
            finished: chunks
                .into_iter()
                .map(|chunk| (chunk.chunk, chunk))
                .collect(),
            pending,
            outputs: None,
        }
    }

    /// The file and the offset at which the results of a finished chunk are stored.
    fn bundle(&self, index: u32) -> Option<(FileId, u64)> {
        let bundle = self.finished[&index].result?.bundle?;
        Some((bundle.file, bundle.offset))
    }

    /// The outputs of a finished chunk. The lists of all chunks are read at once, because that
    /// takes few round trips.
    fn outputs(
        &mut self,
        connection: &mut Connection,
        index: u32,
    ) -> Result<Option<&[OutputEntry]>, Failure> {
        if self.outputs.is_none() {
            let records = Vec::from_iter(self.finished.values().cloned());
            let lists = self.finished.keys().zip(connection.outputs_of(&records)?);
            let readable = lists.filter_map(|(index, list)| Some((*index, list.ok()?)));
            self.outputs = Some(readable.collect());
        }
        let outputs = self.outputs.as_ref().and_then(|all| all.get(&index));
        Ok(outputs.map(Vec::as_slice))
    }
}

impl RowInput {
    /// The `job:` inputs of a row, ordered by their paths.
    fn all_of(row: &Row<'_>, is_wanted: fn(&ResultInput) -> bool) -> Vec<Self> {
        let values = ChunkValues {
            replace: None,
            ..row.values()
        };
        let results = row
            .spec
            .inputs
            .results
            .iter()
            .filter(|input| is_wanted(input));

        let mut inputs = Vec::from_iter(results.map(|input| Self::new(input, &values)));
        inputs.sort_by(|a, b| (&a.to, &a.pattern).cmp(&(&b.to, &b.pattern)));
        inputs
    }

    fn new(input: &ResultInput, values: &ChunkValues<'_>) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let pattern = values.escaped(&input.path, |cell| PathPattern::escape(&text(cell)).into());
        let numbers = match &input.chunks {
            ResultChunks::All | ResultChunks::Merged | ResultChunks::Finished => None,
            ResultChunks::Same => Some(values.placeholders.chunk.to_string()),
            ResultChunks::Numbers(numbers) => Some(text(&values.argument(numbers.as_bytes()))),
        };

        Self {
            to: values.argument(&input.to),
            pattern: text(&pattern),
            is_merged: input.chunks == ResultChunks::Merged,
            is_lenient: input.chunks == ResultChunks::Finished,
            job: input.job,
            numbers,
        }
    }

    fn name(&self) -> String {
        match (&self.to[..], self.pattern.as_bytes()) {
            (b"", b"") => "from another job".into(),
            (b"", name) | (name, _) => printable(name),
        }
    }
}

/// The compared attributes of an output: its kind, whether it is executable, its hash, and the
/// target of a symlink.
type OutputContent = (EntryKind, bool, Hash, Vec<u8>);

/// Returns the outputs that a pattern may select of the chunk with this directory. A worker selects
/// the same outputs or fewer.
fn contents_of(
    outputs: &[OutputEntry],
    pattern: &str,
    directory: &[u8],
) -> BTreeMap<Vec<u8>, OutputContent> {
    let mut selected = Vec::from_iter(outputs);
    if let Some(patterns) = inner_patterns(pattern, directory) {
        selected.retain(|output| patterns.iter().any(|it| selects(it, &output.name)));
    }
    // A symlink may lead to any other output.
    if selected.iter().any(|it| it.kind == EntryKind::Symlink) {
        selected = outputs.iter().collect();
    }

    let mut contents = BTreeMap::new();
    for output in selected {
        let is_executable = output.mode & 0o111 != 0;
        let content = (
            output.kind,
            is_executable,
            output.hash,
            output.target.clone(),
        );
        contents.insert(output.name.clone(), content);
    }
    contents
}

/// Returns what is left of a pattern after none, some or all of the names in a chunk's directory.
/// `None` if it may select the whole chunk.
fn inner_patterns(pattern: &str, directory: &[u8]) -> Option<Vec<PathPattern>> {
    let whole = PathPattern::new(pattern).ok()?;
    if pattern.is_empty() || selects(&whole, directory) {
        return None;
    }

    let mut patterns = Vec::new();
    for alternative in whole.alternatives() {
        let names = Vec::from_iter(alternative.split('/'));
        let levels = as_path(directory).iter().count().min(names.len() - 1);
        for used in 0..=levels {
            patterns.push(PathPattern::new(&names[used..].join("/")).ok()?);
        }
    }
    Some(patterns)
}

/// True if a pattern matches a path or a directory above it.
fn selects(pattern: &PathPattern, path: &[u8]) -> bool {
    let paths = as_path(path).ancestors().map(|it| it.to_string_lossy());
    let mut paths = paths.filter(|path| !path.is_empty());
    paths.any(|path| pattern.as_str() == path || pattern.matches(&*path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_outputs_that_a_pattern_may_select_are_compared() {
        let output = |name: &str, kind| OutputEntry {
            name: name.into(),
            kind,
            ..OutputEntry::empty()
        };
        let outputs = [
            output("a.bam", EntryKind::File),
            output("link", EntryKind::Symlink),
            output("logs/run", EntryKind::File),
        ];
        let compared = |pattern, directory: &str| {
            let contents = contents_of(&outputs, pattern, directory.as_bytes());
            String::from_utf8(Vec::from_iter(contents.into_keys()).join(&b' ')).unwrap()
        };
        let all = "a.bam link logs/run";

        assert_eq!(compared("*.bam", ""), "a.bam");
        assert_eq!(compared("logs", "s=1"), "logs/run");
        assert_eq!(compared("*/a.bam", "lr=1/s=1"), "a.bam");
        assert_eq!(
            compared("lr=1/*/{a.bam,logs}", "lr=1/s=1"),
            "a.bam logs/run"
        );
        assert_eq!(compared("", "s=1"), all);
        assert_eq!(compared("lr=1", "lr=1/s=1"), all);
        assert_eq!(compared("link", ""), all);
    }
}
