//! The self-test: the job with which `zg doctor` tests one worker.
//!
//! It holds neither CPUs nor memory, so it starts on a busy worker and is exempt from all quotas.
//! That is safe only because its owner chooses nothing but the worker and the few bytes of its
//! input: every job without CPUs must equal `JobSpec::self_test`, apart from copy mode. A worker
//! gets one self-test at a time, and accepts no signals or sessions for it.

use super::{Input, JobBody, JobShape, JobSpec};

/// The input file. The program appends ` changed` to its line.
pub const SELF_TEST_INPUT: &str = "input";
/// The file that the program creates, with the line of the input.
pub const SELF_TEST_CREATED: &str = "created";
/// Length of the input in bytes, with its newline.
pub const SELF_TEST_INPUT_LENGTH: u64 = 33;

/// The self-test's script. It uses only commands that are built into the shell.
const SCRIPT: &str =
    r#"read -r line <input && echo "$line changed" >input && echo "$line" >created"#;

impl JobSpec {
    /// Returns the self-test for the worker with this name. Workers compare it with their own
    /// version, so any change makes workers of earlier releases refuse it.
    pub fn self_test(worker: &str) -> Self {
        let mut spec = Self::of_command(["/bin/sh", "-c", SCRIPT]);
        spec.name = b"zg-doctor".to_vec();
        spec.project.project_dir = Some(b"/tmp/zg-doctor".to_vec());
        spec.inputs.files = vec![Input {
            path: SELF_TEST_INPUT.into(),
            // The stored file may be of any length.
            piece: Some((0, SELF_TEST_INPUT_LENGTH)),
            file_length: SELF_TEST_INPUT_LENGTH,
            ..Input::default()
        }];
        spec.requirements.nodes = [worker.to_owned()].into();
        spec.limits.cpus_milli = 0;
        spec.limits.time_limit_ms = Some(10_000);
        spec.limits.grace_ms = 0;
        spec
    }

    pub(super) fn is_self_test(&self, body: &JobBody<'_>) -> bool {
        let worker = self.requirements.nodes.first();
        let Some(mut expected) = worker.map(|worker| Self::self_test(worker)) else {
            return false;
        };

        expected.project.is_copy = self.project.is_copy;
        body.program.is_empty() && *self == expected
    }
}

impl JobShape {
    /// Returns true for the shape of a self-test, which is the only job without CPUs.
    pub fn is_self_test(&self) -> bool {
        self.cpus_milli == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::SpecError;
    use crate::{ArraySpec, FileId};

    fn check(spec: &JobSpec, program: &[u8]) -> Result<(), SpecError> {
        let body = JobBody {
            program,
            inputs: &[FileId([1; 16])],
            ..JobBody::default()
        };
        spec.check(&body, spec.array.count() as u32)
    }

    #[test]
    fn no_other_job_runs_without_cpus() {
        let self_test = JobSpec::self_test("w1");
        assert_eq!(check(&self_test, b""), Ok(()));
        assert_eq!(check(&self_test, b"#!/bin/sh"), Err(SpecError::NoCpu));

        let changes: [fn(&mut JobSpec); 6] = [
            |spec| spec.command.arguments[2] = b"./mine".to_vec(),
            |spec| spec.command.environment = [(b"LD_PRELOAD".into(), b"./input".into())].into(),
            |spec| spec.inputs.files[0].piece = None,
            |spec| spec.array = ArraySpec::plain(2),
            |spec| spec.limits.time_limit_ms = None,
            |spec| spec.requirements.nodes.clear(),
        ];
        for change in changes {
            let mut spec = self_test.clone();
            change(&mut spec);
            assert_eq!(check(&spec, b""), Err(SpecError::NoCpu), "{spec:?}");
        }
    }
}
