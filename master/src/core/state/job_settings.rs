//! The settings that control a job's chunks, extracted from its definition.

use wire::job::{Dependency, JobBody, JobControl, JobSpec};
use wire::result::ChunkResult;
use wire::{ArraySpec, Cause, DecodeError, JobId, ToMaster};

use super::tries::Tries;

/// Bytes of the command that job lists show.
const COMMAND_SIZE_MAX: usize = 200;
/// Maximum delay before a chunk is retried.
const RETRY_WAIT_MS_MAX: u64 = 3_600_000;
/// Maximum delay before a reserved container is restarted.
const SERVICE_WAIT_MS_MAX: u64 = 10_000;

/// Settings of the job, decoded once from its `submit_job`.
#[derive(Clone, PartialEq, Debug)]
pub struct JobSettings {
    pub chunk_count: u32,
    pub name: Vec<u8>,
    /// The command and its arguments, shortened.
    pub command: Vec<u8>,
    pub array: ArraySpec,
    pub(super) retries: u32,
    pub(super) retry_on: u32,
    pub(super) retry_exit_codes: Vec<u8>,
    pub(super) crash_limit: u32,
    pub(super) max_fails: Option<u32>,
    /// The account that the job is billed to; 0 = the job is unpaid.
    pub researcher: u64,
    /// Jobs whose results are inputs.
    pub uses: Vec<JobId>,
    /// True if the job uses files or directories of the worker's host.
    pub uses_machine: bool,
    pub cpus_milli: u32,
    pub memory: u64,
    pub(super) retry_wait_ms: u64,
    /// The changeable settings, with the values that were submitted.
    pub(super) control: JobControl,
    pub after: Vec<Dependency>,
    /// Number of copies to compare; 0 or 1 = none.
    pub redundancy: u32,
    /// The original job, if this is a copy; otherwise nil.
    pub copy_of: JobId,
    /// The account that runs the copy, or the copy's number.
    pub copy_for: u64,
    /// The port of a reserved container; 0 for other jobs.
    pub port: u32,
}

impl JobSettings {
    /// The delay in milliseconds before a failed chunk starts its `next` attempt.
    pub(super) fn wait_ms(&self, next: Tries) -> u64 {
        let doublings = next.failures().saturating_sub(1);
        let wait_max = if self.port == 0 { RETRY_WAIT_MS_MAX } else { SERVICE_WAIT_MS_MAX };
        self.retry_wait_ms.saturating_mul(1 << doublings.min(20)).min(wait_max)
    }

    pub fn new(spec: &JobSpec, chunk_count: u32) -> Self {
        let mut command = spec.arguments.join(&b' ');
        command.truncate(COMMAND_SIZE_MAX);
        Self {
            chunk_count,
            name: spec.name.clone(),
            command,
            array: spec.array.clone(),
            retries: spec.retries,
            retry_on: spec.retry_on,
            retry_exit_codes: spec.retry_exit_codes.clone(),
            crash_limit: spec.crash_limit,
            max_fails: spec.max_fails,
            researcher: spec.researcher,
            uses: spec.uses.clone(),
            uses_machine: spec.uses_machine(),
            cpus_milli: spec.cpus_milli,
            memory: spec.memory,
            retry_wait_ms: spec.retry_wait_ms,
            control: spec.control(),
            after: spec.after.clone(),
            redundancy: spec.redundancy,
            copy_of: spec.copy_of,
            copy_for: spec.copy_for,
            port: spec.service.as_ref().map_or(0, |service| service.port),
        }
    }

    pub(super) fn of_frame(frame: &[u8]) -> Result<(JobId, Self), DecodeError> {
        let ToMaster::SubmitJob(fixed, body) = ToMaster::decode(frame)? else {
            return Err(DecodeError::Body { what: "the message of a job is not submit_job" });
        };
        let body = JobBody::decode(body, fixed.program_length, fixed.num_input_files)?;
        Ok((fixed.job_uuid, Self::new(&JobSpec::decode(body.spec)?, fixed.chunk_count)))
    }

    /// The attempt counters for the retry after this failure. `None` if the chunk is not retried.
    pub(super) fn next_tries(&self, result: &ChunkResult, tries: Tries) -> Option<Tries> {
        let next = Tries { attempt: tries.attempt.checked_add(1)?, ..tries };
        if matches!(result.cause, Cause::Requeued | Cause::Interrupted) {
            return Some(Tries { stops: tries.stops + 1, ..next });
        }
        let is_listed = self.retry_on & result.cause.bit() != 0;
        let is_exit_listed = result.cause != Cause::Exit
            || self.retry_exit_codes.is_empty()
            || result.exit_code.is_some_and(|code| self.retry_exit_codes.contains(&code));
        (is_listed && is_exit_listed && tries.failures() < self.retries).then_some(next)
    }
}
