//! Lists the objects that a URL names: one object, those below a prefix, or those that match a
//! pattern.

use std::collections::VecDeque;
use std::io::{self, Write};

use content::PathPattern;
use job::MANIFEST_NAME;
use serde_json::{Value, json};
use tokio::task::spawn_local;

use crate::error::{TransferError, patiently, unusable};
use crate::object::ListedKey;
use crate::store::{Location, RemoteStore};

/// Maximum number of URLs that are listed at the same time.
const CONCURRENT_MAX: usize = 16;

/// Reads URLs that each end with a NUL byte. For each, prints its objects in the order of their
/// keys: `path` is the part of a key below the prefix, or empty if the URL names the object itself.
pub(crate) async fn print_all() -> Result<(), TransferError> {
    let urls = io::read_to_string(io::stdin());
    let urls = urls.map_err(|error| TransferError::local("standard input".as_ref(), error))?;
    let mut urls = urls.split_terminator('\0').map(str::to_owned);

    let mut stdout = io::BufWriter::new(io::stdout().lock());
    let failed = |error| TransferError::local("standard output".as_ref(), error);
    let mut open = VecDeque::new();
    loop {
        let more = urls.by_ref().take(CONCURRENT_MAX - open.len());
        open.extend(more.map(|url| spawn_local(objects_of(url))));

        let Some(first) = open.pop_front() else {
            return stdout.flush().map_err(failed);
        };
        let line = first.await.expect("listing does not panic")?;
        writeln!(stdout, "{line}").map_err(failed)?;
    }
}

async fn objects_of(url: String) -> Result<Value, TransferError> {
    let location = Location::of(&url)?;
    let (prefix, objects) = patiently(async || find(&location).await).await?;

    let line = objects.into_iter().map(|ListedKey { key, facts }| {
        json!({
            "path": key[prefix.len()..],
            "url": location.at(&key).url(),
            "version": facts.version,
            "size": facts.size,
        })
    });
    Ok(line.collect())
}

/// Returns the common prefix of the keys, and at least one object.
async fn find(location: &Location) -> Result<(String, Vec<ListedKey>), TransferError> {
    let key = &location.key;
    let is_web = matches!(*location.store, RemoteStore::Web(_));
    if is_web || !key.is_empty() && !key.ends_with('/') {
        match location.describe().await {
            // Some stores describe a directory as if it were an object, but without an ETag.
            Ok(facts) if is_web || facts.size != Some(0) || facts.version.is_some() => {
                let key = key.clone();
                return Ok((key.clone(), vec![ListedKey { key, facts }]));
            }
            Ok(_) => {}
            Err(TransferError::Missing(_)) if !is_web => {}
            Err(error) => return Err(error),
        }
    }

    let (prefix, mut objects) = if PathPattern::has_wildcard(key) {
        matching(location).await?
    } else {
        let directory = location.join("");
        (directory.key.clone(), directory.list(true).await?)
    };
    objects.retain(|object| object.key.starts_with(&prefix));
    // Omit manifests, because a local results directory has no such file either.
    objects.retain(|object| object.key.rsplit('/').next() != Some(MANIFEST_NAME));
    objects.sort_by(|one, other| one.key.cmp(&other.key));

    for object in &objects {
        location.at(&object.key).object()?;
    }
    if objects.is_empty() {
        let url = location.url();
        return Err(TransferError::Lasting(format!("no object matches {url}")));
    }
    Ok((prefix, objects))
}

/// Returns the directory above the first wildcard, and the objects that match.
async fn matching(location: &Location) -> Result<(String, Vec<ListedKey>), TransferError> {
    let key = location.key.trim_end_matches('/');
    let pattern = PathPattern::new(key).map_err(|error| unusable(&location.url(), error))?;

    let (literal, rest) = key.split_at(key.find(['*', '?', '[', '{', '\\']).unwrap_or(0));
    let is_recursive = rest.contains('/') || rest.contains("**");
    let mut objects = location.at(literal).list(is_recursive).await?;
    objects.retain(|object| pattern.matches(&object.key));

    let directory = &literal[..literal.rfind('/').map_or(0, |at| at + 1)];
    Ok((directory.to_owned(), objects))
}
