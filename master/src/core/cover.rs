//! Divides funds and budgets among jobs, and stops the runs that exceed them.
//!
//! A chunk starts only if each source of its job (a fund or a budget) covers the next minute of all
//! running chunks. Only the leader knows which chunks are running, so it computes how many chunks
//! each job may run, its *cover*, and writes that number to the log.
//!
//! Running chunks are covered first. The rest is *spare cover*, and is spread over the waiting
//! jobs. A job keeps its spare cover for a few seconds, because its chunks may have started since
//! the last heartbeats. After that the spare cover is redistributed, so that a job which cannot
//! start does not block others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use wire::running::RunningChunk;
use wire::usage::BudgetRecord;
use wire::{Duration, FixedPart, Instant, JobId, NodeId, PeerId, RequeueChunk, WallTime};

use super::Core;
use super::entry::JobCover;
use super::event::Turn;
use super::state::{AcceptedJob, COVERED_MS, Source};

/// Minimum time between two plans. The interval grows with the number of live jobs, because a plan
/// visits them all.
const PLAN_INTERVAL_MIN: Duration = Duration::from_millis(50);
const PLAN_INTERVAL_PER_JOB: Duration = Duration::from_micros(20);
/// Time between two rounds. A round is a plan that redistributes the spare cover.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// Time within which a newly covered chunk appears in a heartbeat, if a worker has free resources
/// for it.
const START_TIME: Duration = Duration::from_secs(2);
/// Maximum number of an account's jobs that are covered out of order in one round.
const TURNS_MAX: usize = 16;
/// Maximum number of changes in one request.
const CHANGES_MAX: usize = 8_192;

/// The state that the leader keeps between plans.
#[derive(Debug, Default)]
pub(super) struct CoverPlan {
    plan_at: Instant,
    /// `None` until this leader's first plan.
    round_at: Option<Instant>,
    /// The number of the newest job, if no job had a cover to keep or to remove.
    settled_number: Option<u64>,
    jobs: BTreeMap<JobId, PlannedJob>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PlannedJob {
    /// The time at which the job last received spare cover after having none.
    offered_at: Option<Instant>,
    /// The source that does not cover all chunks that could run.
    lacks: Option<Source>,
    /// Maximum number of runs that may continue; `None` = all.
    runs_max: Option<u64>,
}

/// The remaining balance of each source, in microseconds; `None` = the source is not scarce.
type Balances = BTreeMap<Source, Option<u64>>;

/// A job with a scarce source, during the computation of a plan. All counts are numbers of chunks.
struct Claim<'a> {
    job: &'a AcceptedJob,
    /// The cost of one chunk for each scarce source, in microseconds.
    costs: Vec<(Source, u64)>,
    running: u64,
    /// Start time of the job's oldest run.
    started_at: Option<WallTime>,
    ready: u64,
    covered: u64,
    /// True if the job is running although a budget has reached `budget_stop_percent`.
    is_stopped: bool,
    planned: PlannedJob,
}

impl Claim<'_> {
    /// Raises the cover to at most `count` chunks in total. Returns true if the cover has grown.
    fn raise_to(&mut self, count: u64, balances: &mut Balances) -> bool {
        let mut more = count.saturating_sub(self.covered);
        for (source, each) in &self.costs {
            let affordable = balances[source].unwrap_or(u64::MAX) / each;
            if affordable < more {
                more = affordable;
                self.planned.lacks = Some(*source);
            }
        }

        self.take(more, balances);
        self.covered += more;
        more > 0
    }

    fn take(&self, count: u64, balances: &mut Balances) {
        for (source, each) in &self.costs {
            if let Some(Some(left)) = balances.get_mut(source) {
                *left = left.saturating_sub(each.saturating_mul(count));
            }
        }
    }

    /// Covers the running chunks. A fund must not be overdrawn, so runs that it does not cover are
    /// stopped. Runs that a budget does not cover continue, and use up the rest of that budget.
    fn cover_running(&mut self, balances: &mut Balances) {
        let fund = self
            .costs
            .iter()
            .find(|(source, _)| matches!(source, Source::Fund(_)));
        let funded = fund.and_then(|(source, each)| Some(balances[source]? / each));
        let kept = self.running.min(funded.unwrap_or(u64::MAX));
        self.planned.runs_max = if self.is_stopped {
            Some(0)
        } else {
            (kept < self.running).then_some(kept)
        };

        self.raise_to(self.running, balances);
        self.take(kept - self.covered, balances);
    }

    fn had_spare(&self) -> bool {
        self.running < self.job.covered_count()
    }

    /// The change to record in the log, if any.
    fn change(&self) -> Option<JobCover> {
        let covered = (self.covered < self.job.counts().waiting).then_some(self.covered as u32);
        let is_stopped = self.is_stopped && !self.job.control.is_held;
        (covered != self.job.covered || is_stopped).then_some(JobCover {
            job: self.job.job,
            covered,
            is_stopped,
        })
    }
}

