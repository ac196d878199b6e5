//! Finds the differences between the redundant runs of a job: wrong outputs, and chunks without a
//! majority.

use std::collections::{BTreeMap, BTreeSet};

use wire::record::{ChunkRecord, JobRecord};
use wire::{Cause, FileAddress, OutputStream};

use crate::Connection;
use crate::escape::printable;
use crate::report::Failure;

/// Number of chunks that are read at a time while searching for an example.
const PAGE_CHUNKS: u32 = 1_000;

/// Describes how the kept redundant runs of a job differ, with one line for each finding. Returns
/// `None` if no redundant runs were kept.
pub fn of_job(connection: &mut Connection, job: &JobRecord) -> Result<Option<String>, Failure> {
    // The owner may have deleted a redundant run.
    let numbers = job.kept_redundant_runs.iter();
    let redundant_runs: Vec<JobRecord> = numbers
        .filter_map(|number| connection.job(&number.to_string()).ok())
        .collect();
    if redundant_runs.is_empty() {
        return Ok(None);
    }

    let disputed = first_disputed(connection, job)?;
    let mut lines = Vec::new();
    for redundant_run in &redundant_runs {
        if let Some(chunk) = redundant_run.wrong_chunk {
            lines.push(describe_wrong(connection, job, redundant_run, chunk)?);
        } else if disputed.is_none() {
            lines.push(format!(
                "in one redundant run, a chunk differs from the majority. Its outputs are in job {}",
                redundant_run.number
            ));
        }
    }
    if let Some(chunk) = disputed {
        lines.push(describe_dispute(connection, job, &redundant_runs, chunk)?);
    }
    Ok(Some(lines.join("\n")))
}

/// Describes a chunk of a redundant run whose output was outvoted by the other runs.
fn describe_wrong(
    connection: &mut Connection,
    job: &JobRecord,
    redundant_run: &JobRecord,
    chunk: u32,
) -> Result<String, Failure> {
    let wrong = ended_run(connection, redundant_run, chunk)?;
    let right = ended_run(connection, job, chunk)?;

    let worker = match wrong.as_ref().and_then(|run| run.node) {
        Some(id) => {
            let known = connection.nodes()?.into_iter().find(|node| node.node == id);
            known.map_or_else(
                || id.to_string(),
                |node| printable(node.full_name().as_bytes()),
            )
        }
        None => "an unknown worker".into(),
    };

    let runs: Vec<ChunkRecord> = wrong.into_iter().chain(right).collect();
    let what = differing_parts(connection, &runs)?.unwrap_or_else(|| "its output".into());

    let chunk = job.array.number(chunk);
    let number = redundant_run.number;
    Ok(format!(
        "the redundant run on {worker} was wrong: chunk {chunk} differs from the majority in {what}. Its outputs are in job {number}"
    ))
}

/// Describes a chunk that has no majority.
fn describe_dispute(
    connection: &mut Connection,
    job: &JobRecord,
    redundant_runs: &[JobRecord],
    chunk: u32,
) -> Result<String, Failure> {
    let mut numbers = Vec::new();
    let mut runs = Vec::new();
    for redundant_run in redundant_runs {
        if let Some(run) = ended_run(connection, redundant_run, chunk)? {
            numbers.push(redundant_run.number.to_string());
            runs.push(run);
        }
    }

    let what = match differing_parts(connection, &runs)? {
        Some(names) => format!("they differ in {names}"),
        None => "too few redundant runs have completed it".into(),
    };

    let chunk = job.array.number(chunk);
    let numbers = numbers.join(", ");
    Ok(format!(
        "the redundant runs of chunk {chunk} have no majority: {what}. Their outputs are in jobs {numbers}"
    ))
}

/// The record of a chunk, if it has a result.
fn ended_run(
    connection: &mut Connection,
    job: &JobRecord,
    chunk: u32,
) -> Result<Option<ChunkRecord>, Failure> {
    let run = connection.chunks_from(job.job, chunk, 1)?.pop();
    Ok(run.filter(|run| run.result.is_some()))
}

/// Names the first parts in which the given runs differ. Returns `None` if the runs are equal.
fn differing_parts(
    connection: &mut Connection,
    runs: &[ChunkRecord],
) -> Result<Option<String>, Failure> {
    let mut parts = Vec::new();
    for run in runs {
        parts.push(parts_of(connection, run)?);
    }

    let names: BTreeSet<&String> = parts.iter().flat_map(BTreeMap::keys).collect();
    let names: Vec<&str> = names
        .into_iter()
        .filter(|name| {
            parts
                .iter()
                .any(|run| run.get(*name) != parts[0].get(*name))
        })
        .map(String::as_str)
        .take(5)
        .collect();
    Ok((!names.is_empty()).then(|| names.join(", ")))
}

fn first_disputed(connection: &mut Connection, job: &JobRecord) -> Result<Option<u32>, Failure> {
    if job.counts.failed == 0 {
        return Ok(None);
    }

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

/// The compared parts of a run, by name. Each value identifies the content of its part.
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
