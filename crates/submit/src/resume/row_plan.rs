//! Decides for each row of a new job whether an earlier job has its result.
//!
//! A row is unchanged if its values, its own files, its `job:` inputs and any `{#}` in its command
//! are. The changes that concern all rows are not considered here.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::unix::ffi::OsStringExt;

use client::Connection;
use client::escape::printable;
use client::report::Failure;
use client::study::StudyTable;
use job::TemplateNames;
use wire::path::as_path;
use wire::{ChunkRange, ChunkSet, ChunkState};

use super::changes::{Changes, Stage};
use super::fingerprints::input_paths;
use super::parents::Parents;
use super::report::{RunReason, StagePlan};
use super::row::{Row, uses_number};
use crate::select::{path_of_word, words};

/// A chunk of a study: the position of its job among the earlier jobs, and its index in that.
pub(super) type Source = (usize, u32);

/// What becomes of the rows of one job.
pub(super) struct RowPlan {
    /// The chunks that take over a result, which may not exist yet, by their indexes.
    pub kept: BTreeMap<u32, Source>,
    /// The positions of the earlier jobs with results that the workers check by their reads.
    pub cached: BTreeSet<usize>,
    /// For each earlier job, its rows that the new job does not have.
    pub left_out: Vec<ChunkSet>,
    /// For each earlier job, the rows among those whose inputs have changed.
    pub outdated: Vec<ChunkSet>,
    /// `Ok` if chunks continue from checkpoints. Otherwise the reason, if there are checkpoints.
    pub checkpoints: Result<(), Option<String>>,
    pub report: StagePlan,
}

pub(super) struct RowComparison<'a, 'b> {
    connection: &'a mut Connection,
    changes: &'a mut Changes<'b>,
    parents: &'a mut Parents,
    stage: Stage<'a>,
    table: StudyTable,
    /// The words of the new job's arguments that have placeholders.
    varying: Vec<Vec<u8>>,
    /// The files that have been compared, by the position of the earlier job.
    compared: HashMap<(usize, Vec<u8>), bool>,
    /// The same for the files of rows that are left out.
    outdated: HashMap<(usize, Vec<u8>), bool>,
}

impl<'a, 'b> RowComparison<'a, 'b> {
    pub(super) fn new(
        connection: &'a mut Connection,
        changes: &'a mut Changes<'b>,
        parents: &'a mut Parents,
        stage: Stage<'a>,
    ) -> Result<Self, Failure> {
        let spec = &stage.new.draft.spec;
        let names = TemplateNames::of(spec);
        let all = spec
            .command
            .arguments
            .iter()
            .flat_map(|argument| words(argument));

        Ok(Self {
            connection,
            changes,
            parents,
            stage,
            table: StudyTable::new(stage.new.table.clone(), &stage.study.old_values)?,
            varying: all.filter(|word| names.is_in(word)).collect(),
            compared: HashMap::new(),
            outdated: HashMap::new(),
        })
    }

