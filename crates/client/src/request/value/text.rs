//! Values that may contain arbitrary bytes: arguments, paths, environment variables and programs.

use std::ffi::{OsStr, OsString};
use std::fmt::{self, Display, Formatter};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::str::FromStr;

use job::TemplateNames;
use ledger::action::text::{base64, from_base64};
use wire::job::Variables;

use crate::ClientError;

/// Arbitrary bytes, such as an argument or a path. In JSON, a value that is not UTF-8 is written as
/// a NUL followed by its base64 encoding. This is unambiguous, because no argument, name or path
/// can contain a NUL.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text(pub Vec<u8>);

impl Text {
    pub fn as_os_str(&self) -> &OsStr {
        OsStr::from_bytes(&self.0)
    }

    pub fn as_path(&self) -> &Path {
        Path::new(self.as_os_str())
    }

    /// True if this text is not empty and occurs in `word`.
    pub fn is_in(&self, word: &[u8]) -> bool {
        !self.0.is_empty() && word.windows(self.0.len()).any(|window| window == self.0)
    }
}

impl<T: Into<OsString>> From<T> for Text {
    fn from(word: T) -> Self {
        Self(word.into().into_vec())
    }
}

/// For messages: bytes that are not UTF-8 are replaced.
impl Display for Text {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

/// `NAME=VALUE`, or `NAME` for an environment variable that `zg` copies from its own environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variable {
    pub name: Text,
    pub value: Option<Text>,
}

impl<T: Into<OsString>> From<T> for Variable {
    fn from(word: T) -> Self {
        let bytes = word.into().into_vec();
        match bytes.iter().position(|byte| *byte == b'=') {
            Some(at) => Self {
                name: Text(bytes[..at].to_vec()),
                value: Some(Text(bytes[at + 1..].to_vec())),
            },
            None => Self {
                name: Text(bytes),
                value: None,
            },
        }
    }
}

impl Variable {
    /// Creates an environment variable that has exactly this value in a job with these `names`.
    pub fn literal(
        name: impl Into<Text>,
        value: impl Into<Text>,
        names: &TemplateNames<'_>,
    ) -> Self {
        Self {
            name: name.into(),
            value: Some(Text(names.escape(&value.into().0))),
        }
    }

    /// If two environment variables have the same name, the later one wins.
    pub(crate) fn collect(list: Vec<Self>) -> Result<Variables, ClientError> {
        let mut variables = Variables::new();
        for Self { name, value } in list {
            if name.0.is_empty() {
                return Err(ClientError::field(
                    "env",
                    "an environment variable has no name; use NAME=VALUE",
                ));
            }
            let Some(value) = value else {
                let why = format!("'{name}' has no value; use NAME=VALUE");
                return Err(ClientError::field("env", why));
            };
            variables.insert(name.0, value.0);
        }
        Ok(variables)
    }

    pub(crate) fn list(variables: Variables) -> Vec<Self> {
        variables
            .into_iter()
            .map(|(name, value)| Self {
                name: Text(name),
                value: Some(Text(value)),
            })
            .collect()
    }
}

/// The content of a program. Content that is not UTF-8 is written as `base64:`, followed by its
/// base64 encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramBytes(pub Vec<u8>);

const BASE64: &str = "base64:";

impl FromStr for ProgramBytes {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix(BASE64) {
            Some(encoded) => from_base64(encoded)
                .map(Self)
                .ok_or("invalid base64 after the prefix 'base64:'"),
            None => Ok(Self(text.into())),
        }
    }
}

impl Display for ProgramBytes {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match str::from_utf8(&self.0) {
            Ok(text) if !text.starts_with(BASE64) => f.write_str(text),
            Ok(_) | Err(_) => write!(f, "{BASE64}{}", base64(&self.0)),
        }
    }
}
