//! The table of a job: named columns, and a row for each chunk. The number of a chunk is its row,
//! counted from 1.
//!
//! A table is the product of its factors, and a row is computed from its number. So the spec stays
//! small however many rows there are: ranges are not written out, and a long list is a stored file
//! that is read by range.

use super::role::{InputRole, TablePart};
use crate::path::RelativePath;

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

    /// Returns the position of row `number` in each factor.
    pub fn positions(&self, number: u64) -> impl Iterator<Item = (&TableFactor, u64)> {
        self.factors
            .iter()
            .scan(self.count(), move |stride, factor| {
                *stride /= factor.count();
                Some((factor, (number - 1) / *stride % factor.count()))
            })
    }
}

impl TableFactor {
    /// Returns the input path of the stored factor at this position.
    pub fn input_path(position: usize) -> RelativePath {
        InputRole::Table(TablePart::Factor(position)).path()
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
pub fn range_of(value: &[u8]) -> Option<(u64, u64)> {
    let number = |text: &str| {
        text.parse()
            .ok()
            .filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let (first, last) = str::from_utf8(value).ok()?.split_once('-')?;
    Some((number(first)?, number(last)?)).filter(|(first, last)| first < last)
}

/// Returns the number of rows that a value stands for, up to `u64::MAX`.
pub fn count_of(value: &[u8]) -> u64 {
    range_of(value).map_or(1, |(first, last)| (last - first).saturating_add(1))
}
