//! `zg chunk list`.

use std::collections::BTreeMap;

use clap::Args;
use client::escape::printable;
use client::jobs::selection::select_chunks;
use client::quantity::size_text;
use client::{ChunkSelector, LoadedTable, json};
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::{ChunkRecord, JobRecord, NodeRecord};
use wire::{ChunkState, Executor, NodeId};

use super::info::InfoCommand;
use crate::ui::ids;
use crate::ui::jobs::{used_cpus, used_memory};

/// List the chunks of a job
#[derive(Args)]
pub struct ListCommand {
    /// A job or some of its chunks, e.g. 36, 36.1 or 36.1-3
    chunks: ChunkSelector,
}

impl ListCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        if context.output.is_json() {
            return InfoCommand {
                chunks: self.chunks,
            }
            .execute(context);
        }

        let connection = &mut context.connect()?;
        connection.settle_chunks(&mut self.chunks)?;
        let output = &context.output;
        let job = connection.job(&self.chunks.job)?;
        let chunks = select_chunks(connection, &job, &self.chunks)?;
        if output.is_quiet() {
            let id =
                |chunk: &ChunkRecord| format!("{}.{}", job.number, job.array.number(chunk.chunk));
            output.value("chunks", Value::Null, || ids::lines(chunks.iter().map(id)));
            return Ok(0);
        }

        let table = connection.table_of(&job).unwrap_or_default();
        let nodes = connection.nodes()?;
        output.value("chunks", Value::Null, || {
            text(output, &job, &table, &chunks, &nodes)
        });
        Ok(0)
    }
}

fn text(
    output: &Output,
    job: &JobRecord,
    table: &LoadedTable,
    chunks: &[ChunkRecord],
    nodes: &[NodeRecord],
) -> String {
    let names: BTreeMap<NodeId, String> = nodes
        .iter()
        .map(|node| (node.node, node.full_name()))
        .collect();

    let has_running = chunks
        .iter()
        .any(|chunk| chunk.state == ChunkState::Running);

    let mut rows = Vec::new();
    for chunk in chunks {
        let mut row = cells(job, chunk, &names);
        if chunk.state == ChunkState::Running {
            row.push(used_cpus(chunk.load, job.cpus_milli.into()));
            row.push(used_memory(chunk.load, job.control.memory));
        } else if has_running {
            row.extend([none(), none()]);
        }
        let name = table.name(job.array.number(chunk.chunk));
        row.extend(name.map(|name| printable(&name)));
        rows.push(row);
    }

    let mut headers = vec![
        "CHUNK", "STATE", ">ATTEMPT", "EXIT", "CAUSE", ">SECONDS", ">CPU S", ">MAX RSS", "NODE",
    ];
    if has_running {
        headers.extend([">CPUS USED/ASKED", ">MEMORY USED/ASKED"]);
    }
    headers.extend((!table.table.is_empty()).then_some("ROW"));
    output.table_with_expendable(
        &headers,
        &rows,
        &[
            "CPU S", "ATTEMPT", "NODE", "MAX RSS", "CAUSE", "SECONDS", "EXIT",
        ],
    )
}

/// The cells that every row has. `names` holds the names of the nodes.
fn cells(job: &JobRecord, chunk: &ChunkRecord, names: &BTreeMap<NodeId, String>) -> Vec<String> {
    let workers: Vec<String> = chunk
        .workers()
        .iter()
        .filter_map(|node| names.get(node).cloned().or_else(|| json::node_id(*node)))
        .collect();
    let node = if workers.is_empty() {
        none()
    } else {
        workers.join(",")
    };
    let result = chunk.result.as_ref();
    let end = match result.map(|result| (result.exit_code, result.signal)) {
        Some((_, Some(signal))) => format!("signal {signal}"),
        Some((Some(code), None)) => code.to_string(),
        Some((None, None)) | None => none(),
    };

    // A canceled chunk has no result, but may have run.
    let run_time = chunk
        .started_at
        .zip(chunk.finished_at)
        .map(|(start, end)| end.0.saturating_sub(start.0));

    vec![
        format!("{}.{}", job.number, job.array.number(chunk.chunk)),
        chunk.state.word().to_owned(),
        chunk.attempt.to_string(),
        end,
        client::explain::failures::cause(chunk).map_or_else(none, str::to_owned),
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
                format!("{node} ({executor})")
            }
            Some(Executor::Process) | None => node,
        },
    ]
}

fn none() -> String {
    "-".to_owned()
}

fn seconds(micros: u64) -> String {
    format!("{:.3}", micros as f64 / 1e6)
}
