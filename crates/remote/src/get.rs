//! Fetches one version of an object. It is an error if the store has another one, or gets one
//! meanwhile.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::SystemTime;

use object_store::{GetOptions, ObjectMeta};
use tokio_stream::StreamExt;

use crate::error::{TransferError, answer, patiently};
use crate::store::{RemoteStore, Scheme, version_of};
use crate::{number, text};

/// `zg` gives an object without an ETag a version with this prefix, and a new one for each listing.
const UNVERSIONED: &str = "none:";

pub(crate) struct WantedObject<'a> {
    /// The file to write.
    path: &'a Path,
    url: &'a str,
    version: Option<&'a str>,
    /// Bytes.
    size: u64,
}

impl<'a> WantedObject<'a> {
    /// Number of arguments that name an object.
    pub(crate) const WORDS: usize = 4;

    pub(crate) fn parse(words: &'a [OsString]) -> Result<Self, TransferError> {
        let [path, url, version, size] = words else {
            return Err(TransferError::usage());
        };
        let version = Some(text(version)?).filter(|version| !version.starts_with(UNVERSIONED));
        Ok(Self {
            path: path.as_ref(),
            url: text(url)?,
            version,
            size: number(size)?,
        })
    }

    /// Writes the file, or leaves none. `modified` is its time; `None` = that of the object.
    pub(crate) async fn fetch(&self, modified: Option<SystemTime>) -> Result<(), TransferError> {
        let (store, key) = RemoteStore::open(self.url)?;
        let key = store.key(key)?;
        if let Some(directory) = self.path.parent() {
            fs::create_dir_all(directory)
                .map_err(|error| TransferError::local(directory, error))?;
        }
        let fetched = patiently(async || self.download(&store, &key, modified).await).await;
        if fetched.is_err() {
            // The first error is the one to report.
            let _ = fs::remove_file(self.path);
        }
        fetched
    }

    async fn download(
        &self,
        store: &RemoteStore,
        key: &object_store::path::Path,
        modified: Option<SystemTime>,
    ) -> Result<(), TransferError> {
        let failed = |error| TransferError::local(self.path, error);
        let options = GetOptions {
            if_match: self.version.map(str::to_owned),
            ..GetOptions::default()
        };
        let response = answer(self.url, store.objects.get_opts(key, options)).await?;
        // Some servers ignore the condition.
        self.check(&response.meta)?;
        let own_time = SystemTime::from(response.meta.last_modified);

        // The path may be a link to an input.
        let _ = fs::remove_file(self.path);
        let mut file = File::create_new(self.path).map_err(failed)?;
        let mut pieces = response.into_stream();
        let mut length = 0;
        while let Some(piece) = answer(self.url, async { pieces.next().await.transpose() }).await? {
            file.write_all(&piece).map_err(failed)?;
            length += piece.len() as u64;
        }

        // Only S3 sends one version whatever happens meanwhile. The others send what a file has at
        // that moment.
        if store.scheme != Scheme::S3 && self.version.is_some() {
            self.check(&store.describe(key).await?)?;
        }
        if length != self.size {
            return Err(TransferError::Outage(format!(
                "{} ended after {length} of {} bytes",
                self.url, self.size
            )));
        }

        let time = modified.or(Some(own_time).filter(|time| *time > SystemTime::UNIX_EPOCH));
        time.map_or(Ok(()), |time| file.set_modified(time))
            .map_err(failed)
    }

    fn check(&self, found: &ObjectMeta) -> Result<(), TransferError> {
        // A listing and a response may differ in their quotes.
        let bare = |version: &str| version.trim_matches('"').to_owned();
        let is_same = self
            .version
            .is_none_or(|version| version_of(found).map(bare) == Some(bare(version)));
        if is_same && found.size == self.size {
            Ok(())
        } else {
            Err(TransferError::Changed(self.url.into()))
        }
    }
}
