//! Reads the rows of a job's table, and writes the files of its stored factors.
//!
//! ```text
//! a stored factor:  "zgrows2\n" | unique u8 | offset u64 of each row, and of the end | the rows
//! unique:           1 if no two rows have the same first cell, and otherwise 0
//! a row:            its cells, each followed by a NUL byte
//! ```

use std::collections::{BTreeMap, BTreeSet};

use wire::job::{FactorRows, JobTable, TableFactor, count_of, range_of};
use wire::limit::ARGUMENTS_SIZE_MAX;
use wire::{Reader, U64, Writer};

const MAGIC: &[u8] = b"zgrows2\n";
/// The position of the first offset in a stored factor.
const OFFSETS_START: u64 = MAGIC.len() as u64 + 1;
/// Maximum size of a stored row, in bytes.
pub const ROW_SIZE_MAX: u64 = ARGUMENTS_SIZE_MAX as u64;
/// The column of `--each-line`.
pub const LINE_COLUMN: &str = "line";
/// The column of `--each-file`.
pub const FILE_COLUMN: &str = "file";
/// The beginning of the environment variable of a column.
pub const VARIABLE_PREFIX: &str = "ZG_PARAM_";
/// The suffixes of the columns that describe an object, appended to the name of its path column:
/// its URL, its version, and its size in bytes.
const OBJECT_SUFFIXES: [&str; 3] = ["_url", "_version", "_size"];

/// A row that cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RowError {
    #[error("the stored table is too short")]
    TooShort,
    #[error("the stored table is malformed")]
    Malformed,
    #[error("row {number} of the table has {cells} cells instead of {width}")]
    Width {
        number: u64,
        cells: usize,
        width: usize,
    },
}

/// The cells of one chunk, each with the name of its column.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TableRow(pub Vec<(String, Vec<u8>)>);

impl TableRow {
    /// Returns row `number` of a table that has passed `check_spec`. `read` returns a piece
    /// `(offset, length)` of the stored factor at a position.
    pub fn read<E: From<RowError>>(
        table: &JobTable,
        number: u64,
        mut read: impl FnMut(usize, (u64, u64)) -> Result<Vec<u8>, E>,
    ) -> Result<Self, E> {
        let mut row = Self::default();
        for (position, (factor, index)) in table.positions(number).enumerate() {
            let width = factor.columns.len();
            let cells = cells_at(factor, index, |piece| read(position, piece))?;
            if cells.len() != width {
                let cells = cells.len();
                return Err(RowError::Width {
                    number,
                    cells,
                    width,
                }
                .into());
            }
            row.0.extend(factor.columns.iter().cloned().zip(cells));
        }
        Ok(row)
    }

    pub fn cell(&self, column: &str) -> Option<&[u8]> {
        self.0
            .iter()
            .find(|(name, _)| name == column)
            .map(|(_, cell)| &cell[..])
    }

    /// Returns the environment variables that pass the cells to programs. Of `column_variables`, an
    /// earlier spelling takes precedence, and one that columns share is not set.
    pub fn variables(&self) -> Vec<(String, &[u8])> {
        let mut owners = BTreeMap::new();
        for (column, cell) in &self.0 {
            for (rank, name) in column_variables(column).into_iter().enumerate() {
                let (best, owner) = owners.entry(name).or_insert((usize::MAX, None));
                if rank <= *best {
                    *owner = (rank < *best).then_some(&cell[..]);
                    *best = rank;
                }
            }
        }

        let valid = owners.into_iter().filter(|(name, _)| !name.contains('='));
        Vec::from_iter(valid.filter_map(|(name, (_, owner))| Some((name, owner?))))
    }

    /// Returns the name of the chunk for people: its only cell, or else `lr=0.1 seed=3`.
    pub fn name(&self) -> Vec<u8> {
        let cells: Vec<_> = self
            .0
            .iter()
            .filter(|(column, _)| !self.is_about_object(column))
            .collect();
        if let [(_, cell)] = &cells[..] {
            return cell.clone();
        }

        let pairs: Vec<Vec<u8>> = cells
            .iter()
            .map(|(name, cell)| [name.as_bytes(), b"=", cell].concat())
            .collect();
        pairs.join(&b' ')
    }

    /// Returns true for a column that describes the object whose path is in another column.
    fn is_about_object(&self, column: &str) -> bool {
        let mut others = OBJECT_SUFFIXES
            .iter()
            .filter_map(|suffix| column.strip_suffix(suffix));
        others.any(|other| {
            object_columns(other)
                .iter()
                .all(|name| self.cell(name).is_some())
        })
    }
}

/// Returns the names of the four columns of an object: `column` for its path, then one for each of
/// `OBJECT_SUFFIXES`.
pub fn object_columns(column: &str) -> Vec<String> {
    [""].iter()
        .chain(&OBJECT_SUFFIXES)
        .map(|suffix| format!("{column}{suffix}"))
        .collect()
}

/// Returns the spellings of a column's environment variable, such as `ZG_PARAM_lr`: with its own
/// name, with the name that a shell can read, and with that name in lower case.
pub fn column_variables(column: &str) -> [String; 3] {
    let name = column.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
    [column, &name, &name.to_ascii_lowercase()].map(|name| format!("{VARIABLE_PREFIX}{name}"))
}

/// Returns the piece `(offset, length)` of a stored factor.
pub fn piece_of(file: &[u8], (offset, length): (u64, u64)) -> Result<Vec<u8>, RowError> {
    let rest = file.get(offset as usize..);
    let piece = rest.and_then(|rest| rest.get(..length as usize));
    piece.map(<[u8]>::to_vec).ok_or(RowError::TooShort)
}

