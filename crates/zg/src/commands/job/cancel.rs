//! `zg job cancel`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use clap::Args;
use client::jobs::selection::select_chunks;
use client::report::{Failure, title_of};
use client::study::Versions;
use client::{ChunkSelector, Connection, JobSelector, RowSelector, Selector, array_text};
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use wire::record::JobRecord;
use wire::{ChunkRange, ChunkSet, ErrorCode, JobId};

use super::change::{resolve, to_change};
use crate::ui::jobs::one_or_all;

/// Cancel jobs
#[derive(Args)]
pub struct CancelCommand {
    /// Jobs, e.g. 5, 1 3 5-8, last, all, a name, or a UUID prefix; or chunks, e.g. 36.5-9 or NAME/lr=0.1
    #[arg(required = true)]
    job: Vec<RowSelector>,
}

impl CancelCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let mut words = Vec::new();
        let mut named = Vec::new();
        let mut ranges = Vec::new();
        for RowSelector(word) in &self.job {
            if let Some(of_rows) = select_rows(connection, word)? {
                let jobs = of_rows.iter().map(|(job, _)| job.number);
                named.extend(
                    BTreeSet::from_iter(jobs)
                        .iter()
                        .map(|number| JobSelector::One(number.to_string())),
                );
                ranges.extend(of_rows);
                continue;
            }

            let mut word = word.parse()?;
            if let Selector::Chunks(chunks) = &mut word {
                connection.settle_to_change(chunks)?;
            }
            connection.settle(&mut word)?;
            named.push(jobs_of(&word));
            words.push(word);
        }
        let named = JobSelector::union(&named);
        ranges.extend(select_ranges(connection, words)?);
        // Otherwise, canceling a job could start a later job that waits for it to end.
        ranges.sort_by_key(|(job, _)| Reverse(job.number));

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
                0 => format!("job {}: nothing to cancel\n", title_of(job)),
                1 => format!("job {}: 1 chunk canceled\n", title_of(job)),
                _ => format!("job {}: {count} chunks canceled\n", title_of(job)),
            };
            canceled.iter().map(line).collect()
        });
        Ok(0)
    }
}

fn jobs_of(word: &Selector) -> JobSelector {
    match word {
        Selector::Jobs(jobs) => jobs.clone(),
        Selector::Chunks(chunks) => JobSelector::One(chunks.job.clone()),
    }
}

/// Returns the chunks of a study, a stage or rows, in all jobs that may still run them. `None` if the
/// argument is of another kind.
fn select_rows(
    connection: &mut Connection,
    word: &str,
) -> Result<Option<Vec<(JobRecord, ChunkRange)>>, Failure> {
    let Some(rows) = connection.select_rows(word, Versions::All)? else {
        return Ok(None);
    };
    connection.check_one_study(word)?;

    let mut parts = rows.into_rows()?;
    let newest = parts.last().map(|part| part.job.job);
    parts.retain(|part| !part.job.state.is_terminal() || Some(part.job.job) == newest);

    let mut ranges = Vec::new();
    for part in parts {
        ranges.extend(
            part.indexes()
                .ranges()
                .map(|range| (part.job.clone(), range)),
        );
    }
    Ok(Some(ranges))
}

/// Returns the chunks to cancel.
fn select_ranges(
    connection: &mut Connection,
    words: Vec<Selector>,
) -> Result<Vec<(JobRecord, ChunkRange)>, Failure> {
    let mut ranges = Vec::new();
    let mut whole_jobs = Vec::new();
    for word in words {
        match word {
            Selector::Jobs(jobs) => whole_jobs.push(jobs),
            Selector::Chunks(mut chunks) => {
                resolve(connection, &mut chunks.job)?;
                let job = connection.job(&chunks.job)?;
                let selected = select(connection, &job, &chunks)?;
                ranges.extend(selected.ranges().map(|range| (job.clone(), range)));
            }
        }
    }

    if !whole_jobs.is_empty() {
        let selector = to_change(connection, &whole_jobs)?;
        for job in connection.select_parts(&selector, false)? {
            ranges.push((job, ChunkRange::new(0, u32::MAX)));
        }
    }
    Ok(ranges)
}

fn canceled_json(job: &JobRecord, count: u64) -> Value {
    json!({ "id": job.job.to_string(), "number": job.number, "canceled": count })
}

/// Returns the selected chunks of a job. There is at least one.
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
