//! The table of the results of jobs, for `zg table`, the REST API, Python and the dashboard.
//!
//! Each chunk is a row. The columns are its number, its parameters, the fields of the last JSON
//! object that it has printed, and its outcome. The fields of an unfinished chunk only show how far
//! it got, so they have columns of their own. A table of several jobs begins with the job's number,
//! and has the parameters and fields of all of them.

pub(crate) mod fields;
mod group;
mod numeric;
mod sort;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use wire::record::{ChunkRecord, KeptResults};
use wire::result::ChunkResult;
use wire::{ChunkState, JobId, bytes_text};

use crate::study::SelectedRows;
use crate::{ClientError, Connection};
use fields::Fields;

/// The columns after the parameters and fields.
const OUTCOME: [&str; 5] = ["state", "exit_code", "seconds", "memory_bytes", "last_line"];
/// Maximum number of fields that get a column. Without a limit, chunks that each print different
/// field names would produce a table of quadratic size.
const FIELDS_MAX: usize = 500;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColumnKind {
    Job,
    /// The name of a job of a graph.
    Stage,
    Chunk,
    /// The position among the parameters.
    Parameter(usize),
    /// The position among the fields.
    Field(usize),
    /// Like `Field`, for the last value of a chunk that has not finished.
    LastField(usize),
    /// The number of the job whose code has computed the row.
    ComputedBy,
    /// Whether the latest command of a study has left out the row.
    LeftOut,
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
    stage: Option<Arc<str>>,
    /// The number of the job that has computed the row.
    origin: u64,
    is_left_out: bool,
    /// The number of the chunk in the job's array.
    pub number: u64,
    pub chunk: ChunkRecord,
    /// The chunk's result, or else its run that was canceled.
    measured: Option<ChunkResult>,
    /// The cells of the chunk's row, keyed by parameter index.
    parameters: BTreeMap<usize, Vec<u8>>,
    pub last_line: Option<String>,
    /// The field values, keyed by field index.
    fields: BTreeMap<usize, Value>,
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
    /// See `JobStudy::is_mixed`.
    is_mixed: bool,
    parameters: Vec<String>,
    fields: FieldNames,
}

/// A chunk whose output cannot be read.
#[derive(Clone, Debug)]
pub struct UnreadableChunk {
    pub job: u64,
    pub number: u64,
    pub reason: String,
}

impl Connection {
    /// Reads the table of these rows.
    pub fn result_table(&mut self, parts: Vec<SelectedRows>) -> Result<ResultTable, ClientError> {
        let mut table = ResultTable::default();
        let mut text_parameters = BTreeSet::new();
        for part in parts {
            text_parameters.extend(numeric::text_columns(&part.table)?);
            self.add_rows(&mut table, part)?;
        }

        table.numeric_parameters =
            &BTreeSet::from_iter(table.parameters.clone()) - &text_parameters;
        table.update_columns();
        Ok(table)
    }

    fn add_rows(&mut self, table: &mut ResultTable, part: SelectedRows) -> Result<(), ClientError> {
        let job = &part.job;
        let positions = place_parameters(&mut table.parameters, &part.table.table.columns());
        let kept = self.study_record(job)?;
        table.is_mixed |= kept.study.is_mixed;
        let stage = job.graph.map(|_| Arc::from(bytes_text(&job.name)));

        let runs = self.last_runs(job.job, &part.chunks)?;
        let ends = self.output_ends(&runs)?;
        for ((chunk, run), end) in part.chunks.into_iter().zip(runs).zip(ends) {
            let number = job.array.number(chunk.chunk);
            let cells = part.table.row(number)?.0.into_iter().map(|(_, cell)| cell);
            let last_line = end.line.unwrap_or_else(|error| {
                table.unreadable.push(UnreadableChunk {
                    job: job.number,
                    number,
                    reason: error.to_string(),
                });
                None
            });

            table.rows.push(ResultRow {
                job: job.number,
                job_id: job.job,
                stage: stage.clone(),
                origin: KeptResults::origin_of(&kept.origins, chunk.chunk).unwrap_or(job.number),
                is_left_out: part.is_left_out,
                number,
                chunk,
                measured: run.result,
                parameters: positions.iter().copied().zip(cells).collect(),
                last_line,
                fields: table.fields.place(end.fields),
            });
        }
        Ok(())
    }

    /// Returns the chunks, with the run that was stopped in place of each canceled one.
    fn last_runs(
        &mut self,
        job: JobId,
        chunks: &[ChunkRecord],
    ) -> Result<Vec<ChunkRecord>, ClientError> {
        let mut runs = chunks.to_vec();
        let is_stopped = |run: &&mut ChunkRecord| {
            matches!(run.state, ChunkState::Canceled | ChunkState::Stopping) && run.result.is_none()
        };
        let stopped = Vec::from_iter(runs.iter_mut().filter(is_stopped));

        let records = Vec::from_iter(stopped.iter().map(|run| ChunkRecord::clone(run)));
        for (run, attempt) in stopped
            .into_iter()
            .zip(self.attempts_of(job, &records, None)?)
        {
            run.result = attempt.and_then(|attempt| attempt.result);
        }
        Ok(runs)
    }

