//! The files, jobs and times that the values in a request refer to.

use std::collections::BTreeMap;

use wire::job::{Dependency, Input, ResultTable, TableFactor};
use wire::record::JobRecord;
use wire::{
    AccountId, ArraySpec, DependencyKind, FileAddress, FileId, JobId, ResultNaming, WallTime,
};

use super::table::TableSources;
use super::value::{After, Text};
use crate::{ClientError, JobDraft, Staged, directory_of};

/// The selector for the newest job. Only `zg` accepts it in a request, because a program cannot
/// know which job it will select.
pub(super) const LAST: &str = "last";

/// The resolved files and jobs that requests refer to.
#[derive(Debug, Default)]
pub struct Referents {
    pub now: WallTime,
    /// The submitting account. It is looked up only when needed.
    pub sender: AccountId,
    /// The job of another account that the request changes. The new job keeps its owner.
    pub rerun_of: Option<JobId>,
    /// Files that are stored, or will be before the job is submitted.
    pub files: BTreeMap<FileAddress, Staged>,
    /// For each selector, the job that it matches, or the jobs of the graph that it matches.
    pub jobs: BTreeMap<String, Vec<ParentJob>>,
    /// The sender's unfinished jobs that have the same name as the request.
    pub namesakes: Vec<JobId>,
    /// The rows of the jobs that were built so far, if they have a table.
    pub rows: BTreeMap<JobId, Option<ParentRows>>,
    /// True if requests neither inherit the rows of other jobs nor have to match them, as in Slurm.
    pub ignores_rows: bool,
    /// The tables that name the result directories of jobs; `None` if numbers do.
    pub result_tables: BTreeMap<JobId, Option<ParentTable>>,
    /// The files of the stored factors that will be uploaded before the job is submitted.
    pub factors: BTreeMap<FileId, Vec<u8>>,
}

/// A job that another one waits for, or whose results it uses.
#[derive(Debug, Clone)]
pub struct ParentJob {
    pub job: JobId,
    /// The name of the directory for its results.
    pub directory: Vec<u8>,
    pub array: ArraySpec,
    pub has_ended: bool,
}

impl ParentJob {
    pub(super) fn of(job: &JobRecord) -> Self {
        Self {
            job: job.job,
            directory: directory_of(job),
            array: job.array.clone(),
            has_ended: job.state.is_terminal(),
        }
    }
}

/// The table rows of a job, in the form of options that give another job the same rows.
#[derive(Debug, Clone)]
pub struct ParentRows {
    pub(super) table: TableSources,
    /// The inputs that contain the table's stored factors.
    pub(super) inputs: Vec<Text>,
    pub(super) array: ArraySpec,
    pub(super) naming: ResultNaming,
}

/// The table that names the result directories of a job.
#[derive(Debug, Clone)]
pub struct ParentTable {
    pub(super) names: ResultTable,
    /// The inputs with its stored factors, as a job that uses the results has them.
    pub(super) factors: Vec<(FileId, Input)>,
}

impl ParentTable {
    /// Returns `None` if the directories are named by numbers.
    pub(super) fn of(draft: &JobDraft) -> Option<Self> {
        let spec = &draft.spec;
        if spec.table.is_empty() || spec.outputs.naming == ResultNaming::Numbers {
            return None;
        }

        let mut factors = Vec::new();
        for position in ResultTable::stored_positions(&spec.table) {
            let at = spec.input_at(&TableFactor::input_path(position))?;
            let input = Input {
                path: ResultTable::input_path(draft.inputs[at]),
                ..spec.inputs.files[at].clone()
            };
            factors.push((draft.inputs[at], input));
        }

        let names = ResultTable {
            naming: spec.outputs.naming,
            table: spec.table.clone(),
            files: factors.iter().map(|(file, _)| *file).collect(),
        };
        Some(Self { names, factors })
    }
}

impl Referents {
    pub(super) fn selected(&self, field: &str, word: &str) -> Result<&[ParentJob], ClientError> {
        match self.jobs.get(word) {
            _ if word == LAST => Err(ClientError::local_form(
                field,
                "the job 'last'",
                "use its number or its name",
            )),
            Some(jobs) => Ok(jobs),
            None => Err(ClientError::NotFound(format!("no job '{word}'"))),
        }
    }

    /// Returns the single job that a selector matches.
    pub fn job(&self, field: &str, word: &str) -> Result<&ParentJob, ClientError> {
        match self.selected(field, word)? {
            [job] => Ok(job),
            _ => Err(ClientError::field(
                field,
                format!("'{word}' is a graph: use one of its jobs"),
            )),
        }
    }

    /// Resolves `after` to dependencies. A job that waits for a graph waits for all of the graph's
    /// jobs.
    pub fn dependencies(&self, after: &[After]) -> Result<Vec<Dependency>, ClientError> {
        let mut dependencies = Vec::new();
        for condition in after {
            let (kind, jobs, chunk) = match condition {
                After::Singleton => (DependencyKind::Any, self.namesakes.clone(), None),
                After::Job {
                    kind: kind @ (DependencyKind::Ok | DependencyKind::Any),
                    job,
                    chunk: None,
                } => (
                    *kind,
                    self.selected("after", job)?
                        .iter()
                        .map(|parent| parent.job)
                        .collect(),
                    None,
                ),
                After::Job { kind, job, chunk } => {
                    (*kind, vec![self.job("after", job)?.job], *chunk)
                }
            };
            for job in jobs {
                let dependency = Dependency { kind, job, chunk };
                if !dependencies.contains(&dependency) {
                    dependencies.push(dependency);
                }
            }
        }
        Ok(dependencies)
    }
}
