//! The jobs known to this worker: their requirements, whether their files are here, and which of
//! their chunks it holds.

use std::collections::BTreeMap;

use job::{JobDemand, JobShape, Misfit, WorkerFacts};
use wire::credit::ChunkNeed;
use wire::job::EarlySignal;
use wire::stream::ClientStdin;
use wire::{ChunkRange, ChunkSet, Duration, Executor, Instant, JobId, Keep, PeerId, SandboxLevel};

use super::credit::Pace;
use super::event::{Action, JobDetails};
use super::queue::Origin;
use super::settings::JOBS_MAX;
use super::{Timer, Worker};

/// Whether the program and the inputs of a job are here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StagingState {
    /// Not requested, or the last attempt failed for a temporary reason.
    Absent,
    Fetching,
    Ready,
    /// The files cannot be fetched, so the queued chunks fail. The fetch is retried when further
    /// chunks arrive.
    Failed,
}

#[derive(Debug)]
pub(super) struct WorkerJob {
    pub(super) shape: JobShape,
    pub(super) need: ChunkNeed,
    /// Number of the job's chunks that hold resources: the running chunks, and the chunks at the
    /// front of its queue.
    pub(super) holding: u32,
    pub(super) running: u32,
    pub(super) pace: Pace,
    /// Rises with each `Event::SlotReset`, and is halved by each run without one. It limits the
    /// length of ranges, so that few chunks are appended in vain.
    pub(super) reset_streak: u32,
    pub(super) time_limit: Option<Duration>,
    pub(super) signal: Option<EarlySignal>,
    /// Time between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
    pub(super) chunk_count: u32,
    pub(super) staging: StagingState,
    /// Bytes that each run needs for a copy of its inputs.
    pub(super) copy_size: u64,
    /// Disk space that was available for all copies when the job was staged, in bytes.
    pub(super) copy_space: u64,
    /// Chunks that are queued, running, or have an unconfirmed result.
    pub(super) held: ChunkSet,
    /// For a seed job, the peer that sent it and that receives its statuses. See
    /// `WorkerJobs::is_seed`.
    pub(super) seed_peer: Option<PeerId>,
    pub(super) executor: Executor,
    pub(super) sandbox: SandboxLevel,
    /// True if the job has no program.
    pub(super) is_noop: bool,
    /// True if the job's chunks need a lease. See `lease.rs`.
    pub(super) is_leased: bool,
    /// True if its chunks are leased as soon as they are queued. See `job::has_short_lease`.
    pub(super) leases_ahead: bool,
    /// True if the job's runs are frozen while the lease is expired.
    pub(super) freezes: bool,
    /// See `job::shares_paths`.
    pub(super) shares_paths: bool,
    /// True if a chunk that has run must not be returned for another attempt.
    pub(super) runs_once: bool,
    pub(super) keep: Keep,
    pub(super) client_stdin: ClientStdin,
    /// Interval at which the files of a run are saved; `None` without `--checkpoint`.
    pub(super) checkpoint_interval: Option<Duration>,
    /// Time when a chunk was last released, or when the job was added.
    idle_since: Instant,
}

impl WorkerJob {
    /// The time limit of a chunk from this assignment.
    pub(super) fn time_limit_of(&self, origin: Origin) -> Option<Duration> {
        self.time_limit
            .into_iter()
            .chain(origin.time_limit_max)
            .min()
    }

    /// The latest end time of a run that starts at `start`. `None` if it has no time limit.
    pub(super) fn end_after(&self, start: Instant, origin: Origin) -> Option<Instant> {
        Some(start + self.time_limit_of(origin)? + self.grace)
    }
}

#[derive(Debug, Default)]
pub(super) struct WorkerJobs {
    jobs: BTreeMap<JobId, WorkerJob>,
}

impl WorkerJobs {
    pub(super) fn at(&self, job: JobId) -> Option<&WorkerJob> {
        self.jobs.get(&job)
    }

