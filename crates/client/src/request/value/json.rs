//! The JSON form and the schema of each value.

use ledger::action::text::{base64, from_base64};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::amount::{Array, Count, Cpus, Delay, GpuAmount, Interval, MemoryLimit, PoolAmount};
use super::error::ValueError;
use super::failure::{Causes, Kept, Signal};
use super::start::{After, Begin, JobPriority};
use super::text::{ProgramBytes, Text, Variable};
use super::word::{AccountName, OutputPattern, ResultNames, Tag, Umask};

/// The text of a JSON string or number.
pub fn scalar(value: Value) -> Result<String, ValueError> {
    match value {
        Value::String(text) => Ok(text),
        // Some programs write 5 as 5.0.
        Value::Number(number) if number.is_f64() => {
            Ok(number.as_f64().unwrap_or_default().to_string())
        }
        Value::Number(number) => Ok(number.to_string()),
        other => Err(ValueError::NotScalar(other)),
    }
}

/// Gives types with `FromStr` their JSON form. `$json` turns a value into what is serialized.
macro_rules! json_form {
    ($json:expr, $schema:tt, $($type:ty),*) => { $(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                let json: fn(&Self) -> _ = $json;
                json(self).serialize(to)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = scalar(Value::deserialize(from)?).map_err(D::Error::custom)?;
                text.parse().map_err(D::Error::custom)
            }
        }

        json_form!(@schema $schema, $type);
    )* };
    (@schema $schema:tt, $type:ty) => {
        impl JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        }
    };
}

json_form!(
    ToString::to_string,
    { "type": "string" },
    AccountName, After, Array, Begin, Causes, Cpus, Delay, GpuAmount, Interval, MemoryLimit,
    OutputPattern, PoolAmount, ProgramBytes, Signal, Tag, Umask
);
json_form!(ToString::to_string, { "type": "string", "enum": ["all", "streams", "none"] }, Kept);
json_form!(|it: &Self| it.0.to_string(), { "type": "string", "enum": ["numbers", "columns", "file"] }, ResultNames);
json_form!(
    |count| count.0,
    { "type": "integer", "minimum": Self::MIN, "maximum": u32::MAX },
    Count, Count<2>
);
json_form!(
    |priority| priority.0,
    { "type": "integer", "minimum": i32::MIN, "maximum": i32::MAX },
    JobPriority
);

/// The interval of `--checkpoint` without a value.
pub const CHECKPOINT_INTERVAL: &str = "10m";

/// Reads an interval, or a boolean. `true` stands for `CHECKPOINT_INTERVAL`.
pub fn checkpoint_interval<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Interval>, D::Error> {
    let value = match Value::deserialize(from)? {
        Value::Bool(true) => CHECKPOINT_INTERVAL.into(),
        Value::Bool(false) => Value::Null,
        other => other,
    };
    Option::deserialize(value).map_err(D::Error::custom)
}

/// Reads a list, or a single value as a list of one.
pub fn list<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<Vec<T>, D::Error> {
    let items = match Value::deserialize(from)? {
        Value::Array(items) => items,
        single => vec![single],
    };
    items
        .into_iter()
        .map(|item| T::deserialize(item).map_err(D::Error::custom))
        .collect()
}

/// Like `list`. Each item may have several values, separated by commas.
pub fn comma_list<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<After>, D::Error> {
    let items: Vec<Text> = list(from)?;
    let joined: Vec<String> = items.iter().map(Text::to_string).collect();
    joined
        .iter()
        .flat_map(|item| item.split(','))
        .map(|word| word.parse().map_err(D::Error::custom))
        .collect()
}

/// Like `list`. An object stands for the list of its `NAME=VALUE` pairs.
pub fn pair_list<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    let value = match Value::deserialize(from)? {
        Value::Object(pairs) => {
            let words = pairs
                .into_iter()
                .map(|(name, value)| Ok(format!("{name}={}", scalar(value)?)));
            words
                .collect::<Result<Value, ValueError>>()
                .map_err(D::Error::custom)?
        }
        other => other,
    };
    list(value).map_err(D::Error::custom)
}

impl Text {
    fn to_json(&self) -> String {
        str::from_utf8(&self.0).map_or_else(|_| format!("\0{}", base64(&self.0)), str::to_owned)
    }

    fn from_json(text: String) -> Self {
        let encoded = text
            .strip_prefix('\0')
            .and_then(from_base64)
            .filter(|bytes| str::from_utf8(bytes).is_err());
        Self(encoded.unwrap_or_else(|| text.into_bytes()))
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(to)
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        scalar(Value::deserialize(from)?)
            .map(Self::from_json)
            .map_err(D::Error::custom)
    }
}

json_form!(@schema { "type": "string" }, Text);

/// Environment variables in JSON: an object, in which null stands for a missing value. A list of
/// `NAME=VALUE` is also accepted.
pub mod variables {
    use super::*;

    pub fn serialize<S: Serializer>(variables: &[Variable], to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(
            variables
                .iter()
                .map(|variable| (&variable.name, &variable.value)),
        )
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Variable>, D::Error> {
        let mut variables = Vec::new();
        match Value::deserialize(from)? {
            Value::Object(pairs) => {
                for (name, value) in pairs {
                    let value = Option::deserialize(value).map_err(D::Error::custom)?;
                    variables.push(Variable {
                        name: Text::from_json(name),
                        value,
                    });
                }
            }
            words => {
                let words: Vec<Text> = list(words).map_err(D::Error::custom)?;
                variables.extend(words.iter().map(|word| Variable::from(word.as_os_str())));
            }
        }
        Ok(variables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_in_json_reaches_the_program_with_all_its_digits() {
        for text in (1..1000).map(|divisor| (1.0 / f64::from(divisor)).to_string()) {
            let value = serde_json::from_str(&text).expect("JSON");
            assert_eq!(scalar(value).ok(), Some(text));
        }
    }
}
