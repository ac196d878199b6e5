//! Validates new jobs, adds them, and records their dependencies.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use wire::event::LogEvent;
use wire::job::{Dependency, JobAdditions, JobSpec};
use wire::limit::CHUNK_IDS_MAX;
use wire::{AccountId, DependencyKind, JobId, bytes_text};

use super::super::entry::Submit;
use super::access::{may_see, owns};
use super::job::{EndedChunks, event_ranges};
use super::timed_job::TimedJob;
use super::{AcceptedJob, AppliedEntry, Caller, Changed, RequestOutcome, State};

impl State {
    /// The account that owns the jobs of one request: the caller's account, unless the jobs are
    /// reruns.
    pub fn owner_of_new(&self, by: Caller, submits: &[Submit<'_>]) -> Changed<AccountId> {
        let mut owners = BTreeSet::new();
        for submit in submits {
            owners.insert(self.owner_of_submit(by, submit)?);
        }

        if owners.len() > 1 {
            return Err(RequestOutcome::refused(
                "the jobs of a graph must have one owner: rerun them one by one",
            ));
        }
        Ok(owners.pop_first().unwrap_or(by.account()))
    }

    fn owner_of_submit(&self, by: Caller, submit: &Submit<'_>) -> Changed<AccountId> {
        let Some(earlier) = submit.spec.rerun_of else {
            return Ok(by.account());
        };

        // The earlier job may have been deleted before the request is repeated.
        let known = self.jobs.get(&earlier).or(self.jobs.get(&submit.job));
        let Some(job) = known.filter(|job| may_see(by, job)) else {
            return Err(RequestOutcome::UnknownJob { job: earlier });
        };

        let owner = job.owner;
        let number = job.number;
        if !owns(by, job) {
            return Err(RequestOutcome::not_allowed(format!(
                "only {owner} and operators may rerun job {number}"
            )));
        }
        if !self.directory.exists(owner) {
            return Err(RequestOutcome::not_allowed(format!(
                "job {number} cannot run again, because its account {owner} was removed"
            )));
        }
        Ok(owner)
    }

    pub(super) fn submit<'a>(
        &mut self,
        submit: &Submit<'a>,
        owner: AccountId,
        applied: &mut AppliedEntry<'a>,
    ) -> RequestOutcome {
        if let Some(outcome) = self.known_job(submit.job, submit.frame) {
            return outcome;
        }
        if let Err(refused) = self.check_submit(submit, owner, &BTreeMap::new()) {
            return refused;
        }

        let number = self.add_job(submit, owner);
        let owner = self.owner_of(&self.jobs[&submit.job]);
        applied.events.push(LogEvent::JobAccepted {
            number,
            owner,
            frame: Cow::Borrowed(submit.frame),
        });

        self.wait_for_others(submit.job, applied);
        self.add_redundant_runs(submit.job, applied);
        RequestOutcome::Accepted {
            job: submit.job,
            number,
            index: self.index,
        }
    }

    /// Refuses a job that names unknown files or jobs, or has a per-chunk dependency on a job with
    /// a different array. `earlier` contains the preceding jobs of the same request.
    pub(super) fn check_submit(
        &self,
        submit: &Submit<'_>,
        owner: AccountId,
        earlier: &BTreeMap<JobId, &Submit<'_>>,
    ) -> Changed<()> {
        self.check_age(submit.job, owner)?;
        if let Some(missing) = submit
            .body
            .inputs
            .iter()
            .find(|file| !self.may_read(**file, owner))
        {
            return Err(RequestOutcome::UnknownFile { file: *missing });
        }

        self.check_project(&submit.spec, owner)?;
        self.payer(&submit.spec)?;
        if submit.additions != JobAdditions::default() {
            return Err(RequestOutcome::refused(
                "only masters may create redundant runs and reserved containers",
            ));
        }
        self.check_redundancy(&submit.spec, owner)?;
        self.check_earlier_jobs(&submit.spec, owner)?;
        self.check_study(&submit.spec, owner)?;
        check_chunk_ids(&submit.spec)?;

        if let Some(name) = submit
            .spec
            .command
            .secrets
            .iter()
            .find(|name| self.secrets.find(owner, name).is_none())
        {
            return Err(RequestOutcome::refused(format!(
                "{owner} has no secret {name}. Set it: zg secret set {name}"
            )));
        }

        self.check_dependencies(submit, earlier)
    }

