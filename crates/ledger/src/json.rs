//! Parses JSON and rejects duplicate keys, because parsers disagree on which value wins.
//!
//! Signed JSON must not contain fractions either, because they have no canonical form.

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Unexpected, Visitor};
use serde_json::{Map, Value};

use crate::reply::ensure;
use crate::{Rejection, Result};

/// Parses a signed object without leading whitespace, and sorts its keys.
pub(crate) fn parse(text: &str) -> Result<Value> {
    ensure!(
        text.starts_with('{'),
        "json_invalid",
        "the JSON must begin with '{{'"
    );
    let invalid = |error: serde_json::Error| Rejection::new("json_invalid", error.to_string());
    let mut value = read(
        text,
        UniqueNames {
            allows_fractions: false,
        },
    )
    .map_err(invalid)?;
    value.sort_all_objects();
    Ok(value)
}

/// Finds a duplicate key in any object of this text.
pub fn repeated_name(text: &str) -> Option<String> {
    let error = read(
        text,
        UniqueNames {
            allows_fractions: true,
        },
    )
    .err()?
    .to_string();
    let name = error
        .strip_prefix('\'')?
        .split_once("' is a duplicate key")?
        .0;
    Some(name.to_owned())
}

fn read(text: &str, reader: UniqueNames) -> serde_json::Result<Value> {
    let mut from = serde_json::Deserializer::from_str(text);
    let value = reader.deserialize(&mut from)?;
    from.end().map(|()| value)
}

#[derive(Clone, Copy)]
struct UniqueNames {
    allows_fractions: bool,
}

impl<'de> DeserializeSeed<'de> for UniqueNames {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for UniqueNames {
    type Value = Value;

    fn expecting(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.write_str("JSON without fractions")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        if self.allows_fractions {
            Ok(value.into())
        } else {
            Err(E::invalid_type(Unexpected::Float(value), &self))
        }
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = from.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(name) = from.next_key::<String>()? {
            let value = from.next_value_seed(self)?;
            if members.contains_key(&name) {
                return Err(A::Error::custom(format!("'{name}' is a duplicate key")));
            }
            members.insert(name, value);
        }
        Ok(Value::Object(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signed_json_has_no_repeated_names_and_no_fractions() {
        assert!(parse(r#"{"a":[1,-2,{"b":null,"c":true}],"d":"zürich ✓"}"#).is_ok());
        for text in [
            r#"{"a":1,"a":1}"#,
            r#"{"a":1.5}"#,
            r#"{"a":1e3}"#,
            " {}",
            "[]",
            "{} x",
            r#"{"a":1,}"#,
            "",
        ] {
            assert_eq!(parse(text).unwrap_err().code, "json_invalid", "{text}");
        }
        assert_eq!(
            repeated_name(r#"[1.5,{"a":{"b":1,"b":2}}]"#).as_deref(),
            Some("b")
        );
        assert_eq!(repeated_name(r#"[1.5,{"a":{"b":1},"b":2}]"#), None);
    }
}