    /// Gives the running rows that are `wanted` their latest lines and values. Each costs requests
    /// to a worker.
    pub fn add_latest_lines(
        &mut self,
        table: &mut ResultTable,
        wanted: impl Fn(&ResultRow) -> bool,
    ) {
        let mut by_job: BTreeMap<JobId, Vec<&mut ResultRow>> = BTreeMap::new();
        for row in &mut table.rows {
            if row.chunk.state == ChunkState::Running && wanted(row) {
                by_job.entry(row.job_id).or_default().push(row);
            }
        }

        for (job, rows) in by_job {
            let chunks: Vec<u32> = rows.iter().map(|row| row.chunk.chunk).collect();
            let lines = self.latest_lines(job, &chunks);
            let fields = self.latest_fields(job, &chunks);
            for ((row, line), fields) in rows.into_iter().zip(lines).zip(fields) {
                row.last_line = line;
                row.fields = table.fields.place(fields);
            }
        }
        table.update_columns();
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
#[derive(Clone, Debug, Default)]
struct FieldNames {
    in_order: Vec<String>,
    positions: BTreeMap<String, usize>,
    /// True once a field has been dropped because of `FIELDS_MAX`.
    is_full: bool,
}

impl FieldNames {
    fn place(&mut self, fields: Option<Fields>) -> BTreeMap<usize, Value> {
        let mut placed = BTreeMap::new();
        for (name, value) in fields.into_iter().flatten() {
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
fn columns(
    optional: &[ColumnKind],
    parameters: &[String],
    fields: &[String],
    last_fields: &BTreeSet<usize>,
) -> Vec<ResultColumn> {
    let column = |name: String, kind| ResultColumn { name, kind };
    let mut taken: BTreeSet<String> = parameters.iter().cloned().collect();
    let mut columns = Vec::new();
    let mut marks = Vec::new();
    for kind in optional.iter().copied().chain([ColumnKind::Chunk]) {
        let is_mark = matches!(kind, ColumnKind::ComputedBy | ColumnKind::LeftOut);
        let list = if is_mark { &mut marks } else { &mut columns };
        list.push(column(free_name(kind.word(), "zg_", &mut taken), kind));
    }
    let outcome = OUTCOME.map(|name| free_name(name, "zg_", &mut taken));

    // A field that is already called `out.lr` keeps that name.
    let is_free: Vec<bool> = fields
        .iter()
        .map(|name| taken.insert(name.clone()))
        .collect();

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
    for position in last_fields {
        let name = free_name(&format!("last.{}", fields[*position]), "zg_", &mut taken);
        columns.push(column(name, ColumnKind::LastField(*position)));
    }
    columns.append(&mut marks);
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
    /// Finds the column that the value of an option names.
    fn column(&self, option: &'static str, name: &str) -> Result<&ResultColumn, ClientError> {
        let found = self.columns.iter().find(|column| column.name == name);
        found.ok_or_else(|| {
            let names: Vec<&str> = self.columns.iter().map(|column| &*column.name).collect();
            let why = format!("no column '{name}'; the columns are {}", names.join(", "));
            ClientError::field(option, why)
        })
    }

    /// Names the columns that the rows need.
    fn update_columns(&mut self) {
        let unfinished = self.rows.iter().filter(|row| !row.is_finished());
        let last = BTreeSet::from_iter(unfinished.flat_map(|row| row.fields.keys().copied()));

        let first = self.rows.first().map(|row| row.job);
        let mut optional = Vec::new();
        if self.rows.iter().any(|row| Some(row.job) != first) {
            optional.push(ColumnKind::Job);
            if self.rows.iter().any(|row| row.stage.is_some()) {
                optional.push(ColumnKind::Stage);
            }
        }
        if self.is_mixed {
            optional.push(ColumnKind::ComputedBy);
        }
        if self.rows.iter().any(|row| row.is_left_out) {
            optional.push(ColumnKind::LeftOut);
        }

        self.columns = columns(&optional, &self.parameters, &self.fields.in_order, &last);
        self.omits_fields = self.fields.is_full;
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
            ColumnKind::Field(position) | ColumnKind::LastField(position) => {
                let is_final = column == ColumnKind::Field(position);
                let field = self.fields.get(&position);
                let field = field.filter(|_| is_final == self.is_finished());
                field.cloned().unwrap_or_default()
            }
            ColumnKind::Stage => json!(self.stage.as_deref()),
            ColumnKind::ComputedBy => self.origin.into(),
            ColumnKind::LeftOut => self.is_left_out.into(),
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
        self.last_line
            .as_deref()
            .and_then(fields::fields_of)
            .is_some()
    }

    fn is_finished(&self) -> bool {
        self.chunk.state == ChunkState::Finished
    }

    fn outcome(&self, position: usize) -> Value {
        let result = self.measured;
        match OUTCOME[position] {
            "state" => json!(self.chunk.state.word()),
            "exit_code" => json!(self.chunk.result.and_then(|result| result.exit_code)),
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
        let is_output = matches!(
            self,
            Self::Field(_) | Self::LastField(_) | Self::Stage | Self::LAST_LINE
        );
        let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']);
        if is_output && is_formula && text.trim().parse::<f64>().is_err() {
            cell.insert(0, b'\'');
        }
        cell
    }

    /// `parameter`, `field`, `last_field`, or the default name of a built-in column.
    pub fn word(self) -> &'static str {
        match self {
            Self::Job => "job",
            Self::Stage => "stage",
            Self::Chunk => "chunk",
            Self::LastField(_) => "last_field",
            Self::ComputedBy => "computed_by",
            Self::LeftOut => "left_out",
            Self::Parameter(_) => "parameter",
            Self::Field(_) => "field",
            Self::Outcome(position) => OUTCOME[position],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_columns_have_the_same_name() {
        let fields = ["lr", "out.lr", "state", "seconds", "loss", "job"].map(String::from);
        let names: Vec<String> = columns(
            &[ColumnKind::Job],
            &["lr", "state"].map(String::from),
            &fields,
            &[4].into(),
        )
        .into_iter()
        .map(|it| it.name)
        .collect();
        assert_eq!(
            names.join(" "),
            "job chunk lr state out.out.lr out.lr out.state out.seconds loss out.job last.loss zg_state exit_code seconds memory_bytes last_line"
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
}
