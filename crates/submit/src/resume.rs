//! `--resume`: finds the jobs to continue, and decides which of their finished rows are kept.
//!
//! A finished row is kept if its values, its own input files, its `job:` inputs and any `{#}` in
//! its command are unchanged, whatever happened to the code. All other rows run. The jobs of a
//! graph are decided in dependency order, so that each knows which chunks of its parents are kept.
//!
//! With `--checkpoint`, the unfinished rows continue from their checkpoints.

mod fingerprints;
mod parents;
mod warning;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::PathBuf;

use client::escape::printable;
use client::report::{Failure, Notes, title_of};
use client::{Connection, GraphDraft, JobDraft, LoadedTable, NotResumable, Resumption};
use job::{ChunkValues, PlaceholderValues, RowIdentities, RowIdentity, TableRow, TemplateNames};
use wire::job::JobSpec;
use wire::record::{ChunkRecord, JobRecord};
use wire::{ChunkState, ErrorCode, JobState};

use crate::url::Import;
pub use fingerprints::{Fingerprints, files_in_cells};
use parents::Parents;

/// The job that a new job resumes.
pub struct EarlierJob {
    record: JobRecord,
    draft: JobDraft,
}

/// Why a new job does not take over the results of an earlier one.
#[derive(Debug, thiserror::Error)]
enum Mismatch {
    #[error(transparent)]
    NotResumable(#[from] NotResumable),
    #[error("its columns are [{before}], but now they are [{now}]")]
    Columns { before: String, now: String },
    #[error("its command has changed. To keep its results anyway, write --resume={graph}")]
    Command { graph: u64 },
}

/// A job whose files are stored, with everything that describes its rows.
struct JobRows<'a> {
    spec: &'a JobSpec,
    table: LoadedTable,
    identities: RowIdentities,
    fingerprints: Fingerprints,
}

/// An earlier job, and the job that resumes it.
struct JobPair<'a> {
    earlier: &'a JobRecord,
    earlier_rows: JobRows<'a>,
    new_rows: JobRows<'a>,
}

/// A chunk of the earlier job or of the new one.
struct Row<'a> {
    job: &'a JobRows<'a>,
    number: u64,
    cells: TableRow,
}

/// Returns the job that each job of `graph` resumes. `word` selects a job or a graph; if it is
/// empty, the newest matching one is used.
pub fn find_earlier(
    connection: &mut Connection,
    notes: &dyn Notes,
    word: &str,
    graph: &GraphDraft,
) -> Result<Vec<Option<EarlierJob>>, Failure> {
    if let [new] = &graph.jobs[..] {
        let record = if word.is_empty() {
            newest_job(connection, new)?
        } else {
            connection.job(word)?
        };
        let number = record.number;
        let earlier = pair(connection, record, new, true)?;
        return Ok(vec![Some(earlier.map_err(|why| refused(number, why))?)]);
    }

    let record = if word.is_empty() {
        newest_graph(connection, graph)?
    } else {
        connection.job_or_graph(word)?
    };
    let mut unpaired = connection.jobs_in(&record)?;

    // Jobs with the same name, or without one, are paired in order.
    let mut found = Vec::new();
    for new in &graph.jobs {
        let Some(position) = unpaired.iter().position(|it| it.name == new.spec.name) else {
            found.push(None);
            continue;
        };
        let record = unpaired.remove(position);
        let title = title_of(&record);
        let earlier = pair(connection, record, new, !word.is_empty())?;
        if let Err(why) = &earlier {
            notes.note(&format!("zg: not resuming job {title}: {why}"));
        }
        found.push(earlier.ok());
    }
    Ok(found)
}

