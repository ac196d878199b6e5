//! Sorts the rows of a table.

use std::cmp::Ordering;

use super::{ColumnKind, ResultTable};
use crate::ClientError;

impl ResultTable {
    /// Sorts the rows by a column: numbers first, in numeric order, then other text. The unfinished
    /// rows follow, in the order of their last values. Rows without a value, or with `NaN`, come
    /// last in both directions. The sort is stable.
    pub fn sort(&mut self, name: &str, is_descending: bool) -> Result<(), ClientError> {
        // In a grouped table, a field stands for its mean.
        let mean = self.column("sort", &format!("{name}.mean"));
        let column = self
            .column("sort", name)
            .or_else(|error| mean.or(Err(error)))?
            .kind;
        let last = match column {
            ColumnKind::Field(position) => ColumnKind::LastField(position),
            other => other,
        };

        let rows = std::mem::take(&mut self.rows).into_iter();
        let mut keyed: Vec<_> = rows
            .map(|row| ([column, last].map(|kind| SortKey::of(row.text(kind))), row))
            .collect();
        keyed.sort_by(|([one, one_last], _), ([other, other_last], _)| {
            let order = one.compare(other, is_descending);
            order.then_with(|| one_last.compare(other_last, is_descending))
        });
        self.rows = keyed.into_iter().map(|(_, row)| row).collect();
        Ok(())
    }
}

/// The text of a number. R writes a number as an array of one.
pub(super) fn number_text(cell: &[u8]) -> &str {
    let text = str::from_utf8(cell).unwrap_or_default().trim();
    let inner = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'));
    inner.unwrap_or(text)
}

enum SortKey {
    /// The second value orders integers that are equal as floats.
    Number(f64, Option<i128>),
    Text(Vec<u8>),
    Missing,
}

impl SortKey {
    fn of(cell: Vec<u8>) -> Self {
        let text = number_text(&cell);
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
