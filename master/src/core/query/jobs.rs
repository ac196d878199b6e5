//! The records of jobs and graphs.

use std::collections::BTreeSet;

use wire::job::{Dependency, JobControl, PlainVariables};
use wire::limit::BLOCK_SIZE;
use wire::query::{
    DecryptVariables, DefinitionPlace, ListFileUsers, ListJobs, Page, Paging, StoredInput,
};
use wire::record::{Awaited, ChunkCounts, JobRecord};
use wire::{ErrorCode, FileClass, JobId, WallTime};

use super::super::Core;
use super::super::event::ErrorReply;
use super::super::state::access::{may_see, owns};
use super::super::state::{AcceptedJob, Caller, JobGraph, TrackedFile};
use super::super::variables::VariablesKey;
use super::page::{after_previous, by_position, numbered, page_of};
use super::select::JobOrGraph;
use super::usage::load_of;

impl Core {
    /// Lists jobs and graphs.
    pub(super) fn jobs(&self, by: Caller, list: &ListJobs) -> Page<JobRecord> {
        let is_listed = |owner| list.of_all_users || owner == by.account();
        let listed = numbered(&self.state.jobs_by_number, list.is_newest_first, list.page)
            .filter_map(|id| {
                let job = self
                    .state
                    .jobs
                    .get(id)
                    .filter(|job| is_listed(job.owner) && (list.with_ended || job.is_live()));
                let is_live = |graph: &&JobGraph| {
                    list.with_ended || self.state.jobs_of(graph).any(AcceptedJob::is_live)
                };
                let graph = || {
                    self.state
                        .graphs
                        .get(id)
                        .filter(|graph| is_listed(graph.owner))
                        .filter(is_live)
                };
                let (mut record, is_seen) = match job {
                    Some(job) => (self.job_record(job), may_see(by, job)),
                    None => graph()
                        .map(|graph| (self.graph_record(graph), self.may_see_graph(by, graph)))?,
                };

                // Other accounts see the job, but neither its name, its command nor its comment.
                if !is_seen {
                    record.name.clear();
                    record.command.clear();
                    record.tags.remove(wire::job::PRIVATE_TAG);
                }
                Some((record.number, record))
            });
        page_of(after_previous(listed, list.page), list.page)
    }

    pub(super) fn file_users(&self, by: Caller, list: &ListFileUsers) -> Page<JobRecord> {
        let files = self.state.files.with_trees(list.file);
        let uses_it = |job: &&AcceptedJob| {
            let used = if owns(by, job) {
                job.references()
            } else {
                job.shared_references()
            };
            used.iter().any(|file| files.contains(file))
        };
        let users = self
            .state
            .jobs
            .values()
            .filter(|job| may_see(by, job))
            .filter(uses_it);
        by_position(users.map(|job| self.job_record(job)), list.page)
    }

    pub(super) fn record_of(&self, found: JobOrGraph<'_>) -> JobRecord {
        match found {
            JobOrGraph::Job(job) => self.job_record(job),
            JobOrGraph::Graph(graph) => self.graph_record(graph),
        }
    }

