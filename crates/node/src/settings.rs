//! Reads the settings of a role from a TOML file.

pub mod file;

use std::fmt::Display;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use toml::de::{DeTable, DeValue};

/// Settings that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("cannot read settings {}: {source}", path.display())]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("invalid settings {}: {detail}", path.display())]
    Parse { path: PathBuf, detail: TomlError },
    #[error(
        "{MASTERS_VARIABLE}: '{entry}' is not a master address: expected comma-separated ENDPOINT KEY pairs, such as \
         tcp://10.0.0.1:7001 Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{{hID"
    )]
    Masters { entry: String },
}

/// TOML that is invalid, or does not fit its type. The text shows the line with its key and value.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("{}", .0.to_string().trim_end())]
pub struct TomlError(toml::de::Error);

/// Environment variable that overrides the masters in the settings: `ENDPOINT KEY,ENDPOINT KEY`.
pub const MASTERS_VARIABLE: &str = "ZG_MASTERS";

/// Environment variable that is set for a retained build that runs in place of the installed
/// program. Its value is the name of the installed build. The retained build then ignores settings
/// that it does not know.
pub const KEPT_FOR_VARIABLE: &str = "ZG_KEPT_FOR";

/// Reads the settings at `path`. Use `deny_unknown_fields` on `T`, so that misspelt keys are
/// reported.
pub fn load<T: DeserializeOwned>(path: impl AsRef<Path>) -> Result<T, SettingsError> {
    let path = path.as_ref();
    let text = crate::text::read(path).map_err(|source| SettingsError::Read {
        path: path.to_owned(),
        source,
    })?;
    let warn = |key: &str| {
        tracing::warn!(
            "{}: this build does not know the setting {key}, and ignores it",
            path.display()
        )
    };
    let parsed = if std::env::var_os(KEPT_FOR_VARIABLE).is_some() {
        parse_known(&text, warn)
    } else {
        parse(&text)
    };
    parsed.map_err(|detail| SettingsError::Parse {
        path: path.to_owned(),
        detail,
    })
}

/// Like `parse`, but leaves out unknown keys, and reports each.
fn parse_known<T: DeserializeOwned>(
    text: &str,
    mut on_unknown: impl FnMut(&str),
) -> Result<T, TomlError> {
    let mut table = DeTable::parse(text).map_err(TomlError)?;
    loop {
        let mut error = match T::deserialize(toml::de::Deserializer::from(table.clone())) {
            Ok(settings) => return Ok(settings),
            Err(error) => error,
        };
        match error
            .span()
            .filter(|_| error.message().starts_with("unknown field"))
        {
            Some(span) if remove_key(table.get_mut(), &span) => on_unknown(&text[span]),
            Some(_) | None => {
                error.set_input(Some(text));
                return Err(TomlError(error));
            }
        }
    }
}

/// Removes the key at this place in the text. Returns false if there is none.
fn remove_key(table: &mut DeTable<'_>, span: &Range<usize>) -> bool {
    fn remove_in(value: &mut DeValue<'_>, span: &Range<usize>) -> bool {
        match value {
            DeValue::Table(table) => remove_key(table, span),
            DeValue::Array(items) => items.iter_mut().any(|item| remove_in(item.get_mut(), span)),
            _ => false,
        }
    }
    match table.keys().find(|key| key.span() == *span).cloned() {
        Some(key) => table.remove(&key).is_some(),
        None => table
            .iter_mut()
            .any(|(_, value)| remove_in(value.get_mut(), span)),
    }
}

/// Parses TOML. The error shows the invalid line.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, TomlError> {
    toml::from_str(text).map_err(TomlError)
}

/// Resolves relative `paths` against the directory of the settings file.
pub fn resolve<'a>(settings: &Path, paths: impl IntoIterator<Item = &'a mut PathBuf>) {
    let base = settings.parent().unwrap_or(Path::new(""));
    for path in paths {
        *path = base.join(&path).components().collect();
    }
}

/// Deserializes a duration in whole milliseconds. Use `#[serde(deserialize_with =
/// "node::settings::milliseconds")]` on a field `.._ms`.
pub fn milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    u64::deserialize(from).map(Duration::from_millis)
}

/// Deserializes a duration in whole seconds, for a field `.._s`.
pub fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    u64::deserialize(from).map(Duration::from_secs)
}

/// Like `seconds`, for an optional duration. The field also needs `default`.
pub fn optional_seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    seconds(from).map(Some)
}

/// Deserializes a value that is written as a string, such as an id.
pub fn text<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    String::deserialize(from)?.parse().map_err(D::Error::custom)
}

/// Deserializes an optional node id. The field also needs `default`.
pub fn optional_node<'de, D: Deserializer<'de>>(from: D) -> Result<Option<wire::NodeId>, D::Error> {
    text(from).map(Some)
}

/// Deserializes an optional host name or IP address. The field also needs `default`.
pub fn optional_host<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    crate::parse_host(&String::deserialize(from)?)
        .map(Some)
        .map_err(D::Error::custom)
}

/// Deserializes a public key in Z85, as in certificates.
pub fn public_key<'de, D: Deserializer<'de>>(from: D) -> Result<wire::ClientKey, D::Error> {
    let text = String::deserialize(from)?;
    let key = wire::parse_z85(&text).map(wire::ClientKey);
    key.ok_or_else(|| {
        D::Error::custom(format!(
            "'{text}' is not a public key: expected 40 characters of Z85"
        ))
    })
}