    /// Checks the jobs that a new job uses or waits for.
    fn check_dependencies(
        &self,
        submit: &Submit<'_>,
        earlier: &BTreeMap<JobId, &Submit<'_>>,
    ) -> Changed<()> {
        let exists = |job: &JobId| self.jobs.contains_key(job) || earlier.contains_key(job);
        let after = submit
            .spec
            .start
            .after
            .iter()
            .map(|dependency| &dependency.job);
        if let Some(missing) = submit
            .spec
            .inputs
            .uses
            .iter()
            .chain(after)
            .find(|job| !exists(job))
        {
            return Err(RequestOutcome::UnknownJob { job: *missing });
        }

        for Dependency { kind, job, chunk } in &submit.spec.start.after {
            let (array, name) = match earlier.get(job) {
                Some(parent) => (&parent.spec.array, bytes_text(&parent.spec.name)),
                None => (
                    &self.jobs[job].settings.array,
                    self.jobs[job].number.to_string(),
                ),
            };

            if let Some(chunk) = chunk.filter(|chunk| array.index(*chunk).is_none()) {
                return Err(RequestOutcome::refused(format!(
                    "--after: job {name} has no chunk {chunk}"
                )));
            }
            if *kind == DependencyKind::Each && chunk.is_some() {
                return Err(RequestOutcome::refused(format!(
                    "--after each:{name} takes no chunk: use ok"
                )));
            }
            if *kind == DependencyKind::Each && array.parts != submit.spec.array.parts {
                return Err(RequestOutcome::refused(format!(
                    "--after each:{name} needs the same array as job {name}, with the same numbers"
                )));
            }
        }
        Ok(())
    }

    /// Adds a job that was checked, and returns its number.
    pub(super) fn add_job(&mut self, submit: &Submit<'_>, owner: AccountId) -> u64 {
        for file in submit.body.inputs {
            self.files.need(*file);
        }

        self.last_job_number += 1;
        let number = self.last_job_number;
        let mut job = AcceptedJob::new(submit, number, owner, self.index, self.stamp);
        if job.settings.has_chunk_ids {
            self.last_job_number += u64::from(job.settings.chunk_count);
        }

        job.control.time_limit_ms = self.time_limit_for(submit, owner);
        if let Ok(Some(payer)) = self.payer(&submit.spec) {
            job.payer = Some(payer.account());
        }
        if let Some(protocol) = job.protocol() {
            self.paid
                .entry(protocol)
                .or_default()
                .insert(number, submit.job);
        }
        job.project = self.project_of(&submit.spec);
        job.is_over_budget = self.usage.obstacle(&job).is_some();

        self.meter.open(&job);
        self.tallies.add(&job);
        self.redundant
            .extend(job.settings.redundancy.map(|_| submit.job));
        self.jobs.insert(submit.job, job);
        self.jobs_by_number.insert(number, submit.job);
        self.jobs_live.insert(submit.job);

        // The table names the results, so it is kept as long as the results are.
        for (file, input) in submit.body.inputs.iter().zip(&submit.spec.inputs.files) {
            if input.role().is_table() {
                self.keep_for(submit.job, *file);
            }
        }
        number
    }

    /// Records the dependencies of a new job. The job may be released or aborted at once.
    pub(super) fn wait_for_others(&mut self, job: JobId, applied: &mut AppliedEntry<'_>) {
        // The job must not start before its fund and budgets cover it, or without its account's
        // time limit.
        let needs_cover = self
            .sources_of(&self.jobs[&job])
            .any(|source| self.scarce_left_us(source).is_some());
        let new = self.jobs.get_mut(&job).expect("it was added");
        new.covered = needs_cover.then_some(0);
        let is_paid = new.payer.is_some();
        if needs_cover || new.control.time_limit_ms != new.settings.limits.time_limit_ms {
            self.report_control(job, applied);
        }
        if is_paid && self.jobs[&job].settings.redundancy.is_none() {
            self.place_paid_job(job, applied);
        }

        let known = &self.jobs[&job];
        for ranges in event_ranges(known.dependencies.awaited()) {
            applied.events.push(LogEvent::ChunksBlocked { job, ranges });
        }
        self.begins
            .extend(known.control.begin_at.map(|at| TimedJob::new(at, job)));
        for parent in known.dependencies.jobs().collect::<BTreeSet<JobId>>() {
            self.dependents.entry(parent).or_default().insert(job);
            let ended = EndedChunks::of(&self.jobs[&parent]);
            if let Some(changes) = self.settle(job, parent, &ended, applied) {
                self.finish_changes(job, changes, applied);
            }
        }
    }

    /// The outcome of a `submit_job` whose uuid is in use, or belonged to a deleted job. `None` if
    /// the uuid is new.
    pub fn known_job(&self, job: JobId, frame: &[u8]) -> Option<RequestOutcome> {
        if self.is_forgotten(job) {
            let detail = format!("job {job} has ended and was forgotten; submit it as a new job");
            return Some(RequestOutcome::refused(detail));
        }
        if self.graphs.contains_key(&job) {
            return Some(RequestOutcome::ExistsDifferent {
                detail: format!("the uuid {job} belongs to a graph"),
            });
        }

        let known = self.jobs.get(&job)?;
        if known.is_repeated_by(frame) {
            return Some(RequestOutcome::Accepted {
                job,
                number: known.number,
                index: known.index,
            });
        }
        let detail = format!(
            "job {job} already exists as job {}, with other content",
            known.number
        );
        Some(RequestOutcome::ExistsDifferent { detail })
    }
}

fn check_chunk_ids(spec: &JobSpec) -> Changed<()> {
    let is_unfit = spec.array.count() > CHUNK_IDS_MAX || spec.redundancy.is_some();
    if is_unfit && job::has_chunk_ids(spec) {
        return Err(RequestOutcome::refused(format!(
            "{{zg.chunk_id}} needs a job of at most {CHUNK_IDS_MAX} chunks, without --redundancy"
        )));
    }
    Ok(())
}
