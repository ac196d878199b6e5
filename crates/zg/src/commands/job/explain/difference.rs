//! Finds what differs between the copies of a chunk that has no majority.

use std::collections::{BTreeMap, BTreeSet};

use client::Connection;
use client::escape::printable;
use client::report::Failure;
use wire::record::{ChunkRecord, JobRecord};
use wire::{Cause, FileAddress, OutputStream};

/// Number of a job's first chunks among which an example is looked for, at a time.
const PAGE_CHUNKS: u32 = 1_000;

/// Says in which files the kept copies of a job differ, for its first chunk without a majority.
/// `None` if it has none.
pub fn of_job(connection: &mut Connection, job: &JobRecord) -> Result<Option<String>, Failure> {
    if job.kept_copies.is_empty() || job.counts.failed == 0 {
        return Ok(None);
    }
    let Some(chunk) = first_disputed(connection, job)? else {
        return Ok(None);
    };

    let mut numbers = Vec::new();
    let mut runs = Vec::new();
    for number in &job.kept_copies {
        // Its owner may have deleted the copy.
        let Ok(copy) = connection.job(&number.to_string()) else {
            continue;
        };
        if let Some(run) = connection
            .chunks_from(copy.job, chunk, 1)?
            .pop()
            .filter(|run| run.result.is_some())
        {
            numbers.push(number.to_string());
            runs.push(parts_of(connection, &run)?);
        }
    }

    let names: BTreeSet<&String> = runs.iter().flat_map(BTreeMap::keys).collect();
    let differs = |name: &&String| runs.iter().any(|run| run.get(*name) != runs[0].get(*name));
    let names: Vec<&str> = names
        .into_iter()
        .filter(differs)
        .map(String::as_str)
        .take(5)
        .collect();
    let what = if names.is_empty() {
        "too few copies have run it".into()
    } else {
        format!("they differ in {}", names.join(", "))
    };

    let chunk = job.array.number(chunk);
    let numbers = numbers.join(", ");
    Ok(Some(format!(
        "the copies of chunk {chunk} have no majority: {what}. Their outputs are in jobs {numbers}"
    )))
}

fn first_disputed(connection: &mut Connection, job: &JobRecord) -> Result<Option<u32>, Failure> {
    let is_disputed = |run: &&ChunkRecord| {
        run.result
            .is_some_and(|result| result.cause == Cause::Policy)
    };
    for first in (0..job.counts.total() as u32).step_by(PAGE_CHUNKS as usize) {
        if let Some(run) = connection
            .chunks_from(job.job, first, PAGE_CHUNKS)?
            .iter()
            .find(is_disputed)
        {
            return Ok(Some(run.chunk));
        }
    }
    Ok(None)
}

/// What is compared of a run, by name. Each value stands for the content.
fn parts_of(
    connection: &mut Connection,
    run: &ChunkRecord,
) -> Result<BTreeMap<String, String>, Failure> {
    let result = run.result.expect("the run has ended");
    let mut parts = BTreeMap::from([(
        "the exit code".into(),
        format!("{:?}", (result.exit_code, result.signal, result.cause)),
    )]);
    if let Some(stdout) = result
        .bundle
        .and_then(|bundle| bundle.stream(OutputStream::Output))
    {
        parts.insert("standard output".into(), hash_of(connection, stdout)?);
    }

    for output in connection
        .outputs_of(std::slice::from_ref(run))?
        .into_iter()
        .flatten()
        .flatten()
    {
        parts.insert(
            format!("'{}'", printable(&output.name)),
            format!("{:?}", (output.kind, output.hash, output.target)),
        );
    }
    Ok(parts)
}

fn hash_of(connection: &mut Connection, address: FileAddress) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    connection.read_to(address, &mut bytes)?;
    Ok(content::hash_bytes(&bytes).to_string())
}
