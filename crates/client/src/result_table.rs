//! The table of a job's results, for `zg table`, the REST API, Python and the dashboard.
//!
//! Each chunk is a row. The columns are its number, its parameters, the fields of its last line if
//! that is a JSON object, and its outcome.

mod fields;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use wire::ChunkState;
use wire::job::TableRow;
use wire::record::{ChunkRecord, JobRecord};

use crate::{ClientError, Connection};

/// The columns after the parameters and fields.
const OUTCOME: [&str; 5] = ["state", "exit_code", "seconds", "memory_bytes", "last_line"];
/// Maximum number of fields that get a column. Without a limit, chunks that each print different
/// field names would produce a table of quadratic size.
const FIELDS_MAX: usize = 500;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColumnKind {
    Chunk,
    /// The position in the job's table.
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
    /// The number of the chunk in the job's array.
    pub number: u64,
    pub chunk: ChunkRecord,
    pub parameters: TableRow,
    pub last_line: Option<String>,
    /// The field values, keyed by field index. `None` if the last line is not a JSON object.
    fields: Option<BTreeMap<usize, Value>>,
}

#[derive(Clone, Debug, Default)]
pub struct ResultTable {
    pub columns: Vec<ResultColumn>,
    pub rows: Vec<ResultRow>,
    /// The chunks whose output cannot be read, each with the reason.
    pub unreadable: Vec<(u64, String)>,
    /// True if some fields have no column, and are only in `last_line`.
    pub omits_fields: bool,
}

impl Connection {
    /// Reads the table of these chunks of a job.
    pub fn result_table(
        &mut self,
        job: &JobRecord,
        chunks: Vec<ChunkRecord>,
    ) -> Result<ResultTable, ClientError> {
        let loaded = self.table_of(job)?;
        let lines = self.last_line_of_each(&chunks)?;

        let mut table = ResultTable::default();
        let mut field_names = FieldNames::default();
        for (chunk, line) in chunks.into_iter().zip(lines) {
            let number = job.array.number(chunk.chunk);
            let last_line = line.unwrap_or_else(|why| {
                table.unreadable.push((number, why));
                None
            });
            // For any other chunk, the last line only shows how far it got.
            let is_result = chunk.state == ChunkState::Finished;
            let result = last_line.as_deref().filter(|_| is_result);
            let fields = result.and_then(fields::fields_of);

            table.rows.push(ResultRow {
                number,
                chunk,
                parameters: loaded.row(number)?,
                last_line,
                fields: fields.map(|fields| field_names.place(fields)),
            });
        }

        table.columns = columns(&loaded.table.columns(), &field_names.in_order);
        table.omits_fields = field_names.is_full;
        Ok(table)
    }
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
fn columns(parameters: &[&str], fields: &[String]) -> Vec<ResultColumn> {
    let mut taken: BTreeSet<String> = parameters.iter().map(|name| (*name).to_owned()).collect();
    let chunk = free_name("chunk", "zg_", &mut taken);
    let outcome = OUTCOME.map(|name| free_name(name, "zg_", &mut taken));

    // A field that is already called `out.lr` keeps that name.
    let is_free: Vec<bool> = fields
        .iter()
        .map(|name| taken.insert(name.clone()))
        .collect();

    let column = |name: String, kind| ResultColumn { name, kind };
    let mut columns = vec![column(chunk, ColumnKind::Chunk)];
    for (position, name) in parameters.iter().enumerate() {
        columns.push(column((*name).to_owned(), ColumnKind::Parameter(position)));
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
            ColumnKind::Chunk => self.number.into(),
            ColumnKind::Parameter(position) => {
                json!(crate::request::Text(self.parameters.0[position].1.clone()))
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
            return self.parameters.0[position].1.clone();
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

    /// `chunk`, `parameter`, `field`, or the default name of an outcome column.
    pub fn word(self) -> &'static str {
        match self {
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
        let fields = ["lr", "out.lr", "state", "seconds", "loss"].map(String::from);
        let names: Vec<String> = columns(&["lr", "state"], &fields)
            .into_iter()
            .map(|it| it.name)
            .collect();
        assert_eq!(
            names.join(" "),
            "chunk lr state out.out.lr out.lr out.state out.seconds loss zg_state exit_code seconds memory_bytes last_line"
        );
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
