//! With `--quiet`, a list has only the ids by which other commands select its items.

use client::escape::printable;
use serde_json::Value;
use terminal::output::Output;

use super::json_text;

/// Formats ids, one for each line.
pub fn lines(ids: impl IntoIterator<Item = impl ToString>) -> String {
    ids.into_iter()
        .map(|id| printable(id.to_string().as_bytes()) + "\n")
        .collect()
}

/// Formats a table, or with `--quiet` the ids in its first column.
pub fn or_table(output: &Output, headers: &[&str], rows: &[Vec<String>]) -> String {
    if output.is_quiet() {
        lines(rows.iter().map(|row| &row[0]))
    } else {
        output.table(headers, rows)
    }
}

/// Like [`or_table`], for rows that are JSON objects.
pub fn or_json_table(output: &Output, columns: &[&str], rows: &[Value]) -> String {
    if !output.is_quiet() {
        return json_text::table(output, columns, rows);
    }

    let id = columns[0].trim_start_matches('>');
    lines(rows.iter().map(|row| json_text::plain(&row[id])))
}