    pub(super) fn at_mut(&mut self, job: JobId) -> Option<&mut WorkerJob> {
        self.jobs.get_mut(&job)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (JobId, &WorkerJob)> {
        self.jobs.iter().map(|(id, job)| (*id, job))
    }

    /// True if a job can be added, if necessary by removing an idle job.
    pub(super) fn has_capacity(&self) -> bool {
        self.jobs.len() < JOBS_MAX || self.longest_idle().is_some()
    }

    /// True for a seed job: one that a peer sent directly, using the original protocol (the
    /// "seed"). It has one chunk, and the masters have no record of it.
    pub(super) fn is_seed(&self, job: JobId) -> bool {
        self.jobs
            .get(&job)
            .is_some_and(|job| job.seed_peer.is_some())
    }

    pub(super) fn has_members(&self, job: JobId) -> bool {
        self.at(job).is_some_and(|job| job.shape.has_members())
    }

    pub(super) fn has_noops(&self) -> bool {
        self.jobs
            .values()
            .any(|job| job.is_noop && !job.held.is_empty())
    }

    /// True if this worker holds any leased chunk.
    pub(super) fn has_leased(&self) -> bool {
        self.jobs
            .values()
            .any(|job| job.is_leased && !job.held.is_empty())
    }

    /// Removes a range from the job's held chunks.
    pub(super) fn release(&mut self, id: JobId, range: ChunkRange, now: Instant) {
        let job = self.jobs.get_mut(&id).expect("a job with chunks is known");
        job.held.remove(range);
        job.idle_since = now;
    }

    /// The job that has been idle on this worker the longest.
    pub(super) fn longest_idle(&self) -> Option<JobId> {
        let idle = self
            .jobs
            .iter()
            .filter(|(_, job)| job.held.is_empty() && job.staging != StagingState::Fetching);
        idle.min_by_key(|(id, job)| (job.idle_since, **id))
            .map(|(id, _)| *id)
    }
}

impl Worker {
    /// Adds a job. The caller has checked that there is capacity for it.
    pub(super) fn add_job(
        &mut self,
        details: JobDetails,
        seed_peer: Option<PeerId>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        if self.jobs.jobs.len() >= JOBS_MAX
            && let Some(idle) = self.jobs.longest_idle()
        {
            self.remove_job(idle, actions);
        }

        let spec = &details.spec;
        let shape = JobShape::of(spec);
        let is_leased = self.lease.is_offered
            && seed_peer.is_none()
            && job::is_leased(spec, &details.additions);
        let job = WorkerJob {
            need: shape.need_on(&self.kind, details.account),
            grace: shape.grace.min(self.settings.grace_max),
            shape,
            holding: 0,
            running: 0,
            pace: Pace::default(),
            reset_streak: 0,
            time_limit: spec.limits.time_limit_ms.map(Duration::from_millis),
            signal: spec.limits.signal,
            chunk_count: details.chunk_count,
            staging: if details.has_files() || self.settings.checks_users {
                StagingState::Absent
            } else {
                StagingState::Ready
            },
            copy_size: 0,
            copy_space: 0,
            held: ChunkSet::new(),
            seed_peer,
            // On a worker without containers, chunks with an image fail before they run.
            executor: spec
                .inputs
                .image
                .and(self.settings.containers)
                .unwrap_or(Executor::Process),
            sandbox: if spec.host.no_sandbox || spec.inputs.image.is_some() {
                SandboxLevel::None
            } else {
                self.settings.sandbox
            },
            is_noop: spec.command.is_noop,
            is_leased,
            leases_ahead: job::has_short_lease(spec) && spec.requirements.members.is_none(),
            freezes: is_leased && (job::shares_paths(spec) || job::may_write_in_place(spec)),
            shares_paths: job::shares_paths(spec),
            runs_once: spec.retry.crash_limit == 0,
            keep: spec.outputs.keep,
            client_stdin: spec.inputs.client_stdin,
            checkpoint_interval: spec.outputs.checkpoint_ms.map(Duration::from_millis),
            idle_since: now,
        };

        self.jobs.jobs.insert(details.id, job);
        self.timers
            .set_earlier(Timer::IdleJobs, now + self.settings.job_idle_max);
        actions.push(Action::AddJob {
            details: Box::new(details),
        });
    }

