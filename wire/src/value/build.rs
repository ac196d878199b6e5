//! The names of builds. Only the build that wrote a log entry applies it: see
//! `doc/internals/decisions/0028-builds.md`.

use std::fmt;
use std::str::FromStr;

use crate::encoding::field_as;

/// Identifies a build of the master's logic, such as `0.1.0+3fa2c1d9e8b7a6f5`: a version, and a
/// hash of the sources.
///
/// It is safe to print and to use as a file name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BuildName(String);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected the name of a build, such as 0.1.0+3fa2c1d9e8b7a6f5")]
pub struct BuildNameError;

impl BuildName {
    /// Maximum length in bytes.
    pub const SIZE_MAX: usize = 96;

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        std::str::from_utf8(bytes).ok()?.parse().ok()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the version, such as `0.1.0`.
    pub fn release(&self) -> &str {
        self.0.split('+').next().unwrap_or_default()
    }
}

impl FromStr for BuildName {
    type Err = BuildNameError;

    fn from_str(text: &str) -> Result<Self, BuildNameError> {
        let is_plain = text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".+-".contains(&byte));
        let has_parts =
            text.starts_with(|first: char| first.is_ascii_digit()) && text.contains('+');
        if is_plain && has_parts && text.len() <= Self::SIZE_MAX {
            Ok(Self(text.into()))
        } else {
            Err(BuildNameError)
        }
    }
}

impl fmt::Display for BuildName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// Records contain a build name only as an `Option`, so the empty value never occurs.
field_as!(
    BuildName, String, General,
    empty BuildName(String::new()),
    to |name| name.0.clone(),
    from |text| text.parse().ok()
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_a_release_and_is_no_path() {
        assert_eq!(
            "0.2.0-rc.1+3fa2.test"
                .parse::<BuildName>()
                .unwrap()
                .release(),
            "0.2.0-rc.1"
        );
        for wrong in ["", "0.1.0", "..", "0+/../x", "+a", "0+a\n"] {
            assert_eq!(wrong.parse::<BuildName>(), Err(BuildNameError), "{wrong}");
        }
    }
}
