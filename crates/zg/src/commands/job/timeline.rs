//! `zg job timeline`: when and where the chunks of a job ran, in the Trace Event Format of Chrome.

use std::collections::BTreeMap;

use clap::Args;
use client::ChunkSelector;
use client::jobs::selection::select_chunks;
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output;
use wire::record::{ChunkRecord, JobRecord, NodeRecord};
use wire::{NodeId, WallTime};

/// Print a trace of when and where a job's chunks ran, for ui.perfetto.dev or
/// chrome://tracing
#[derive(Args)]
pub struct TimelineCommand {
    /// A job or some of its chunks, e.g. 36, 36.failed or 36.1-3
    chunks: ChunkSelector,
}

impl TimelineCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        connection.settle_chunks(&mut self.chunks)?;
        let selector = &self.chunks;

        let job = connection.job(&selector.job)?;
        let chunks = select_chunks(connection, &job, selector)?;
        let nodes = connection.nodes()?;
        let now = connection.clock().wall();
        output::print(&trace(&job, &chunks, &nodes, now).to_string());
        Ok(0)
    }
}

/// Builds the trace, with one process per worker. Chunks that overlap in time go into different
/// threads (rows).
fn trace(job: &JobRecord, chunks: &[ChunkRecord], nodes: &[NodeRecord], now: WallTime) -> Value {
    let mut ran: Vec<&ChunkRecord> = chunks.iter().collect();
    ran.sort_by_key(|chunk| chunk.started_at);

    // For each worker, the end of the last chunk in each row.
    let mut rows = BTreeMap::<NodeId, Vec<WallTime>>::new();
    let mut events = Vec::new();
    for chunk in ran {
        let Some((node, start)) = chunk.node.zip(chunk.started_at) else {
            continue;
        };
        let end = chunk.finished_at.unwrap_or(now);
        let rows_of_worker = rows.entry(node).or_default();
        let row = rows_of_worker
            .iter()
            .position(|free_at| *free_at <= start)
            .unwrap_or(rows_of_worker.len());
        rows_of_worker.resize(rows_of_worker.len().max(row + 1), WallTime(0));
        rows_of_worker[row] = end;
        events.push((chunk, node, row, start, end));
    }

    let process = |node: NodeId| rows.keys().position(|known| *known == node);
    let name = |node: &NodeId| {
        nodes
            .iter()
            .find(|known| known.node == *node)
            .map_or_else(|| node.to_string(), wire::record::NodeRecord::full_name)
    };
    let names = rows.keys().map(|node| {
        json!({
            "name": "process_name",
            "ph": "M",
            "pid": process(*node),
            "args": { "name": name(node) },
        })
    });
    let bars = events.iter().map(|(chunk, node, row, start, end)| {
        json!({
            "name": format!("{}.{}", job.number, job.array.number(chunk.chunk)),
            "cat": chunk.state.word(),
            "ph": "X",
            "ts": start.0,
            "dur": end.0.saturating_sub(start.0),
            "pid": process(*node),
            "tid": row,
            "args": { "attempt": chunk.attempt },
        })
    });
    json!({ "traceEvents": names.chain(bars).collect::<Vec<Value>>(), "displayTimeUnit": "ms" })
}
