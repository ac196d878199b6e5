//! Summarizes the finished rows that have the same values in some columns.

use std::collections::BTreeMap;

use serde_json::Value;
use wire::ChunkState;

use super::sort::number_text;
use super::{ColumnKind, ResultColumn, ResultRow, ResultTable, free_name};
use crate::ClientError;

impl ResultTable {
    /// Replaces the rows by one for each group. It has the number of the finished rows, and the mean
    /// and the sample standard deviation of each field that has only numbers.
    pub fn group_by(&mut self, names: &[String]) -> Result<(), ClientError> {
        let mut keys = Vec::new();
        for name in names {
            keys.push(self.column("group_by", name)?.clone());
        }
        let mut summarized = self.columns.clone();
        summarized.retain(|column| !keys.contains(column) && self.has_only_numbers(column.kind));

        let mut added = vec!["count".to_owned()];
        for ResultColumn { name, .. } in &summarized {
            added.extend([format!("{name}.mean"), format!("{name}.std")]);
        }
        let first = self.fields.in_order.len();

        for group in groups(std::mem::take(&mut self.rows), &keys) {
            let count = group.iter().filter(|row| row.is_finished()).count();
            let mut values = vec![Value::from(count)];
            for column in &summarized {
                let numbers = group.iter().filter_map(|row| number(row, column.kind));
                values.extend(statistics(&Vec::from_iter(numbers)).map(rounded));
            }

            let mut row = group[0].clone();
            if !row.is_finished() {
                row.fields.clear();
                row.chunk.state = ChunkState::Finished;
            }
            row.fields.extend((first..).zip(values));
            self.rows.push(row);
        }

        let mut taken = names.iter().cloned().collect();
        self.columns = keys;
        for (position, name) in (first..).zip(added) {
            self.columns.push(ResultColumn {
                name: free_name(&name, "zg_", &mut taken),
                kind: ColumnKind::Field(position),
            });
        }
        Ok(())
    }

    fn has_only_numbers(&self, kind: ColumnKind) -> bool {
        let mut rows = self.rows.iter().filter(|row| !row.value(kind).is_null());
        matches!(kind, ColumnKind::Field(_)) && rows.all(|row| number(row, kind).is_some())
    }
}

/// Groups rows by their cells in `keys`, in the order in which the groups first appear.
fn groups(rows: Vec<ResultRow>, keys: &[ResultColumn]) -> Vec<Vec<ResultRow>> {
    let mut positions = BTreeMap::new();
    let mut groups = Vec::new();
    for row in rows {
        let cells = Vec::from_iter(keys.iter().map(|key| row.text(key.kind)));
        let position = *positions.entry(cells).or_insert(groups.len());
        if position == groups.len() {
            groups.push(Vec::new());
        }
        groups[position].push(row);
    }
    groups
}

fn number(row: &ResultRow, kind: ColumnKind) -> Option<f64> {
    number_text(&row.text(kind)).parse().ok()
}

/// The mean and the sample standard deviation, as far as there are enough numbers.
fn statistics(numbers: &[f64]) -> [Option<f64>; 2] {
    let count = numbers.len() as f64;
    // Differences from the first number are exactly zero if all numbers are equal.
    let first = numbers.first().copied().filter(|first| first.is_finite());
    let base = first.unwrap_or_default();
    let mean = base + numbers.iter().map(|number| number - base).sum::<f64>() / count;

    let squares: f64 = numbers.iter().map(|number| (number - mean).powi(2)).sum();
    [
        (!numbers.is_empty()).then_some(mean),
        (numbers.len() > 1).then(|| (squares / (count - 1.0)).sqrt()),
    ]
}

/// Drops the digits that only the binary arithmetic has added.
fn rounded(number: Option<f64>) -> Value {
    match number {
        None => Value::Null,
        Some(f64::INFINITY) => "Infinity".into(),
        Some(f64::NEG_INFINITY) => "-Infinity".into(),
        Some(number) if number.is_nan() => "NaN".into(),
        Some(number) => format!("{number:.13e}").parse::<f64>().ok().into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The expected values are those of `mean` and `stdev` in Python's `statistics`.
    #[test]
    fn a_group_has_its_mean_and_its_sample_standard_deviation() {
        let summary = |numbers: &[f64]| json!(statistics(numbers).map(rounded));

        assert_eq!(
            summary(&[1.5, 2.5, 2.5, 2.75, 3.25, 4.75]),
            json!([2.875, 1.0810874155220])
        );
        assert_eq!(summary(&[0.1, 0.1, 0.1]), json!([0.1, 0.0]));
        assert_eq!(summary(&[0.3]), json!([0.3, null]));
        assert_eq!(summary(&[]), json!([null, null]));
        assert_eq!(summary(&[1.0, f64::NAN]), json!(["NaN", "NaN"]));
    }
}
