//! Finds the job or graph that a query names.
//!
//! This is the only place that resolves an argument such as `36`, `last` or `train` to a job, for
//! every command and every client.

use wire::query::{FindJob, ListCachedJobs, Page};
use wire::record::JobRecord;
use wire::{ErrorCode, JobId, bytes_text};

use super::super::Core;
use super::super::event::ErrorReply;
use super::super::state::access::{may_see, owns};
use super::super::state::{AcceptedJob, Caller, JobGraph, JobSettings};
use super::earlier_jobs::{self, CachedJob};

/// Minimum length of a uuid prefix that selects a job.
const PREFIX_DIGITS_MIN: usize = 4;
/// Minimum length of a uuid prefix that selects a job if the prefix looks like a number. A mistyped
/// number must not match a uuid by chance.
const NUMERIC_PREFIX_DIGITS_MIN: usize = 8;
/// Maximum number of jobs that an error lists.
const LISTED_MAX: usize = 10;

#[derive(Clone, Copy)]
pub(super) enum JobOrGraph<'a> {
    Job(&'a AcceptedJob),
    Graph(&'a JobGraph),
}

impl JobOrGraph<'_> {
    fn number(self) -> u64 {
        match self {
            Self::Job(job) => job.number,
            Self::Graph(graph) => graph.number,
        }
    }
}

impl Core {
    /// The job with this uuid, if the caller may see it. A worker sees the jobs that it needs.
    pub(in crate::core) fn job(&self, by: Caller, id: JobId) -> Result<&AcceptedJob, ErrorReply> {
        let is_needed =
            |job| matches!(by, Caller::Worker(audience) if self.state.is_job_needed(audience, job));
        let job = self
            .state
            .jobs
            .get(&id)
            .filter(|job| may_see(by, job) || is_needed(job));
        job.ok_or_else(|| ErrorReply::unknown_job(id))
    }