    /// Summarizes the jobs of a graph.
    fn graph_record(&self, graph: &JobGraph) -> JobRecord {
        let (counts, needed) = self.state.graph_counts(graph, |job| self.counts(job));
        let parts: Vec<JobRecord> = self
            .state
            .jobs_of(graph)
            .map(|job| self.job_record(job))
            .collect();
        let started = parts.iter().filter_map(|job| job.started_at).min();
        let ended = parts
            .iter()
            .filter_map(|job| job.finished_at)
            .max()
            .filter(|_| counts.waiting + counts.running + counts.stopping == 0);

        let mut used = wire::usage::MeteredUse::default();
        for job in parts.iter() {
            used.add(&job.used);
        }

        let mut live = parts.iter().filter(|job| !job.state.is_terminal());
        let is_held = live.clone().next().is_some() && live.all(|job| job.control.is_held);

        let is_kept = parts.iter().any(|job| job.is_kept);
        let awaits_download = parts.iter().any(|job| job.awaits_download);

        JobRecord {
            used,
            control: JobControl {
                is_held,
                ..JobControl::default()
            },
            state: needed.job_state(),
            submitted_at: graph.submitted_at,
            started_at: started,
            finished_at: ended,
            name: graph.name.clone(),
            command: format!("{} jobs", graph.num_jobs).into_bytes(),
            stored: (ended.is_some() || self.is_storage_full)
                .then(|| self.stored_bytes(self.state.jobs_of(graph))),
            expires_at: ended
                .filter(|_| !self.stays(is_kept, awaits_download))
                .map(|at| self.expiry_of(at)),
            is_kept,
            awaits_download,
            is_resumed: parts.iter().any(|job| job.is_resumed),
            files_lost: parts.iter().map(|job| job.files_lost).sum(),
            owner: graph.owner,
            num_jobs: Some(graph.num_jobs),
            reused: parts
                .iter()
                .filter_map(|job| job.reused)
                .reduce(u64::saturating_add),
            ..JobRecord::new(graph.graph, graph.number, counts)
        }
    }

    pub(super) fn job_record(&self, job: &AcceptedJob) -> JobRecord {
        let awaits_download = job.awaits_download();
        let counts = self.counts(job);
        let runs = self.presence.runs_of(job, job.range());
        // The log records the start time with the first result. Until then, take it from
        // heartbeats.
        let started_at = job
            .started_at
            .or_else(|| runs.values().map(|run| run.started_at).min());

        let lost = &self.state.files.lost;
        let files_lost = if lost.is_empty() {
            0
        } else {
            let files = self.state.files.with_contents(job.references());
            files.iter().filter(|file| lost.contains(file)).count()
        };

        let number_of = |other| Some(self.state.jobs.get(&other)?.number);
        let awaited = |on: &Dependency| {
            Some(Awaited {
                kind: on.kind,
                job: number_of(on.job)?,
                chunk: on.chunk,
            })
        };
        let waits_for: BTreeSet<u64> = job.dependencies.jobs().filter_map(number_of).collect();

        JobRecord {
            job: job.job,
            number: job.number,
            state: counts.job_state(),
            counts,
            submitted_at: job.submitted_at,
            started_at,
            finished_at: job.finished_at,
            name: job.settings.name.clone(),
            array: job.settings.array.clone(),
            command: job.settings.command.clone(),
            files_lost: files_lost as u64,
            stored: (!job.is_live() || self.is_storage_full).then(|| self.stored_bytes([job])),
            is_storage_full: self.is_storage_full,
            expires_at: job
                .finished_at
                .filter(|_| !self.stays(job.is_kept, awaits_download))
                .map(|at| self.expiry_of(at)),
            is_kept: job.is_kept,
            is_resumed: job.settings.study.is_some() || !job.origins.is_empty(),
            awaits_download,
            owner: job.owner,
            control: job.control,
            blocked: job.count_open(&job.dependencies.blocked()),
            waits_for: waits_for.into_iter().collect(),
            unmet: job.unmet,
            cpus_milli: job.settings.limits.cpus_milli,
            after: job.settings.after.iter().filter_map(awaited).collect(),
            graph: self.state.graph_of(job).map(|graph| graph.number),
            num_jobs: None,
            payer: job.payer,
            covered: job.covered.filter(|_| self.lacks_fund(job.job)),
            redundant_runs: job
                .redundant_runs
                .iter()
                .map(|redundant_run| self.state.jobs[redundant_run].number)
                .collect(),
            requirements: job.shape().requirements,
            load: load_of(runs.values()),
            reused: job.settings.cache.as_ref().map(|_| job.reused),
            project: job.project,
            used: job.used,
            over_budget: self.lacking_budget(job).filter(|_| job.is_live()),
            is_held_by_budget: job.is_held_by_budget,
            short_budget: self.state.short_budget(job),
            kept_redundant_runs: job.kept_redundant_runs.clone(),
            tags: job.settings.tags.clone(),
            wrong_chunk: job.wrong_chunk.filter(|_| !job.is_hidden),
            ran_on_own_workers: job.ran_on_own_workers(),
            has_chunk_ids: job.settings.has_chunk_ids,
            open_file_requests: job.file_requests.open.len() as u32,
        }
    }

