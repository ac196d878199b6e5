//! The settings that control a job's chunks, extracted from its definition.

use job::JobShape;
use wire::job::{
    ChunkLimits, Dependency, JobAdditions, JobCache, JobPayment, JobSpec, JobStudy, RedundantRun,
    RetryPolicy, TRANSFER_NAME, Tags,
};
use wire::result::ChunkResult;
use wire::workspace::WorkspaceOrigin;
use wire::{ArraySpec, Cause, JobId};

use super::tries::Tries;

/// Maximum size in bytes of the command that job lists show.
const COMMAND_SIZE_MAX: usize = 200;
/// Maximum delay before a chunk is retried.
const RETRY_WAIT_MS_MAX: u64 = 3_600_000;
/// Maximum delay before a reserved container is restarted.
const SERVICE_WAIT_MS_MAX: u64 = 10_000;

/// Number of workers that must reach the end of their lifetime while running a chunk for the chunk
/// to fail.
const WORKER_ENDS_MAX: u32 = 3;

/// The parts of a job's spec that the masters need often, decoded once from its `submit_job`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct JobSettings {
    pub chunk_count: u32,
    pub name: Vec<u8>,
    pub tags: Tags,
    /// The command and its arguments, shortened.
    pub command: Vec<u8>,
    pub array: ArraySpec,
    /// The limits as submitted. Later changes are in `AcceptedJob::control`.
    pub limits: ChunkLimits,
    /// The job's shape as submitted.
    pub(super) shape: JobShape,
    pub(super) retry: RetryPolicy,
    pub payment: Option<JobPayment>,
    /// Jobs whose results are inputs, or may be reused.
    pub uses: Vec<JobId>,
    pub cache: Option<Box<JobCache>>,
    pub study: Option<Box<JobStudy>>,
    /// The environment variables that are set from secrets, each with the name of its secret.
    pub secrets: Vec<(String, String)>,
    /// See `job::host_option`.
    pub has_host_options: bool,
    /// See `job::is_leased`.
    pub is_leased: bool,
    /// True if the job has a field that 0.3.0 lacks, and that nearly all later jobs have.
    pub is_after_0_3: bool,
    /// See `job::has_short_lease`.
    pub has_short_lease: bool,
    /// True if the job is leased because of `job::forbids_overlap`.
    pub forbids_overlap: bool,
    /// See `job::has_chunk_ids`.
    pub has_chunk_ids: bool,
    /// See `job::needs_own_workers`.
    pub needs_own_workers: Option<&'static str>,
    pub after: Vec<Dependency>,
    /// Number of redundant runs to compare.
    pub redundancy: Option<u32>,
    /// Set if this job is a redundant run.
    pub redundant_run: Option<Box<RedundantRun>>,
    /// Set if this job is a reserved container.
    pub port: Option<u32>,
    /// Set if this job has a workspace.
    pub workspace: Option<Box<WorkspaceOrigin>>,
}

impl JobSettings {
    /// The delay in milliseconds before a failed chunk starts its `next` attempt. It does not grow
    /// with timeouts, because a long program with checkpoints may need many.
    pub(super) fn wait_ms(&self, next: Tries, is_timeout: bool) -> u64 {
        let doublings = if is_timeout {
            0
        } else {
            next.failures().saturating_sub(1)
        };
        let wait_max = if self.port.is_none() {
            RETRY_WAIT_MS_MAX
        } else {
            SERVICE_WAIT_MS_MAX
        };
        self.retry
            .wait_ms
            .saturating_mul(1 << doublings.min(20))
            .min(wait_max)
    }

    /// Builds the value of `command` from the given arguments.
    pub fn command_of(arguments: &[Vec<u8>]) -> Vec<u8> {
        let mut command = arguments.join(&b' ');
        command.truncate(COMMAND_SIZE_MAX);
        command
    }

    /// True if a chunk that has already run is restarted only by `--retries`.
    pub fn runs_once(&self) -> bool {
        self.retry.crash_limit == 0
    }

    pub fn is_transfer(&self) -> bool {
        self.transfer_verb().is_some()
    }

    /// Returns the verb of a transfer, or `None` if the job is not a transfer.
    pub(super) fn transfer_verb(&self) -> Option<&[u8]> {
        let mut words = self.command.split(|byte| *byte == b' ');
        (words.next() == Some(TRANSFER_NAME)).then(|| words.next().unwrap_or_default())
    }

    pub fn new(spec: &JobSpec, additions: &JobAdditions, chunk_count: u32) -> Self {
        let workspace = spec.project.workspace.as_ref();
        Self {
            chunk_count,
            name: spec.name.clone(),
            tags: spec.tags.clone(),
            command: Self::command_of(&spec.command.arguments),
            array: spec.array.clone(),
            limits: spec.limits,
            shape: JobShape::of(spec),
            retry: spec.retry.clone(),
            payment: spec.payment,
            uses: spec.needed_jobs().collect(),
            cache: spec.cache.clone().map(Box::new),
            study: spec.study.clone().map(Box::new),
            secrets: match &additions.service {
                Some(service) => service.secrets.clone().into_iter().collect(),
                None => job::secret::needed_secrets(&spec.command)
                    .map(|name| (name.clone(), name))
                    .collect(),
            },
            has_host_options: job::has_host_options(spec),
            is_leased: job::is_leased(spec, additions),
            forbids_overlap: job::is_leased(spec, additions) && job::forbids_overlap(spec),
            is_after_0_3: spec.command.encrypted.is_some() || spec.host.writable.is_some(),
            has_short_lease: job::is_leased(spec, additions) && job::has_short_lease(spec),
            has_chunk_ids: job::has_chunk_ids(spec),
            needs_own_workers: job::needs_own_workers(spec),
            after: spec.start.after.clone(),
            redundancy: spec.redundancy,
            redundant_run: additions.redundant_run.clone().map(Box::new),
            port: additions.service.as_ref().map(|service| service.port),
            workspace: workspace.map(|workspace| Box::new(workspace.origin.clone())),
        }
    }

    /// The attempt counters for the retry after this failure. `None` if the chunk is not retried.
    pub(super) fn next_tries(&self, result: &ChunkResult, tries: Tries) -> Option<Tries> {
        let next = Tries {
            attempt: tries.attempt.checked_add(1)?,
            ..tries
        };
        let is_cut_short = matches!(
            result.cause,
            Cause::Requeued | Cause::Interrupted | Cause::WorkerEnded | Cause::NotUploaded
        );
        if is_cut_short && self.runs_once() && result.duration_us > 0 {
            return None;
        }

        if matches!(
            result.cause,
            Cause::Requeued | Cause::Interrupted | Cause::NotUploaded
        ) {
            return Some(Tries {
                stops: tries.stops + 1,
                ..next
            });
        }
        if result.cause == Cause::WorkerEnded {
            let next = Tries {
                stops: tries.stops + 1,
                worker_ends: tries.worker_ends.saturating_add(1),
                ..next
            };
            return (next.worker_ends < WORKER_ENDS_MAX || self.port.is_some()).then_some(next);
        }
        let is_listed = self.retry.on.lists(result.cause, result.exit_code);
        (is_listed && tries.failures() < self.retry.count).then_some(next)
    }
}
