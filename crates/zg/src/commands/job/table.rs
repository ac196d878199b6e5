//! `zg job table`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, IsTerminal};

use clap::Args;
use client::escape::printable;
use client::jobs::selection::select_chunks;
use client::quantity::size_text;
use client::report::Failure;
use client::results::table::{ColumnKind, ResultRow, ResultTable};
use client::study::{SelectedRows, Versions};
use client::{Connection, JobSelector, ReadError, RowSelector, Selector, json};
use serde_json::{Value, json};
use submit::resume::record_output;
use terminal::context::{CommandResult, Context};
use terminal::output::{Output, eprint, print};

/// Print a table of a job's results
///
/// Each chunk is a row, with its parameters, state, time, memory and last line of output. If it has
/// printed a JSON object at the end, such as {"loss": 0.17}, its fields become columns too. A running
/// chunk shows its latest line and values. The table is aligned on a terminal, and written as CSV to
/// a pipe or a file. Several jobs share one table, which begins with the column `job`. A name selects
/// its job together with the rows of the jobs that it has resumed.
#[derive(Args)]
pub struct TableCommand {
    /// Jobs or some of their chunks, e.g. 36, 36-38, a name, NAME/lr=0.1, 36.failed or 36.1-3
    #[arg(default_value = "last")]
    job: Vec<RowSelector>,
    /// Print the count, mean and standard deviation of the finished rows for each value of a column
    #[arg(long, value_name = "COLUMN", value_delimiter = ',')]
    group_by: Vec<String>,
    /// Sort by a column, in ascending order; missing values and NaN come last
    #[arg(long, value_name = "COLUMN")]
    sort: Option<String>,
    /// Sort in descending order
    #[arg(long, requires = "sort")]
    descending: bool,
}

impl TableCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let selected = select(connection, &self.job)?;
        if let Some(newest) = selected.last() {
            record_output(newest.job.job);
        }
        let mut table = connection.result_table(selected)?;
        let without_hint = |error| Failure::from(error).hint("");
        if self.group_by.is_empty() {
            connection.add_latest_lines(&mut table, |_| true);
        } else {
            table.group_by(&self.group_by).map_err(without_hint)?;
        }
        if let Some(column) = &self.sort {
            table.sort(column, self.descending).map_err(without_hint)?;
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
            print(aligned(output, &table, !self.group_by.is_empty()).trim_end());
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

/// Returns the selected rows, each once and in the order of their jobs.
fn select(
    connection: &mut Connection,
    words: &[RowSelector],
) -> Result<Vec<SelectedRows>, Failure> {
    let mut parts = Vec::new();
    let mut whole_jobs = Vec::new();
    for RowSelector(word) in words {
        if let Some(rows) = connection.select_rows(word, Versions::Newest)? {
            parts.extend(rows.into_rows()?);
            continue;
        }

        let mut word = word.parse()?;
        connection.settle(&mut word)?;
        match word {
            Selector::Jobs(jobs) => whole_jobs.push(jobs),
            Selector::Chunks(selector) => {
                let job = connection.job(&selector.job)?;
                let chunks = select_chunks(connection, &job, &selector)?;
                parts.push(connection.plain_rows(job, chunks)?);
            }
        }
    }
    if !whole_jobs.is_empty() {
        for job in connection.select_parts(&JobSelector::union(&whole_jobs), true)? {
            let chunks = connection.chunks(job.job)?;
            parts.push(connection.plain_rows(job, chunks)?);
        }
    }

    let mut selected = BTreeMap::<_, SelectedRows>::new();
    for part in parts {
        match selected.entry((part.job.number, part.is_left_out)) {
            Entry::Vacant(entry) => drop(entry.insert(part)),
            Entry::Occupied(entry) => {
                let chunks = &mut entry.into_mut().chunks;
                chunks.extend(part.chunks);
                chunks.sort_by_key(|chunk| chunk.chunk);
                chunks.dedup_by_key(|chunk| chunk.chunk);
            }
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

/// Formats the table for a terminal. Numeric columns are right-aligned. Last values share the columns
/// of final ones, because the state tells them apart.
fn aligned(output: &Output, table: &ResultTable, is_grouped: bool) -> String {
    let mut headers = Vec::new();
    let mut rows = vec![Vec::new(); table.rows.len()];
    for column in &table.columns {
        if matches!(column.kind, ColumnKind::LastField(_)) {
            continue;
        }
        let cells: Vec<String> = table
            .rows
            .iter()
            .map(|row| cell(row, column.kind, is_grouped))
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

fn cell(row: &ResultRow, column: ColumnKind, is_grouped: bool) -> String {
    if let ColumnKind::Field(position) = column {
        match row.value(column) {
            Value::Null => return printable(&row.text(ColumnKind::LastField(position))),
            Value::Number(number) if is_grouped && number.is_f64() => {
                let short = format!("{:.4e}", number.as_f64().unwrap_or_default());
                return json!(short.parse::<f64>().ok()).to_string();
            }
            _ => {}
        }
    }

    match column.word() {
        "last_line" if row.has_fields() => String::new(),
        "left_out" => if row.value(column) == true { "yes" } else { "" }.into(),
        "memory_bytes" => row.value(column).as_u64().map_or_default(size_text),
        _ => printable(&row.text(column)),
    }
}
