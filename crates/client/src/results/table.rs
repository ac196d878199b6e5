//! The table of the results of jobs, for `zg table`, the REST API, Python and the dashboard.
//!
//! Each chunk is a row. The columns are its number, its parameters, the fields of its last line if
//! that is a JSON object, and its outcome. A table of several jobs begins with the job's number,
//! and has the parameters and fields of all of them.

mod fields;
mod numeric;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use wire::record::{ChunkRecord, JobRecord};
use wire::{ChunkState, JobId};

use crate::{ClientError, Connection};

/// The columns after the parameters and fields.
const OUTCOME: [&str; 5] = ["state", "exit_code", "seconds", "memory_bytes", "last_line"];
/// Maximum number of fields that get a column. Without a limit, chunks that each print different
/// field names would produce a table of quadratic size.
const FIELDS_MAX: usize = 500;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColumnKind {
    Job,
    Chunk,
    /// The position among the parameters.
    Parameter(usize),
    /// The position among the fields.
    Field(usize),
    /// The position in `OUTCOME`.
    Outcome(usize),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResultColumn {
    /// The column's name, which is unique in its table.
    pub name: String,
    pub kind: ColumnKind,
}

#[derive(Clone, Debug)]
pub struct ResultRow {
    /// The number of the job.
    job: u64,
    job_id: JobId,
    /// The number of the chunk in the job's array.
    pub number: u64,
    pub chunk: ChunkRecord,
    /// The cells of the chunk's row, keyed by parameter index.
    parameters: BTreeMap<usize, Vec<u8>>,
    pub last_line: Option<String>,
    /// The field values, keyed by field index. `None` if the last line is not a JSON object.
    fields: Option<BTreeMap<usize, Value>>,
}

#[derive(Clone, Debug, Default)]
pub struct ResultTable {
    pub columns: Vec<ResultColumn>,
    pub rows: Vec<ResultRow>,
    /// The names of the parameters whose values are all numbers.
    pub numeric_parameters: BTreeSet<String>,
    pub unreadable: Vec<UnreadableChunk>,
    /// True if some fields have no column, and are only in `last_line`.
    pub omits_fields: bool,
}

/// A chunk whose output cannot be read.
#[derive(Clone, Debug)]
pub struct UnreadableChunk {
    pub job: u64,
    pub number: u64,
    pub reason: String,
}

impl Connection {
    /// Reads the table of some chunks of each of these jobs.
    pub fn result_table(
        &mut self,
        jobs: Vec<(JobRecord, Vec<ChunkRecord>)>,
    ) -> Result<ResultTable, ClientError> {
        let has_job_column = jobs.len() > 1;

        let mut table = ResultTable::default();
        let mut parameters = Vec::new();
        let mut text_parameters = BTreeSet::new();
        let mut field_names = FieldNames::default();
        for (job, chunks) in jobs {
            let loaded = self.table_of(&job)?;
            let positions = place_parameters(&mut parameters, &loaded.table.columns());
            text_parameters.extend(numeric::text_columns(&loaded)?);

            let lines = self.last_line_of_each(&chunks)?;
            for (chunk, line) in chunks.into_iter().zip(lines) {
                let number = job.array.number(chunk.chunk);
                let cells = loaded.row(number)?.0.into_iter().map(|(_, cell)| cell);
                let last_line = line.unwrap_or_else(|error| {
                    table.unreadable.push(UnreadableChunk {
                        job: job.number,
                        number,
                        reason: error.to_string(),
                    });
                    None
                });
                // For any other chunk, the last line only shows how far it got.
                let is_result = chunk.state == ChunkState::Finished;
                let result = last_line.as_deref().filter(|_| is_result);
                let fields = result.and_then(fields::fields_of);

                table.rows.push(ResultRow {
                    job: job.number,
                    job_id: job.job,
                    number,
                    chunk,
                    parameters: positions.iter().copied().zip(cells).collect(),
                    last_line,
                    fields: fields.map(|fields| field_names.place(fields)),
                });
            }
        }

        table.columns = columns(has_job_column, &parameters, &field_names.in_order);
        table.numeric_parameters = &BTreeSet::from_iter(parameters) - &text_parameters;
        table.omits_fields = field_names.is_full;
        Ok(table)
    }

    /// Gives the running chunks among these rows their latest lines. Each line costs a request to a
    /// worker, so callers pass only the rows that they show.
    pub fn add_latest_lines<'a>(&mut self, rows: impl IntoIterator<Item = &'a mut ResultRow>) {
        let mut by_job: BTreeMap<JobId, Vec<&mut ResultRow>> = BTreeMap::new();
        for row in rows {
            if row.chunk.state == ChunkState::Running {
                by_job.entry(row.job_id).or_default().push(row);
            }
        }

        for (job, rows) in by_job {
            let chunks: Vec<u32> = rows.iter().map(|row| row.chunk.chunk).collect();
            for (row, line) in rows.into_iter().zip(self.latest_lines(job, &chunks)) {
                row.last_line = line;
            }
        }
    }
}

