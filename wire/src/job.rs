//! The job body: the part of `submit_job` and `worker_request` after their fixed fields.
//!
//! It consists of the program's bytes (none if the spec names the program), the uuids of the input
//! files, the spec, which describes everything else, and the masters' additions. The same bytes
//! travel from the client through the log, which has its environment variables encrypted, to the
//! load balancer and the worker. Each of them refuses a job with a field that it does not know.

mod addition;
mod cache;
mod environment;
mod project;
mod result_input;
mod role;
mod spec;
mod study;
mod table;

pub use addition::{JobAdditions, RedundantRun, Service, Volume};
pub use cache::{CacheMark, EARLIER_JOBS_MAX, JobCache};
pub use environment::{EncryptedVariables, Inherited, PlainVariables, Variables};
pub use project::*;
pub use result_input::{ResultChunks, ResultInput, ResultTable};
pub use role::{InputRole, LayerKind, OutputRole, TablePart};
pub use spec::*;
pub use study::{AwaitedRange, JobStudy};
pub use table::*;

use crate::{DecodeError, FileId, Reader, Record, Writer};

/// The parts of a job body, borrowed from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct JobBody<'a> {
    pub program: &'a [u8],
    pub inputs: &'a [FileId],
    /// The record of the `JobSpec`. Empty if the sender implements only the original protocol
    /// (message kinds 1 to 4).
    pub spec: &'a [u8],
    /// The record of the `JobAdditions`.
    pub additions: &'a [u8],
}

impl<'a> JobBody<'a> {
    /// Splits `body`. The lengths are fields of the message.
    pub fn decode(
        body: &'a [u8],
        program_length: u64,
        num_input_files: u64,
    ) -> Result<Self, DecodeError> {
        let beyond = |_| DecodeError::Body {
            what: "program and inputs exceed the body",
        };
        let mut from = Reader::new(body);
        let program = from.raw(usize::try_from(program_length).map_err(beyond)?)?;
        let inputs = from.slice::<FileId>(usize::try_from(num_input_files).map_err(beyond)?)?;
        let spec = if from.is_empty() { &[] } else { from.string()? };
        Ok(Self {
            program,
            inputs,
            spec,
            additions: from.rest(),
        })
    }

    /// Builds the body of a client's job.
    pub fn encode(program: &[u8], inputs: &[FileId], spec: &JobSpec) -> Vec<u8> {
        JobBody {
            program,
            inputs,
            spec: &spec.to_record(),
            additions: &[],
        }
        .to_bytes()
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut to = Writer::new();
        to.raw(self.program)
            .plain(self.inputs)
            .string(self.spec)
            .raw(self.additions);
        to.bytes
    }

    /// Reads the spec as its owner sent it. Empty bytes are a spec with all defaults.
    pub fn submitted_spec(&self) -> Result<JobSpec, DecodeError> {
        if self.spec.is_empty() {
            Ok(JobSpec::default())
        } else {
            JobSpec::from_record(self.spec)
        }
    }

    /// Reads the masters' additions, and the spec with their overrides applied.
    pub fn read(&self) -> Result<(JobSpec, JobAdditions), DecodeError> {
        let mut spec = self.submitted_spec()?;
        let additions = JobAdditions::from_record(self.additions)?;
        additions.apply(&mut spec);
        Ok((spec, additions))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_body_round_trips() {
        let spec = JobSpec::of_command(["sh", "-c", "a b"]);
        let inputs = [FileId([7; 16])];
        let body = JobBody::encode(b"#!/bin/sh\n", &inputs, &spec);
        let parts = JobBody::decode(&body, 10, 1).unwrap();
        assert_eq!(
            (parts.program, parts.inputs),
            (&b"#!/bin/sh\n"[..], &inputs[..])
        );
        assert_eq!(parts.read(), Ok((spec, JobAdditions::default())));
    }

    #[test]
    fn a_body_without_a_spec_is_one_chunk() {
        let body = JobBody::decode(b"prog", 4, 0).unwrap();
        assert_eq!(body.submitted_spec(), Ok(JobSpec::default()));
        assert!(JobBody::decode(b"prog", u64::MAX, 0).is_err());
        assert!(JobBody::decode(b"prog", 0, u64::MAX).is_err());
    }
}