    /// If `trusts_cache` is set, the finished rows with recorded reads are left to the workers.
    pub(super) fn plan(mut self, trusts_cache: bool) -> Result<RowPlan, Failure> {
        let Stage { new, study, .. } = self.stage;
        let table = self.table.clone();
        let sources = sources_by_key(self.stage)?;
        let mut plan = RowPlan {
            kept: BTreeMap::new(),
            cached: BTreeSet::new(),
            left_out: study
                .jobs
                .iter()
                .map(|job| job.of_study.rows.clone())
                .collect(),
            outdated: Vec::new(),
            checkpoints: Err(None),
            report: StagePlan::of(new.draft),
        };
        plan.report.earlier = Some(study.jobs[0].of_study.record.clone());

        for index in 0..new.draft.chunk_count()? {
            let now = Row::new(&new.draft.spec, &table, index)?;
            let Some(&(version, chunk)) = sources.get(&now.key()) else {
                plan.report.add_run(RunReason::New, || now.title());
                continue;
            };
            plan.left_out[version].remove(ChunkRange::one(chunk));

            let earlier = &study.jobs[version];
            let record = &earlier.of_study.chunks[chunk as usize];
            let is_finished = record.state == ChunkState::Finished;
            if !is_finished && !matches!(record.state, ChunkState::Waiting | ChunkState::Running) {
                plan.report.add_run(RunReason::Unfinished, || now.title());
                continue;
            }

            let is_cached =
                new.draft.spec.cache.is_some() && has_reads(self.stage, (version, chunk));
            if is_cached && trusts_cache {
                plan.cached.insert(version);
                plan.report.cached += 1;
                continue;
            }

            let why = if earlier.of_study.outdated.contains(chunk) {
                Some("its inputs changed while it was left out".into())
            } else {
                self.change((version, chunk), &now)?
            };
            if let Some(why) = why {
                plan.report.add_run(RunReason::Changed, || {
                    format!("{} runs again because {why}", now.title())
                });
                continue;
            }

            plan.kept.insert(index, (version, chunk));
            plan.report.finished += u64::from(is_finished);
            plan.report.awaited += u64::from(!is_finished);
            if plan.report.unchecked.is_none() {
                plan.report.unchecked = self.unchecked_directory(&now);
            }
        }

        for (version, left_out) in plan.left_out.iter().enumerate() {
            let mut outdated = ChunkSet::new();
            for chunk in left_out.iter() {
                let was_outdated = study.jobs[version].of_study.outdated.contains(chunk);
                if was_outdated || self.is_outdated((version, chunk))? {
                    outdated.insert(ChunkRange::one(chunk));
                    plan.report.outdated += u64::from(!was_outdated);
                }
            }
            plan.outdated.push(outdated);
        }

        plan.checkpoints = self.checkpoints(&table, &sources)?;
        Ok(plan)
    }

    /// Workers find a checkpoint by the number of its chunk, so each unfinished row must have kept
    /// its number.
    fn checkpoints(
        &mut self,
        table: &StudyTable,
        sources: &HashMap<String, Source>,
    ) -> Result<Result<(), Option<String>>, Failure> {
        let earlier = &self.stage.study.jobs[0];
        let spec = &self.stage.new.draft.spec;
        let outputs = &earlier.draft.spec.outputs;
        let may_have_saved =
            earlier.of_study.record.started_at.is_some() || !outputs.continues.is_empty();
        if outputs
            .checkpoint_ms
            .and(spec.outputs.checkpoint_ms)
            .is_none()
            || !may_have_saved
        {
            return Ok(Err(None));
        }

        let array = &earlier.draft.spec.array;
        let is_unfinished =
            |chunk: u32| earlier.of_study.chunks[chunk as usize].state != ChunkState::Finished;
        let mut continues = Err(None);
        for index in 0..self.stage.new.draft.chunk_count()? {
            let now = Row::new(spec, table, index)?;
            let source = sources.get(&now.key());
            let why = match source.filter(|(version, chunk)| *version == 0 && is_unfinished(*chunk))
            {
                Some(&(_, chunk)) if array.number(chunk) == now.number => {
                    self.change((0, chunk), &now)?
                }
                Some(_) => Some("its place in the table has changed".to_owned()),
                None if array.index(now.number).is_some_and(is_unfinished) => {
                    Some("it has the place of another row".to_owned())
                }
                None => continue,
            };
            if let Some(why) = why {
                return Ok(Err(Some(format!("{}: {why}", now.title()))));
            }
            continues = Ok(());
        }
        Ok(continues)
    }

    /// True if the inputs of a row that the new job leaves out have changed.
    fn is_outdated(&mut self, (version, chunk): Source) -> Result<bool, Failure> {
        let earlier = &self.stage.study.jobs[version];
        let before = Row::new(&earlier.draft.spec, &earlier.of_study.table, chunk)?;
        let now = Row {
            spec: &self.stage.new.draft.spec,
            cells: before.cells.clone(),
            ..before
        };

        for (path, _) in self.paths_of(&now) {
            let key = (version, path);
            if !self.outdated.contains_key(&key) {
                let has_changed = self.changes.has_changed_for_old_row(
                    self.connection,
                    self.stage,
                    version,
                    &key.1,
                )?;
                self.outdated.insert(key.clone(), has_changed);
            }
            if self.outdated[&key] {
                return Ok(true);
            }
        }
        self.parents.outdates(self.connection, &before, &now)
    }

