//! The `submit_job` message of a job. The masters keep it unchanged until the job has ended, and
//! later shrink it to a summary.

use wire::job::{Input, JobAdditions, JobBody, JobCache, JobSpec};
use wire::{DecodeError, FileId, FixedPart, JobId, Record, SubmitJob, ToMaster};

use super::super::super::entry::Submit;
use super::super::consistency::require;
use super::super::job_settings::JobSettings;
use super::{AcceptedJob, Dependencies};

/// Maximum number of an ended job's inputs that are kept for display.
const INPUTS_KEPT_MAX: usize = 100;

const DECODED: &str = "the message was decoded when the job was accepted";

impl AcceptedJob {
    fn try_message(&self) -> Result<(SubmitJob, JobBody<'_>), DecodeError> {
        let ToMaster::SubmitJob(fixed, body) = ToMaster::decode(&self.frame)? else {
            return Err(DecodeError::Body {
                what: "the message of a job is not submit_job",
            });
        };
        Ok((
            fixed,
            JobBody::decode(body, fixed.program_length, fixed.num_input_files)?,
        ))
    }

    fn message(&self) -> (SubmitJob, JobBody<'_>) {
        self.try_message().expect(DECODED)
    }

    pub(super) fn read_settings(&self) -> Result<JobSettings, DecodeError> {
        let (fixed, body) = self.try_message()?;
        require(
            fixed.job_uuid == self.job,
            "a job has the message of another",
        )?;
        let (spec, additions) = body.read()?;
        Ok(JobSettings::new(&spec, &additions, fixed.chunk_count))
    }

    /// The input files. A file appears as often as the job names it.
    pub fn input_files(&self) -> &[FileId] {
        self.message().1.inputs
    }

    /// The input files with their settings. A summary has only the first `INPUTS_KEPT_MAX`.
    pub fn described_inputs(&self) -> Vec<(FileId, Input)> {
        let body = self.message().1;
        body.inputs
            .iter()
            .copied()
            .zip(body.submitted_spec().expect(DECODED).inputs.files)
            .collect()
    }

    /// True if this `submit_job` is a repetition of the accepted one.
    pub fn is_repeated_by(&self, frame: &[u8]) -> bool {
        self.submit_hash
            .unwrap_or_else(|| Submit::hash(&self.frame))
            == Submit::hash(frame)
    }

    /// Records the submission's hash and clears the dependencies of a job that has ended.
    pub fn close(&mut self) {
        self.submit_hash = Some(Submit::hash(&self.frame));
        self.dependencies = Dependencies::default();
        self.file_requests.close();
    }

    /// The `submit_job` message, if it was kept.
    pub fn definition(&self) -> Option<&[u8]> {
        self.has_definition.then_some(&self.frame)
    }

    /// Replaces the message of an ended job with its summary. The program and the environment can
    /// take 1 MiB.
    pub fn drop_definition(&mut self) {
        self.frame = self.summary_frame();
        self.has_definition = false;
        // Keep the settings equal to those that a snapshot would restore.
        self.settings = self.read_settings().expect("it was just encoded");
    }

    /// The `submit_job` message with only the parts that are displayed: without the program and the
    /// environment.
    pub fn summary_frame(&self) -> Vec<u8> {
        let (fixed, body) = self.message();
        let spec = body.submitted_spec().expect(DECODED);
        let mut summary = JobSpec {
            name: spec.name,
            array: spec.array,
            limits: spec.limits,
            requirements: spec.requirements,
            retry: spec.retry,
            start: spec.start,
            payment: spec.payment,
            redundancy: spec.redundancy,
            cache: spec.cache.map(|cache| JobCache {
                earlier: Vec::new(),
                is_chosen: cache.is_refresh(),
                ..JobCache::default()
            }),
            study: spec.study,
            ..JobSpec::of_command([self.settings.command.clone()])
        };
        summary.inputs.files = spec
            .inputs
            .files
            .into_iter()
            .take(INPUTS_KEPT_MAX)
            .collect();

        let inputs = &body.inputs[..body.inputs.len().min(INPUTS_KEPT_MAX)];
        let kept = JobBody {
            program: &[],
            inputs,
            spec: &summary.to_record(),
            additions: body.additions,
        }
        .to_bytes();

        let fixed = SubmitJob {
            program_length: 0,
            num_input_files: inputs.len() as u64,
            ..fixed
        };
        fixed.frame(fixed.header.sender(), &kept)
    }

    /// Builds the `submit_job` message of a job that the masters derive from this job. The derived
    /// job has the same spec, byte for byte.
    pub fn frame_with(&self, job: JobId, additions: &JobAdditions) -> Vec<u8> {
        let (fixed, body) = self.message();
        let body = JobBody {
            additions: &additions.to_record(),
            ..body
        }
        .to_bytes();
        SubmitJob {
            job_uuid: job,
            ..fixed
        }
        .frame(fixed.header.sender(), &body)
    }
}
