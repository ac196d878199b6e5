//! Fetches one version of an object, resuming at the last byte after an outage. Fails if the store
//! has a different version, or if the object changes during the transfer.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::SystemTime;

use content::Hasher;
use job::UNVERSIONED;
use tokio_stream::StreamExt;

use crate::error::{TransferError, answer, patiently};
use crate::http::tag_of;
use crate::object::ObjectFacts;
use crate::store::{Location, RemoteStore};

pub(crate) struct WantedObject {
    location: Location,
    facts: ObjectFacts,
}

/// The progress of a download.
#[derive(Default)]
struct Progress {
    length: u64,
    hasher: Hasher,
    modified: Option<SystemTime>,
}

impl WantedObject {
    pub(crate) fn parse(url: &str, version: &str, size: &str) -> Result<Self, TransferError> {
        let size = (!size.is_empty()).then(|| size.parse()).transpose();
        Self::new(url, version, size.map_err(|_| TransferError::usage())?)
    }

    pub(crate) fn new(url: &str, version: &str, size: Option<u64>) -> Result<Self, TransferError> {
        let facts = ObjectFacts {
            version: (!version.starts_with(UNVERSIONED)).then(|| version.to_owned()),
            size,
        };

        let location = Location::of(url)?;
        Ok(Self { location, facts })
    }

    /// Writes the object to `path`, where `-` is standard output. Leaves no file behind on failure.
    pub(crate) async fn fetch(&self, path: &str) -> Result<(), TransferError> {
        let path = Path::new(path);
        let failed = |error| TransferError::local(path, error);
        if path == Path::new("-") {
            let mut stdout = io::BufWriter::new(io::stdout().lock());
            self.copy(&mut stdout).await?;
            return stdout.flush().map_err(failed);
        }

        path.parent()
            .map_or(Ok(()), fs::create_dir_all)
            .map_err(failed)?;
        let mut file = File::create_new(path).map_err(failed)?;
        // The first error is the one to report.
        let copied = self.copy(&mut file).await;
        let modified = copied.inspect_err(|_| drop(fs::remove_file(path)))?;

        let modified = modified.filter(|time| *time > SystemTime::UNIX_EPOCH);
        modified
            .map_or(Ok(()), |time| file.set_modified(time))
            .map_err(failed)
    }

    /// Returns the object's modification time, if its store provides one.
    pub(crate) async fn copy(
        &self,
        to: &mut dyn Write,
    ) -> Result<Option<SystemTime>, TransferError> {
        let mut progress = Progress::default();

        // The outage timeout restarts after each attempt that made progress.
        let mut attempt = async || {
            let before = progress.length;
            match self.download(to, &mut progress).await {
                Err(TransferError::Outage(_)) if progress.length > before => Ok(false),
                outcome => outcome.map(|()| true),
            }
        };
        while !patiently(&mut attempt).await? {}
        Ok(progress.modified)
    }

    async fn download(&self, to: &mut dyn Write, done: &mut Progress) -> Result<(), TransferError> {
        let url = self.location.url();
        let changed = || TransferError::Changed(url.clone());

        // Without a version, only comparing the bytes can show that the object is unchanged.
        let version = self.facts.version.as_deref();
        let last = done.length.saturating_sub(1);
        let offset = if version.is_some() { last } else { 0 };
        let mut download = self.location.download(version, offset).await?;
        self.check(&download.facts)?;
        done.modified = download.modified;
        if ![0, offset].contains(&download.offset) {
            return Err(changed());
        }

        let mut at = download.offset;
        let mut repeated = Hasher::default();
        let pieces = &mut download.pieces;
        while let Some(piece) = answer(&url, async { pieces.next().await.transpose() }).await? {
            let (old, new) = piece.split_at((done.length - at).min(piece.len() as u64) as usize);
            at += piece.len() as u64;

            if version.is_none() && !old.is_empty() {
                repeated.update(old);
                if at >= done.length && repeated.finish() != done.hasher.finish() {
                    return Err(changed());
                }
            }
            to.write_all(new)
                .map_err(|error| TransferError::local(url.as_ref(), error))?;
            if version.is_none() {
                done.hasher.update(new);
            }
            done.length += new.len() as u64;
        }

        // Only S3 keeps sending the same version if the object changes. Other stores send the
        // file's current content.
        if version.is_some() && !matches!(*self.location.store, RemoteStore::S3 { .. }) {
            self.check(&self.location.describe().await?)?;
        }
        match self.facts.size.unwrap_or(done.length) {
            size if at == size => Ok(()),
            size if at < size && self.facts.size.is_some() => Err(TransferError::Outage(format!(
                "{url} ended after {at} of {size} bytes"
            ))),
            _ => Err(changed()),
        }
    }

    fn check(&self, found: &ObjectFacts) -> Result<(), TransferError> {
        // A listing and a response may differ in their quotes, and may come from different mirrors.
        let bare = |facts: &ObjectFacts| {
            Some(tag_of(facts.version.as_ref()?).trim_matches('"').to_owned())
        };
        let has_version = self.facts.version.is_none() || bare(found) == bare(&self.facts);
        let has_size = found
            .size
            .zip(self.facts.size)
            .is_none_or(|(one, other)| one == other);

        if has_version && has_size {
            Ok(())
        } else {
            Err(TransferError::Changed(self.location.url()))
        }
    }
}
