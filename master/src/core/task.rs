//! Creates the job that runs a task: an array job with the task's image or program as input.

use ledger::{Kind, SignedCommand};
use wire::job::{Input, InputRole, JobBody, JobPayment, JobSpec};
use wire::{ArraySpec, FileId, FixedPart, Hash, JobId, NodeId, SubmitJob};

use super::entry::run_task_frame;
use super::state::State;

/// Returns a log request that combines a signed command to start a task with the job that runs it.
/// `None` if the command is invalid or of another kind.
pub(super) fn with_job(state: &State, command: &[u8], sender: NodeId) -> Option<Vec<u8>> {
    let ledger = state.ledger.as_ref()?;
    let parsed = SignedCommand::decode(command)
        .ok()
        .filter(|parsed| parsed.kind == Kind::RunTask as u16)?;
    let run = ledger
        .check_run(parsed.account, &parsed.digest(), parsed.body)
        .ok()?;
    let task = ledger.task(run.task).ok()?;
    let hash = Hash(task.digest?);

    let text = |text: &String| text.as_bytes().to_vec();
    let count = u32::try_from(run.times).ok()?;
    let mut arguments: Vec<Vec<u8>> = run.command.iter().map(text).collect();
    if task.is_program {
        // As usual, the first argument is the name of the program.
        arguments.insert(0, text(&task.name));
    }

    let mut spec = JobSpec::of_command(arguments.iter().map(job::escape_placeholders));
    spec.name =
        task.name.as_bytes()[..task.name.floor_char_boundary(wire::limit::NAME_SIZE_MAX)].to_vec();
    spec.command.environment = run
        .parameters
        .iter()
        .map(|(name, value)| (text(name), text(value)))
        .collect();
    spec.array = ArraySpec::plain(count);

    spec.inputs.files.push(Input {
        hash,
        file_length: task.size,
        path: InputRole::Image.path(),
        executable: task.is_program,
        ..Input::default()
    });
    if task.is_program {
        spec.inputs.program = Some(0);
    } else {
        spec.inputs.image = Some(0);
    }
    if let Some(researcher) = run.researcher {
        let project = state.projects.name_of(researcher);
        spec.payment = Some(JobPayment {
            researcher: project.unwrap_or_else(|| researcher.account()),
            protocol: None,
        });
    }

    let fixed = SubmitJob {
        job_uuid: JobId(run.job),
        num_input_files: 1,
        chunk_count: count,
        ..SubmitJob::DEFAULT
    };
    let submit = fixed.frame(sender, &JobBody::encode(b"", &[FileId::of(hash)], &spec));
    Some(run_task_frame(command, &submit))
}
