//! The table of a job: named columns, and a row for each chunk. The number of a chunk is its row,
//! counted from 1.
//!
//! A table is the product of its factors, and a row is computed from its number. So the spec stays
//! small however many rows there are: ranges are not written out, and a long list is a stored file
//! that is read by range.
//!
//! ```text
//! a stored factor:  "zgrows2\n" | unique u8 | offset u64 of each row, and of the end | the rows
//! unique:           1 if no two rows have the same first cell, and otherwise 0
//! a row:            its cells, each followed by a NUL byte
//! ```

use std::collections::BTreeSet;

use super::SpecError;
use crate::{ArraySpec, Reader, Writer, bytes_text};

const MAGIC: &[u8] = b"zgrows2\n";
/// The position of the first offset in a stored factor.
const OFFSETS_START: u64 = MAGIC.len() as u64 + 1;
const MALFORMED: &str = "the stored table is malformed";
/// Maximum size of a stored row, in bytes.
pub const ROW_SIZE_MAX: u64 = crate::limit::ARGUMENTS_SIZE_MAX as u64;
/// The column of `--each-line`.
pub const LINE_COLUMN: &str = "line";
/// The column of `--each-file`.
pub const FILE_COLUMN: &str = "file";

/// All combinations of the rows of its factors. The last factor changes fastest. Without factors, a
/// job has no table.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobTable {
    #[bilrost(1)]
    pub factors: Vec<TableFactor>,
}

/// The columns and rows that one option gives.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct TableFactor {
    #[bilrost(1)]
    pub columns: Vec<String>,
    #[bilrost(oneof(2, 3, 4))]
    pub rows: FactorRows,
}

#[derive(Clone, PartialEq, Eq, Debug, bilrost::Oneof)]
pub enum FactorRows {
    /// No rows, which is invalid.
    Empty,
    /// The cells of all rows, row after row.
    #[bilrost(tag(2), message)]
    Listed {
        #[bilrost(encoding(plainbytes))]
        cells: Vec<Vec<u8>>,
    },
    /// The values of a single column. A value such as `1-10` stands for each number in that range.
    #[bilrost(tag(3), message)]
    Values {
        #[bilrost(encoding(plainbytes))]
        values: Vec<Vec<u8>>,
    },
    /// The number of rows, which are stored in the input at `TableFactor::input_path`.
    #[bilrost(4)]
    Stored(u32),
}

/// The cells of one chunk, each with the name of its column.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TableRow(pub Vec<(String, Vec<u8>)>);

impl TableRow {
    pub fn cell(&self, column: &str) -> Option<&[u8]> {
        self.0
            .iter()
            .find(|(name, _)| name == column)
            .map(|(_, cell)| &cell[..])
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
}

/// Returns the environment variable that passes a column to programs, such as `ZG_PARAM_lr`.
pub fn column_variable(column: &str) -> String {
    format!(
        "ZG_PARAM_{}",
        column.replace(|character: char| !character.is_ascii_alphanumeric(), "_")
    )
}

impl JobTable {
    pub fn is_empty(&self) -> bool {
        self.factors.is_empty()
    }

    /// Returns the number of rows, up to `u64::MAX`.
    pub fn count(&self) -> u64 {
        self.factors
            .iter()
            .map(TableFactor::count)
            .fold(1, u64::saturating_mul)
    }

    pub fn columns(&self) -> Vec<&str> {
        self.factors
            .iter()
            .flat_map(|factor| &factor.columns)
            .map(String::as_str)
            .collect()
    }

    /// Returns true if a factor is listed in the spec, so that its rows have to be compared to
    /// find their identities.
    pub fn is_listed(&self) -> bool {
        self.factors
            .iter()
            .any(|factor| matches!(factor.rows, FactorRows::Listed { .. }))
    }