    /// The size of the inputs and outputs of these jobs that are still stored.
    fn stored_bytes<'a>(&self, jobs: impl IntoIterator<Item = &'a AcceptedJob>) -> u64 {
        let mut files = BTreeSet::new();
        for job in jobs {
            files.extend(self.state.stored_files(job));
        }

        let files = files.iter().filter_map(|file| self.state.files.get(*file));
        let files = files.filter(|file| file.class != FileClass::Segment);
        files.map(TrackedFile::size).fold(0, u64::saturating_add)
    }

    /// True if such a job does not expire.
    fn stays(&self, is_kept: bool, awaits_download: bool) -> bool {
        is_kept || awaits_download && self.config.retention.awaits_downloads()
    }

    /// The time at which a job that has ended at `ended_at` expires.
    fn expiry_of(&self, ended_at: WallTime) -> WallTime {
        let leaps = &self.state.leaps;
        let kept_us = self.config.retention.jobs().as_micros() as u64;
        leaps.stamp(leaps.counted(ended_at).saturating_add(kept_us))
    }

    /// Number of chunks in each state, including running ones.
    pub(super) fn counts(&self, job: &AcceptedJob) -> ChunkCounts {
        let mut counts = job.counts();
        let running = |job: &AcceptedJob| {
            if job.leases_only_runs() {
                return self.presence.runs_of(job, job.range()).len() as u64;
            }
            // Heartbeats may be slightly stale. If a reported chunk has ended, assume that the next
            // chunk is running, unless that chunk waits for another job.
            self.presence.running_count(job)
        };

        let redundant_runs = job
            .redundant_runs
            .iter()
            .map(|redundant_run| &self.state.jobs[redundant_run]);
        let reported = redundant_runs.chain([job]).map(running).max().unwrap_or(0);
        counts.running = reported.min(counts.waiting - job.blocked_count());
        counts.waiting -= counts.running;
        counts
    }
}

pub(super) fn inputs(by: Caller, job: &AcceptedJob, paging: Paging) -> Page<StoredInput> {
    by_position(
        job.described_inputs()
            .into_iter()
            .filter(|(_, input)| !input.is_layer() || owns(by, job))
            .map(|(file, input)| StoredInput { file, input }),
        paging,
    )
}

impl Core {
    pub(super) fn definition(&self, by: Caller, id: JobId) -> Result<DefinitionPlace, ErrorReply> {
        let job = self.job(by, id)?;
        let key = self.key_for_owner(by, job)?;

        let frame = job.definition().filter(|frame| frame.len() < BLOCK_SIZE);
        match (frame, job.definition_file) {
            (Some(frame), _) => Ok(DefinitionPlace::Here(key.decrypt_message(frame).into())),
            (None, Some(file)) => Ok(DefinitionPlace::Stored(file)),
            (None, None) => {
                let detail = format!(
                    "the definition of job {} is too large to be read before the job has ended",
                    job.number
                );
                Err(ErrorReply::new(ErrorCode::NotAllowed, detail))
            }
        }
    }

    pub(super) fn decrypt_variables(
        &self,
        by: Caller,
        query: &DecryptVariables,
    ) -> Result<PlainVariables, ErrorReply> {
        let key = self.key_for_owner(by, self.job(by, query.job)?)?;
        key.decrypt(&query.encrypted).ok_or_else(|| {
            let detail = "the job's variables were encrypted with another receipt key";
            ErrorReply::new(ErrorCode::NotAllowed, detail)
        })
    }

    /// The key of a job's variables, if the caller may see its whole definition.
    fn key_for_owner(&self, by: Caller, job: &AcceptedJob) -> Result<VariablesKey, ErrorReply> {
        if !owns(by, job) {
            let detail = format!(
                "only {} may see the whole definition of job {}",
                job.owner, job.number
            );
            return Err(ErrorReply::new(ErrorCode::NotAllowed, detail));
        }
        Ok(VariablesKey::new(&self.config.receipt_key, job.owner))
    }
}
