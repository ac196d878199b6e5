//! Stores: the endpoint and the keys that belong to a prefix of URLs, such as `s3://lab`.
//!
//! Each is a secret of its account, which only transfers get. See
//! `doc/internals/decisions/0024-urls-and-secrets.md`.

use std::collections::BTreeMap;

use wire::bytes_text;
use wire::limit::NAME_SIZE_MAX;

/// The name of a store's secret is this text, followed by the store's URL prefix.
pub const SECRET_PREFIX: &str = "store:";

/// The environment variable in which a transfer gets the stores of its job.
pub const STORES_VARIABLE: &str = "ZG_STORES";

/// The environment variables for each setting, in order of precedence.
const ENDPOINT: &[&str] = &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const REGION: &[&str] = &["AWS_REGION", "AWS_DEFAULT_REGION"];
const KEY_ID: &[&str] = &["AWS_ACCESS_KEY_ID"];
const SECRET_KEY: &[&str] = &["AWS_SECRET_ACCESS_KEY"];
const SESSION_TOKEN: &[&str] = &["AWS_SESSION_TOKEN"];

#[derive(Clone, PartialEq, Eq, Default)]
pub struct StoreSettings {
    /// The S3 endpoint; `None` means Amazon's endpoint.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// The access key id; `None` if requests are anonymous.
    pub key_id: Option<String>,
    pub secret_key: Option<String>,
    pub session_token: Option<String>,
}

impl StoreSettings {
    /// Reads the environment variables of the AWS tools.
    pub fn from_variables(value_of: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&str]| {
            let mut values = names.iter().filter_map(|name| value_of(name));
            values.find(|value| !value.is_empty())
        };
        Self {
            endpoint: first(ENDPOINT),
            region: first(REGION),
            key_id: first(KEY_ID),
            secret_key: first(SECRET_KEY),
            session_token: first(SESSION_TOKEN),
        }
    }

    /// Parses the output of `to_text`.
    pub fn from_text(text: &str) -> Self {
        let values: BTreeMap<_, _> = text
            .split('\t')
            .filter_map(|it| it.split_once('='))
            .collect();
        Self::from_variables(|name| values.get(name).map(|value| value.to_string()))
    }

    /// Returns the value of the secret: `NAME=VALUE` for each environment variable, separated by
    /// tabs. No setting may contain a control character.
    pub fn to_text(&self) -> String {
        let settings = [
            (ENDPOINT, &self.endpoint),
            (REGION, &self.region),
            (KEY_ID, &self.key_id),
            (SECRET_KEY, &self.secret_key),
            (SESSION_TOKEN, &self.session_token),
        ];
        let word = |(names, value): (&[&str], &Option<String>)| {
            format!("{}={}", names[0], value.as_deref().unwrap_or_default())
        };
        settings.map(word).join("\t")
    }

    pub fn has_control_character(&self) -> bool {
        let controls = |it: &Self| it.to_text().matches(char::is_control).count();
        controls(self) > controls(&Self::default())
    }

    /// Returns the settings for a URL, in the value of `STORES_VARIABLE`.
    pub fn for_url(stores: &str, url: &str) -> Option<Self> {
        let stores: BTreeMap<_, _> = stores
            .lines()
            .filter_map(|it| it.split_once('\t'))
            .collect();
        let prefix = prefix_for(url, stores.keys().copied())?;
        Some(Self::from_text(stores[prefix]))
    }
}

/// Returns a store's line in the value of `STORES_VARIABLE`. `text` is the value of its secret.
pub fn store_line(prefix: &str, text: &[u8]) -> Vec<u8> {
    [prefix.as_bytes(), b"\t", text, b"\n"].concat()
}

pub fn secret_name(prefix: &str) -> String {
    format!("{SECRET_PREFIX}{prefix}")
}

/// Returns the longest of these prefixes that equals the URL or is a parent of it.
pub fn prefix_for<'a>(url: &str, prefixes: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let covers = |prefix: &&str| {
        let rest = url.strip_prefix(prefix);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    prefixes.filter(covers).max_by_key(|prefix| prefix.len())
}

/// Returns the command that adds the store of a URL's bucket.
pub fn add_command(url: &str) -> String {
    let bucket = Vec::from_iter(url.split('/').take(3)).join("/");
    format!("zg store add {bucket}")
}

/// A text that cannot be the prefix of a store.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not the prefix of a store: write s3://BUCKET or s3://BUCKET/PATH")]
pub struct PrefixError(String);

/// Checks the prefix of a store.
pub fn check_prefix(prefix: &str) -> Result<(), PrefixError> {
    let rest = prefix.strip_prefix("s3://").unwrap_or_default();
    let is_special = |it: char| it.is_control() || "*?".contains(it);
    let is_plain = !rest.contains(is_special) && rest.split('/').all(|name| !name.is_empty());

    if is_plain && secret_name(prefix).len() <= NAME_SIZE_MAX {
        return Ok(());
    }
    Err(PrefixError(bytes_text(prefix.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gets_the_settings_of_its_longest_prefix() {
        let line = |prefix: &str| {
            let settings = StoreSettings {
                secret_key: Some(format!("={prefix}")),
                ..StoreSettings::default()
            };
            store_line(prefix, settings.to_text().as_bytes())
        };
        let stores = String::from_utf8(["s3://lab/a", "s3://lab"].map(line).concat()).unwrap();

        let key_for = |url| StoreSettings::for_url(&stores, url)?.secret_key;
        assert_eq!(key_for("s3://lab/a/b").unwrap(), "=s3://lab/a");
        assert_eq!(key_for("s3://lab/ab").unwrap(), "=s3://lab");
        assert_eq!(key_for("s3://laboratory/a"), None);
    }
}