/// Checks that `new` can take over results of `record`. The inner error says why it cannot.
fn pair(
    connection: &mut Connection,
    record: JobRecord,
    new: &JobDraft,
    allows_other_command: bool,
) -> Result<Result<EarlierJob, Mismatch>, Failure> {
    match connection.can_resume(&record, new)? {
        Ok(()) | Err(NotResumable::OtherChunks { .. }) => {}
        Err(why @ NotResumable::Redundant) => return Ok(Err(why.into())),
        Err(why @ (NotResumable::NotEnded { .. } | NotResumable::OtherOwner)) => {
            return Err(refused(record.number, why));
        }
    }

    let draft = connection.definition(&record)?;
    let before = draft.spec.table.columns();
    let now = new.spec.table.columns();
    if BTreeSet::from_iter(&before) != BTreeSet::from_iter(&now) {
        let [before, now] = [before, now].map(|columns| columns.join(", "));
        return Ok(Err(Mismatch::Columns { before, now }));
    }
    if !allows_other_command && draft.spec.command.arguments != new.spec.command.arguments {
        let graph = record.graph.unwrap_or(record.number);
        return Ok(Err(Mismatch::Command { graph }));
    }
    Ok(Ok(EarlierJob { record, draft }))
}

fn refused(number: u64, why: impl Display) -> Failure {
    Failure::usage(format!("cannot resume job {number}: {why}"))
}

/// Decides which results the prepared jobs take over. Their files must be stored. For each job,
/// `named` has the workspace paths of the local files that `--input` names for all chunks.
pub fn decide(
    connection: &mut Connection,
    notes: &dyn Notes,
    earlier: Vec<Option<EarlierJob>>,
    jobs: &mut [JobDraft],
    tables: &[LoadedTable],
    named: &[Vec<PathBuf>],
    imports: &[Import],
) -> Result<Vec<Resumption>, Failure> {
    let mut parents = Parents::new(imports);
    let mut resumed = Vec::new();
    let mut keeps_despite_cache = false;
    for (position, earlier) in earlier.into_iter().enumerate() {
        let new = &mut jobs[position];
        let table = &tables[position];
        let Some(earlier) = earlier else {
            parents.add_new(new, table, BTreeMap::new())?;
            continue;
        };

        let EarlierJob { record, draft } = earlier;
        let earlier_table = connection.load_table(&draft)?;
        let pair = JobPair {
            earlier: &record,
            earlier_rows: JobRows::load(connection, &draft, earlier_table)?,
            new_rows: JobRows::load(connection, new, table.clone())?,
        };
        let kept = kept_chunks(connection, notes, &mut parents, &pair)?;
        let continues = can_continue(connection, notes, &mut parents, &pair)?;

        if continues || !kept.is_empty() {
            warning::warn_of_changes(connection, notes, &draft, new, &named[position], imports)?;
        }
        if continues {
            connection.continue_from(record.job, &draft.spec.outputs.continues, &mut new.spec)?;
        }
        if !kept.is_empty() {
            let moved = kept.iter().map(|(index, before)| (before.chunk, *index));
            resumed.push(Resumption {
                job: new.job,
                earlier: record,
                only: None,
                moved: Some(moved.collect()),
            });
        }
        keeps_despite_cache |= new.spec.cache.is_some() && !kept.is_empty();
        parents.add_new(new, table, kept)?;
    }

    if keeps_despite_cache {
        notes.warn(
            "warning: --cache does not check the results that --resume keeps. To rerun what a \
             change affects, leave out --resume",
        );
    }
    Ok(resumed)
}

/// Returns the earlier record of each kept chunk, by its index in the new job.
fn kept_chunks(
    connection: &mut Connection,
    notes: &dyn Notes,
    parents: &mut Parents,
    pair: &JobPair<'_>,
) -> Result<BTreeMap<u32, ChunkRecord>, Failure> {
    let JobPair {
        earlier,
        earlier_rows,
        new_rows,
    } = pair;

    let mut finished = BTreeMap::new();
    for record in connection.chunks(earlier.job)? {
        if record.state == ChunkState::Finished {
            finished.insert(earlier_rows.row(record.chunk)?.id(), record);
        }
    }

    let total = new_rows.spec.array.count();
    let mut kept = BTreeMap::new();
    let mut first_change = None;
    let mut changed_count = 0;
    let mut too_large = None;
    for index in 0..total as u32 {
        let now = new_rows.row(index)?;
        let Some(record) = finished.remove(&now.id()) else {
            continue;
        };

        let before = earlier_rows.row(record.chunk)?;
        if let Some(why) = change(connection, parents, &before, &now)? {
            changed_count += 1;
            first_change.get_or_insert_with(|| (now.title(), why));
        } else {
            kept.insert(index, record);
            let mut cells = now.cells.0.into_iter();
            too_large = too_large
                .or_else(|| cells.find(|(_, cell)| new_rows.fingerprints.is_too_large(cell)));
        }
    }

    notes.note(&format!(
        "zg: resuming job {}: {} of {total} chunks have finished, and keep their results",
        title_of(earlier),
        kept.len()
    ));
    if let Some((row, why)) = first_change {
        let others = match changed_count {
            1 => String::new(),
            count => format!(" ({count} finished chunks run again in all)"),
        };
        notes.note(&format!("zg: {row} runs again because {why}{others}"));
    }
    if let Some((column, cell)) = too_large {
        notes.warn(&format!(
            "warning: the directory {} is too large to be checked for changes. If it is an input, add --input '{{{column}}}'",
            printable(&cell)
        ));
    }
    Ok(kept)
}

