//! `zg chunk info`.

use std::collections::BTreeMap;

use clap::Args;
use client::jobs::selection::select_chunks;
use client::{ChunkSelector, json};
use serde_json::Value;
use terminal::context::{CommandResult, Context};
use terminal::output::eprint;

use crate::ui::jobs::row_json;
use crate::ui::json_text;

/// Maximum number of earlier attempts that `zg chunk info` shows.
const PARTIAL_OUTPUTS_MAX: u32 = 10_000;

/// Show all details of chunks, including their output files
#[derive(Args)]
pub struct InfoCommand {
    /// A job or some of its chunks, e.g. 36, 36.1 or 36.1-3
    pub chunks: ChunkSelector,
}

impl InfoCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        connection.settle_chunks(&mut self.chunks)?;
        let output = &context.output;

        let job = connection.job(&self.chunks.job)?;
        let chunks = select_chunks(connection, &job, &self.chunks)?;
        let table = connection.table_of(&job).unwrap_or_default();

        let first = chunks.first().map_or(0, |chunk| chunk.chunk);
        let partial_outputs =
            connection.partial_outputs_from(job.job, first, PARTIAL_OUTPUTS_MAX)?;
        let mut earlier: BTreeMap<u32, Vec<Value>> = BTreeMap::new();
        for (run, outputs) in partial_outputs
            .iter()
            .zip(connection.outputs_of(&partial_outputs)?)
        {
            earlier
                .entry(run.chunk)
                .or_default()
                .push(json::chunk(&job.array, run, outputs.as_deref().ok()).into());
        }
        let mut details = Vec::new();
        for (chunk, outputs) in chunks.iter().zip(connection.outputs_of(&chunks)?) {
            let mut value = Value::from(json::chunk(&job.array, chunk, outputs.as_deref().ok()));
            if let Err(error) = outputs {
                let number = job.array.number(chunk.chunk);
                eprint(&format!(
                    "zg: cannot list the outputs of {}.{number}: {error}\n",
                    job.number
                ));
            }
            if !table.table.is_empty() {
                value["row"] = row_json(&table.row(job.array.number(chunk.chunk))?);
            }
            value["earlier_attempts"] = earlier.remove(&chunk.chunk).unwrap_or_default().into();
            details.push(value);
        }

        let mut texts = Vec::new();
        if !output.is_json() {
            texts.extend(details.iter().map(json_text::lines));
        }
        output.value("chunks", details.into(), || texts.join("\n"));
        Ok(0)
    }
}
