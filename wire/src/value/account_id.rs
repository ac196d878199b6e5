//! Accounts: who owns a job, a file or a key.
//!
//! Projects have budgets and ids in the ledger as accounts do, so both share one set of names. Only
//! operators give out plain names. A project that any other account creates is `OWNER/NAME`, which
//! is no user name and belongs to no other account.

use std::fmt;
use std::str::FromStr;

use crate::encoding::field_as;

/// Maximum length of a user name, and of the full name of a project, in bytes.
const NAME_LENGTH_MAX: usize = 32;

/// The display name of the first account.
pub const FIRST_ACCOUNT_NAME: &str = "operator";

/// An account of the cluster. Names are never used again, so the name identifies the account.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum AccountId {
    /// The account with which a cluster starts. It is always an operator, and it owns the nodes of
    /// the cluster. Its name is empty in protocol messages, and is displayed as
    /// `FIRST_ACCOUNT_NAME`.
    #[default]
    First,
    User(UserName),
}

/// 1 to 32 lower-case letters, digits, `.`, `_` and `-`, such as `s1234567` or `j.smith-2`. The
/// name of a project may be two of them, joined by `/`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserName([u8; NAME_LENGTH_MAX]);

/// A text that is not a valid user name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not a user name: use 1 to 32 of a-z, 0-9, '.', '_' and '-', and do not begin with '-'"
)]
pub struct UserNameError(String);

/// A text that is not a valid name of a project.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProjectNameError {
    #[error(transparent)]
    Part(#[from] UserNameError),
    #[error(
        "'{0}' has more than 32 characters: choose a shorter name, or ask an operator to create the project"
    )]
    TooLong(String),
}

impl UserName {
    /// Creates a name from `text`, which must have at most `NAME_LENGTH_MAX` bytes.
    fn new(text: &str) -> Self {
        let mut name = [0; NAME_LENGTH_MAX];
        name[..text.len()].copy_from_slice(text.as_bytes());
        Self(name)
    }

    pub fn as_str(&self) -> &str {
        let length = self
            .0
            .iter()
            .position(|byte| *byte == 0)
            .unwrap_or(NAME_LENGTH_MAX);
        str::from_utf8(&self.0[..length]).expect("names are ASCII")
    }
}

impl fmt::Debug for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl AccountId {
    /// Parses the output of `Display`: a user name, or `FIRST_ACCOUNT_NAME`.
    pub fn from_display(text: &str) -> Result<Self, UserNameError> {
        if text == FIRST_ACCOUNT_NAME {
            return Ok(Self::First);
        }
        text.parse()
    }

    /// Parses the name of a project, which is `NAME` or `OWNER/NAME`. Every user name is accepted.
    pub fn from_project(text: &str) -> Result<Self, ProjectNameError> {
        let Some((owner, name)) = text.split_once('/') else {
            return Ok(text.parse()?);
        };
        owner.parse::<Self>()?;
        name.parse::<Self>()?;

        if text.len() > NAME_LENGTH_MAX {
            return Err(ProjectNameError::TooLong(text.into()));
        }
        Ok(Self::User(UserName::new(text)))
    }

    /// Returns the full name of this account's project called `name`.
    pub fn project(self, name: Self) -> Result<Self, ProjectNameError> {
        Self::from_project(&format!("{self}/{name}"))
    }

    /// Returns the `OWNER` of a project's name `OWNER/NAME`. Returns `None` for a plain name.
    pub fn prefix(self) -> Option<Self> {
        let (owner, _) = self.name()?.split_once('/')?;
        Self::from_display(owner).ok()
    }

    pub fn is_first(self) -> bool {
        self == Self::First
    }

    /// Returns the name padded with zeros, as it appears in packed messages. For the first account
    /// it is all zeros.
    pub fn padded(self) -> [u8; NAME_LENGTH_MAX] {
        match self {
            Self::First => [0; NAME_LENGTH_MAX],
            Self::User(name) => name.0,
        }
    }

    /// Parses the output of `padded`. Returns `None` if it is not a valid name.
    pub fn from_padded(bytes: &[u8; NAME_LENGTH_MAX]) -> Option<Self> {
        let name = str::from_utf8(bytes).ok()?.trim_end_matches('\0');
        if name.is_empty() {
            Some(Self::First)
        } else {
            name.parse().ok()
        }
    }

    /// Returns the user name. Returns `None` for the first account.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::First => None,
            Self::User(name) => Some(name.as_str()),
        }
    }
}

/// Parses a user name.
impl FromStr for AccountId {
    type Err = UserNameError;

    fn from_str(text: &str) -> Result<Self, UserNameError> {
        let is_allowed =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-".contains(&byte);
        // The ledger's names may begin with a dot, and each of them is a user name.
        let has_valid_start = !text.starts_with('-') && !text.trim_start_matches('.').is_empty();
        if !has_valid_start || text.len() > NAME_LENGTH_MAX || !text.bytes().all(is_allowed) {
            return Err(UserNameError(text.into()));
        }
        Ok(Self::User(UserName::new(text)))
    }
}

/// The name as messages show it.
impl fmt::Display for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name().unwrap_or(FIRST_ACCOUNT_NAME))
    }
}

field_as!(
    AccountId, String, General,
    empty AccountId::First,
    to |account| account.name().unwrap_or_default().to_owned(),
    from |name| if name.is_empty() { Some(AccountId::First) } else { AccountId::from_project(&name).ok() }
);

/// The accounts that a job is shared with, or that a worker may serve.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Oneof, bilrost::Message)]
pub enum Audience {
    Everybody,
    #[bilrost(1)]
    Account(AccountId),
}

impl Audience {
    pub fn includes(self, account: AccountId) -> bool {
        self == Self::Everybody || self == Self::Account(account)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_has_at_most_one_prefix() {
        let prefix = |text| AccountId::from_project(text).map(AccountId::prefix);
        assert_eq!(prefix("genome"), Ok(None));
        assert_eq!(prefix("j.smith/genome"), Ok("j.smith".parse().ok()));

        let too_long = format!("ann/{}", "a".repeat(29));
        for text in ["/a", "a/", "a/b/c", "../a", "a/..", &too_long] {
            assert!(prefix(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ordinary_user_names_are_accounts() {
        for name in [
            "user7",
            "john_doe",
            "maximilian.mueller",
            "s1234567",
            "j.smith-2",
            &"a".repeat(32),
        ] {
            assert_eq!(name.parse::<AccountId>().expect("valid").to_string(), name);
        }
        for name in [
            "",
            ".",
            "..",
            "-rf",
            "Ann",
            "a b",
            "a/b",
            "an operator",
            "é",
            &"a".repeat(33),
        ] {
            assert!(name.parse::<AccountId>().is_err(), "{name}");
        }
    }
}
