//! The rules for the names and values of secrets, and the secrets that a job needs.

use wire::job::Invocation;
use wire::limit::NAME_SIZE_MAX;
use wire::secret::{NAMED_MAX, NewSecret, REGISTRY_PREFIX, SecretValue, VALUE_SIZE_MAX};

use crate::store::{self, PrefixError};

/// A rule that a secret breaks. It never contains the secret's value.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SecretError {
    #[error("a secret is named without its value. Set it first: zg secret set {name}")]
    WithValue { name: String },
    #[error(
        "'{name}' cannot be the environment variable of a secret: use letters, digits and '_', and do not begin with ZG_"
    )]
    Variable { name: String },
    #[error(
        "the name of a registry's secret has only its host and port, as in {REGISTRY_PREFIX}ghcr.io"
    )]
    Registry,
    #[error(transparent)]
    Store(#[from] PrefixError),
    #[error("the value of {name} has {size} bytes, but must have 1 to {VALUE_SIZE_MAX}")]
    Size { name: String, size: usize },
    #[error("the value of {name} contains a NUL byte. Encode it, for example with base64")]
    Nul { name: String },
    #[error("the value of {name} must have the form USER:PASSWORD")]
    Login { name: String },
    #[error("{name} names {count} nodes, but the limit is {NAMED_MAX}")]
    TooManyNodes { name: String, count: usize },
}

/// Returns the names of the secrets that workers fetch for a job.
pub fn needed_secrets(command: &Invocation) -> impl Iterator<Item = String> {
    let stores = command.stores.iter().map(|it| store::secret_name(it));
    command.secrets.iter().cloned().chain(stores)
}

/// Checks the name of a secret that a job gets as an environment variable.
pub fn check_variable_name(name: &str) -> Result<(), SecretError> {
    // The text after `=` may be the secret's value, so the error does not repeat it.
    if let Some((name, _)) = name.split_once('=') {
        return Err(SecretError::WithValue { name: name.into() });
    }
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let has_valid_start =
        name.starts_with(|first: char| !first.is_ascii_digit()) && !name.starts_with("ZG_");
    if is_plain && has_valid_start && name.len() <= NAME_SIZE_MAX {
        return Ok(());
    }
    Err(SecretError::Variable { name: name.into() })
}

/// Checks the name of any secret.
pub fn check_secret_name(name: &str) -> Result<(), SecretError> {
    if let Some(prefix) = name.strip_prefix(store::SECRET_PREFIX) {
        return Ok(store::check_prefix(prefix)?);
    }
    let Some(host) = name.strip_prefix(REGISTRY_PREFIX) else {
        return check_variable_name(name);
    };
    let is_plain = host
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b".-:".contains(&byte));
    if is_plain && !host.is_empty() && name.len() <= NAME_SIZE_MAX {
        return Ok(());
    }
    Err(SecretError::Registry)
}

/// Returns the rule that the secret breaks, if any.
pub fn check_secret(secret: &NewSecret) -> Result<(), SecretError> {
    let NewSecret {
        name,
        value: SecretValue(value),
        nodes,
    } = secret;
    check_secret_name(name)?;

    if value.is_empty() || value.len() > VALUE_SIZE_MAX {
        return Err(SecretError::Size {
            name: name.clone(),
            size: value.len(),
        });
    }
    if value.contains(&0) {
        return Err(SecretError::Nul { name: name.clone() });
    }
    if name.starts_with(REGISTRY_PREFIX) && !value.contains(&b':') {
        return Err(SecretError::Login { name: name.clone() });
    }

    if nodes.len() > NAMED_MAX {
        return Err(SecretError::TooManyNodes {
            name: name.clone(),
            count: nodes.len(),
        });
    }
    Ok(())
}
