//! `--resume`: decides which rows of a submission take over results from the study that it
//! continues.
//!
//! A change that belongs to a row makes that row run again (`row_plan.rs`). Any other change concerns
//! all rows (`changes.rs`), and the user decides about it. The jobs of a graph are planned in
//! dependency order, so that each knows which chunks of its parents are kept.
//!
//! This step uploads nothing, so a refusal and `--dry-run` leave no trace in the cluster.

mod changes;
mod earlier;
mod fingerprints;
mod own_files;
mod parents;
mod report;
mod row;
mod row_plan;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use client::explain::difference::LocalTrees;
use client::report::{Failure, Notes, listed};
use client::study::OldValues;
use client::{Connection, GraphDraft, JobDraft, LoadedTable, Resumption};
use content::workspace::Workspace;
use wire::ChunkState;
use wire::job::{AwaitedRange, EARLIER_JOBS_MAX, JobStudy};
use wire::record::KeptResults;

use crate::surroundings::Here;
use crate::url::Import;
pub(crate) use changes::both_paths;
use changes::{Changes, Stage};
use earlier::{EarlierStudy, Mismatch};
pub(crate) use fingerprints::{Fingerprints, can_belong_to_row, files_in_cells};
pub use own_files::record_output;
use parents::Parents;
pub use report::StagePlan;
use row_plan::{RowComparison, RowPlan};

/// The values of `--resume` and of the options that belong to it.
#[derive(Clone, Debug, Default)]
pub struct Resume {
    /// Selects the job or graph. Without it, the newest matching one is resumed.
    pub job: Option<String>,
    pub keeps_results: bool,
    pub old_values: OldValues,
}

/// What this computer knows about the files of a new job.
#[derive(Default)]
pub(crate) struct LocalFiles {
    pub fingerprints: Fingerprints,
    /// The absolute paths that the command or `--input` names for all rows.
    pub named: BTreeSet<PathBuf>,
}

/// The jobs of a submission before their files are uploaded.
#[derive(Clone, Copy)]
pub(crate) struct NewJobs<'a> {
    pub tables: &'a [LoadedTable],
    pub files: &'a [LocalFiles],
    pub trees: &'a LocalTrees<'a>,
    pub imports: &'a [Import],
    /// The files that the tables and the jobs were read from.
    pub sources: &'a [PathBuf],
    pub is_dry_run: bool,
}

struct NewJob<'a> {
    draft: &'a JobDraft,
    table: &'a LoadedTable,
    local: &'a LocalFiles,
    workspace: Workspace,
}

/// What a job takes over from its study.
struct Decision {
    rows: RowPlan,
    /// True if rows stay in the study despite a change that concerns all rows.
    mixes_versions: bool,
}

struct Planner<'a> {
    connection: &'a mut Connection,
    changes: Changes<'a>,
    jobs: &'a [NewJob<'a>],
    studies: &'a [Result<EarlierStudy, Mismatch>],
    imports: &'a [Import],
    keeps_results: bool,
}

/// Makes the jobs of a graph continue their studies. Returns what happens to each job.
pub(crate) fn apply(
    connection: &mut Connection,
    notes: &dyn Notes,
    resume: &Resume,
    graph: &mut GraphDraft,
    new: NewJobs<'_>,
) -> Result<Vec<StagePlan>, Failure> {
    check_old_values(resume, graph)?;
    let studies = earlier::find(connection, notes, resume, graph)?;
    let decisions = decide(connection, notes, resume, graph, new, &studies)?;

    let mut reports = Vec::new();
    for ((draft, study), decision) in graph.jobs.iter_mut().zip(&studies).zip(decisions) {
        let (study, decision) = match (study, decision) {
            (Ok(study), Some(decision)) => (study, decision),
            (Ok(_), None) => {
                reports.push(StagePlan::of_all(draft, "you chose to run them again"));
                continue;
            }
            (Err(why), _) => {
                reports.push(StagePlan::of_all(draft, why));
                continue;
            }
        };

        if !new.is_dry_run {
            decision.rows.report.note(notes);
            continue_checkpoints(connection, notes, draft, study, &decision.rows)?;
        }
        graph.resumed.extend(join_study(draft, study, &decision));
        reports.push(decision.rows.report);
    }
    Ok(reports)
}

fn check_old_values(resume: &Resume, graph: &GraphDraft) -> Result<(), Failure> {
    for column in resume.old_values.keys() {
        let has_it = |job: &JobDraft| job.spec.table.columns().contains(&column.as_str());
        if !graph.jobs.iter().any(has_it) {
            return Err(Failure::usage(format!(
                "--old-value: there is no column {column}"
            )));
        }
    }
    Ok(())
}

