//! The self-test: the job with which `zg doctor` tests one worker.
//!
//! It holds neither CPUs nor memory, so it starts on a busy worker and is exempt from all quotas.
//! That is safe only because its owner chooses nothing but the worker and the few bytes of its
//! input: every job without CPUs must equal `self_test`, apart from copy mode. A worker
//! gets one self-test at a time, and accepts no signals or sessions for it.

use wire::job::{Input, JobBody, JobSpec};

/// The input file. The program appends ` changed` to its line.
pub const SELF_TEST_INPUT: &str = "input";
/// The file that the program creates, with the line of the input.
pub const SELF_TEST_CREATED: &str = "created";
/// Length of the input in bytes, with its newline.
pub const SELF_TEST_INPUT_LENGTH: u64 = 33;

/// The self-test's script. It uses only commands that are built into the shell.
const SCRIPT: &str =
    r#"read -r line <input && echo "$line changed" >input && echo "$line" >created"#;

/// Returns the self-test for the worker with this name. Workers compare it with their own
/// version, so any change makes workers of earlier releases refuse it.
pub fn self_test(worker: &str) -> JobSpec {
    let mut spec = JobSpec::of_command(["/bin/sh", "-c", SCRIPT]);
    spec.name = b"zg-doctor".to_vec();
    spec.project.project_dir = Some("/tmp/zg-doctor".into());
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

pub(crate) fn is_self_test(spec: &JobSpec, body: &JobBody<'_>) -> bool {
    let worker = spec.requirements.nodes.first();
    let Some(mut expected) = worker.map(|worker| self_test(worker)) else {
        return false;
    };

    expected.project.is_copy = spec.project.is_copy;
    body.program.is_empty() && *spec == expected
}
