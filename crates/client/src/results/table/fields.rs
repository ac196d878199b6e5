//! Parses the JSON object in a chunk's last line.
//!
//! Python writes `NaN` and `Infinity`, which are not valid JSON, and integers of any length, which
//! a float would round. These become strings with the same text.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

pub type Fields = Map<String, Value>;

/// Parses a line into its fields. Those of a nested object get names such as `val.loss`. Returns
/// `None` if the line is not a JSON object.
pub fn fields_of(line: &str) -> Option<Fields> {
    let line = line.trim();
    if !line.starts_with('{') {
        return None;
    }

    let object = serde_json::from_str(&with_odd_numbers_quoted(line)).ok()?;
    let mut fields = Fields::new();
    flatten("", object, &mut fields);
    Some(fields)
}

/// A nested object stays one value if a flat name of it could be that of another field.
fn flatten(prefix: &str, object: Fields, fields: &mut Fields) {
    let dotted = object.keys().flat_map(|name| {
        let dots = name.match_indices('.');
        dots.map(|(at, _)| name[..at].to_owned())
    });
    let dotted = BTreeSet::from_iter(dotted);

    for (name, value) in object {
        match value {
            Value::Object(inner) if !inner.is_empty() && !dotted.contains(&name) => {
                flatten(&format!("{prefix}{name}."), inner, fields);
            }
            value => drop(fields.insert(format!("{prefix}{name}"), value)),
        }
    }
}

fn with_odd_numbers_quoted(line: &str) -> String {
    let is_in_word = |it: char| it.is_ascii_alphanumeric() || "+-.".contains(it);

    let mut quoted = String::with_capacity(line.len());
    let mut rest = line;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '"' => string_length(rest),
            _ if is_in_word(first) => rest.find(|it| !is_in_word(it)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(length);
        rest = after;

        if is_odd_number(token) {
            quoted.extend(["\"", token, "\""]);
        } else {
            quoted += token;
        }
    }
    quoted
}

/// The length of the string at the beginning of `text`, with its quotes.
fn string_length(text: &str) -> usize {
    let mut is_escaped = false;
    for (position, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return position + 1;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    text.len()
}

fn is_odd_number(token: &str) -> bool {
    let Ok(number) = token.parse::<f64>() else {
        return false;
    };
    let is_integer = !token.contains(['.', 'e', 'E']);
    let fits = token.parse::<i64>().is_ok() || token.parse::<u64>().is_ok();
    !number.is_finite() || is_integer && !fits
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_python_prints_is_read_without_changing_a_value() {
        let line = r#" {"a": NaN, "b": [-Infinity, 1e999], "c": 123456789012345678901234567890, "NaN \" NaN": "ä NaN", "d": -1.5e-7, "e": true}"#;
        assert_eq!(
            Value::from(fields_of(line).unwrap()),
            json!({
                "a": "NaN",
                "b": ["-Infinity", "1e999"],
                "c": "123456789012345678901234567890",
                "NaN \" NaN": "ä NaN",
                "d": -1.5e-7,
                "e": true,
            })
        );
    }

    #[test]
    fn nested_fields_get_names_of_their_own_and_none_is_lost() {
        let line = r#"{"val": {"acc": 1, "top": {"5": 2}}, "a": {"b": 3}, "a.b": 4, "none": {}}"#;
        assert_eq!(
            Value::from(fields_of(line).unwrap()),
            json!({"val.acc": 1, "val.top.5": 2, "a": {"b": 3}, "a.b": 4, "none": {}})
        );
    }

    #[test]
    fn other_lines_have_no_fields() {
        for line in [
            "",
            "[1]",
            "3",
            "{'loss': 1}",
            "{\"a\": 1} done",
            "{\"a\": \"ä",
            "loss {\"a\": 1}",
        ] {
            assert_eq!(fields_of(line), None, "{line}");
        }
    }
}
