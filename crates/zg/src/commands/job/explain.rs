//! `zg job explain`.

use clap::Args;
use client::escape::printable;
use client::explain::failures::Failures;
use client::explain::redundancy;
use client::explain::reuse::Reuse;
use client::explain::waiting::WaitReason;
use client::report::{Failure, title_of};
use client::{Connection, JobSelector, json, resubmit_command};
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use wire::Cause;
use wire::record::JobRecord;

use crate::ui::jobs::{Jobs, one_or_all};
use crate::ui::progress;

/// Maximum number of failure groups that are printed.
const GROUPS_MAX: usize = 10;

/// Explain why a job is waiting, and summarize its failures
#[derive(Args)]
pub struct ExplainCommand {
    #[command(flatten)]
    jobs: Jobs,
}

impl ExplainCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &self.jobs.selector();

        let mut values = Vec::new();
        let mut texts = Vec::new();
        for job in connection.select_parts(selector, matches!(selector, JobSelector::One(_)))? {
            let (value, text) = explain(connection, &job)?;
            values.push(value);
            texts.push(text);
        }
        let (key, value) = one_or_all(selector, values);
        output.value(key, value, || texts.concat());
        Ok(0)
    }
}

/// Returns the explanation as JSON and as text.
fn explain(connection: &mut Connection, job: &JobRecord) -> Result<(Value, String), Failure> {
    let reason = connection.wait_reason(job)?;
    let failures = connection.failures(job)?;
    let reuse = Reuse::of(connection, job)?;

    let mut value: Value = json::explanation(job, reason.as_ref(), &failures).into();
    if let Some(reuse) = &reuse {
        value["reuse"] = reuse.json();
    }
    let difference = redundancy::of_job(connection, job)?;
    if let Some(difference) = &difference {
        value["difference"] = difference.as_str().into();
    }

    let why = reason
        .as_ref()
        .map_or_default(|reason| format!(": {}", printable(reason.text.as_bytes())));
    let verb = if job.state.is_terminal() { "" } else { "is " };
    let mut text = format!("job {} {verb}{}{why}\n", title_of(job), job.state);
    for line in reason.iter().flat_map(WaitReason::details) {
        text += &format!("  {}\n", printable(line.as_bytes()));
    }
    text.extend(reuse.map(|reuse| reuse.text() + "\n"));

    text += &failures_text(connection, job, &failures);
    text.extend(difference.map(|difference| difference + "\n"));
    if job.state.is_terminal() && job.counts.failed > 0 {
        text += &format!("for their whole output: zg logs {}.failed\n", job.number);
        // Only its owner can repeat a command, and `sbatch` has no `--resume`.
        let is_own = job.owner == connection.own_account()?;
        let draft = is_own.then(|| connection.definition(job).ok()).flatten();
        let can_resume = draft.is_some_and(|draft| {
            let spec = draft.spec;
            spec.command.submit_dir.is_some()
                && !spec.is_of_slurm()
                && !spec.is_transfer()
                && spec.redundancy.is_none()
        });
        text += &rerun_text(job, &failures, can_resume);
    }
    Ok((value, text))
}

/// Suggests how to rerun the failed chunks. A chunk that has exceeded a limit needs a larger one.
fn rerun_text(job: &JobRecord, failures: &Failures, can_resume: bool) -> String {
    let limits = [
        (Cause::Oom.word(), "memory", "--mem SIZE"),
        (Cause::Timeout.word(), "time", "--time-limit TIME"),
    ];
    let causes: Vec<&str> = failures.groups.iter().map(|group| &*group.cause).collect();
    let is_limit = |cause: &&str| limits.iter().any(|(limit, ..)| limit == cause);

    let command = if can_resume {
        "submit again with --resume".into()
    } else {
        resubmit_command(job)
    };
    let mut text = String::new();
    for (cause, resource, option) in limits {
        if causes.contains(&cause) {
            text += &format!("for more {resource}: {command} {option}\n");
        }
    }
    if !causes.iter().all(is_limit) {
        text += &format!("to rerun the failed chunks: {command}\n");
    }
    text
}

fn failures_text(connection: &mut Connection, job: &JobRecord, failures: &Failures) -> String {
    if failures.groups.is_empty() {
        return String::new();
    }
    let table = connection.table_of(job).unwrap_or_default();
    let (shown, others) = failures
        .groups
        .split_at(failures.groups.len().min(GROUPS_MAX));

    let mut text = String::new();
    for group in shown {
        let (chunk, line) = &group.example;
        text += &format!("{}\n  ", group.summary(failures.sample.is_some()));
        if !group.message.is_empty() {
            text += &format!("{}, ", group.cause);
        }
        text += &format!("e.g. chunk {}", progress::chunk_name(&table, *chunk));
        if *line != group.message {
            text += &format!(": {}", printable(line.as_bytes()));
        }
        text.push('\n');

        if group.cause == Cause::WorkerEnded.word() {
            text += &format!("  {}\n", progress::WORKER_ENDED);
        } else if let Some(worker) = group
            .only_worker
            .as_ref()
            .map(|it| printable(it.as_bytes()))
        {
            text += &format!(
                "  all failed on {worker}, where no chunk has finished; to avoid it: --exclude-node {worker}\n"
            );
        }
    }

    if !others.is_empty() {
        let count: u64 = others.iter().map(|group| group.count).sum();
        text += &format!(
            "{count} failed with {} rarer errors. See: zg table {}.failed\n",
            others.len(),
            job.number
        );
    }
    if let Some(sample) = failures.sample {
        text += &format!(
            "these counts are estimated from {sample} of the {} failed chunks\n",
            job.counts.failed
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use client::explain::failures::FailureGroup;
    use wire::JobId;
    use wire::record::ChunkCounts;

    use super::*;

    /// The advice for job 7, of which one chunk has finished and one has failed with `cause`.
    fn advice(cause: &str, can_resume: bool) -> String {
        let counts = ChunkCounts {
            finished: 1,
            failed: 1,
            ..ChunkCounts::default()
        };
        let job = JobRecord::new(JobId::NIL, 7, counts);
        let group = FailureGroup {
            cause: cause.into(),
            count: 1,
            message: String::new(),
            shared: Vec::new(),
            example: (1, String::new()),
            only_worker: None,
        };
        rerun_text(
            &job,
            &Failures {
                groups: vec![group],
                sample: None,
            },
            can_resume,
        )
    }

    #[test]
    fn after_oom_the_advice_is_more_memory() {
        assert_eq!(
            advice("oom", true),
            "for more memory: submit again with --resume --mem SIZE\n"
        );
    }

    #[test]
    fn only_a_job_that_cannot_be_resumed_is_resubmitted() {
        assert_eq!(
            advice("exit 1", false),
            "to rerun the failed chunks: zg job resubmit 7.failed --with-dependents\n"
        );
    }
}