/// Plans all jobs, and asks the user about the changes that concern all rows.
fn decide(
    connection: &mut Connection,
    notes: &dyn Notes,
    resume: &Resume,
    graph: &GraphDraft,
    new: NewJobs<'_>,
    studies: &[Result<EarlierStudy, Mismatch>],
) -> Result<Vec<Option<Decision>>, Failure> {
    let mut jobs = Vec::new();
    for ((draft, table), local) in graph.jobs.iter().zip(new.tables).zip(new.files) {
        let mut workspace = Workspace::default();
        for (file, input) in draft.inputs.iter().zip(&draft.spec.inputs.files) {
            match new.trees.get(file) {
                _ if !input.is_layer() => {}
                Some(tree) => workspace.push((*tree).clone()),
                None => workspace.push(connection.layer(*file)?),
            }
        }
        jobs.push(NewJob {
            draft,
            table,
            local,
            workspace,
        });
    }

    let here = Here::find()?;
    let stages = (0..jobs.len()).filter_map(|position| stage_at(&jobs, studies, position));
    let mut planner = Planner {
        connection,
        changes: Changes::new(&here, stages.collect(), new.trees, new.imports, new.sources),
        jobs: &jobs,
        studies,
        imports: new.imports,
        keeps_results: resume.keeps_results,
    };

    let decisions = planner.plan(&BTreeSet::new())?;
    let mut changed = BTreeSet::new();
    let mut names = Vec::new();
    let mut seen = BTreeSet::new();
    for (position, decision) in decisions.iter().enumerate() {
        for name in decision
            .iter()
            .flat_map(|decision| &decision.rows.report.changes)
        {
            changed.insert(position);
            names.extend(seen.insert(name).then(|| name.clone()));
        }
    }

    let Some(Ok(study)) = changed.first().map(|position| &studies[*position]) else {
        return Ok(decisions);
    };
    let record = &study.jobs[0].of_study.record;
    let earlier = match record.graph.filter(|_| jobs.len() > 1) {
        Some(number) => format!("graph {number}"),
        None => format!("job {}", record.number),
    };
    if new.is_dry_run || keeps_results(notes, &earlier, names)? {
        return Ok(decisions);
    }
    planner.plan(&changed)
}

/// Asks whether results are kept despite these changes. Fails if nobody answers.
fn keeps_results(notes: &dyn Notes, earlier: &str, changes: Vec<String>) -> Result<bool, Failure> {
    let changes = format!("changed since {earlier}: {}", listed(changes));
    let question =
        format!("zg: {changes}\nKeep its results, or run all rows again? [k: keep, a: all]");
    while let Some(reply) = notes.ask(&question) {
        match reply.trim().to_lowercase().as_str() {
            "k" | "keep" => return Ok(true),
            "a" | "all" => return Ok(false),
            _ => {}
        }
    }

    Err(Failure::usage(format!("cannot resume, because this has {changes}"))
        .hint("To keep the earlier results anyway, add --keep-results. To run all rows again, leave out --resume"))
}

fn stage_at<'a>(
    jobs: &'a [NewJob<'a>],
    studies: &'a [Result<EarlierStudy, Mismatch>],
    position: usize,
) -> Option<Stage<'a>> {
    Some(Stage {
        position,
        new: &jobs[position],
        study: studies[position].as_ref().ok()?,
    })
}

impl Planner<'_> {
    /// Plans the jobs. Those at the positions in `restarted` take over nothing.
    fn plan(&mut self, restarted: &BTreeSet<usize>) -> Result<Vec<Option<Decision>>, Failure> {
        let mut parents = Parents::new(self.imports);
        let mut decisions = Vec::new();
        for (position, new) in self.jobs.iter().enumerate() {
            let stage = stage_at(self.jobs, self.studies, position);
            let Some(stage) = stage.filter(|_| !restarted.contains(&position)) else {
                parents.add_new(new.draft, new.table, BTreeMap::new())?;
                decisions.push(None);
                continue;
            };

            let decision = self.plan_stage(&mut parents, stage)?;
            let mut kept = BTreeMap::new();
            for (index, (version, chunk)) in &decision.rows.kept {
                let earlier = &stage.study.jobs[*version].of_study;
                kept.insert(
                    *index,
                    (earlier.record.job, earlier.chunks[*chunk as usize].clone()),
                );
            }
            for (version, earlier) in stage.study.jobs.iter().enumerate() {
                parents.add_earlier(
                    &earlier.draft,
                    &earlier.of_study,
                    decision.rows.outdated.get(version),
                )?;
            }
            parents.add_new(new.draft, new.table, kept)?;
            decisions.push(Some(decision));
        }
        Ok(decisions)
    }

    fn plan_stage(&mut self, parents: &mut Parents, stage: Stage<'_>) -> Result<Decision, Failure> {
        let comparison = RowComparison::new(self.connection, &mut self.changes, parents, stage)?;
        let mut rows = comparison.plan(!self.keeps_results)?;

        let mut left_out = Vec::new();
        for (version, chunks) in rows.left_out.iter().enumerate() {
            let records = &stage.study.jobs[version].of_study.chunks;
            let has_result = |chunk: &u32| {
                let state = records[*chunk as usize].state;
                !rows.outdated[version].contains(*chunk)
                    && (state == ChunkState::Finished || !state.is_terminal())
            };
            left_out.extend(
                chunks
                    .iter()
                    .filter(has_result)
                    .map(|chunk| (version, chunk)),
            );
        }
        let keeps_rows = !rows.kept.is_empty() || rows.checkpoints.is_ok();
        if !keeps_rows && left_out.is_empty() {
            // Without results, the study has no version that its other rows could belong to.
            rows.left_out.clear();
            return Ok(Decision {
                rows,
                mixes_versions: false,
            });
        }

        let changes = self.changes.of_all_rows(self.connection, stage)?;
        let is_left_to_cache = stage.new.draft.spec.cache.is_some()
            && !self.keeps_results
            && !keeps_rows
            && left_out
                .iter()
                .all(|source| row_plan::has_reads(stage, *source));
        let mixes_versions = !changes.is_empty() && !is_left_to_cache;
        if is_left_to_cache && !changes.is_empty() {
            // Only a worker can check the reads of a row, which it does if the row returns.
            rows.report.outdated += left_out.len() as u64;
            rows.outdated.clone_from(&rows.left_out);
            rows.left_out.clear();
        } else if !self.keeps_results {
            rows.report.changes = changes;
        }
        Ok(Decision {
            rows,
            mixes_versions,
        })
    }
}