    /// Like `job`, but also finds graphs.
    pub(super) fn visible(&self, by: Caller, id: JobId) -> Result<JobOrGraph<'_>, ErrorReply> {
        match self
            .state
            .graphs
            .get(&id)
            .filter(|graph| self.may_see_graph(by, graph))
        {
            Some(graph) => Ok(JobOrGraph::Graph(graph)),
            None => self.job(by, id).map(JobOrGraph::Job),
        }
    }

    pub(super) fn may_see_graph(&self, by: Caller, graph: &JobGraph) -> bool {
        self.state.jobs_of(graph).any(|job| may_see(by, job))
    }

    pub(super) fn find(&self, by: Caller, find: &FindJob) -> Result<JobOrGraph<'_>, ErrorReply> {
        let word = find.word.as_str();
        let found = if let Some(name) = word.strip_prefix("name:") {
            self.named(by, name, find.is_for_change)?
        } else if word == "last" {
            self.last(by)
        } else if !word.starts_with('0') && word.bytes().all(|byte| byte.is_ascii_digit()) {
            // A number is never treated as a name, or its meaning would change when its job is
            // deleted.
            match self.identified(by, word) {
                None if word.len() >= NUMERIC_PREFIX_DIGITS_MIN => self.prefixed(by, word)?,
                found => found,
            }
        } else if let Some(found) = self.identified(by, word) {
            Some(found)
        } else if let Some(found) = self.named(by, word, find.is_for_change)? {
            Some(found)
        } else {
            self.prefixed(by, word)?
        };
        found.ok_or_else(|| {
            ErrorReply::new(
                ErrorCode::UnknownJob,
                format!("no job '{}'", bytes_text(word.as_bytes())),
            )
        })
    }

    /// Looks up a job or graph by an argument that is its number or its full uuid.
    fn identified(&self, by: Caller, word: &str) -> Option<JobOrGraph<'_>> {
        let id = match word.parse::<u64>() {
            Ok(number) => *self.state.jobs_by_number.get(&number)?,
            Err(_) => word.parse().ok()?,
        };
        self.visible(by, id).ok()
    }

    /// The jobs and graphs that the caller has submitted, newest first.
    fn submitted(&self, by: Caller) -> impl Iterator<Item = JobOrGraph<'_>> {
        self.state
            .jobs_by_number
            .values()
            .rev()
            .filter_map(move |id| match self.state.jobs.get(id) {
                Some(job) => (job.owner == by.account() && job.settings.redundant_run.is_none())
                    .then_some(JobOrGraph::Job(job)),
                None => self
                    .state
                    .graphs
                    .get(id)
                    .filter(|graph| graph.owner == by.account())
                    .map(JobOrGraph::Graph),
            })
    }

    /// Returns the caller's last submission: the whole graph if it was a graph. Transfers are
    /// skipped, because they only serve other jobs.
    fn last(&self, by: Caller) -> Option<JobOrGraph<'_>> {
        let is_transfer = |found: &JobOrGraph<'_>| matches!(found, JobOrGraph::Job(job) if job.settings.is_transfer());
        let newest = self.submitted(by).find(|found| !is_transfer(found))?;
        match newest {
            JobOrGraph::Job(job) => {
                Some(self.state.graph_of(job).map_or(newest, JobOrGraph::Graph))
            }
            JobOrGraph::Graph(_) => Some(newest),
        }
    }

    pub(super) fn cached_jobs(&self, by: Caller, list: &ListCachedJobs) -> Page<JobRecord> {
        let earlier = list.rerun_of.and_then(|job| self.state.jobs.get(&job));
        let by = match earlier.filter(|job| owns(by, job)) {
            Some(job) => self.state.directory.caller_of(job.owner),
            None => by,
        };

        let command = JobSettings::command_of(&list.arguments);
        let mut found = Vec::new();
        for submitted in self.submitted(by) {
            let JobOrGraph::Job(job) = submitted else {
                continue;
            };
            let has_name = !list.name.is_empty() && job.settings.name == list.name;
            let has_command = job.settings.command == command;
            if job.settings.cache.is_some() && (has_name || has_command) {
                found.push(CachedJob::of(job, (has_name, has_command)));
            }
        }

        let chosen = earlier_jobs::choose(&found).into_iter();
        Page {
            items: chosen
                .map(|job| self.job_record(&self.state.jobs[&job]))
                .collect(),
            next: None,
        }
    }

    /// The caller's newest job or graph with this name.
    fn named(
        &self,
        by: Caller,
        name: &str,
        is_for_change: bool,
    ) -> Result<Option<JobOrGraph<'_>>, ErrorReply> {
        let has_name = |found: &JobOrGraph<'_>| match found {
            JobOrGraph::Job(job) => !name.is_empty() && job.settings.name == name.as_bytes(),
            JobOrGraph::Graph(graph) => !name.is_empty() && graph.name == name.as_bytes(),
        };
        let mut named = self.submitted(by).filter(has_name).peekable();
        let newest = named.peek().copied();
        if !is_for_change {
            return Ok(newest);
        }

        let is_live = |found: &JobOrGraph<'_>| match found {
            JobOrGraph::Job(job) => job.is_live(),
            JobOrGraph::Graph(graph) => self.state.jobs_of(graph).any(AcceptedJob::is_live),
        };
        let live: Vec<JobOrGraph<'_>> = named.filter(is_live).collect();
        if let ([only], Some(newest)) = (&live[..], newest.filter(|newest| !is_live(newest))) {
            let newest = newest.number();
            let only = only.number();
            let detail = format!(
                "the newest job named '{name}' is {newest}, but {only} is unfinished. Use a number"
            );
            return Err(ErrorReply::new(ErrorCode::InvalidRequest, detail));
        }
        if live.len() < 2 {
            return Ok(newest);
        }

        let mut numbers: Vec<String> = live
            .iter()
            .rev()
            .take(LISTED_MAX)
            .map(|it| it.number().to_string())
            .collect();
        if live.len() > LISTED_MAX {
            numbers.push("..".into());
        }
        let detail = format!(
            "{} unfinished jobs are named '{name}': {}. Use their numbers",
            live.len(),
            numbers.join(",")
        );
        Err(ErrorReply::new(ErrorCode::InvalidRequest, detail))
    }

    /// Returns the only job or graph whose uuid begins with `word`.
    fn prefixed(&self, by: Caller, word: &str) -> Result<Option<JobOrGraph<'_>>, ErrorReply> {
        let prefix = word.to_ascii_lowercase().replace('-', "");
        let Some(first) = format!("{prefix:0<32}")
            .parse::<JobId>()
            .ok()
            .filter(|_| prefix.len() >= PREFIX_DIGITS_MIN)
        else {
            return Ok(None);
        };

        // Uuids sort like their digits, so uuids with the same prefix are adjacent.
        let has_prefix = |id: &&JobId| id.simple().starts_with(&prefix);
        let jobs = self
            .state
            .jobs
            .range(first..)
            .map(|(id, _)| id)
            .take_while(has_prefix);
        let graphs = self
            .state
            .graphs
            .range(first..)
            .map(|(id, _)| id)
            .take_while(has_prefix);

        let mut found = jobs
            .chain(graphs)
            .filter_map(|id| Some((id, self.visible(by, *id).ok()?)));
        match (found.next(), found.next()) {
            (Some((one, _)), Some((other, _))) => {
                let detail =
                    format!("'{word}' matches several jobs, for example {one} and {other}");
                Err(ErrorReply::new(ErrorCode::UnknownJob, detail))
            }
            (only, _) => Ok(only.map(|(_, found)| found)),
        }
    }
}