    /// Returns row `number` of a table that has passed `JobSpec::check`. `read` returns a piece
    /// `(offset, length)` of the stored factor at a position.
    pub fn row<E: From<String>>(
        &self,
        number: u64,
        mut read: impl FnMut(usize, (u64, u64)) -> Result<Vec<u8>, E>,
    ) -> Result<TableRow, E> {
        let mut row = TableRow::default();
        for (position, (factor, index)) in self.positions(number).enumerate() {
            let width = factor.columns.len();
            let cells = factor.cells(index, |piece| read(position, piece))?;
            if cells.len() != width {
                return Err(format!(
                    "row {number} of the table has {} cells instead of {width}",
                    cells.len()
                )
                .into());
            }
            row.0.extend(factor.columns.iter().cloned().zip(cells));
        }
        Ok(row)
    }

    /// Returns the position of row `number` in each factor.
    pub fn positions(&self, number: u64) -> impl Iterator<Item = (&TableFactor, u64)> {
        self.factors
            .iter()
            .scan(self.count(), move |stride, factor| {
                *stride /= factor.count();
                Some((factor, (number - 1) / *stride % factor.count()))
            })
    }

    /// Fails if the array has a chunk for which the table has no row.
    pub fn check_array(&self, array: &ArraySpec) -> Result<(), SpecError> {
        let rows = self.count();
        let mut ends = array
            .parts
            .iter()
            .flat_map(|(first, last, step)| [*first, last - (last - first) % step]);
        match ends.find(|number| !self.is_empty() && !(1..=rows).contains(number)) {
            Some(number) => Err(SpecError::NoSuchRow { number, rows }),
            None => Ok(()),
        }
    }

    /// Returns the rule that the table breaks, if any.
    pub fn check(&self) -> Result<(), String> {
        let mut variables = BTreeSet::new();
        for column in self.columns() {
            if column.is_empty()
                || column.contains(['{', '}', '\0'])
                || column.len() > crate::limit::NAME_SIZE_MAX
            {
                return Err(format!(
                    "'{}' cannot be the name of a column",
                    bytes_text(column.as_bytes())
                ));
            }
            if !variables.insert(column_variable(column)) {
                return Err(format!(
                    "two columns are named '{column}': rename one of them"
                ));
            }
        }

        for factor in &self.factors {
            let name = factor.columns.join(", ");
            let width = factor.columns.len();
            let (cells, is_regular) = match &factor.rows {
                FactorRows::Listed { cells } => (&cells[..], cells.len().is_multiple_of(width)),
                FactorRows::Values { values } => (&values[..], width == 1),
                FactorRows::Empty | FactorRows::Stored(_) => (&[][..], true),
            };

            if width == 0 || !is_regular {
                return Err(format!(
                    "the rows of '{name}' do not have a cell for each column"
                ));
            }
            if factor.count() == 0 {
                return Err(format!(
                    "'{name}' has no rows, but a job needs at least one chunk"
                ));
            }
            if let Some(cell) = cells.iter().find(|cell| cell.contains(&0)) {
                return Err(format!(
                    "the value '{}' contains a NUL byte",
                    bytes_text(cell)
                ));
            }
        }

        if self.count() > crate::limit::CHUNKS_MAX {
            Err(format!(
                "it has more than {} rows",
                crate::limit::CHUNKS_MAX
            ))
        } else {
            Ok(())
        }
    }
}

/// Returns the piece `(offset, length)` of a stored factor.
pub fn piece_of(file: &[u8], (offset, length): (u64, u64)) -> Result<Vec<u8>, String> {
    let rest = file.get(offset as usize..);
    let piece = rest.and_then(|rest| rest.get(..length as usize));
    piece
        .map(<[u8]>::to_vec)
        .ok_or_else(|| "the stored table is too short".to_owned())
}

impl TableFactor {
    /// Returns the cells of the row at `index`. `read` returns a piece of the stored factor.
    pub(super) fn cells<E: From<String>>(
        &self,
        index: u64,
        read: impl FnMut((u64, u64)) -> Result<Vec<u8>, E>,
    ) -> Result<Vec<Vec<u8>>, E> {
        let width = self.columns.len();
        Ok(match &self.rows {
            FactorRows::Empty => Vec::new(),
            FactorRows::Listed { cells } => cells[index as usize * width..][..width].to_vec(),
            FactorRows::Values { values } => vec![value_at(values, index)],
            FactorRows::Stored(_) => stored_row(index, read)?,
        })
    }

    /// Returns the input path of the stored factor at this position.
    pub fn input_path(position: usize) -> Vec<u8> {
        [super::TABLE_PATH, b"/", position.to_string().as_bytes()].concat()
    }

