//! `zg job timeline`: when and where the chunks of a job ran, in the Trace Event Format of Chrome.

use std::collections::BTreeMap;

use client::{ChunkSelector, Connection};
use serde_json::{Value, json};
use wire::record::{ChunkRecord, JobRecord, NodeRecord};
use wire::{NodeId, WallTime};

use super::chunk;
use super::context::CommandResult;
use super::output;

pub fn print(connection: &mut Connection, selector: &ChunkSelector) -> CommandResult {
    let job = connection.job(&selector.job)?;
    let chunks = chunk::select(connection, &job, selector)?;
    let nodes = connection.nodes()?;
    let now = connection.clock().wall();
    output::print(&trace(&job, &chunks, &nodes, now).to_string());
    Ok(0)
}

/// Builds the trace, with one process per worker. Chunks that overlap in time go into different threads (rows).
fn trace(job: &JobRecord, chunks: &[ChunkRecord], nodes: &[NodeRecord], now: WallTime) -> Value {
    let mut ran: Vec<&ChunkRecord> = chunks.iter().filter(|chunk| chunk.started_at != WallTime(0)).collect();
    ran.sort_by_key(|chunk| chunk.started_at);
    // For each worker, the end of the last chunk in each row.
    let mut rows = BTreeMap::<NodeId, Vec<WallTime>>::new();
    let mut events = Vec::new();
    for chunk in ran {
        let end = if chunk.finished_at == WallTime(0) { now } else { chunk.finished_at };
        let rows_of_worker = rows.entry(chunk.node).or_default();
        let row =
            rows_of_worker.iter().position(|free_at| *free_at <= chunk.started_at).unwrap_or(rows_of_worker.len());
        rows_of_worker.resize(rows_of_worker.len().max(row + 1), WallTime(0));
        rows_of_worker[row] = end;
        events.push((chunk, row, end));
    }
    let process = |node: NodeId| rows.keys().position(|known| *known == node);
    let name = |node: &NodeId| {
        nodes.iter().find(|known| known.node == *node).map_or_else(|| node.to_string(), |known| known.name.clone())
    };
    let names = rows.keys().map(
        |node| json!({ "name": "process_name", "ph": "M", "pid": process(*node), "args": { "name": name(node) } }),
    );
    let bars = events.iter().map(|(chunk, row, end)| {
        json!({
            "name": format!("{}.{}", job.number, job.array.number(chunk.chunk)),
            "cat": chunk.state.word(),
            "ph": "X",
            "ts": chunk.started_at.0,
            "dur": end.0.saturating_sub(chunk.started_at.0),
            "pid": process(chunk.node),
            "tid": row,
            "args": { "attempt": chunk.attempt },
        })
    });
    json!({ "traceEvents": names.chain(bars).collect::<Vec<Value>>(), "displayTimeUnit": "ms" })
}
