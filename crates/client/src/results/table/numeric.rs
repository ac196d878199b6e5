//! Decides which parameters are numbers.
//!
//! A column is numeric only if each of its cells is a number that loses nothing in the conversion,
//! so a sample `007` and a version `3.10` stay text. The rule covers all rows of the job's table,
//! so every page and every selection of chunks gets the same answer.

use std::collections::BTreeSet;

use serde_json::Number;
use wire::job::{FactorRows, TableFactor};

use crate::{ClientError, LoadedTable};

/// Returns the names of the columns that have a cell that is not a plain number.
pub fn text_columns(loaded: &LoadedTable) -> Result<BTreeSet<String>, ClientError> {
    let mut columns = BTreeSet::new();
    let mut stride = loaded.table.count();
    for factor in &loaded.table.factors {
        stride /= factor.count();

        let mut index = 0;
        for length in run_lengths(factor) {
            for (column, cell) in loaded.row(1 + index * stride)?.0 {
                if !is_plain_number(&cell) {
                    columns.insert(column);
                }
            }
            if factor.columns.iter().all(|column| columns.contains(column)) {
                break;
            }
            index += length;
        }
    }
    Ok(columns)
}

/// Splits a factor into runs of rows for which the first row decides. A range is one run: it may
/// have billions of numbers, and if any of them is padded, the first one is.
fn run_lengths(factor: &TableFactor) -> Vec<u64> {
    let FactorRows::Values { values } = &factor.rows else {
        return vec![1; factor.count() as usize];
    };

    let mut lengths = Vec::new();
    for value in values {
        let run = TableFactor {
            columns: factor.columns.clone(),
            rows: FactorRows::Values {
                values: vec![value.clone()],
            },
        };
        lengths.push(run.count());
    }
    lengths
}

/// True for a JSON number that is not padded with zeros, and whose digits fit in 64 bits.
fn is_plain_number(cell: &[u8]) -> bool {
    let text = str::from_utf8(cell).unwrap_or_default();
    let Ok(number) = text.parse::<Number>() else {
        return false;
    };
    let Some(float) = number.as_f64().filter(|_| number.is_f64()) else {
        return true;
    };

    let written = mantissa(text);
    let is_padded = written.contains('.') && written.ends_with('0') && !written.ends_with(".0");
    !is_padded && significant_digits(text) == significant_digits(&format!("{float:e}"))
}

fn mantissa(number: &str) -> &str {
    number.split(['e', 'E']).next().unwrap_or(number)
}

fn significant_digits(number: &str) -> String {
    let digits = mantissa(number).replace(['-', '.'], "");
    digits.trim_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use wire::job::JobTable;

    use super::*;

    fn cells(text: &str) -> Vec<Vec<u8>> {
        text.split(',').map(Vec::from).collect()
    }

    #[test]
    fn a_cell_is_a_number_only_if_the_conversion_loses_nothing() {
        for cell in cells("0,-3,10,0.1,1.0,0.0,1e-3,2.5E4,18446744073709551615") {
            assert!(is_plain_number(&cell), "{}", cell.escape_ascii());
        }

        let padded = "007,3.10,1.00, 1,1 ";
        let rounded = "18446744073709551617,0.12345678901234567891,1e999,1e-999";
        for cell in [padded, rounded, ",s1,+1,.5,1.,NaN,0x10,1_000"]
            .map(cells)
            .concat()
        {
            assert!(!is_plain_number(&cell), "{}", cell.escape_ascii());
        }
    }

    #[test]
    fn one_cell_anywhere_in_the_table_makes_its_column_text() {
        let parameter = |name: &str, values| TableFactor {
            columns: vec![name.into()],
            rows: FactorRows::Values {
                values: cells(values),
            },
        };
        let sheet = TableFactor {
            columns: vec!["sample".into(), "depth".into()],
            rows: FactorRows::Listed {
                cells: cells("1,30,2,0.5,007,40"),
            },
        };
        let factors = vec![
            parameter("shard", "1-20,08-12"),
            sheet,
            parameter("seed", "0-1000000"),
            parameter("limit", "1-3,none"),
        ];
        let loaded = LoadedTable {
            table: JobTable { factors },
            ..LoadedTable::default()
        };

        let text = Vec::from_iter(text_columns(&loaded).unwrap());
        assert_eq!(text, ["limit", "sample", "shard"]);
    }
}