/// Returns the cells of a factor's row at `index`. `read` returns a piece of the stored factor.
pub(super) fn cells_at<E: From<RowError>>(
    factor: &TableFactor,
    index: u64,
    read: impl FnMut((u64, u64)) -> Result<Vec<u8>, E>,
) -> Result<Vec<Vec<u8>>, E> {
    let width = factor.columns.len();
    Ok(match &factor.rows {
        FactorRows::Empty => Vec::new(),
        FactorRows::Listed { cells } => cells[index as usize * width..][..width].to_vec(),
        FactorRows::Values { values } => vec![value_at(values, index)],
        FactorRows::Stored(_) => stored_row(index, read)?,
    })
}

/// Returns how often the cell at `index` occurs earlier in `values`.
pub(super) fn equal_values_before(values: &[Vec<u8>], index: u64) -> u64 {
    let cell = value_at(values, index);
    let number = str::from_utf8(&cell)
        .ok()
        .and_then(|text| text.parse::<u64>().ok());

    let mut count = 0;
    let mut end = 0;
    for value in values {
        end += count_of(value);
        if index < end {
            break;
        }
        let offset = match range_of(value) {
            Some((first, last)) => number
                .filter(|number| (first..=last).contains(number))
                .map(|number| number - first),
            None => Some(0),
        };
        count += u64::from(
            offset.is_some_and(|offset| value_at(std::slice::from_ref(value), offset) == cell),
        );
    }
    count
}

/// Returns the value at `index`. A range with leading zeros, such as `01-10`, keeps the width of
/// its first number.
fn value_at(values: &[Vec<u8>], mut index: u64) -> Vec<u8> {
    for value in values {
        if index >= count_of(value) {
            index -= count_of(value);
            continue;
        }
        let Some((first, _)) = range_of(value) else {
            return value.clone();
        };
        let width = value.iter().take_while(|byte| **byte != b'-').count();
        return format!("{:0width$}", first + index).into_bytes();
    }
    unreachable!("the index is below the count")
}

/// Builds the file of a stored factor. `cells` has `width` cells for each row.
pub fn encode_rows(cells: &[Vec<u8>], width: usize) -> Vec<u8> {
    let mut to = Writer::new();
    to.raw(MAGIC);
    to.raw(&[has_unique_first_column(cells, width).into()]);
    let mut offset = OFFSETS_START + 8 * (cells.len() / width + 1) as u64;
    to.raw(&offset.to_le_bytes());
    for row in cells.chunks(width) {
        offset += row.iter().map(|cell| cell.len() as u64 + 1).sum::<u64>();
        to.raw(&offset.to_le_bytes());
    }
    for cell in cells {
        to.raw(cell).raw(&[0]);
    }
    to.bytes
}

/// Returns true if no two rows of `width` cells have the same first cell.
pub(super) fn has_unique_first_column(cells: &[Vec<u8>], width: usize) -> bool {
    let mut seen = BTreeSet::new();
    cells.iter().step_by(width).all(|cell| seen.insert(cell))
}

/// The facts about a stored factor that are known without reading its rows.
pub(super) struct StoredHeader {
    pub has_unique_first_column: bool,
    /// Length of the whole file in bytes.
    pub file_length: u64,
}

/// Reads the header of a stored factor with `count` rows.
pub(super) fn stored_header<E: From<RowError>>(
    count: u32,
    mut read: impl FnMut((u64, u64)) -> Result<Vec<u8>, E>,
) -> Result<StoredHeader, E> {
    let start = read((0, OFFSETS_START))?;
    let end = read((OFFSETS_START + 8 * u64::from(count), 8))?;

    match (start.strip_prefix(MAGIC), end.try_into()) {
        (Some([unique]), Ok(end)) => Ok(StoredHeader {
            has_unique_first_column: *unique == 1,
            file_length: u64::from_le_bytes(end),
        }),
        _ => Err(RowError::Malformed.into()),
    }
}

fn stored_row<E: From<RowError>>(
    index: u64,
    mut read: impl FnMut((u64, u64)) -> Result<Vec<u8>, E>,
) -> Result<Vec<Vec<u8>>, E> {
    let damaged = || E::from(RowError::Malformed);
    let bounds = read((OFFSETS_START + 8 * index, 16))?;
    let [begin, end] = Reader::new(&bounds)
        .plain::<[U64; 2]>()
        .map_err(|_| damaged())?
        .map(|at| at.get());
    let length = end
        .checked_sub(begin)
        .filter(|length| (1..=ROW_SIZE_MAX).contains(length))
        .ok_or_else(damaged)?;

    let row = read((begin, length))?;
    Ok(row
        .strip_suffix(&[0])
        .ok_or_else(damaged)?
        .split(|byte| *byte == 0)
        .map(<[u8]>::to_vec)
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_variable_has_the_cell_of_another_column() {
        let columns = [
            "LR",
            "lr",
            "Dose (mg)",
            "Id",
            "ID",
            "größe",
            "grüße",
            "a b",
            "a_b",
            "x=y",
        ];
        let row = TableRow(columns.map(|name| (name.into(), name.into())).into());

        let shown = row.variables().into_iter().map(|(name, cell)| {
            format!(
                "{}:{}",
                &name[VARIABLE_PREFIX.len()..],
                wire::bytes_text(cell)
            )
        });
        assert_eq!(
            Vec::from_iter(shown).join("|"),
            "Dose (mg):Dose (mg)|Dose__mg_:Dose (mg)|ID:ID|Id:Id|LR:LR|a b:a b|a_b:a_b|\
             dose__mg_:Dose (mg)|größe:größe|grüße:grüße|lr:lr|x_y:x=y"
        );
    }
}
