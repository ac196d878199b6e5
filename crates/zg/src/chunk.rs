//! `zg chunk`: the state, result and output files of each chunk.

use std::collections::BTreeMap;

use clap::Subcommand;
use client::quantity::size_text;
use client::{ChunkSelector, Connection, LoadedTable, array_text, shape};
use serde_json::Value;
use wire::ChunkState;
use wire::record::{ChunkRecord, JobRecord, NodeRecord};
use wire::{ErrorCode, Executor, NodeId};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::json_text;
use super::output::{Output, eprint, printable};
use super::top::{used_cpus, used_memory};

/// Maximum number of earlier attempts that `zg chunk info` shows.
const REMAINS_MAX: u32 = 10_000;

#[derive(Subcommand)]
pub enum ChunkCommand {
    /// List the chunks of a job
    List {
        /// A job or some of its chunks, e.g. 36, 36.1 or 36.1-3
        chunks: ChunkSelector,
    },
    /// Show all details of chunks, including their output files
    Info {
        /// A job or some of its chunks, e.g. 36, 36.1 or 36.1-3
        chunks: ChunkSelector,
    },
}

impl ChunkCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let (Self::List { chunks: selector } | Self::Info { chunks: selector }) = &self;
        let mut connection = context.connect()?;
        let job = connection.job(&selector.job)?;
        let chunks = select(&mut connection, &job, selector)?;
        let output = &context.output;
        let is_table = matches!(self, Self::List { .. }) && !output.is_json();
        let table = connection.table_of(&job).unwrap_or_default();
        if is_table {
            let nodes = connection.nodes()?;
            output.value("chunks", Value::Null, || {
                text(output, &job, &table, &chunks, &nodes)
            });
            return Ok(0);
        }
        let first = chunks.first().map_or(0, |chunk| chunk.chunk);
        let remains = connection.remains_from(job.job, first, REMAINS_MAX)?;
        let mut earlier: BTreeMap<u32, Vec<Value>> = BTreeMap::new();
        for (run, outputs) in remains.iter().zip(connection.outputs_of(&remains)?) {
            earlier
                .entry(run.chunk)
                .or_default()
                .push(shape::chunk(&job.array, run, outputs.as_deref().ok()).into());
        }
        let mut details = Vec::new();
        for (chunk, outputs) in chunks.iter().zip(connection.outputs_of(&chunks)?) {
            let mut value = Value::from(shape::chunk(&job.array, chunk, outputs.as_deref().ok()));
            if let Err(error) = outputs {
                let number = job.array.number(chunk.chunk);
                eprint(&format!(
                    "zg: cannot list the outputs of {}.{number}: {error}\n",
                    job.number
                ));
            }
            if !table.table.is_empty() {
                value["row"] = super::table::row_json(&table.row(job.array.number(chunk.chunk))?);
            }
            value["earlier_attempts"] = earlier.remove(&chunk.chunk).unwrap_or_default().into();
            details.push(value);
        }
        let text = |details: &[Value]| {
            details
                .iter()
                .map(json_text::lines)
                .collect::<Vec<_>>()
                .join("\n")
        };
        let text = if output.is_json() {
            String::new()
        } else {
            text(&details)
        };
        output.value("chunks", details.into(), || text);
        Ok(0)
    }
}

/// The selected chunks of `job`, ordered by index.
pub fn select(
    connection: &mut Connection,
    job: &JobRecord,
    selector: &ChunkSelector,
) -> Result<Vec<ChunkRecord>, Failure> {
    let Some(numbers) = &selector.chunks else {
        let mut chunks = connection.chunks(job.job)?;
        chunks.retain(|chunk| selector.includes(job.array.number(chunk.chunk), chunk.state));
        return match selector.state.filter(|_| chunks.is_empty()) {
            Some(state) => {
                let message = format!("job {} has no {state} chunks", job.number);
                Err(Failure::new(ErrorCode::NotFound, message)
                    .hint(format!("See: zg chunk list {}", job.number)))
            }
            None => Ok(chunks),
        };
    };
    let missing = |number: u64| {
        let message = format!(
            "job {} has no chunk {number}; its array is {}",
            job.number,
            array_text(&job.array)
        );
        Failure::new(ErrorCode::NotFound, message)
            .hint(format!("See: zg chunk list {}", job.number))
    };
    if numbers.count() == 1 {
        let number = numbers.number(0);
        let index = job.array.index(number).ok_or_else(|| missing(number))?;
        return Ok(connection.chunks_from(job.job, index, 1)?);
    }
    let mut chunks = connection.chunks(job.job)?;
    chunks.retain(|chunk| selector.includes(job.array.number(chunk.chunk), chunk.state));
    if chunks.is_empty() {
        return Err(missing(numbers.number(0)));
    }
    Ok(chunks)
}

