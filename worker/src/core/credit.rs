//! Computes the worker's credit (see `wire::credit`), and decides when to send it to the load
//! balancers.

use std::collections::BTreeMap;

use wire::credit::{
    CREDIT_CHUNKS_MAX, Credit, CreditReport, JobCredit, OPEN_ENDED_AGE_MIN, PREFETCH_TIME,
    PreemptibleRun, fails_account,
};
use wire::{Duration, Instant, JobId, Record};

use super::event::Action;
use super::settings::UNCONFIRMED_MAX;
use super::streaks::PROVEN_AGE;
use super::{Timer, Worker};

/// The queue of prefetched chunks is reported immediately when it has shrunk by its window divided
/// by this number.
const QUEUE_STEP_DIVISOR: u64 = 4;
/// Smoothing divisors of the moving average. The average rises fast and falls slowly, because an
/// estimate that is too high only idles a slot for one round trip, while one that is too low queues
/// hundreds of long chunks here.
const SLOWER_WEIGHT: u64 = 2;
const FASTER_WEIGHT: u64 = 32;
/// A run is expected to end until it has taken this many times its job's average.
const OPEN_ENDED_FACTOR: u64 = 2;

/// The measured duration of a job's successful chunks.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The moving average of the chunk duration; `None` until a chunk has succeeded.
    chunk_time_us: Option<u64>,
}

impl Pace {
    /// Records the time from a chunk's start until its slot was free again.
    pub(super) fn on_success(&mut self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        let mean = self.chunk_time_us.map_or(took, |mean| match took > mean {
            true => mean + (took - mean) / SLOWER_WEIGHT,
            false => mean - (mean - took).div_ceil(FASTER_WEIGHT),
        });
        self.chunk_time_us = Some(mean.max(1));
    }

    /// The number of chunks that one slot runs in this time.
    pub(super) fn chunks_in(&self, time: Duration) -> u64 {
        self.chunk_time_us
            .map_or(0, |each| time.as_micros() as u64 / each)
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.chunk_time_us.is_some()
    }

    /// The age from which a run without a known end is listed in `JobCredit::open_ended`.
    fn open_ended_age(&self) -> Duration {
        let usual_us = self.chunk_time_us.unwrap_or(0);
        Duration::from_micros(usual_us.saturating_mul(OPEN_ENDED_FACTOR)).max(OPEN_ENDED_AGE_MIN)
    }
}

/// The credit that was last put into a message.
#[derive(Debug, Default)]
pub(super) struct ReportedCredit {
    credit: Credit,
    number: u64,
    /// False if some load balancers have not been sent this credit, or if commands have been
    /// processed since.
    pub(super) is_known_to_all: bool,
}

impl Worker {
    /// The free resources, and the resources that each job holds.
    pub fn credit(&self, now: Instant) -> Credit {
        let refused = self.assignment.refused.iter();
        let mut credit = Credit {
            capacity: self.slots.capacity(),
            chunks: self.chunks_accepted(),
            jobs: Vec::new(),
            ends_at: self.settings.ends_at,
            refused: refused.clone().map(|(job, _)| *job).collect(),
            refused_users: refused
                .filter_map(|(job, user)| Some((*job, (*user)?)))
                .collect(),
            capacity_if_preempted: self.capacity_if_preempted(),
            streaks: self.reported_streaks(),
            occupied: self.slots.occupied(),
        };

        let mut jobs = self.credit_of_runs(now);
        self.add_queue(&mut credit, &mut jobs, now);

        let mut long_runs = BTreeMap::<JobId, u32>::new();
        for (_, run) in self.slots.runs() {
            if now.since(run.started_at) > PREFETCH_TIME {
                *long_runs.entry(run.job).or_default() += 1;
            }
        }

        for (id, job) in self.jobs.all() {
            if job.held.is_empty() || job.seed_peer.is_some() {
                continue;
            }

            let may_prefetch = long_runs
                .get(&id)
                .is_none_or(|long| long * 2 <= job.running)
                && !job.need.is_preemptible
                && !job.shape.has_members()
                && !self.streaks.is_failing(job.need.account, id);
            let counted = jobs.remove(&id).unwrap_or_default();
            credit.jobs.push(JobCredit {
                job: id,
                holding: job.holding,
                chunk_time_us: job.pace.chunk_time_us.filter(|_| may_prefetch),
                has_succeeded: counted.has_succeeded || job.pace.has_succeeded(),
                ..counted
            });
        }
        credit
    }

    /// The resources that the runs of each job hold.
    fn credit_of_runs(&self, now: Instant) -> BTreeMap<JobId, JobCredit> {
        let mut jobs = BTreeMap::<JobId, JobCredit>::new();
        for (_, run) in self.slots.runs() {
            let job = self.jobs.at(run.job).expect("it has chunks");
            let ends_at = if run.result.is_some() {
                Some(run.started_at)
            } else {
                run.deadline
                    .or(job.end_after(run.started_at + run.frozen, run.origin))
            };

            let credit = jobs.entry(run.job).or_default();
            credit.held.add(&self.slots.need_of(run.run).resources, 1);
            credit.ends_at.extend(ends_at);
            if ends_at.is_none() && job.pace.open_ended_age() <= now.since(run.started_at) {
                credit.open_ended.push(run.started_at);
            }
            credit.has_succeeded |= now.since(run.started_at) >= PROVEN_AGE;
            credit.backfilled += u32::from(run.origin.time_limit_max.is_some());

            if job.need.is_preemptible {
                credit.preemptible.push(PreemptibleRun {
                    chunk: run.chunk,
                    attempt: run.attempt,
                    started_at: run.started_at,
                    is_ending: run.is_ending(),
                });
            }
        }
        jobs
    }

