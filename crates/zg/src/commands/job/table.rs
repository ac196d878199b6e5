//! `zg job table`.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};

use clap::Args;
use client::escape::printable;
use client::jobs::selection::select_chunks;
use client::quantity::size_text;
use client::report::Failure;
use client::results::table::{ColumnKind, ResultRow, ResultTable};
use client::{Connection, JobSelector, ReadError, Selector, json};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, eprint, print};
use wire::record::{ChunkRecord, JobRecord};

/// Print a table of a job's results
///
/// Each chunk is a row, with its parameters, state, time, memory and last line of output. If that
/// line is a JSON object, such as {"loss": 0.17}, its fields become columns too. A running chunk
/// shows its latest line, such as a progress bar. The table is aligned on a terminal, and written
/// as CSV to a pipe or a file. Several jobs share one table, which begins with the column `job`.
#[derive(Args)]
pub struct TableCommand {
    /// Jobs or some of their chunks, e.g. 36, 36-38, last, a name, 36.failed or 36.1-3
    #[arg(required = true)]
    job: Vec<Selector>,
    /// Sort by a column, in ascending order; missing values and NaN come last
    #[arg(long, value_name = "COLUMN")]
    sort: Option<String>,
    /// Sort in descending order
    #[arg(long, requires = "sort")]
    descending: bool,
}

impl TableCommand {
    pub fn execute(mut self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        for word in &mut self.job {
            connection.settle(word)?;
        }
        let selected = select(connection, &self.job)?;
        let mut table = connection.result_table(selected)?;
        connection.add_latest_lines(&mut table.rows);
        if let Some(column) = &self.sort {
            let sorted = table.sort(column, self.descending);
            sorted.map_err(|error| Failure::from(error).hint(""))?;
        }

        if output.is_json() {
            let rows: Vec<_> = table
                .rows
                .iter()
                .map(|row| json::result_row(&table, row))
                .collect();
            output.object(
                json!({"columns": json::result_columns(&table), "rows": rows}),
                String::new,
            );
        } else if io::stdout().is_terminal() {
            print(aligned(output, &table).trim_end());
        } else {
            write_csv(&table).map_err(|error| ReadError::Output(error.into()))?;
        }

        if table.omits_fields {
            eprint(
                "zg: the last lines have too many different fields, so some are only in last_line\n",
            );
        }
        for chunk in &table.unreadable {
            eprint(&format!(
                "zg: cannot read the output of {}.{}: {}\n",
                chunk.job, chunk.number, chunk.reason
            ));
        }
        Ok(u8::from(!table.unreadable.is_empty()))
    }
}

/// Returns the selected jobs with their selected chunks, each once and in numeric order.
fn select(
    connection: &mut Connection,
    words: &[Selector],
) -> Result<Vec<(JobRecord, Vec<ChunkRecord>)>, Failure> {
    let mut selected = BTreeMap::new();
    let mut whole_jobs = Vec::new();
    for word in words {
        match word {
            Selector::Jobs(jobs) => whole_jobs.push(jobs.clone()),
            Selector::Chunks(selector) => {
                let job = connection.job(&selector.job)?;
                let more = select_chunks(connection, &job, selector)?;

                let (_, chunks) = selected.entry(job.number).or_insert((job, Vec::new()));
                chunks.extend(more);
                chunks.sort_by_key(|chunk| chunk.chunk);
                chunks.dedup_by_key(|chunk| chunk.chunk);
            }
        }
    }

    if !whole_jobs.is_empty() {
        for job in connection.select_parts(&JobSelector::union(&whole_jobs), true)? {
            let chunks = connection.chunks(job.job)?;
            selected.insert(job.number, (job, chunks));
        }
    }
    Ok(selected.into_values().collect())
}

fn write_csv(table: &ResultTable) -> Result<(), csv::Error> {
    let mut text = csv::Writer::from_writer(io::stdout());
    let columns = || table.columns.iter();
    text.write_record(
        columns().map(|column| column.kind.without_formula(column.name.clone().into())),
    )?;
    for row in &table.rows {
        text.write_record(
            columns().map(|column| column.kind.without_formula(row.text(column.kind))),
        )?;
    }
    Ok(text.flush()?)
}

/// Formats the table for a terminal. Numeric columns are right-aligned.
fn aligned(output: &Output, table: &ResultTable) -> String {
    let mut headers = Vec::new();
    let mut rows = vec![Vec::new(); table.rows.len()];
    for column in &table.columns {
        let cells: Vec<String> = table
            .rows
            .iter()
            .map(|row| cell(row, column.kind))
            .collect();
        if column.kind == ColumnKind::LAST_LINE && cells.iter().all(String::is_empty) {
            continue;
        }

        let is_numeric = cells
            .iter()
            .all(|it| it.is_empty() || it.parse::<f64>().is_ok());
        let name = printable(column.name.as_bytes());
        headers.push(match column.kind.word() {
            "memory_bytes" => ">memory".to_owned(),
            _ if is_numeric => format!(">{name}"),
            _ => name,
        });
        for (row, cell) in rows.iter_mut().zip(cells) {
            row.push(cell);
        }
    }

    let headers: Vec<&str> = headers.iter().map(String::as_str).collect();
    output.table_with_expendable(&headers, &rows, &["memory", "exit_code", "seconds"])
}

fn cell(row: &ResultRow, column: ColumnKind) -> String {
    match column.word() {
        "last_line" if row.has_fields() => String::new(),
        "memory_bytes" => row.value(column).as_u64().map_or_default(size_text),
        _ => printable(&row.text(column)),
    }
}