    /// Returns the reason why a row has to run again, or `None` if it is unchanged.
    fn change(
        &mut self,
        (version, chunk): Source,
        now: &Row<'_>,
    ) -> Result<Option<String>, Failure> {
        let earlier = &self.stage.study.jobs[version];
        let before = Row::new(&earlier.draft.spec, &earlier.of_study.table, chunk)?;
        for (column, cell) in &now.cells.0 {
            if before.cells.cell(column) != Some(cell) {
                return Ok(Some(format!("its value of {column} has changed")));
            }
        }

        if before.number != now.number && (uses_number(before.spec) || uses_number(now.spec)) {
            let number = before.number;
            return Ok(Some(format!("it uses {{#}}, which was {number}")));
        }

        for (path, is_input) in self.paths_of(now) {
            let key = (version, path);
            let has_changed = match self.compared.get(&key) {
                Some(known) => *known,
                None => self.changes.has_changed_for_row(
                    self.connection,
                    self.stage,
                    version,
                    &key.1,
                    is_input,
                )?,
            };
            let why = has_changed.then(|| format!("{} has changed", printable(&key.1)));
            self.compared.insert(key, has_changed);
            if why.is_some() {
                return Ok(why);
            }
        }

        self.parents.change(self.connection, &before, now)
    }

    /// The words of a row that are, or were, paths. Each has true if an option names it as an input.
    fn paths_of(&self, row: &Row<'_>) -> Vec<(Vec<u8>, bool)> {
        let values = row.values();
        let of_arguments = self.varying.iter().map(|word| {
            let path = path_of_word(as_path(&values.argument(word)), self.changes.here);
            path.into_os_string().into_vec()
        });
        let cells = row.cells.0.iter().map(|(_, cell)| cell.clone());

        let mut paths = Vec::from_iter(input_paths(row.spec, &values).map(|path| (path, true)));
        for path in cells.chain(of_arguments) {
            let earlier = self.stage.study.jobs.iter().map(|job| &job.fingerprints);
            let mut all = earlier.chain([&self.stage.new.local.fingerprints]);
            if all.any(|fingerprints| fingerprints.get(&path).is_some()) {
                paths.push((path, false));
            }
        }
        paths
    }

    /// A directory of a row that neither a fingerprint nor a layer describes.
    fn unchecked_directory(&self, row: &Row<'_>) -> Option<String> {
        let here = self.changes.here;
        let mut paths = self.paths_of(row).into_iter().map(|(path, _)| path);
        let found = paths.find(|path| {
            self.stage.new.local.fingerprints.is_too_large(path)
                && !as_path(path)
                    .canonicalize()
                    .is_ok_and(|real| here.is_in_project(&real))
        });
        found.map(|path| printable(&path))
    }
}

/// The chunk that has each row of a study.
fn sources_by_key(stage: Stage<'_>) -> Result<HashMap<String, Source>, Failure> {
    let mut sources = HashMap::new();
    for (version, job) in stage.study.jobs.iter().enumerate() {
        for chunk in job.of_study.rows.iter() {
            let row = Row::new(&job.draft.spec, &job.of_study.table, chunk)?;
            sources.insert(row.key(), (version, chunk));
        }
    }
    Ok(sources)
}

/// True if the cache has recorded all reads of a chunk, under the key that its row has today.
pub(super) fn has_reads(stage: Stage<'_>, (version, chunk): Source) -> bool {
    let earlier = &stage.study.jobs[version];
    let spec = &earlier.draft.spec;
    let record = &earlier.of_study.chunks[chunk as usize];
    let result = record
        .result
        .filter(|_| record.state == ChunkState::Finished);
    spec.cache.is_some()
        && spec.project.workspace.is_some()
        && job::can_reuse(spec)
        && !earlier.of_study.table.lacked_columns
        && result.is_some_and(|result| result.cache.is_some())
}