    /// Sets the memory of the job's further runs.
    pub(super) fn set_memory(&mut self, id: JobId, bytes: u64) {
        if let Some(job) = self
            .jobs
            .at_mut(id)
            .filter(|job| job.shape.memory != Some(bytes))
        {
            job.shape.memory = Some(bytes);
            job.need = job.shape.need_on(&self.kind, job.need.account);
        }
    }

    /// False if a chunk of the job could not start even if this worker were idle. Cluster-wide
    /// pools are checked by the load balancer. So are node names, because only the masters know the
    /// owner of this worker. A job with an image may start without a container runtime, because it
    /// then fails with an explanation.
    pub(super) fn can_ever_run(&self, job: &WorkerJob) -> bool {
        let shape = &job.shape;
        let owner = job.need.account;
        let names = shape.requirements.named.keys();
        let pools = names.map(|name| (name.clone(), u64::MAX)).collect();
        let demand = JobDemand {
            shape,
            owner,
            time_limit: None,
            pools: &pools,
        };
        let facts = WorkerFacts {
            node: self.settings.node,
            name: &self.settings.name,
            kind: &self.kind,
            machine: &self.settings.offer.machine,
            time_left: None,
        };
        demand.misfits(facts).all(|misfit| {
            matches!(
                misfit,
                Misfit::Containers | Misfit::Mount | Misfit::Name | Misfit::Computer
            )
        })
    }

    /// False if this worker would stop before a run that starts now reaches its time limit.
    pub(super) fn ends_in_time(&self, job: &WorkerJob, now: Instant) -> bool {
        self.settings
            .ends_at
            .is_none_or(|end| now + job.time_limit.unwrap_or_default() < end)
    }

    /// Releases the resources that the job holds for chunks that are no longer queued or running.
    pub(super) fn trim_holding(&mut self, id: JobId) {
        let queued = self.queue.count_of(id);
        let job = self
            .jobs
            .at_mut(id)
            .expect("only a known job holds resources");
        job.holding = u64::from(job.holding).min(u64::from(job.running) + queued) as u32;
    }

    /// Fetches the job's files if they are absent.
    pub(super) fn stage(&mut self, id: JobId, actions: &mut Vec<Action>) {
        let job = self
            .jobs
            .jobs
            .get_mut(&id)
            .expect("only a known job is staged");
        if matches!(job.staging, StagingState::Absent | StagingState::Failed) {
            job.staging = StagingState::Fetching;
            actions.push(Action::Stage { job: id });
        }
    }

    pub(super) fn remove_job(&mut self, id: JobId, actions: &mut Vec<Action>) {
        let job = self
            .jobs
            .jobs
            .remove(&id)
            .expect("only a known job is removed");
        assert!(
            job.held.is_empty(),
            "job {id} is removed while its chunks {:?} are held",
            job.held
        );
        actions.push(Action::RemoveJob { job: id });
    }

    /// Removes the jobs that have no chunks here now, to free their disk space.
    pub(super) fn remove_all_idle_jobs(&mut self, actions: &mut Vec<Action>) {
        while let Some(idle) = self.jobs.longest_idle() {
            self.remove_job(idle, actions);
        }
    }

    /// Removes the jobs that have had no chunks here for `job_idle_max`.
    pub(super) fn remove_idle_jobs(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let idle_max = self.settings.job_idle_max;
        while let Some(idle) = self.jobs.longest_idle()
            && self.jobs.jobs[&idle].idle_since + idle_max <= now
        {
            self.remove_job(idle, actions);
        }
        if !self.jobs.jobs.is_empty() {
            self.timers.set(Timer::IdleJobs, now + idle_max);
        }
    }
}
