//! Looks up the files, jobs and times that a request refers to.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use wire::job::Dependency;
use wire::record::JobRecord;
use wire::{AccountId, ArraySpec, DependencyKind, FileAddress, JobId, WallTime};

use super::input::named_in;
use super::{After, JobRequest};
use crate::{ClientError, Connection, InputSource, JobDraft, Staged, directory_name, directory_of};

/// The word that selects the newest job. Only `zg` accepts it in a request: a program cannot know what it will select.
const LAST: &str = "last";

/// What the words of requests stand for.
#[derive(Debug, Default)]
pub struct Referents {
    pub now: WallTime,
    /// The account that submits. It is looked up only if it matters.
    pub sender: AccountId,
    /// Files that are stored, or will be before the job is submitted.
    pub files: BTreeMap<FileAddress, Staged>,
    /// The job that each word selects, or the jobs of its graph.
    pub jobs: BTreeMap<String, Vec<ParentJob>>,
    /// The sender's unfinished jobs with the name of the request.
    pub namesakes: Vec<JobId>,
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
    fn of(job: &JobRecord) -> Self {
        Self {
            job: job.job,
            directory: directory_of(job),
            array: job.array.clone(),
            has_ended: job.state.is_terminal(),
        }
    }
}

impl Referents {
    fn selected(&self, field: &str, word: &str) -> Result<&[ParentJob], ClientError> {
        match self.jobs.get(word) {
            _ if word == LAST => Err(ClientError::local_form(field, "the job 'last'", "use its number or its name")),
            Some(jobs) => Ok(jobs),
            None => Err(ClientError::NotFound(format!("no job '{word}'"))),
        }
    }

    /// The single job that a word selects.
    pub fn job(&self, field: &str, word: &str) -> Result<&ParentJob, ClientError> {
        match self.selected(field, word)? {
            [job] => Ok(job),
            _ => Err(ClientError::field(field, format!("'{word}' is a graph: use one of its jobs"))),
        }
    }

    /// A job that waits for a graph waits for all its jobs.
    pub fn dependencies(&self, after: &[After]) -> Result<Vec<Dependency>, ClientError> {
        let mut dependencies = Vec::new();
        for condition in after {
            let (kind, jobs) = match condition {
                After::Singleton => (DependencyKind::Any, self.namesakes.clone()),
                After::Job { kind: kind @ (DependencyKind::Ok | DependencyKind::Any), job } => {
                    (*kind, self.selected("after", job)?.iter().map(|parent| parent.job).collect())
                }
                After::Job { kind, job } => (*kind, vec![self.job("after", job)?.job]),
            };
            for job in jobs {
                let dependency = Dependency { kind, job };
                if !dependencies.contains(&dependency) {
                    dependencies.push(dependency);
                }
            }
        }
        Ok(dependencies)
    }
}

impl Connection {
    /// Builds and checks the job of a request. It is added to `referents`, so that later jobs of a graph can use it.
    pub fn draft(&mut self, request: &JobRequest, referents: &mut Referents) -> Result<JobDraft, ClientError> {
        self.look_up(request, referents)?;
        let mut draft = request.to_draft(referents)?;
        draft.job = self.new_job_id(request.idempotency_key.as_deref())?;
        if request.idempotency_key.is_some() {
            self.keep_first_times(&mut draft, request.after.contains(&After::Singleton))?;
        }
        draft.check()?;
        let directory = directory_name(&draft.spec.name).unwrap_or_else(|| b"results".to_vec());
        let parent = ParentJob { job: draft.job, directory, array: draft.spec.array.clone(), has_ended: false };
        referents.jobs.insert(draft.job.to_string(), vec![parent]);
        Ok(draft)
    }

    /// Adds what a request refers to, unless `referents` has it. Local forms are skipped.
    pub fn look_up(&mut self, request: &JobRequest, referents: &mut Referents) -> Result<(), ClientError> {
        referents.now = self.clock().wall();
        if request.protocol.is_some() && request.researcher.is_none() {
            referents.sender = self.own_account()?;
        }
        for condition in &request.after {
            match condition {
                After::Singleton => referents.namesakes = self.namesakes(request)?,
                After::Job { job, .. } => self.look_up_job(job, referents)?,
            }
        }
        let (files, jobs) = named_in(request);
        for job in jobs {
            self.look_up_job(&job, referents)?;
        }
        for address in files {
            if let Entry::Vacant(entry) = referents.files.entry(address) {
                entry.insert(self.describe(&InputSource::Stored(address))?);
            }
        }
        Ok(())
    }

    fn look_up_job(&mut self, word: &str, referents: &mut Referents) -> Result<(), ClientError> {
        if word != LAST && !referents.jobs.contains_key(word) {
            let found = self.job_or_graph(word)?;
            referents.jobs.insert(word.into(), self.jobs_in(&found)?.iter().map(ParentJob::of).collect());
        }
        Ok(())
    }

    fn namesakes(&mut self, request: &JobRequest) -> Result<Vec<JobId>, ClientError> {
        let Some(name) = request.name.as_ref().filter(|name| !name.0.is_empty()) else {
            return Err(ClientError::field("after", "a singleton dependency requires a job name"));
        };
        let same = self.jobs(false)?.into_iter().filter(|other| other.num_jobs.is_none() && other.name == name.0);
        Ok(same.map(|other| other.job).collect())
    }
}