    /// Returns the number of rows, up to `u64::MAX`.
    pub fn count(&self) -> u64 {
        match &self.rows {
            FactorRows::Empty => 0,
            FactorRows::Listed { cells } => (cells.len() / self.columns.len().max(1)) as u64,
            FactorRows::Values { values } => values
                .iter()
                .map(|value| count_of(value))
                .fold(0, u64::saturating_add),
            FactorRows::Stored(count) => u64::from(*count),
        }
    }
}

/// Returns the first and last number of a value that consists of two unsigned integers in rising
/// order.
fn range_of(value: &[u8]) -> Option<(u64, u64)> {
    let number = |text: &str| {
        text.parse()
            .ok()
            .filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let (first, last) = str::from_utf8(value).ok()?.split_once('-')?;
    Some((number(first)?, number(last)?)).filter(|(first, last)| first < last)
}

fn count_of(value: &[u8]) -> u64 {
    range_of(value).map_or(1, |(first, last)| (last - first).saturating_add(1))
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
pub(super) fn stored_header<E: From<String>>(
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
        _ => Err(MALFORMED.to_owned().into()),
    }
}

fn stored_row<E: From<String>>(
    index: u64,
    mut read: impl FnMut((u64, u64)) -> Result<Vec<u8>, E>,
) -> Result<Vec<Vec<u8>>, E> {
    let damaged = || E::from(MALFORMED.to_owned());
    let bounds = read((OFFSETS_START + 8 * index, 16))?;
    let [begin, end] = Reader::new(&bounds)
        .plain::<[crate::U64; 2]>()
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

    fn bytes(words: &str) -> Vec<Vec<u8>> {
        words.split(',').map(|word| word.into()).collect()
    }

    fn values(name: &str, list: &str) -> TableFactor {
        TableFactor {
            columns: vec![name.into()],
            rows: FactorRows::Values {
                values: bytes(list),
            },
        }
    }

    fn names(factors: Vec<TableFactor>, stored: &[u8]) -> Vec<String> {
        let table = JobTable { factors };
        table.check().unwrap();
        let read = |_, (offset, length)| {
            Ok::<_, String>(stored[offset as usize..][..length as usize].to_vec())
        };
        (1..=table.count())
            .map(|number| bytes_text(&table.row(number, read).unwrap().name()))
            .collect()
    }

    #[test]
    fn only_two_rising_unsigned_integers_are_a_range() {
        let found = names(
            vec![values("x", "9-11,08-10,3-1,2-2,1e-3,-1-4,+1-3,2020-01-02,")],
            b"",
        );
        assert_eq!(
            found.join(" "),
            "9 10 11 08 09 10 3-1 2-2 1e-3 -1-4 +1-3 2020-01-02 "
        );
    }

    #[test]
    fn listed_and_stored_rows_multiply_with_the_last_factor_fastest() {
        let columns = vec!["a".to_owned(), "b".into()];
        let cells = bytes("1,,3,4");
        let stored = encode_rows(&cells, 2);
        for rows in [FactorRows::Listed { cells }, FactorRows::Stored(2)] {
            let found = names(
                vec![
                    TableFactor {
                        columns: columns.clone(),
                        rows,
                    },
                    values("c", "x,y"),
                ],
                &stored,
            );
            assert_eq!(
                found,
                ["a=1 b= c=x", "a=1 b= c=y", "a=3 b=4 c=x", "a=3 b=4 c=y"]
            );
        }
    }

    #[test]
    fn invalid_tables_are_refused() {
        let refused = |factors| JobTable { factors }.check().unwrap_err();
        assert!(refused(vec![values("a b", "1"), values("a_b", "2")]).contains("two columns"));
        assert!(refused(vec![values("", "1")]).contains("name of a column"));
        assert!(refused(vec![values("a", "0-18446744073709551615")]).contains("more than"));
        assert!(refused(vec![values("a", "x\0")]).contains("NUL"));
        assert!(
            refused(vec![TableFactor {
                rows: FactorRows::Stored(0),
                ..values("a", "")
            }])
            .contains("no rows")
        );
    }
}
