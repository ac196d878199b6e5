//! `zg job table`.

use std::io::{self, Write};

use clap::Args;
use client::selected::select_chunks;
use client::{ChunkSelector, ClientError, ReadError};
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::eprint;
use wire::record::ChunkRecord;

use crate::ui::jobs::row_json;

/// The columns after those of the job.
const OUTCOME: [&str; 5] = ["state", "exit_code", "seconds", "memory_bytes", "last_line"];

/// Print a CSV table of a job's chunks
///
/// Its columns are the parameters, state, time, memory and last line of output.
#[derive(Args)]
pub struct TableCommand {
    /// A job or some of its chunks, e.g. 36, 36.failed or 36.1-3
    chunks: ChunkSelector,
}

impl TableCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        let selector = &self.chunks;

        let job = connection.job(&selector.job)?;
        let table = connection.table_of(&job)?;
        let failed = |error: csv::Error| ReadError::Output(error.into());
        let mut text = csv::Writer::from_writer(if output.is_json() {
            Box::new(io::sink()) as Box<dyn Write>
        } else {
            Box::new(io::stdout())
        });

        // Our own names give way to those of the job.
        let columns = table.table.columns();
        let own = |name: &str| {
            if columns.contains(&name) {
                format!("zg_{name}")
            } else {
                name.to_owned()
            }
        };
        let parameters = columns.iter().map(|name| (*name).to_owned());
        text.write_record(
            [own("chunk")]
                .into_iter()
                .chain(parameters)
                .chain(OUTCOME.map(own)),
        )
        .map_err(failed)?;

        let chunks = select_chunks(connection, &job, selector)?;
        let mut list = connection.last_line_list(&chunks);
        let mut values = Vec::new();
        let mut exit = 0;
        for chunk in chunks {
            let number = job.array.number(chunk.chunk);
            let row = table.row(number)?;
            let last_line = match connection.last_line(&mut list, &chunk) {
                Err(error @ ClientError::Refused { .. }) => {
                    let name = format!("{}.{number}", job.number);
                    eprint(&format!("zg: cannot read the output of {name}: {error}\n"));
                    exit = 1;
                    None
                }
                read => read?,
            };
            let outcome = outcome(&chunk, last_line);

            let cells = row
                .0
                .iter()
                .map(|(_, cell)| cell.clone())
                .chain(outcome.iter().map(cell));
            text.write_record([number.to_string().into_bytes()].into_iter().chain(cells))
                .map_err(failed)?;
            if output.is_json() {
                let mut value = json!({ "chunk": number, "row": row_json(&row) });
                for (name, cell) in OUTCOME.into_iter().zip(outcome) {
                    value[name] = cell;
                }
                values.push(value);
            }
        }

        text.flush().map_err(ReadError::Output)?;
        output.value("rows", values.into(), String::new);
        Ok(exit)
    }
}

/// The values of the `OUTCOME` columns.
fn outcome(chunk: &ChunkRecord, last_line: Option<String>) -> [Value; 5] {
    let result = chunk.result;
    [
        json!(chunk.state.word()),
        json!(result.and_then(|result| result.exit_code)),
        json!(result.map(|result| (result.duration_us / 1_000) as f64 / 1e3)),
        json!(result.map(|result| result.max_rss_kib.saturating_mul(1024))),
        json!(last_line),
    ]
}

fn cell(value: &Value) -> Vec<u8> {
    match value {
        Value::Null => Vec::new(),
        Value::String(text) => text.clone().into_bytes(),
        number => number.to_string().into_bytes(),
    }
}
