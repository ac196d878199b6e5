//! `zg job requeue`.

use clap::Args;
use client::ChunkSelector;
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::job::requeue;

use super::change::resolve;

/// Stop running chunks and start them again, as a new attempt of the same job
///
/// The programs receive SIGTERM. This does not count as a retry. If the job has --checkpoint, the
/// next attempt starts in the files of this one.
#[derive(Args)]
pub struct RequeueCommand {
    /// A job or some of its chunks, e.g. 36, 36.1 or 36.1-3
    chunks: ChunkSelector,
}

impl RequeueCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        connection.settle_to_change(&mut self.chunks)?;
        let output = &context.output;
        resolve(connection, &mut self.chunks.job)?;
        let selector = &self.chunks;

        let (job, count) = requeue(connection, selector)?;
        let value = json!({ "id": job.job.to_string(), "number": job.number, "requeued": count });
        let chunks = if count == 1 { "chunk" } else { "chunks" };
        output.value("job", value, || {
            format!("job {}: {count} {chunks} requeued", job.number)
        });
        Ok(0)
    }
}
