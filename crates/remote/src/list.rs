//! Lists the objects that a URL names: one object, those below a prefix, or those that match a
//! pattern.

use std::io::{self, Write};

use content::PathPattern;
use object_store::ObjectMeta;
use object_store::path::Path;
use serde_json::json;
use tokio_stream::StreamExt;

use crate::error::{TransferError, answer, patiently};
use crate::store::{RemoteStore, Scheme, version_of};

/// Prints the objects in the order of their keys. `path` is the part of the key below the prefix,
/// or empty if the URL names the object itself. `version` is null if the object has none.
pub(crate) async fn print(url: &str) -> Result<(), TransferError> {
    let (store, text) = RemoteStore::open(url)?;
    let (prefix, objects) = patiently(async || find(&store, url, text).await).await?;
    let mut stdout = io::BufWriter::new(io::stdout().lock());
    let failed = |error| TransferError::local("standard output".as_ref(), error);
    for object in objects {
        let key = object.location.as_ref();
        let path = key
            .strip_prefix(prefix.as_ref())
            .unwrap_or(key)
            .trim_start_matches('/');
        let url = store.url_of(&object.location);
        let version = version_of(&object);
        let line = json!({ "key": key, "path": path, "url": url, "version": version, "size": object.size });
        writeln!(stdout, "{line}").map_err(failed)?;
    }
    stdout.flush().map_err(failed)
}

/// Returns the prefix, and at least one object.
async fn find(
    store: &RemoteStore,
    url: &str,
    text: &str,
) -> Result<(Path, Vec<ObjectMeta>), TransferError> {
    let whole = store.key(text)?;
    if store.scheme == Scheme::Web || !text.is_empty() && !text.ends_with('/') {
        match store.describe(&whole).await {
            Ok(object) if !is_directory_marker(store, &object).await? => {
                return Ok((
                    whole.clone(),
                    vec![ObjectMeta {
                        location: whole,
                        ..object
                    }],
                ));
            }
            Ok(_) => {}
            Err(TransferError::Missing(_)) if store.scheme != Scheme::Web => {}
            Err(error) => return Err(error),
        }
    }

    let names: Vec<&str> = whole.as_ref().split('/').collect();
    let literal = names
        .iter()
        .take_while(|name| !PathPattern::has_wildcard(name))
        .count();
    let prefix = store.key(&names[..literal].join("/"))?;
    let rest = names[literal..].join("/");

    let mut objects = below(
        store,
        &prefix,
        rest.is_empty() || rest.contains('/') || rest.contains("**"),
    )
    .await?;
    if !rest.is_empty() {
        let pattern = PathPattern::new(whole.as_ref());
        let pattern = pattern.map_err(|error| TransferError::Lasting(format!("{url}: {error}")))?;
        objects.retain(|object| pattern.matches(object.location.as_ref()));
    }

    let mut files = Vec::with_capacity(objects.len());
    for object in objects
        .into_iter()
        .filter(|object| object.location != prefix)
    {
        if !is_directory_marker(store, &object).await? {
            files.push(object);
        }
    }

    if files.is_empty() {
        return Err(TransferError::Lasting(format!("no object matches {url}")));
    }
    files.sort_by(|one, other| one.location.cmp(&other.location));
    Ok((prefix, files))
}

async fn below(
    store: &RemoteStore,
    prefix: &Path,
    is_recursive: bool,
) -> Result<Vec<ObjectMeta>, TransferError> {
    let url = store.url_of(prefix);
    if !is_recursive && store.scheme == Scheme::Hdfs {
        return Ok(
            answer(&url, store.objects.list_with_delimiter(Some(prefix)))
                .await?
                .objects,
        );
    }
    // Only a stream shows the progress of a listing with many pages.
    let mut stream = store.objects.list(Some(prefix));
    let mut objects = Vec::new();
    while let Some(object) = answer(&url, async { stream.next().await.transpose() }).await? {
        objects.push(object);
    }
    Ok(objects)
}

/// True for the empty object `KEY/` with which some programs mark a directory in S3. It is listed
/// as `KEY`.
async fn is_directory_marker(
    store: &RemoteStore,
    object: &ObjectMeta,
) -> Result<bool, TransferError> {
    if store.scheme != Scheme::S3 || object.size > 0 {
        return Ok(false);
    }
    match store.describe(&object.location).await {
        // Some stores answer for a directory as for an object, but without an ETag.
        Ok(found) if found.e_tag.is_none() => Ok(true),
        Err(TransferError::Missing(_)) => Ok(true),
        Ok(_) => {
            let mut others = store.objects.list(Some(&object.location));
            Ok(answer(&store.url_of(&object.location), async {
                others.next().await.transpose()
            })
            .await?
            .is_some())
        }
        Err(error) => Err(error),
    }
}
