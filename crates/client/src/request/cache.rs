//! The value of `--cache`.

use std::borrow::Cow;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use wire::JobId;
use wire::job::JobCache;

use super::referents::Referents;
use super::value::Text;
use super::value::ValueError;
use crate::{ClientError, directory_name};

/// The earlier jobs whose results a job reuses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheChoice {
    /// The job is not cached.
    Off,
    /// Reuse the newest cached jobs with the same name or command.
    Recent,
    /// Reuse nothing, but let later jobs reuse this job's results.
    Refresh,
    /// Reuse the jobs that these selectors match.
    Jobs(Vec<String>),
}

impl FromStr for CacheChoice {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        match text {
            "true" => Ok(Self::Recent),
            "false" => Ok(Self::Off),
            "refresh" => Ok(Self::Refresh),
            _ if text.split(',').any(str::is_empty) => {
                Err(ValueError::Cache { value: text.into() })
            }
            _ => Ok(Self::Jobs(text.split(',').map(str::to_owned).collect())),
        }
    }
}

impl Serialize for CacheChoice {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Off | Self::Recent => (*self == Self::Recent).serialize(to),
            Self::Refresh => "refresh".serialize(to),
            Self::Jobs(words) => words.join(",").serialize(to),
        }
    }
}

impl<'de> Deserialize<'de> for CacheChoice {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = match Value::deserialize(from)? {
            Value::Bool(is_on) => Ok(is_on.to_string()),
            other => super::value::scalar(other),
        };
        text.and_then(|text| text.parse()).map_err(D::Error::custom)
    }
}

impl JsonSchema for CacheChoice {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "CacheChoice".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": ["boolean", "string"] })
    }
}

impl CacheChoice {
    /// Converts the choice to a job's cache settings. `name` is the name of the job, and selects
    /// the matching job of an earlier graph.
    pub(super) fn to_cache(
        &self,
        name: Option<&Text>,
        referents: &Referents,
    ) -> Result<Option<JobCache>, ClientError> {
        let directory = name.and_then(|name| directory_name(&name.0));
        let find = |word: &String| {
            let namesake = referents
                .selected("cache", word)?
                .iter()
                .find(|it| Some(&it.directory) == directory.as_ref());
            Ok::<_, ClientError>(
                namesake
                    .map_or_else(|| referents.job("cache", word), Ok)?
                    .job,
            )
        };

        Ok(match self {
            Self::Off => None,
            // `Connection::draft` looks up the earlier jobs, because that requires the job's
            // arguments.
            Self::Recent => Some(JobCache::default()),
            Self::Refresh => Some(JobCache {
                is_chosen: true,
                ..JobCache::default()
            }),
            Self::Jobs(words) => Some(JobCache {
                earlier: words.iter().map(find).collect::<Result<_, _>>()?,
                is_chosen: true,
                ..JobCache::default()
            }),
        })
    }

    pub(super) fn of(cache: JobCache, word_of: impl Fn(JobId) -> String) -> Self {
        match cache {
            JobCache {
                is_chosen: false, ..
            } => Self::Recent,
            JobCache { earlier, .. } if earlier.is_empty() => Self::Refresh,
            JobCache { earlier, .. } => Self::Jobs(earlier.into_iter().map(word_of).collect()),
        }
    }
}
