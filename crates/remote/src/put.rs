//! Writes the files of a directory as objects. An object appears only when it is complete, and
//! replaces any other.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use object_store::{MultipartUpload, ObjectStoreExt};

use crate::error::{TransferError, answer, patiently};
use crate::store::{RemoteStore, Scheme};

/// Larger files are written in parts of at least this size, in bytes.
const PART_SIZE_MIN: u64 = 8 << 20;

/// The limit of S3.
const PARTS_MAX: u64 = 10_000;

/// Links to directories are followed, so this also ends a cycle.
const DEPTH_MAX: usize = 300;

/// `width` is the number of digits of the chunk's own directory; 0 = it has none.
pub(crate) async fn all(directory: &Path, url: &str, width: usize) -> Result<(), TransferError> {
    let (store, prefix) = RemoteStore::open(url)?;
    if store.scheme == Scheme::Web {
        return Err(TransferError::Lasting(format!(
            "{url}: only s3:// and hdfs:// can be written"
        )));
    }

    let chunk = std::env::var("ZG_CHUNK")
        .ok()
        .filter(|_| width > 0)
        .map(|chunk| format!("{chunk:0>width$}"));

    let root = directory
        .canonicalize()
        .map_err(|error| TransferError::local(directory, error))?;
    let mut files = Vec::new();
    find_files(&root, Path::new(""), &mut files)?;

    let key_of = |file: &Path| {
        let name = file
            .to_str()
            .ok_or_else(|| refused(file, "its name is not UTF-8"))?;
        let names = [
            Some(prefix.trim_matches('/')).filter(|it| !it.is_empty()),
            chunk.as_deref(),
            Some(name),
        ];
        store.key(&names.into_iter().flatten().collect::<Vec<_>>().join("/"))
    };

    for file in files {
        let key = key_of(&file)?;
        patiently(async || put(&store, &root.join(&file), &key).await)
            .await
            .map_err(|error| match error {
                TransferError::Missing(_) => {
                    TransferError::Lasting(format!("the bucket of {url} does not exist"))
                }
                TransferError::Outage(_)
                | TransferError::Changed(_)
                | TransferError::Lasting(_) => error,
            })?;

        if store.scheme == Scheme::Hdfs {
            let name = file.file_name().expect("it is a file").display();
            let temporary =
                (1..).map(|number| file.with_file_name(format!(".{name}.tmp.{number}")));
            let keys = temporary
                .filter(|path| !root.join(path).exists())
                .map(|path| key_of(&path));
            patiently(async || remove_leftovers(&store, keys.clone()).await).await?;
        }
    }
    Ok(())
}

/// Deletes the objects of `keys` up to the first that is missing.
///
/// The client of HDFS writes to the first free `.NAME.tmp.NUMBER` and renames it. An interrupted
/// write leaves that file, and a later job would take it for a result.
async fn remove_leftovers(
    store: &RemoteStore,
    keys: impl Iterator<Item = Result<object_store::path::Path, TransferError>>,
) -> Result<(), TransferError> {
    let mut leftovers = Vec::new();
    for key in keys {
        let key = key?;
        match store.describe(&key).await {
            Ok(_) => leftovers.push(key),
            Err(TransferError::Missing(_)) => break,
            Err(error) => return Err(error),
        }
    }
    // The last goes first: a gap would hide the rest from the next attempt.
    for key in leftovers.iter().rev() {
        answer(&store.url_of(key), store.objects.delete(key)).await?;
    }
    Ok(())
}

/// Adds the paths of the files below `root/inner`. Stores have no links, so a link stands for its
/// target.
fn find_files(root: &Path, inner: &Path, files: &mut Vec<PathBuf>) -> Result<(), TransferError> {
    let failed = |error| TransferError::local(inner, error);
    if inner.components().count() > DEPTH_MAX {
        return Err(refused(inner, "it is nested too deeply"));
    }

    for entry in fs::read_dir(root.join(inner)).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let path = inner.join(entry.file_name());
        if entry.file_type().map_err(failed)?.is_symlink() {
            let target = entry
                .path()
                .canonicalize()
                .ok()
                .filter(|target| target.starts_with(root));
            let is_above = |target: &PathBuf| {
                root.join(inner)
                    .canonicalize()
                    .is_ok_and(|it| it.starts_with(target))
            };
            if target.is_none_or(|target| is_above(&target)) {
                return Err(refused(
                    &path,
                    "it is a link to something that is not among the results, or to its own directory",
                ));
            }
        }

        if entry.path().is_dir() {
            find_files(root, &path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}

fn refused(path: &Path, why: &str) -> TransferError {
    TransferError::Lasting(format!(
        "the result '{}' cannot be written as an object: {why}",
        path.display()
    ))
}

async fn put(
    store: &RemoteStore,
    path: &Path,
    key: &object_store::path::Path,
) -> Result<(), TransferError> {
    let url = store.url_of(key);
    let failed = |error| TransferError::local(path, error);
    let length = path.metadata().map_err(failed)?.len();
    if length <= PART_SIZE_MIN {
        return answer(
            &url,
            store
                .objects
                .put(key, fs::read(path).map_err(failed)?.into()),
        )
        .await
        .map(drop);
    }

    let mut upload = answer(&url, store.objects.put_multipart(key)).await?;
    let written = put_parts(
        &mut *upload,
        &url,
        path,
        PART_SIZE_MIN.max(length.div_ceil(PARTS_MAX)),
    )
    .await;
    if written.is_err() {
        // The first error is the one to report.
        let _ = answer(&url, upload.abort()).await;
    }
    written
}

async fn put_parts(
    upload: &mut dyn MultipartUpload,
    url: &str,
    path: &Path,
    size: u64,
) -> Result<(), TransferError> {
    let failed = |error| TransferError::local(path, error);
    let file = File::open(path).map_err(failed)?;
    loop {
        let mut part = Vec::new();
        if (&file).take(size).read_to_end(&mut part).map_err(failed)? == 0 {
            return answer(url, upload.complete()).await.map(drop);
        }
        answer(url, upload.put_part(part.into())).await?;
    }
}