    /// Adds the queued chunks to their jobs, and subtracts the resources that they hold from the
    /// free resources in `credit`.
    fn add_queue(&self, credit: &mut Credit, jobs: &mut BTreeMap<JobId, JobCredit>, now: Instant) {
        let mut entries: Vec<_> = self
            .queue
            .entries()
            .map(|queued| (queued, self.jobs.at(queued.job).expect("it has chunks")))
            .collect();
        entries.sort_by_key(|(_, job)| job.need.is_preemptible);

        // The first chunks of a job in the queue are those that hold resources.
        let mut waiting = BTreeMap::<JobId, u32>::new();
        for (queued, job) in entries {
            let left = waiting
                .entry(queued.job)
                .or_insert(job.holding - job.running);
            let holding = queued.range.count.min(*left);
            *left -= holding;

            let mut fitting = credit.capacity.count_of(&job.need);
            credit.capacity.take(&job.need, holding);
            if let Some(capacity) = &mut credit.capacity_if_preempted
                && !job.need.is_preemptible
            {
                fitting = capacity.count_of(&job.need);
                capacity.take(&job.need, holding);
            }
            let can_start = u64::from(holding) <= fitting
                && self.ends_in_time(job, now)
                && (!job.shape.has_members() || self.has_space_for_copy(job))
                && !(job.is_leased && self.lease.is_cut_off);

            let ends_at = job.end_after(queued.since, queued.origin);
            let prefetched = queued.range.count - holding;
            let of_job = jobs.entry(queued.job).or_default();
            of_job.held.add(&job.need.resources, holding.into());
            of_job
                .ends_at
                .extend(std::iter::repeat_n(ends_at, holding as usize).flatten());
            of_job.prefetched += prefetched;

            if prefetched > 0 && self.streaks.is_failing(job.need.account, queued.job) {
                // These chunks will not start here, so report them as overdue immediately.
                of_job.queued_at = Some(Instant(0));
            } else if prefetched > 0 || !can_start {
                of_job.queued_at.get_or_insert(queued.since);
            }
        }
    }

    /// Number of further chunks that the worker accepts.
    pub(super) fn chunks_accepted(&self) -> u32 {
        if !self.jobs.has_capacity() || !self.starts_chunks() || self.lease.is_cut_off {
            return 0;
        }
        let held = self.queued_count() + (self.running_count() + self.results.len()) as u64;
        (UNCONFIRMED_MAX as u64)
            .saturating_sub(held)
            .min(CREDIT_CHUNKS_MAX.into()) as u32
    }

    /// Returns a body that starts with the current credit and continues with `rest`, and the length
    /// of the credit.
    pub(super) fn body_with_credit(&mut self, rest: &[u8], now: Instant) -> (Vec<u8>, u32) {
        let credit = self.credit(now);
        if credit != self.reported.credit {
            self.reported = ReportedCredit {
                credit,
                number: self.reported.number + 1,
                is_known_to_all: false,
            };
        }
        let record = self.reported.credit.to_record();
        CreditReport {
            number: self.reported.number,
            clock: now,
            record: &record,
        }
        .before(rest)
    }

    /// Sends the credit to all load balancers, with the `num_items` running ranges that `running`
    /// lists.
    pub(super) fn send_credit(
        &mut self,
        num_items: u32,
        running: &[u8],
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let (body, credit_length) = self.body_with_credit(running, now);
        self.send_to_load_balancers(
            wire::WorkerStatus {
                credit_length,
                ..self.idle_status(num_items)
            },
            &body,
            actions,
        );
        self.reported.is_known_to_all = true;
        self.timers.stop(Timer::Credit);
    }

    /// Sends a changed credit at the end of a turn: at once if it can make a load balancer act,
    /// otherwise after a delay.
    pub(super) fn send_credit_if_due(&mut self, now: Instant, actions: &mut Vec<Action>) {
        // No load balancer has sent a numbered command yet, so they may support only the original
        // protocol.
        if self.assignment.epoch == 0 {
            return;
        }
        let credit = self.credit(now);
        if !self.reported.is_known_to_all || is_news(&self.reported.credit, &credit) {
            self.send_credit(0, &[], now, actions);
        } else if credit != self.reported.credit {
            self.timers
                .set_earlier(Timer::Credit, now + self.settings.capacity_delay);
        }
    }
}

fn is_news(before: &Credit, after: &Credit) -> bool {
    let is_job_news = |job: &JobCredit| {
        let Ok(position) = before
            .jobs
            .binary_search_by_key(&job.job, |known| known.job)
        else {
            return true;
        };
        let known = &before.jobs[position];
        let missing = |job: &JobCredit| {
            job.prefetch_window(job.holding)
                .saturating_sub(job.prefetched.into())
        };
        let step = (job.prefetch_window(job.holding) / QUEUE_STEP_DIVISOR).max(1);
        (known.holding, known.has_succeeded) != (job.holding, job.has_succeeded)
            || missing(job) >= missing(known) + step
    };

    let mut streaks = before.streaks.values().chain(after.streaks.values());
    let is_failing = streaks.any(|streak| fails_account(&streak.failures));

    is_failing && before.streaks != after.streaks
        || before.capacity != after.capacity
        || before.capacity_if_preempted != after.capacity_if_preempted
        || before.chunks < after.chunks
        || after.jobs.iter().any(is_job_news)
}