/// Appends the new names to `parameters`, and returns the position of each name.
fn place_parameters(parameters: &mut Vec<String>, names: &[&str]) -> Vec<usize> {
    let mut positions = Vec::new();
    for name in names {
        let known = parameters.iter().position(|known| known == name);
        positions.push(known.unwrap_or(parameters.len()));
        if known.is_none() {
            parameters.push((*name).to_owned());
        }
    }
    positions
}

/// The names of the fields, in the order of their first appearance.
#[derive(Default)]
struct FieldNames {
    in_order: Vec<String>,
    positions: BTreeMap<String, usize>,
    /// True once a field has been dropped because of `FIELDS_MAX`.
    is_full: bool,
}

impl FieldNames {
    fn place(&mut self, fields: Map<String, Value>) -> BTreeMap<usize, Value> {
        let mut placed = BTreeMap::new();
        for (name, value) in fields {
            if !self.positions.contains_key(&name) && self.in_order.len() < FIELDS_MAX {
                self.positions.insert(name.clone(), self.in_order.len());
                self.in_order.push(name.clone());
            }
            match self.positions.get(&name) {
                Some(position) => drop(placed.insert(*position, value)),
                None => self.is_full = true,
            }
        }
        placed
    }
}

/// Returns the table's columns. Parameters keep their names. On a collision, built-in columns get
/// the prefix `zg_`, and fields get the prefix `out.`.
fn columns(has_job_column: bool, parameters: &[String], fields: &[String]) -> Vec<ResultColumn> {
    let mut taken: BTreeSet<String> = parameters.iter().cloned().collect();
    let job = has_job_column.then(|| free_name("job", "zg_", &mut taken));
    let chunk = free_name("chunk", "zg_", &mut taken);
    let outcome = OUTCOME.map(|name| free_name(name, "zg_", &mut taken));

    // A field that is already called `out.lr` keeps that name.
    let is_free: Vec<bool> = fields
        .iter()
        .map(|name| taken.insert(name.clone()))
        .collect();

    let column = |name: String, kind| ResultColumn { name, kind };
    let mut columns = Vec::from_iter(job.map(|name| column(name, ColumnKind::Job)));
    columns.push(column(chunk, ColumnKind::Chunk));
    for (position, name) in parameters.iter().enumerate() {
        columns.push(column(name.clone(), ColumnKind::Parameter(position)));
    }
    for (position, name) in fields.iter().enumerate() {
        let name = match is_free[position] {
            true => name.clone(),
            false => free_name(name, "out.", &mut taken),
        };
        columns.push(column(name, ColumnKind::Field(position)));
    }
    for (position, name) in outcome.into_iter().enumerate() {
        columns.push(column(name, ColumnKind::Outcome(position)));
    }
    columns
}

/// Reserves `name`, prepending `prefix` as often as needed to make it unique.
fn free_name(name: &str, prefix: &str, taken: &mut BTreeSet<String>) -> String {
    let mut name = name.to_owned();
    while !taken.insert(name.clone()) {
        name.insert_str(0, prefix);
    }
    name
}

impl ResultTable {
    /// Sorts the rows by a column: numbers first, in numeric order, then other text. Rows without a
    /// value, or with `NaN`, come last in both directions. The sort is stable.
    pub fn sort(&mut self, name: &str, is_descending: bool) -> Result<(), ClientError> {
        let Some(column) = self.columns.iter().find(|column| column.name == name) else {
            let names: Vec<&str> = self.columns.iter().map(|column| &*column.name).collect();
            let why = format!("no column '{name}'; the columns are {}", names.join(", "));
            return Err(ClientError::field("sort", why));
        };

        let rows = std::mem::take(&mut self.rows).into_iter();
        let mut keyed: Vec<_> = rows
            .map(|row| (SortKey::of(row.text(column.kind)), row))
            .collect();
        keyed.sort_by(|(one, _), (other, _)| one.compare(other, is_descending));
        self.rows = keyed.into_iter().map(|(_, row)| row).collect();
        Ok(())
    }
}

impl ResultRow {
    /// The value in a column; null if there is none. Parameters are strings.
    pub fn value(&self, column: ColumnKind) -> Value {
        match column {
            ColumnKind::Job => self.job.into(),
            ColumnKind::Chunk => self.number.into(),
            ColumnKind::Parameter(position) => {
                let cell = self.parameters.get(&position).cloned();
                json!(cell.map(crate::request::Text))
            }
            ColumnKind::Field(position) => {
                let field = self
                    .fields
                    .as_ref()
                    .and_then(|fields| fields.get(&position));
                field.cloned().unwrap_or_default()
            }
            ColumnKind::Outcome(position) => self.outcome(position),
        }
    }

