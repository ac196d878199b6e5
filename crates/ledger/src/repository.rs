//! References to container images, such as `redis:7` or `ghcr.io/team/app@sha256:…`.

use crate::Result;
use crate::reply::{ensure, require};
use crate::text::from_uuid;

/// Checks an image reference and completes it: `latest` is the tag if it has neither tag nor
/// digest.
///
/// A reference of the form `file:UUID` names a stored file: an image archive or a program.
pub fn whole_repository(text: &str) -> Result<String> {
    ensure!(
        !text.is_empty(),
        "repository_missing",
        "repository is required"
    );
    Ok(require!(
        complete(text),
        "repository_invalid",
        "not an image reference: {text}"
    ))
}

/// Host and port of the registry that an image reference names.
pub(crate) fn registry_of(text: &str) -> &str {
    let first = text.split_once('/').map(|(first, _)| first);
    first
        .filter(|first| first.contains(['.', ':']) || *first == "localhost")
        .unwrap_or("docker.io")
}

fn complete(text: &str) -> Option<String> {
    if let Some(file) = text.strip_prefix("file:") {
        return from_uuid(file).map(|_| text.to_owned());
    }
    let (rest, digest) = text
        .split_once('@')
        .map_or((text, None), |(rest, digest)| (rest, Some(digest)));
    // A colon followed by a path introduces a port, not a tag.
    let (path, tag) = match rest.rsplit_once(':') {
        Some((path, tag)) if !tag.contains('/') => (path, Some(tag)),
        _ => (rest, None),
    };
    let mut parts = path.split('/').collect::<Vec<_>>();
    let has_host = parts.len() > 1 && (parts[0].contains(['.', ':']) || parts[0] == "localhost");
    let is_valid = text.len() <= 255
        && digest.is_none_or(is_digest)
        && tag.is_none_or(is_tag)
        && (!has_host || is_host(parts.remove(0)))
        && parts.iter().all(|part| is_part(part));
    let suffix = if tag.is_none() && digest.is_none() {
        ":latest"
    } else {
        ""
    };
    is_valid.then(|| format!("{text}{suffix}"))
}

fn is_digest(text: &str) -> bool {
    text.strip_prefix("sha256:")
        .is_some_and(|digits| crate::text::from_hex::<32>(digits).is_some())
}

fn is_tag(tag: &str) -> bool {
    let is_letter = |b: u8| b.is_ascii_alphanumeric() || b"_.-".contains(&b);
    (1..=128).contains(&tag.len()) && tag.bytes().all(is_letter) && !tag.starts_with(['.', '-'])
}

fn is_host(host: &str) -> bool {
    let (host, port) = host.split_once(':').unwrap_or((host, "0"));
    let is_letter = |b: u8| b.is_ascii_alphanumeric() || b".-".contains(&b);
    !host.is_empty() && host.bytes().all(is_letter) && port.parse::<u16>().is_ok()
}

/// True if `part` is a valid path component. A component begins and ends with a letter or digit.
fn is_part(part: &str) -> bool {
    let is_letter = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let ends = part.bytes().next().zip(part.bytes().last());
    ends.is_some_and(|(first, last)| is_letter(first) && is_letter(last))
        && part.bytes().all(|b| is_letter(b) || b"._-".contains(&b))
}