impl Core {
    /// Makes a plan if one is due, and returns its changes.
    pub(super) fn plan_cover(&mut self, now: Instant) -> Vec<JobCover> {
        let has_sources =
            !self.state.paid.is_empty() || self.state.usage.budgets().next().is_some();
        // A budget may have been set and removed since the last plan.
        let is_settled = self.cover.settled_number == Some(self.state.last_job_number);
        if now < self.cover.plan_at || (is_settled && !has_sources) {
            return Vec::new();
        }

        let interval = PLAN_INTERVAL_PER_JOB * self.state.jobs_live.len() as u32;
        self.cover.plan_at = now + interval.max(PLAN_INTERVAL_MIN);
        let round_at = self.cover.round_at.get_or_insert(now + ROUND_INTERVAL);
        let is_round = *round_at <= now;
        if is_round {
            *round_at = now + ROUND_INTERVAL;
        }

        let mut balances = Balances::new();
        let mut claims = Vec::new();
        let mut changes = Vec::new();
        for job in self.state.jobs_live.iter().map(|id| &self.state.jobs[id]) {
            if let Some(claim) = self.claim_of(job, &mut balances) {
                claims.push(claim);
            } else if job.covered.is_some() {
                changes.push(JobCover {
                    job: job.job,
                    covered: None,
                    is_stopped: false,
                });
            }
        }

        divide(&mut claims, &mut balances, is_round, now);
        changes.extend(claims.iter().filter_map(Claim::change));
        self.cover.jobs = claims
            .iter()
            .map(|claim| (claim.job.job, claim.planned))
            .collect();
        self.cover.settled_number =
            (!has_sources && changes.is_empty()).then_some(self.state.last_job_number);

        // Order the changes so that cover is taken from one job before another job gets it.
        changes.sort_by_cached_key(|change| {
            let before = self.state.jobs[&change.job].covered_count();
            change.covered.is_none_or(|covered| before < covered.into())
        });
        changes.truncate(CHANGES_MAX);
        changes
    }