fn continue_checkpoints(
    connection: &mut Connection,
    notes: &dyn Notes,
    draft: &mut JobDraft,
    study: &EarlierStudy,
    rows: &RowPlan,
) -> Result<(), Failure> {
    let earlier = &study.jobs[0];
    match &rows.checkpoints {
        Ok(()) => {
            notes.note("zg: the unfinished chunks continue from their checkpoints");
            let older = &earlier.draft.spec.outputs.continues;
            connection.continue_from(earlier.of_study.record.job, older, &mut draft.spec)?;
        }
        Err(Some(why)) => notes.warn(&format!(
            "warning: no chunk continues from its checkpoint, because of {why}"
        )),
        Err(None) => {}
    }
    Ok(())
}

/// Makes a job the newest of its study. Returns the results that it has to adopt.
fn join_study(draft: &mut JobDraft, study: &EarlierStudy, decision: &Decision) -> Vec<Resumption> {
    let rows = &decision.rows;
    let mut moved = vec![BTreeMap::new(); study.jobs.len()];
    let mut origins = BTreeSet::new();
    for (index, (version, chunk)) in &rows.kept {
        moved[*version].insert(*chunk, *index);
        origins.extend(KeptResults::origin_of(
            &study.jobs[*version].of_study.kept.origins,
            *chunk,
        ));
    }

    let mut own = JobStudy::default();
    let mut resumptions = Vec::new();
    for (version, (job, moved)) in study.jobs.iter().zip(moved).enumerate() {
        let record = &job.of_study.record;
        if let Some(cache) = draft.spec.cache.as_mut().filter(|cache| !cache.is_chosen)
            && rows.cached.contains(&version)
            && !cache.earlier.contains(&record.job)
            && cache.earlier.len() < EARLIER_JOBS_MAX
        {
            cache.earlier.push(record.job);
        }

        let has_rows = rows
            .left_out
            .get(version)
            .is_some_and(|rows| !rows.is_empty());
        if has_rows
            || !moved.is_empty()
            || origins.contains(&record.number)
            || !record.state.is_terminal()
        {
            own.earlier.push(record.job);
        }

        if let Some(outdated) = rows.outdated.get(version).filter(|rows| !rows.is_empty()) {
            own.outdated.insert(record.job, outdated.clone());
        }

        let is_open =
            |(chunk, _): &(&u32, &u32)| !job.of_study.chunks[**chunk as usize].state.is_terminal();
        let awaited = awaited_ranges(moved.iter().filter(is_open));
        if !awaited.is_empty() {
            own.awaited.insert(record.job, awaited);
        }
        if !moved.is_empty() {
            resumptions.push(Resumption {
                job: draft.job,
                earlier: record.clone(),
                only: None,
                moved: Some(moved),
            });
        }
    }

    if !rows.left_out.is_empty() {
        own.old_values = study.old_values.clone();
        own.is_mixed = decision.mixes_versions || study.jobs[0].of_study.kept.study.is_mixed;
        draft.spec.study = Some(own);
    }
    resumptions
}

/// Joins pairs of an earlier index and a new one, which are sorted by the former.
fn awaited_ranges<'a>(pairs: impl Iterator<Item = (&'a u32, &'a u32)>) -> Vec<AwaitedRange> {
    let mut ranges: Vec<AwaitedRange> = Vec::new();
    for (&earlier, &first) in pairs {
        match ranges.last_mut() {
            Some(last)
                if last.earlier + last.count == earlier && last.first + last.count == first =>
            {
                last.count += 1;
            }
            _ => ranges.push(AwaitedRange {
                earlier,
                first,
                count: 1,
            }),
        }
    }
    ranges
}
