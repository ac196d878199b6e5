//! `zg job cancel`.

use clap::Args;
use client::report::Failure;
use client::selected::select_chunks;
use client::{ChunkSelector, Connection, JobSelector, Selector, array_text};
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use wire::record::JobRecord;
use wire::{ChunkRange, ChunkSet, ErrorCode, JobId};

use super::change::resolve;
use crate::ui::jobs::{one_or_all, union};

/// Cancel jobs
#[derive(Args)]
pub struct CancelCommand {
    /// Jobs, e.g. 5, 1 3 5-8, last, all, a name, or a UUID prefix; or chunks, e.g. 36.5-9
    #[arg(required = true)]
    job: Vec<Selector>,
}

impl CancelCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut selector = combine(self.job)?;
        let connection = &mut context.connect()?;
        let output = &context.output;
        if let Selector::Jobs(JobSelector::One(word))
        | Selector::Chunks(ChunkSelector { job: word, .. }) = &mut selector
        {
            resolve(connection, word)?;
        }

        let mut ranges: Vec<(JobRecord, ChunkRange)> = Vec::new();
        let named = match &selector {
            Selector::Jobs(jobs) => {
                let all = |job: JobRecord| (job, ChunkRange::new(0, u32::MAX));
                // Cancel the newest job first. Otherwise, canceling a job could start a later job
                // that waits for it to end.
                ranges.extend(
                    connection
                        .select_parts(jobs, false)?
                        .into_iter()
                        .rev()
                        .map(all),
                );
                jobs.clone()
            }
            Selector::Chunks(chunks) => {
                let job = connection.job(&chunks.job)?;
                let selected = select(connection, &job, chunks)?;
                ranges.extend(selected.ranges().map(|range| (job.clone(), range)));
                JobSelector::One(chunks.job.clone())
            }
        };

        let each: Vec<(JobId, ChunkRange)> = ranges
            .iter()
            .map(|(job, range)| (job.job, *range))
            .collect();
        let mut canceled: Vec<(JobRecord, u64)> = Vec::new();
        for ((job, _), count) in ranges.into_iter().zip(connection.cancel_each(&each)?) {
            match canceled.last_mut() {
                Some((last, sum)) if last.job == job.job => *sum += count,
                _ => canceled.push((job, count)),
            }
        }
        canceled.reverse();

        if canceled.is_empty() {
            output.note("no job is waiting or running: nothing to cancel");
        }
        let values = canceled
            .iter()
            .map(|(job, count)| canceled_json(job, *count))
            .collect();
        let (key, value) = one_or_all(&named, values);
        output.value(key, value, || {
            let line = |(job, count): &(JobRecord, u64)| match count {
                // The job has ended in the meantime, perhaps because it depended on another
                // canceled job.
                0 => format!("job {}: nothing to cancel\n", job.number),
                1 => format!("job {}: 1 chunk canceled\n", job.number),
                _ => format!("job {}: {count} chunks canceled\n", job.number),
            };
            canceled.iter().map(line).collect()
        });
        Ok(0)
    }
}

/// Combines the words of the command line: several jobs, or the chunks of one.
fn combine(mut words: Vec<Selector>) -> Result<Selector, Failure> {
    if words.len() == 1 {
        return Ok(words.remove(0));
    }

    let mut jobs = Vec::new();
    for word in words {
        match word {
            Selector::Jobs(selector) => jobs.push(selector),
            Selector::Chunks(ChunkSelector { job, .. }) => {
                let message = format!("the chunks of job {job} must be the only argument");
                let hint = format!("List them with commas, for example: zg cancel {job}.3,5");
                return Err(Failure::usage(message).hint(hint));
            }
        }
    }
    union(&jobs).map(Selector::Jobs)
}

fn canceled_json(job: &JobRecord, count: u64) -> Value {
    json!({ "id": job.job.to_string(), "number": job.number, "canceled": count })
}

/// The selected chunks of a job. There is at least one.
fn select(
    connection: &mut Connection,
    job: &JobRecord,
    chunks: &ChunkSelector,
) -> Result<ChunkSet, Failure> {
    let selected = match (&chunks.chunks, chunks.state) {
        // Do not fetch the chunk records: there may be many.
        (Some(numbers), None) if numbers.count() > 1 => job.array.positions(numbers),
        _ => select_chunks(connection, job, chunks)?
            .iter()
            .map(|it| ChunkRange::one(it.chunk))
            .collect(),
    };
    if selected.is_empty() {
        let message = format!(
            "job {} has no such chunks; its array is {}",
            job.number,
            array_text(&job.array)
        );
        return Err(Failure::new(ErrorCode::NotFound, message));
    }
    Ok(selected)
}
