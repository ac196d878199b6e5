//! Option values with a syntax of their own: patterns, tags, masks and accounts.

use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use content::PathPattern;
use wire::job::JobTable;
use wire::{AccountId, ResultNaming};

use super::error::ValueError;
use super::text::Text;
use crate::ParseError;

/// A pattern that can match a file in the working directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputPattern(String);

impl OutputPattern {
    pub(crate) fn unchecked(pattern: Vec<u8>) -> Self {
        Self(Text(pattern).to_string())
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0.into_bytes()
    }
}

impl FromStr for OutputPattern {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if text.is_empty() {
            return Err(ValueError::EmptyPattern);
        }
        if text.starts_with('/') || text.split('/').any(|component| component == "..") {
            return Err(ValueError::OutsidePattern {
                pattern: text.into(),
            });
        }
        PathPattern::new(text)?;
        Ok(Self(text.into()))
    }
}

impl Display for OutputPattern {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A note on a job: `KEY=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tag {
    pub key: String,
    pub value: String,
}

impl FromStr for Tag {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError {
            value: text.into(),
            what: "a tag",
            examples: "run=first",
        };
        let (key, value) = text.split_once('=').ok_or_else(wrong)?;
        Ok(Self {
            key: key.into(),
            value: value.into(),
        })
    }
}

impl Display for Tag {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key, self.value)
    }
}

/// A file mode creation mask, in octal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Umask(pub u32);

impl FromStr for Umask {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = || ParseError {
            value: text.into(),
            what: "a umask",
            examples: "022 or 077",
        };
        u32::from_str_radix(text, 8)
            .ok()
            .filter(|mask| *mask <= 0o777)
            .map(Self)
            .ok_or_else(wrong)
    }
}

impl Display for Umask {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:03o}", self.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountName(pub AccountId);

impl FromStr for AccountName {
    type Err = wire::ProjectNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        AccountId::from_project(text).map(Self)
    }
}

impl Display for AccountName {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The naming scheme for the directories of a job's results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResultNames(pub ResultNaming);

impl ResultNames {
    pub(crate) fn default_for(table: &JobTable) -> ResultNaming {
        if table.is_empty() {
            ResultNaming::Numbers
        } else {
            ResultNaming::Columns
        }
    }
}

impl FromStr for ResultNames {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let naming = ResultNaming::from_word(text).map(Self);
        naming.ok_or_else(|| ValueError::Unknown {
            what: "value",
            value: text.into(),
            expected: "numbers, columns or file",
        })
    }
}