/// A server to connect to: the endpoint of its control socket, and the public key in its
/// certificate (40 characters of Z85).
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Server {
    /// Address of the server's control socket, such as `tcp://10.0.0.1:7001`.
    pub endpoint: String,
    /// The public key in the server's certificate: 40 characters of Z85.
    #[serde(deserialize_with = "public_key")]
    #[schemars(with = "String")]
    pub key: wire::ClientKey,
}

/// Returns the masters in `ZG_MASTERS` if it is set, and otherwise the masters in the settings.
pub fn masters(of_settings: Vec<Server>) -> Result<Vec<Server>, SettingsError> {
    match std::env::var(MASTERS_VARIABLE) {
        Ok(text) if !text.trim().is_empty() => parse_masters(&text),
        Ok(_) | Err(_) => Ok(of_settings),
    }
}

/// Parses the value of `ZG_MASTERS`. Splitting at commas is safe, because Z85 keys never contain
/// one.
fn parse_masters(text: &str) -> Result<Vec<Server>, SettingsError> {
    let entries = text
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty());
    let server = |entry: &str| {
        let address = wire::MasterAddress::parse(entry.as_bytes());
        let address = address.ok_or_else(|| SettingsError::Masters {
            entry: entry.to_owned(),
        })?;
        Ok(Server {
            endpoint: address.endpoint.trim_end().to_owned(),
            key: address.key,
        })
    };
    entries.map(server).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_program_ignores_unknown_keys_but_no_wrong_values() {
        #[derive(Deserialize, Debug, PartialEq)]
        #[serde(deny_unknown_fields)]
        struct Nested {
            n: u8,
            #[serde(default)]
            more: Vec<Nested>,
        }

        let mut unknown = Vec::new();
        let text = "a = 1\nn = 1\n[[more]]\nn = 2\nb.x = 2\n[c]\nd = 3";
        let parsed = parse_known(text, |key| unknown.push(key.to_owned()));
        assert_eq!(
            parsed,
            Ok(Nested {
                n: 1,
                more: vec![Nested {
                    n: 2,
                    more: Vec::new()
                }]
            })
        );
        unknown.sort();
        assert_eq!(unknown, ["a", "b", "c"]);

        assert!(
            parse_known::<Nested>("a = 1\nn = 300", |_| {})
                .unwrap_err()
                .to_string()
                .contains("n = 300")
        );
    }

    #[derive(Deserialize, PartialEq, Debug)]
    #[serde(deny_unknown_fields)]
    struct Sample {
        #[serde(deserialize_with = "milliseconds")]
        heartbeat_interval_ms: Duration,
        #[serde(deserialize_with = "text")]
        node: wire::NodeId,
    }

    fn load_text(text: &str) -> Result<Sample, SettingsError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("worker.toml");
        std::fs::write(&path, text).unwrap();
        load(&path)
    }

    const NODE: &str = "node = '00112233-4455-6677-8899-aabbccddeeff'\n";

    #[test]
    fn durations_are_milliseconds_and_ids_are_text() {
        let sample = load_text(&format!("{NODE}heartbeat_interval_ms = 250")).unwrap();
        assert_eq!(sample.heartbeat_interval_ms.as_millis(), 250);
        assert_eq!(
            sample.node.to_string(),
            "00112233-4455-6677-8899-aabbccddeeff"
        );
    }

    #[test]
    fn masters_in_the_environment_have_endpoints_and_keys() {
        let (one, other) = ("tcp://10.0.0.1:7001", "ipc:///run/m 2");
        let key = [1; 32];
        let more = [2; 32];
        let text = format!(
            " {one}  {},\n{other} {},",
            wire::z85(&key),
            wire::z85(&more)
        );
        let server = |endpoint: &str, key| Server {
            endpoint: endpoint.into(),
            key: wire::ClientKey(key),
        };
        assert_eq!(
            parse_masters(&text).unwrap(),
            [server(one, key), server(other, more)]
        );
        for (text, entry) in [
            ("tcp://10.0.0.1:7001", "'tcp://10.0.0.1:7001'"),
            (&format!("{text}m3 x"), "'m3 x'"),
        ] {
            let refused = parse_masters(text).unwrap_err().to_string();
            assert!(
                refused.contains(entry) && refused.contains("ZG_MASTERS"),
                "{refused}"
            );
        }
    }

    #[test]
    fn an_error_names_file_key_and_value() {
        let error = |text: &str| load_text(text).unwrap_err().to_string();
        let wrong_type = error(&format!("{NODE}heartbeat_interval_ms = 'soon'"));
        for word in ["worker.toml", "heartbeat_interval_ms", "soon"] {
            assert!(wrong_type.contains(word), "{wrong_type}");
        }
        assert!(
            error(&format!("{NODE}heartbeat_intervall_ms = 1")).contains("heartbeat_intervall_ms")
        );
        assert!(error("heartbeat_interval_ms = 1\nnode = 'w3'").contains("w3"));
        assert!(
            load::<Sample>("/nowhere/x.toml")
                .unwrap_err()
                .to_string()
                .contains("/nowhere/x.toml")
        );
    }
}
