//! The rules for the table of a job.

use std::collections::BTreeSet;

use wire::job::{FactorRows, JobTable};
use wire::{ArraySpec, bytes_text, limit};

use super::error::{SpecError, TableError};

/// Returns the rule that the table breaks, if any.
pub fn check_table(table: &JobTable) -> Result<(), TableError> {
    let mut names = BTreeSet::new();
    for column in table.columns() {
        if column.is_empty()
            || column.contains(['{', '}', '\0'])
            || column.len() > limit::NAME_SIZE_MAX
        {
            return Err(TableError::ColumnName(bytes_text(column.as_bytes())));
        }
        if !names.insert(column) {
            return Err(TableError::ColumnTwice(column.into()));
        }
    }

    for factor in &table.factors {
        let name = factor.columns.join(", ");
        let width = factor.columns.len();
        let (cells, is_regular) = match &factor.rows {
            FactorRows::Listed { cells } => (&cells[..], cells.len().is_multiple_of(width)),
            FactorRows::Values { values } => (&values[..], width == 1),
            FactorRows::Empty | FactorRows::Stored(_) => (&[][..], true),
        };

        if width == 0 || !is_regular {
            return Err(TableError::Irregular(name));
        }
        if factor.count() == 0 {
            return Err(TableError::NoRows(name));
        }
        if let Some(cell) = cells.iter().find(|cell| cell.contains(&0)) {
            return Err(TableError::Nul(bytes_text(cell)));
        }
    }

    if table.count() > limit::CHUNKS_MAX {
        Err(TableError::TooManyRows)
    } else {
        Ok(())
    }
}

/// Fails if the array has a chunk for which the table has no row.
pub fn check_array(table: &JobTable, array: &ArraySpec) -> Result<(), SpecError> {
    let rows = table.count();
    let mut ends = array
        .parts
        .iter()
        .flat_map(|(first, last, step)| [*first, last - (last - first) % step]);
    match ends.find(|number| !table.is_empty() && !(1..=rows).contains(number)) {
        Some(number) => Err(SpecError::NoSuchRow { number, rows }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::template::{RowError, TableRow, encode_rows};
    use wire::job::TableFactor;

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
        check_table(&table).unwrap();
        let read = |_, (offset, length)| {
            Ok::<_, RowError>(stored[offset as usize..][..length as usize].to_vec())
        };
        (1..=table.count())
            .map(|number| bytes_text(&TableRow::read(&table, number, read).unwrap().name()))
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
        let refused = |factors| check_table(&JobTable { factors }).unwrap_err().to_string();
        assert!(refused(vec![values("a", "1"), values("a", "2")]).contains("two columns"));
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