    /// Adds the sources of a job to `balances`, and returns the job's claim. Returns `None` if none
    /// of its sources is scarce.
    fn claim_of<'a>(&self, job: &'a AcceptedJob, balances: &mut Balances) -> Option<Claim<'a>> {
        let mut costs = Vec::new();
        for source in self.state.sources_of(job) {
            let left = balances
                .entry(source)
                .or_insert_with(|| self.state.scarce_left_us(source));
            if left.is_some() {
                let billed_milli = self.state.billed_milli(job, source.unit());
                costs.push((source, billed_milli.saturating_mul(COVERED_MS)));
            }
        }
        // A job with redundant runs starts no chunks itself.
        if costs.is_empty() || !job.redundant_runs.is_empty() {
            return None;
        }

        let counts = job.counts();
        let runs = || self.presence.runs_in(job.job, job.range());
        let is_overdrawn = self
            .state
            .usage
            .budgets_of(job)
            .any(|record| record.has_reached(self.config.budget_stop_percent));
        Some(Claim {
            job,
            costs,
            running: self
                .presence
                .running_count(job)
                .min(counts.waiting + counts.stopping),
            started_at: runs().map(|run| run.started_at).min(),
            ready: job.ready_count(),
            covered: 0,
            is_stopped: is_overdrawn && runs().any(|run| run.is_current(job)),
            planned: PlannedJob {
                offered_at: self.planned(job.job).offered_at,
                ..PlannedJob::default()
            },
        })
    }

    fn planned(&self, job: JobId) -> PlannedJob {
        self.cover.jobs.get(&job).copied().unwrap_or_default()
    }

    /// True if a source does not cover all of the job's running and runnable chunks.
    pub(super) fn lacks_cover(&self, job: JobId) -> bool {
        self.planned(job).lacks.is_some()
    }

    pub(super) fn lacks_fund(&self, job: JobId) -> bool {
        matches!(self.planned(job).lacks, Some(Source::Fund(_)))
    }

    /// The budget that keeps a job from starting another chunk.
    pub(super) fn lacking_budget(&self, job: &AcceptedJob) -> Option<BudgetRecord> {
        let has_spare = self.presence.running_count(job) < job.covered_count();
        let lacking = match self.planned(job.job).lacks {
            Some(Source::Budget(holder, unit)) if !has_spare => {
                self.state.usage.budget(holder, unit)
            }
            Some(Source::Budget(..) | Source::Fund(_)) | None => None,
        };
        self.state.usage.obstacle(job).or(lacking)
    }

    /// Makes a worker return the runs that may not continue. The youngest runs are stopped.
    pub(super) fn stop_uncovered(
        &self,
        worker: NodeId,
        to: PeerId,
        running: &[RunningChunk],
        turn: &mut Turn<'_>,
    ) {
        if self.cover.jobs.is_empty() {
            return;
        }

        for id in running
            .iter()
            .map(|run| run.job)
            .collect::<BTreeSet<JobId>>()
        {
            let Some(runs_max) = self.planned(id).runs_max else {
                continue;
            };
            // Until the log has the lower cover, a stopped chunk would start again.
            let job = &self.state.jobs[&id];
            let kept = runs_max.max(job.covered_count()) as usize;

            let mut runs: Vec<_> = self
                .presence
                .reported_runs_of(job, job.range())
                .into_values()
                .collect();
            runs.sort_by_key(|run| run.started_at);
            for run in runs.iter().skip(kept).filter(|run| run.worker == worker) {
                let requeue = RequeueChunk {
                    job_uuid: id,
                    chunk: run.chunk,
                    attempt: run.attempt,
                    ..RequeueChunk::DEFAULT
                };
                turn.send(to, requeue.frame(turn.node, b""));
            }
        }
    }
}

fn divide(claims: &mut [Claim<'_>], balances: &mut Balances, is_round: bool, now: Instant) {
    claims.sort_by_key(|claim| claim.started_at);
    for claim in claims.iter_mut() {
        claim.cover_running(balances);
    }

    claims.sort_by_key(|claim| (Reverse(claim.job.control.priority), claim.job.number));
    for claim in claims.iter_mut() {
        let is_recent = claim
            .planned
            .offered_at
            .is_some_and(|at| now.since(at) < START_TIME);
        if !is_round || is_recent {
            let count = claim.job.covered_count().min(claim.job.counts().waiting);
            claim.raise_to(count, balances);
        }
    }

    if is_round {
        give_turns(claims, balances);
    }
    spread(claims, balances);

    for claim in claims {
        if claim.running < claim.covered && !claim.had_spare() {
            claim.planned.offered_at = Some(now);
        }
    }
}

/// Covers one more chunk of the jobs that have been without spare cover for the longest time.
fn give_turns(claims: &mut [Claim<'_>], balances: &mut Balances) {
    let mut waiting: Vec<_> = claims
        .iter_mut()
        .filter(|claim| !claim.had_spare())
        .collect();
    waiting.sort_by_key(|claim| claim.planned.offered_at);

    let mut turns = BTreeMap::new();
    for claim in waiting {
        let taken = turns.entry(claim.job.owner).or_insert(0);
        if *taken < TURNS_MAX && claim.raise_to(claim.ready.min(claim.running + 1), balances) {
            *taken += 1;
        }
    }
}

/// Gives each job spare cover for one chunk, then for two, four, and so on, until the balances are
/// used up.
fn spread(claims: &mut [Claim<'_>], balances: &mut Balances) {
    let mut waiting: Vec<_> = claims.iter_mut().collect();
    let mut spare = 1;
    while !waiting.is_empty() {
        waiting.retain_mut(|claim| {
            claim.raise_to(claim.ready.min(claim.running + spare), balances);
            claim.covered < claim.ready && claim.planned.lacks.is_none()
        });
        spare *= 2;
    }
}