/// True if the unfinished chunks may have checkpoints that the new job can continue from.
/// Workers find a checkpoint by the number of its chunk, so each such row must have kept its number.
fn can_continue(
    connection: &mut Connection,
    notes: &dyn Notes,
    parents: &mut Parents,
    pair: &JobPair<'_>,
) -> Result<bool, Failure> {
    let JobPair {
        earlier,
        earlier_rows,
        new_rows,
    } = pair;
    let outputs = &earlier_rows.spec.outputs;
    let may_have_saved = earlier.started_at.is_some() || !outputs.continues.is_empty();
    let uses_checkpoints = outputs
        .checkpoint_ms
        .and(new_rows.spec.outputs.checkpoint_ms)
        .is_some();
    if !uses_checkpoints || !may_have_saved || earlier.state == JobState::Finished {
        return Ok(false);
    }

    let mut unfinished = BTreeMap::new();
    let mut unfinished_numbers = BTreeSet::new();
    for chunk in connection.chunks(earlier.job)? {
        if chunk.state != ChunkState::Finished {
            let row = earlier_rows.row(chunk.chunk)?;
            unfinished_numbers.insert(row.number);
            unfinished.insert(row.id(), row);
        }
    }

    let mut continues = false;
    for index in 0..new_rows.spec.array.count() as u32 {
        let now = new_rows.row(index)?;
        let why = match unfinished.get(&now.id()) {
            Some(before) if before.number == now.number => {
                change(connection, parents, before, &now)?
            }
            Some(_) => Some("its place in the table has changed".to_owned()),
            None if unfinished_numbers.contains(&now.number) => {
                Some("it has the place of another row".to_owned())
            }
            None => continue,
        };
        if let Some(why) = why {
            notes.warn(&format!(
                "warning: no chunk continues from its checkpoint, because of {}: {why}",
                now.title()
            ));
            return Ok(false);
        }
        continues = true;
    }

    if continues {
        notes.note("zg: the unfinished chunks continue from their checkpoints");
    }
    Ok(continues)
}

/// Returns the reason why a finished row has to run again, or `None` if its result is kept.
fn change(
    connection: &mut Connection,
    parents: &mut Parents,
    before: &Row<'_>,
    now: &Row<'_>,
) -> Result<Option<String>, Failure> {
    for (column, cell) in &now.cells.0 {
        if before.cells.cell(column) != Some(cell) {
            return Ok(Some(format!("its value of {column} has changed")));
        }
    }

    if before.number != now.number && (uses_number(before.job.spec) || uses_number(now.job.spec)) {
        let number = before.number;
        return Ok(Some(format!("it uses {{#}}, which was {number}")));
    }

    let earlier = &before.job.fingerprints;
    if let Some(path) = earlier.first_change(&now.job.fingerprints, now.job.spec, &now.values()) {
        return Ok(Some(format!("{} has changed", printable(&path))));
    }

    parents.change(connection, before, now)
}

/// True if an argument, an environment variable or a path contains the number of the chunk.
fn uses_number(spec: &JobSpec) -> bool {
    let names = TemplateNames::of(spec);

    let mut words = Vec::from_iter(&spec.command.arguments);
    for input in &spec.project.chunk_inputs {
        words.push(&input.path);
        words.extend(&input.to);
    }

    // The text of `-I` is replaced only in the words above.
    let mut others = Vec::from_iter(job::templates(spec));
    for input in &spec.inputs.results {
        others.extend([&input.path[..], &input.to]);
    }

    let other_names = names.without_replace();
    words.iter().any(|word| names.has_number(word))
        || others.iter().any(|word| other_names.has_number(word))
}

