//! Writes results as objects. An object appears only when it is complete, and replaces any existing
//! object with its key.
//!
//! The manifest indicates that a prefix holds all results of one job. It is therefore deleted
//! before the first object changes, and written after the last.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use content::Hasher;
use job::{MANIFEST_NAME, WRITTEN_LIST_PATH};
use object_store::{
    Attribute, Attributes, GetOptions, MultipartUpload, ObjectStoreExt, PutPayload,
};
use serde::Deserialize;
use serde_json::json;
use tokio_stream::StreamExt;

use crate::error::{TransferError, answer, patiently};
use crate::store::{Location, RemoteStore};

/// Larger files are written in parts of at least this size, in bytes.
const PART_SIZE_MIN: u64 = 8 << 20;
/// The maximum number of parts that S3 allows.
const PARTS_MAX: u64 = 10_000;

/// The S3 metadata key that stores the hash of an object's content.
const HASH_METADATA: &str = "zg-blake3";

/// Maximum number of unrelated objects that a warning lists.
const NAMED_MAX: usize = 5;

/// A line of the input `WRITTEN_LIST_PATH`.
#[derive(Deserialize)]
struct WrittenFile {
    /// The destination, relative to the prefix.
    path: String,
    /// The path of the file among the chunk's inputs.
    source: String,
    size: u64,
    blake3: String,
}

fn written_files() -> Result<Vec<WrittenFile>, TransferError> {
    let path = Path::new(WRITTEN_LIST_PATH);
    let bytes = fs::read(path).map_err(|error| TransferError::local(path, error))?;

    let lines = serde_json::Deserializer::from_slice(&bytes).into_iter();
    let lines: Result<_, _> = lines.collect();
    lines.map_err(|error| TransferError::local(path, error.into()))
}

/// Fails unless results can be written below a prefix.
pub(crate) async fn check(url: &str) -> Result<(), TransferError> {
    let job = std::env::var("ZG_JOB_ID").unwrap_or_default();
    let prefix = Location::of(url)?;
    let probe = prefix.join(&format!("_zg_probe_{job}"));

    patiently(async || put_bytes(&probe, Vec::new(), Attributes::new()).await).await?;
    patiently(async || remove(&probe).await).await?;
    patiently(async || probe.list(false).await).await.map(drop)
}

pub(crate) async fn all(url: &str) -> Result<(), TransferError> {
    let prefix = Location::of(url)?;
    let files = written_files()?;
    let paths: BTreeSet<&str> = files.iter().map(|file| &*file.path).collect();

    let mut manifest = Some(prefix.join(MANIFEST_NAME));
    for file in &files {
        let object = prefix.join(&file.path);
        if patiently(async || is_equal(&object, file).await).await? {
            continue;
        }

        if let Some(manifest) = manifest.take() {
            patiently(async || remove(&manifest).await).await?;
        }
        patiently(async || put(&object, file).await).await?;
        if let RemoteStore::Hdfs(_) = *prefix.store {
            patiently(async || remove_leftovers(&prefix, &file.path, &paths).await).await?;
        }
    }
    Ok(())
}