fn text(
    output: &Output,
    job: &JobRecord,
    table: &LoadedTable,
    chunks: &[ChunkRecord],
    nodes: &[NodeRecord],
) -> String {
    let none = || "-".to_owned();
    let names: BTreeMap<NodeId, &str> = nodes
        .iter()
        .map(|node| (node.node, node.name.as_str()))
        .collect();
    let name = |node: NodeId| match names.get(&node) {
        Some(name) => printable(name.as_bytes()),
        None => shape::node_id(node).unwrap_or_else(none),
    };
    let is_running = |chunk: &ChunkRecord| chunk.state == ChunkState::Running;
    let has_running = chunks.iter().any(is_running);
    let row = |chunk: &ChunkRecord| {
        let result = chunk.result.as_ref();
        let end = match result.map(|result| (result.exit_code, result.signal)) {
            Some((_, Some(signal))) => format!("signal {signal}"),
            Some((Some(code), None)) => code.to_string(),
            Some((None, None)) | None => none(),
        };
        let seconds = |micros: u64| format!("{:.3}", micros as f64 / 1e6);
        // A canceled chunk has no result, but may have run.
        let run_time = chunk
            .started_at
            .zip(chunk.finished_at)
            .map(|(start, end)| end.0.saturating_sub(start.0));
        let cells = [
            format!("{}.{}", job.number, job.array.number(chunk.chunk)),
            chunk.state.word().to_owned(),
            chunk.attempt.to_string(),
            end,
            client::reason::cause(chunk).map_or_else(none, str::to_owned),
            result
                .map(|result| result.duration_us)
                .or(run_time)
                .map_or_else(none, seconds),
            result.map_or_else(none, |result| seconds(result.cpu_us)),
            result.map_or_else(none, |result| {
                size_text(result.max_rss_kib.saturating_mul(1024))
            }),
            match result.map(|result| result.executor) {
                Some(executor @ (Executor::Crun | Executor::Docker)) => {
                    format!("{} ({executor})", chunk.node.map_or_else(none, &name))
                }
                Some(Executor::Process) | None => chunk.node.map_or_else(none, &name),
            },
        ];
        let uses = [
            used_cpus(chunk.load, job.cpus_milli.into()),
            used_memory(chunk.load, job.control.memory),
        ];
        let uses = uses
            .map(|text| if is_running(chunk) { text } else { none() })
            .into_iter()
            .filter(|_| has_running);
        cells
            .into_iter()
            .chain(uses)
            .chain(
                table
                    .name(job.array.number(chunk.chunk))
                    .map(|name| printable(&name)),
            )
            .collect()
    };
    let rows: Vec<Vec<String>> = chunks.iter().map(row).collect();
    let mut headers = vec![
        "CHUNK", "STATE", ">ATTEMPT", "EXIT", "CAUSE", ">SECONDS", ">CPU S", ">MAX RSS", "NODE",
    ];
    headers.extend(
        [">CPUS USED/ASKED", ">MEMORY USED/ASKED"]
            .into_iter()
            .filter(|_| has_running),
    );
    headers.extend((!table.table.is_empty()).then_some("ROW"));
    output.fitted_table(
        &headers,
        &rows,
        &[
            "CPU S", "ATTEMPT", "NODE", "MAX RSS", "CAUSE", "SECONDS", "EXIT",
        ],
    )
}