impl<'a> JobRows<'a> {
    fn load(
        connection: &mut Connection,
        draft: &'a JobDraft,
        table: LoadedTable,
    ) -> Result<Self, Failure> {
        Ok(Self {
            spec: &draft.spec,
            identities: table.identities()?,
            table,
            fingerprints: Fingerprints::load(connection, draft)?,
        })
    }

    fn row(&self, index: u32) -> Result<Row<'_>, Failure> {
        let number = self.spec.array.number(index);
        Ok(Row {
            job: self,
            number,
            cells: self.table.row(number)?,
        })
    }
}

impl Row<'_> {
    fn identity(&self) -> Option<RowIdentity> {
        let table = &self.job.table.table;
        (!table.is_empty()).then(|| self.job.identities.of(table, self.number, &self.cells))
    }

    /// The value of `$ZG_CHUNK`, by which the rows of two jobs are paired.
    fn id(&self) -> String {
        match self.identity() {
            Some(identity) => identity.id(content::hash_bytes),
            None => self.number.to_string(),
        }
    }

    fn title(&self) -> String {
        match self.identity() {
            Some(identity) => format!("row {}", printable(identity.to_string().as_bytes())),
            None if self.job.spec.array.count() == 1 => "it".into(),
            None => format!("chunk {}", self.number),
        }
    }

    fn values(&self) -> ChunkValues<'_> {
        ChunkValues {
            row: &self.cells,
            replace: self.job.spec.command.replace.as_deref(),
            placeholders: PlaceholderValues {
                chunk: self.number,
                ..PlaceholderValues::default()
            },
        }
    }
}

/// The jobs and graphs of this account, newest first.
fn own_jobs(connection: &mut Connection) -> Result<Vec<JobRecord>, Failure> {
    let own = connection.own_account()?;
    let mut jobs = connection.jobs(true)?;
    jobs.retain(|job| job.owner == own);
    jobs.sort_by_key(|job| std::cmp::Reverse(job.number));
    Ok(jobs)
}

/// The newest job from this directory with the same command.
fn newest_job(connection: &mut Connection, new: &JobDraft) -> Result<JobRecord, Failure> {
    let mut other = None;
    for job in own_jobs(connection)? {
        if job.num_jobs.is_some() || job.job == new.job {
            continue;
        }
        let command = connection.definition(&job)?.spec.command;
        if command.submit_dir != new.spec.command.submit_dir {
            continue;
        }
        if command.arguments == new.spec.command.arguments {
            return Ok(job);
        }
        other.get_or_insert(job);
    }

    let other = other.ok_or_else(|| nothing_to_resume("job from this directory"))?;
    let number = other.number;
    let why = format!("its command was '{}'", printable(&other.command));
    Err(refused(number, why).hint(format!(
        "To keep its results anyway, write --resume={number}"
    )))
}

/// The newest graph from this directory with the same name, or whose jobs have the same names.
fn newest_graph(connection: &mut Connection, new: &GraphDraft) -> Result<JobRecord, Failure> {
    let names = BTreeSet::from_iter(new.jobs.iter().map(|job| &job.spec.name));
    let has_names = names.iter().all(|name| !name.is_empty());

    for graph in own_jobs(connection)? {
        if graph.num_jobs.is_none() || graph.job == new.graph {
            continue;
        }
        let jobs = connection.jobs_in(&graph)?;
        let has_same_jobs = has_names && names == jobs.iter().map(|job| &job.name).collect();
        let Some(first) = jobs
            .first()
            .filter(|_| graph.name == new.name || has_same_jobs)
        else {
            continue;
        };

        let directory = connection.definition(first)?.spec.command.submit_dir;
        if directory == new.jobs[0].spec.command.submit_dir {
            return Ok(graph);
        }
    }

    let name = printable(&new.name);
    Err(nothing_to_resume(&format!(
        "graph '{name}' from this directory"
    )))
}

fn nothing_to_resume(what: &str) -> Failure {
    Failure::new(ErrorCode::NotFound, format!("you have no {what} to resume"))
        .hint("Run the command without --resume, or name a job with --resume=JOB")
}