pub(crate) async fn manifest(url: &str) -> Result<(), TransferError> {
    let prefix = Location::of(url)?.join("");
    let files = written_files()?;

    let listed = patiently(async || prefix.list(true).await).await?;
    let listed = listed
        .iter()
        .filter_map(|it| it.key.strip_prefix(&prefix.key));
    let mut others: BTreeSet<&str> = listed.filter(|path| *path != MANIFEST_NAME).collect();

    let mut text = String::new();
    for WrittenFile {
        path, size, blake3, ..
    } in &files
    {
        if !others.remove(&**path) {
            return Err(TransferError::Missing(prefix.join(path).url()));
        }
        text += &format!(
            "{}\n",
            json!({ "path": path, "size": size, "blake3": blake3 })
        );
    }

    let manifest = prefix.join(MANIFEST_NAME);
    patiently(async || put_bytes(&manifest, text.clone().into(), Attributes::new()).await).await?;

    if files.is_empty() {
        eprintln!(
            "warning: the job has no result files, so {url} has none. Printed output is not written"
        );
    }
    if !others.is_empty() {
        let names = Vec::from_iter(others.iter().take(NAMED_MAX).copied()).join(", ");
        let more = match others.len().saturating_sub(NAMED_MAX) {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        eprintln!(
            "warning: {url} also has objects that are not results of this job: {names}{more}"
        );
    }
    Ok(())
}

/// True if the object has the same content as the file. Compares hashes, so the file is not read.
async fn is_equal(object: &Location, file: &WrittenFile) -> Result<bool, TransferError> {
    let url = object.url();
    let (objects, path) = object.object()?;
    let options = GetOptions::new().with_head(true);
    let found = match answer(&url, objects.get_opts(&path, options)).await {
        Ok(found) if found.meta.size == file.size => found,
        Ok(_) | Err(TransferError::Missing(_)) => return Ok(false),
        Err(error) => return Err(error),
    };

    if let RemoteStore::S3 { .. } = *object.store {
        let hash = found
            .attributes
            .get(&Attribute::Metadata(HASH_METADATA.into()));
        return Ok(hash.is_some_and(|hash| **hash == *file.blake3));
    }

    let mut hasher = Hasher::default();
    let mut pieces = object.download(None, 0).await?.pieces;
    while let Some(piece) = answer(&url, async { pieces.next().await.transpose() }).await? {
        hasher.update(&piece);
    }
    Ok(wire::hex(&hasher.finish().0) == file.blake3)
}

/// Returns false if there is no such object.
async fn remove(object: &Location) -> Result<bool, TransferError> {
    let (objects, path) = object.object()?;
    let removed = match object.describe().await {
        Ok(_) => answer(&object.url(), objects.delete(&path)).await,
        Err(error) => Err(error),
    };

    match removed {
        Err(TransferError::Missing(_)) => Ok(false),
        removed => removed.map(|()| true),
    }
}

/// The HDFS client writes to the first free `.NAME.tmp.NUMBER` and renames it. An interrupted write
/// leaves that file behind, and a later job would mistake it for a result.
async fn remove_leftovers(
    prefix: &Location,
    path: &str,
    results: &BTreeSet<&str>,
) -> Result<(), TransferError> {
    let (directory, name) = path.split_at(path.rfind('/').map_or(0, |at| at + 1));
    let temporary = (1..).map(|number| format!("{directory}.{name}.tmp.{number}"));

    let mut leftovers = Vec::new();
    for path in temporary.filter(|path| !results.contains(&**path)) {
        let object = prefix.join(&path);
        match object.describe().await {
            Ok(_) => leftovers.push(object),
            Err(TransferError::Missing(_)) => break,
            Err(error) => return Err(error),
        }
    }

    // Delete in reverse order, because a gap in the numbers would hide the remaining files from the
    // next attempt.
    for object in leftovers.iter().rev() {
        remove(object).await?;
    }
    Ok(())
}

async fn put(object: &Location, file: &WrittenFile) -> Result<(), TransferError> {
    let source = Path::new(&file.source);
    let mut attributes = Attributes::new();
    if let RemoteStore::S3 { .. } = *object.store {
        let name = Attribute::Metadata(HASH_METADATA.into());
        attributes.insert(name, file.blake3.clone().into());
    }

    if file.size <= PART_SIZE_MIN {
        let bytes = fs::read(source).map_err(|error| TransferError::local(source, error))?;
        return put_bytes(object, bytes, attributes).await;
    }

    let url = object.url();
    let (objects, path) = object.object()?;
    let mut upload = answer(&url, objects.put_multipart_opts(&path, attributes.into())).await?;

    let size = PART_SIZE_MIN.max(file.size.div_ceil(PARTS_MAX));
    let written = put_parts(&mut *upload, &url, source, size).await;
    if written.is_err() {
        // The first error is the one to report.
        let _ = answer(&url, upload.abort()).await;
    }
    written
}

async fn put_bytes(
    object: &Location,
    bytes: Vec<u8>,
    attributes: Attributes,
) -> Result<(), TransferError> {
    let url = object.url();
    let (objects, path) = object.object()?;

    let put = objects.put_opts(&path, PutPayload::from(bytes), attributes.into());
    match answer(&url, put).await {
        Err(TransferError::Missing(_)) => Err(TransferError::Lasting(format!(
            "the bucket of {url} does not exist"
        ))),
        written => written.map(drop),
    }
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
