//! Formats the ledger's JSON values as human-readable text.

use client::escape::printable;
use serde_json::Value;
use terminal::output::{Output, local_time};
use wire::WallTime;

/// Formats a string without its quotes, and any other value as JSON.
pub fn plain(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// Formats a value on one line.
pub fn line(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Array(items) => items.iter().map(line).collect::<Vec<_>>().join(", "),
        Value::String(text) => printable(text.as_bytes()),
        Value::Object(members) => {
            let pair = |(name, value): (&String, _)| {
                format!("{}={}", printable(name.as_bytes()), line(value))
            };
            Vec::from_iter(members.iter().map(pair)).join(" ")
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

/// Formats an object with one line for each member. The members of inner objects follow, indented.
pub fn lines(value: &Value) -> String {
    indented(value, "")
}

fn indented(value: &Value, margin: &str) -> String {
    let Value::Object(members) = value else {
        return format!("{margin}{}\n", line(value));
    };
    let width = members.keys().map(String::len).max().unwrap_or(0);
    let inner = format!("{margin}  ");
    let member = |(name, value): (&String, &Value)| match value {
        Value::Object(parts) if !parts.is_empty() => {
            format!("{margin}{name}\n{}", indented(value, &inner))
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            let items: Vec<String> = items.iter().map(|item| indented(item, &inner)).collect();
            format!("{margin}{name}\n{}", items.join("\n"))
        }
        _ => format!("{margin}{name:<width$}  {}\n", line(value)),
    };
    members.iter().map(member).collect()
}

/// Formats objects as a table. A column is the name or path of a member, such as
/// `reputation/score`; a leading '>' right-aligns it. An `epoch` is shown as a time.
pub fn table(output: &Output, columns: &[&str], rows: &[Value]) -> String {
    let headers: Vec<String> = columns.iter().map(|column| header(column)).collect();
    let headers: Vec<&str> = headers.iter().map(String::as_str).collect();
    let cell = |row: &Value, column: &&str| {
        let value = row.pointer(&format!("/{}", column.trim_start_matches('>')));
        // A list of strings has one column.
        let value = value.unwrap_or(if row.is_string() { row } else { &Value::Null });
        match value.as_u64() {
            Some(seconds) if column.ends_with("epoch") => {
                local_time(WallTime(seconds.saturating_mul(1_000_000)))
            }
            _ => line(value),
        }
    };
    let cells = |row: &Value| columns.iter().map(|column| cell(row, column)).collect();
    output.table(&headers, &rows.iter().map(cells).collect::<Vec<_>>())
}

/// The header of `>reputation/score` is `>SCORE`.
fn header(column: &str) -> String {
    let (arrow, name) = column.split_at(usize::from(column.starts_with('>')));
    let name = name.rsplit('/').next().unwrap_or(name);
    format!(
        "{arrow}{}",
        if name == "epoch" {
            "TIME".into()
        } else {
            name.replace('_', " ").to_uppercase()
        }
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn inner_objects_are_indented() {
        let value = json!({
            "name":"A",
            "tags":["x","y"],
            "none":null,
            "parts":{"n":1},
            "rows":[{"a":1,"bc":2},{"a":3}],
        });
        let text =
            "name   A\ntags   x, y\nnone   -\nparts\n  n  1\nrows\n  a   1\n  bc  2\n\n  a  3\n";
        assert_eq!(lines(&value), text);
    }

    #[test]
    fn columns_are_members_paths_or_the_row_itself() {
        let output = Output::new(false, false, true);
        let rows = [json!({"max_length":5,"reputation":{"score":1}}), json!({})];
        assert_eq!(
            table(&output, &["max_length", ">reputation/score"], &rows),
            "MAX LENGTH  SCORE\n5               1\n-               -\n"
        );
        assert_eq!(
            table(&output, &["code"], &[json!("clusterreg")]),
            "CODE\nclusterreg\n"
        );
    }
}
