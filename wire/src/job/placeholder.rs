//! Substitutions that are made for each chunk. Paths and some environment variables may contain placeholders such as
//! `%{CHUNK}`. In arguments, only a pattern that the user chooses is replaced.

use std::borrow::Cow;

/// A path contains a `%` that does not start a known placeholder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown placeholder '{name}' in '{value}' (known: %{{JOB}}, %{{CHUNK}}, %{{ATTEMPT}}, %{{RESTARTS}}, %{{NODE}}, numbers \
     with leading zeros such as %{{CHUNK:4}}, and %% for a percent sign)"
)]
pub struct PlaceholderError {
    pub name: String,
    pub value: String,
}

/// Maximum width of a zero-padded number.
const WIDTH_MAX: usize = 20;

/// The values of the placeholders.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlaceholderValues<'a> {
    /// Number of the job.
    pub job: u64,
    /// Number of the chunk in the job's array.
    pub chunk: u64,
    pub attempt: u32,
    /// Name of the worker.
    pub node: &'a str,
}

impl PlaceholderValues<'_> {
    /// The value of a name such as `CHUNK` or `CHUNK:4`.
    fn get(&self, name: &str) -> Option<String> {
        let (name, width) = match name.split_once(':') {
            Some((name, width)) => (name, width.parse().ok().filter(|width| (1..=WIDTH_MAX).contains(width))?),
            None => (name, 0),
        };
        let number = match name {
            "JOB" => self.job,
            "CHUNK" => self.chunk,
            "ATTEMPT" => self.attempt.into(),
            "RESTARTS" => self.attempt.saturating_sub(1).into(),
            "NODE" if width == 0 => return Some(self.node.to_owned()),
            _ => return None,
        };
        Some(format!("{number:0width$}"))
    }
}

/// Fails on an unknown placeholder, so that it is refused when the job is submitted.
pub fn check_placeholders(pattern: &[u8]) -> Result<(), PlaceholderError> {
    expand(pattern, &PlaceholderValues::default()).map(drop)
}

/// Replaces the placeholders by their values.
pub fn expand(pattern: &[u8], values: &PlaceholderValues<'_>) -> Result<Vec<u8>, PlaceholderError> {
    let mut expanded = Vec::with_capacity(pattern.len());
    let mut rest = pattern;
    while let Some(at) = rest.iter().position(|byte| *byte == b'%') {
        expanded.extend_from_slice(&rest[..at]);
        rest = &rest[at..];
        let end = rest.iter().position(|byte| *byte == b'}').filter(|_| rest.starts_with(b"%{"));
        let name = &rest[..end.map_or(rest.len().min(2), |end| end + 1)];
        let text = match name {
            b"%%" => Some("%".to_owned()),
            [b'%', b'{', inner @ .., b'}'] => std::str::from_utf8(inner).ok().and_then(|inner| values.get(inner)),
            _ => None,
        };
        let wrong = || PlaceholderError { name: crate::bytes_text(name), value: crate::bytes_text(pattern) };
        expanded.extend(text.ok_or_else(wrong)?.into_bytes());
        rest = &rest[name.len()..];
    }
    expanded.extend_from_slice(rest);
    Ok(expanded)
}

/// Replaces each `pattern` in an argument by `with`. An empty pattern replaces nothing.
pub fn replace<'a>(argument: &'a [u8], pattern: &[u8], with: &[u8]) -> Cow<'a, [u8]> {
    let next = |rest: &[u8]| rest.windows(pattern.len()).position(|window| window == pattern);
    if pattern.is_empty() || next(argument).is_none() {
        return Cow::Borrowed(argument);
    }
    let mut replaced = Vec::with_capacity(argument.len() + with.len());
    let mut rest = argument;
    while let Some(at) = next(rest) {
        replaced.extend_from_slice(&rest[..at]);
        replaced.extend_from_slice(with);
        rest = &rest[at + pattern.len()..];
    }
    replaced.extend_from_slice(rest);
    Cow::Owned(replaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_in_paths_are_replaced() {
        let values = PlaceholderValues { job: 7, chunk: 12, attempt: 2, node: "w1" };
        let expand = |pattern: &str| expand(pattern.as_bytes(), &values).map(|path| String::from_utf8(path).unwrap());
        assert_eq!(expand("/a/%{JOB}/%{CHUNK}.%%out"), Ok("/a/7/12.%out".into()));
        assert_eq!(expand("%{NODE}-%{ATTEMPT}-%{CHUNK:4}%{JOB:1}"), Ok("w1-2-00127".into()));
        assert_eq!(expand("{}"), Ok("{}".into()));
        assert_eq!(expand("%{RESTARTS}"), Ok("1".into()));
        for (pattern, name) in [
            ("a %{CHUNKS}", "%{CHUNKS}"),
            ("%{JOB:0}", "%{JOB:0}"),
            ("%{CHUNK:21}", "%{CHUNK:21}"),
            ("%{NODE:2}", "%{NODE:2}"),
            ("%A_%a", "%A"),
            ("100%", "%"),
            ("%{JOB", "%{"),
        ] {
            assert_eq!(expand(pattern).map_err(|error| (error.name, error.value)), Err((name.into(), pattern.into())));
        }
    }

    #[test]
    fn only_the_chosen_text_is_replaced_in_arguments() {
        assert_eq!(replace(b"{}/x{}", b"{}", b"a b"), &b"a b/xa b"[..]);
        assert_eq!(replace(b"%{CHUNK} {}", b"", b"1"), &b"%{CHUNK} {}"[..]);
        assert_eq!(replace(b"@@@", b"@@", b"@"), &b"@@"[..]);
        assert_eq!(replace(b"a", b"long", b"x"), &b"a"[..]);
    }
}