    /// The value in a column as text; empty if there is none.
    pub fn text(&self, column: ColumnKind) -> Vec<u8> {
        if let ColumnKind::Parameter(position) = column {
            return self.parameters.get(&position).cloned().unwrap_or_default();
        }
        match self.value(column) {
            Value::Null => Vec::new(),
            Value::String(text) => text.into_bytes(),
            other => other.to_string().into_bytes(),
        }
    }

    /// True if the last line is a JSON object.
    pub fn has_fields(&self) -> bool {
        self.fields.is_some()
    }

    fn outcome(&self, position: usize) -> Value {
        let result = self.chunk.result;
        match OUTCOME[position] {
            "state" => json!(self.chunk.state.word()),
            "exit_code" => json!(result.and_then(|result| result.exit_code)),
            "seconds" => json!(result.map(|result| (result.duration_us / 1_000) as f64 / 1e3)),
            "memory_bytes" => json!(result.map(|result| result.max_rss_kib.saturating_mul(1024))),
            _ => json!(self.last_line),
        }
    }
}

impl ColumnKind {
    pub const LAST_LINE: Self = Self::Outcome(OUTCOME.len() - 1);

    /// Puts `'` before a name or value from a program's output, if a spreadsheet would take it for
    /// a formula. Numbers stay numbers.
    pub fn without_formula(self, mut cell: Vec<u8>) -> Vec<u8> {
        let text = String::from_utf8_lossy(&cell);
        let is_output = matches!(self, Self::Field(_) | Self::LAST_LINE);
        let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']);
        if is_output && is_formula && text.trim().parse::<f64>().is_err() {
            cell.insert(0, b'\'');
        }
        cell
    }

    /// `job`, `chunk`, `parameter`, `field`, or the default name of an outcome column.
    pub fn word(self) -> &'static str {
        match self {
            Self::Job => "job",
            Self::Chunk => "chunk",
            Self::Parameter(_) => "parameter",
            Self::Field(_) => "field",
            Self::Outcome(position) => OUTCOME[position],
        }
    }
}

enum SortKey {
    /// The second value orders integers that are equal as floats.
    Number(f64, Option<i128>),
    Text(Vec<u8>),
    Missing,
}

impl SortKey {
    fn of(cell: Vec<u8>) -> Self {
        let text = std::str::from_utf8(&cell).unwrap_or_default().trim();
        match text.parse::<f64>() {
            Ok(number) if number.is_nan() => Self::Missing,
            Ok(number) => Self::Number(number, text.parse().ok()),
            Err(_) if cell.is_empty() => Self::Missing,
            Err(_) => Self::Text(cell),
        }
    }

    fn compare(&self, other: &Self, is_descending: bool) -> Ordering {
        let ascending = match (self, other) {
            (Self::Number(one, exact), Self::Number(other, other_exact)) => {
                one.total_cmp(other).then(exact.cmp(other_exact))
            }
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            _ => return self.rank().cmp(&other.rank()),
        };
        if is_descending {
            ascending.reverse()
        } else {
            ascending
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Number(..) => 0,
            Self::Text(_) => 1,
            Self::Missing => 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_columns_have_the_same_name() {
        let fields = ["lr", "out.lr", "state", "seconds", "loss", "job"].map(String::from);
        let names: Vec<String> = columns(true, &["lr", "state"].map(String::from), &fields)
            .into_iter()
            .map(|it| it.name)
            .collect();
        assert_eq!(
            names.join(" "),
            "job chunk lr state out.out.lr out.lr out.state out.seconds loss out.job zg_state exit_code seconds memory_bytes last_line"
        );
    }

    #[test]
    fn only_text_from_a_program_is_kept_from_becoming_a_formula() {
        let cell = |kind: ColumnKind, text: &str| kind.without_formula(text.into());

        for text in ["=2+3", "@SUM(A1)", "-2+3", "\t+A1"] {
            assert_eq!(
                cell(ColumnKind::LAST_LINE, text),
                format!("'{text}").as_bytes()
            );
            assert_eq!(cell(ColumnKind::Parameter(0), text), text.as_bytes());
        }
        for text in ["-1.5e-3", "+7", "a=b"] {
            assert_eq!(cell(ColumnKind::Field(0), text), text.as_bytes());
        }
    }

    #[test]
    fn numbers_sort_by_size_and_missing_values_come_last_in_both_directions() {
        let sorted = |is_descending| {
            let mut cells = [
                "10",
                "",
                "NaN",
                "b",
                "9",
                "1e-3",
                "-Infinity",
                "9007199254740993",
                "9007199254740992",
                "a",
            ];
            let key = |cell: &str| SortKey::of(cell.into());
            cells.sort_by(|one, other| key(one).compare(&key(other), is_descending));
            cells.join(",")
        };
        assert_eq!(
            sorted(false),
            "-Infinity,1e-3,9,10,9007199254740992,9007199254740993,a,b,,NaN"
        );
        assert_eq!(
            sorted(true),
            "9007199254740993,9007199254740992,10,9,1e-3,-Infinity,b,a,,NaN"
        );
    }
}
