//! Reads rows from JSON: objects that follow each other, or one array of them.

use std::fmt;

use node::text::line_at;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::Cells;

#[derive(Debug, thiserror::Error)]
pub(super) enum JsonError {
    #[error("invalid JSON: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("line {line} is not a JSON object")]
    NotObject { line: usize },
    #[error("line {line} does not have each of these keys once, and no other: {}", .columns.join(", "))]
    OtherKeys { line: usize, columns: Vec<String> },
    #[error("line {line} has a string that is not valid Unicode")]
    NotUnicode { line: usize },
    #[error(
        "it has only one object, whose values could be whole columns. Write an object for each \
         row (in pandas: orient='records'). If this is one row, put it between [ and ]"
    )]
    Columns,
}

/// The members of an object, in order. A map would drop a repeated key.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Members(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// A value other than a string keeps the text that it has in the file.
pub(super) fn read(text: &str) -> Result<Cells, JsonError> {
    let is_array = text.trim_start().starts_with('[');
    let objects: Vec<&RawValue> = if is_array {
        serde_json::from_str(text)?
    } else {
        let stream = serde_json::Deserializer::from_str(text).into_iter();
        stream.collect::<Result<_, _>>()?
    };

    let is_alone = !is_array && objects.len() == 1;

    let mut columns = Vec::new();
    let mut cells = Vec::new();
    for object in objects.into_iter().map(RawValue::get) {
        let line = || {
            line_at(
                text,
                text.substr_range(object).expect("it is borrowed").start,
            )
        };
        let Ok(Members(members)) = serde_json::from_str(object) else {
            return Err(JsonError::NotObject { line: line() });
        };

        if columns.is_empty() {
            for (key, _) in &members {
                if !columns.contains(key) {
                    columns.push(key.clone());
                }
            }
        }
        let find = |column| members.iter().find(|(key, _)| key == column);
        let values = Vec::from_iter(
            columns
                .iter()
                .filter_map(find)
                .map(|(_, value)| value.get()),
        );
        if values.is_empty() || values.len() != columns.len() || values.len() != members.len() {
            let line = line();
            return Err(JsonError::OtherKeys { line, columns });
        }

        if is_alone && values.iter().all(|value| value.starts_with(['{', '['])) {
            return Err(JsonError::Columns);
        }

        for value in values {
            let cell: String = if value.starts_with('"') {
                serde_json::from_str(value).map_err(|_| JsonError::NotUnicode { line: line() })?
            } else {
                value.to_owned()
            };
            cells.push(cell.into_bytes());
        }
    }
    Ok((columns, cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        assert!(crate::local::is_json("-".as_ref(), text));
        match read(text) {
            Ok((columns, cells)) => {
                let values = String::from_utf8(cells.join(&b'|')).unwrap();
                format!("{}: {values}", columns.join("|"))
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn lines_and_an_array_give_the_values_as_written() {
        let first = r#"{"b": 1.10, "a": "x\n"}"#;
        let second = r#"{"a": [1], "b": 1e-3}"#;
        for text in [
            format!("{first}\n\n{second}"),
            format!("[\n{first},\n{second}]"),
        ] {
            assert_eq!(shown(&text), "b|a: 1.10|x\n|1e-3|[1]");
        }
    }

    #[test]
    fn an_object_of_whole_columns_is_not_one_row() {
        for text in [r#"{"a": {"0": 1, "1": 2}}"#, r#"{"a": [1, 2]}"#] {
            assert!(shown(text).contains("orient='records'"));
            assert!(shown(&format!("[{text}]")).starts_with("a: "));
        }
    }

    #[test]
    fn an_error_names_the_line() {
        for second in [
            r#"{"b": 1}"#,
            r#"{"a": 1, "a": 2}"#,
            "3",
            r#"{"a": "\ud800"}"#,
            "{",
        ] {
            let error = shown(&format!("{{\"a\": 1}}\n{second}"));
            assert!(error.contains("line 2"), "{error}");
        }
    }
}
