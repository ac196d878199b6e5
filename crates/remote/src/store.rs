//! Opens the store of a URL, and hides how S3, HDFS and web servers differ in reading.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::env;
use std::pin::Pin;
use std::rc::Rc;
use std::time::SystemTime;

use hdfs_native_object_store::HdfsObjectStoreBuilder;
use job::store::{STORES_VARIABLE, StoreSettings};
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, GetRange, ObjectStore, RetryConfig};
use tokio_stream::{Stream, StreamExt};

use crate::error::{TransferError, answer, unusable};
use crate::http::{self, Http, region_of};
use crate::object::{ListedKey, ObjectFacts};

thread_local! {
    /// The open stores, keyed by bucket or host and by settings, so that connections are reused.
    static OPEN: RefCell<BTreeMap<String, Rc<RemoteStore>>> = RefCell::default();
}

pub(crate) enum RemoteStore {
    S3 {
        objects: Box<dyn ObjectStore>,
        http: Http,
        bucket: String,
        settings: StoreSettings,
    },
    Hdfs(Box<dyn ObjectStore>),
    Web(Http),
}

/// An object or a prefix in its store.
#[derive(Clone)]
pub(crate) struct Location {
    pub(crate) store: Rc<RemoteStore>,
    /// The URL up to the key.
    base: String,
    /// The key as written, without percent-decoding.
    pub(crate) key: String,
}

/// A download in progress.
pub(crate) struct Download {
    pub(crate) facts: ObjectFacts,
    pub(crate) modified: Option<SystemTime>,
    /// The offset of the first byte, which is 0 if the server ignores ranges.
    pub(crate) offset: u64,
    pub(crate) pieces: Pin<Box<dyn Stream<Item = object_store::Result<Vec<u8>>>>>,
}

impl Location {
    pub(crate) fn of(url: &str) -> Result<Self, TransferError> {
        let (scheme, rest) = url.split_once("://").ok_or_else(TransferError::usage)?;
        let (host, key) = rest.split_once('/').unwrap_or((rest, ""));
        let base = format!("{scheme}://{host}/");

        let stores = env::var(STORES_VARIABLE).unwrap_or_default();
        let settings = StoreSettings::for_url(&stores, url).unwrap_or_default();

        let name = format!("{base}{}", settings.to_text());
        let store = match OPEN.with_borrow(|open| open.get(&name).cloned()) {
            Some(store) => store,
            None => Rc::new(open(url, scheme, host, settings)?),
        };
        OPEN.with_borrow_mut(|open| open.insert(name, store.clone()));

        let key = key.to_owned();
        Ok(Self { store, base, key })
    }

    pub(crate) fn url(&self) -> String {
        format!("{}{}", self.base, self.key)
    }

    /// Another key in the same store.
    pub(crate) fn at(&self, key: &str) -> Self {
        Self {
            key: key.to_owned(),
            ..self.clone()
        }
    }

    /// The location of a relative path below this prefix.
    pub(crate) fn join(&self, path: &str) -> Self {
        match self.key.trim_end_matches('/') {
            "" => self.at(path),
            prefix => self.at(&format!("{prefix}/{path}")),
        }
    }

    /// The client and the key, unless the store is a web server.
    pub(crate) fn object(&self) -> Result<(&dyn ObjectStore, Path), TransferError> {
        let (RemoteStore::S3 { objects, .. } | RemoteStore::Hdfs(objects)) = &*self.store else {
            return Err(unusable(
                &self.url(),
                "only s3:// and hdfs:// can be written",
            ));
        };

        let path = Path::parse(&self.key);
        let path = path.map_err(|error| unusable(&self.url().escape_debug().to_string(), error))?;
        Ok((&**objects, path))
    }

    pub(crate) async fn describe(&self) -> Result<ObjectFacts, TransferError> {
        // A signed URL is valid for one method only.
        if let RemoteStore::Web(_) = &*self.store {
            return Ok(self.download(None, 0).await?.facts);
        }

        let (objects, path) = self.object()?;
        let options = GetOptions::new().with_head(true);
        let found = answer(&self.url(), objects.get_opts(&path, options)).await?;
        Ok(ObjectFacts::of(&found.meta))
    }

    /// Begins to fetch the object from `offset` on. Some servers ignore `version`.
    pub(crate) async fn download(
        &self,
        version: Option<&str>,
        offset: u64,
    ) -> Result<Download, TransferError> {
        let url = self.url();
        if let RemoteStore::Web(http) = &*self.store {
            let (response, redirected_to) = http.get(&url, version, offset).await?;
            let (facts, offset) = http::facts_of(&url, &response, redirected_to.as_ref())?;
            let pieces = response.into_body().bytes_stream();
            let pieces = pieces.map(|piece| piece.map(Vec::from).map_err(http::of_connection));
            return Ok(Download {
                facts,
                modified: None,
                offset,
                pieces: Box::pin(pieces),
            });
        }

        let (objects, path) = self.object()?;
        let options = GetOptions {
            if_match: version.map(str::to_owned),
            range: (offset > 0).then_some(GetRange::Offset(offset)),
            ..GetOptions::default()
        };
        let response = answer(&url, objects.get_opts(&path, options)).await?;
        Ok(Download {
            facts: ObjectFacts::of(&response.meta),
            modified: Some(response.meta.last_modified.into()),
            offset,
            pieces: Box::pin(response.into_stream().map(|piece| piece.map(Vec::from))),
        })
    }

    /// Lists the objects whose keys start with this location's key. HDFS may also return other
    /// files from the same directory.
    pub(crate) async fn list(&self, is_recursive: bool) -> Result<Vec<ListedKey>, TransferError> {
        if let RemoteStore::S3 {
            http,
            bucket,
            settings,
            ..
        } = &*self.store
        {
            let mut keys = http.list(bucket, settings, &self.key, is_recursive).await?;
            // Some programs mark a directory with an empty object.
            keys.retain(|listed| !listed.key.ends_with('/'));
            return Ok(keys);
        }

        let directory = self.at(self.key.rsplit_once('/').map_or("", |(it, _)| it));
        let (objects, path) = directory.object()?;
        let url = directory.url();

        let mut found = Vec::new();
        if is_recursive {
            // Only a stream shows the progress of a listing with many pages.
            let mut stream = objects.list(Some(&path));
            while let Some(object) = answer(&url, async { stream.next().await.transpose() }).await?
            {
                found.push(object);
            }
        } else {
            found = answer(&url, objects.list_with_delimiter(Some(&path)))
                .await?
                .objects;
        }

        let listed = found.iter().map(|object| ListedKey {
            key: object.location.to_string(),
            facts: ObjectFacts::of(object),
        });
        Ok(listed.collect())
    }
}

fn open(
    url: &str,
    scheme: &str,
    host: &str,
    settings: StoreSettings,
) -> Result<RemoteStore, TransferError> {
    match scheme {
        "s3" => Ok(RemoteStore::S3 {
            objects: open_s3(url, host, &settings)?,
            http: Http::new(url, &client_options())?,
            bucket: host.to_owned(),
            settings,
        }),
        "hdfs" => Ok(RemoteStore::Hdfs(open_hdfs(url, host)?)),
        "http" | "https" => Ok(RemoteStore::Web(Http::for_web(url)?)),
        _ => Err(unusable(
            url,
            "only s3://, hdfs://, https:// and http:// are supported",
        )),
    }
}

fn open_s3(
    url: &str,
    bucket: &str,
    settings: &StoreSettings,
) -> Result<Box<dyn ObjectStore>, TransferError> {
    if settings.has_control_character() {
        return Err(unusable(
            url,
            "a setting of its store has a control character",
        ));
    }

    // Retries after outages happen outside the library, in the same way for all stores.
    let retries = RetryConfig {
        max_retries: 1,
        ..RetryConfig::default()
    };
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(region_of(settings))
        .with_retry(retries)
        .with_client_options(client_options());

    if let Some(endpoint) = &settings.endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    if let Some(token) = &settings.session_token {
        builder = builder.with_token(token);
    }
    builder = match settings.key_id.as_ref().zip(settings.secret_key.as_ref()) {
        Some((id, secret)) => builder
            .with_access_key_id(id)
            .with_secret_access_key(secret),
        // Otherwise the library would use the credentials of the worker's machine.
        None => builder.with_skip_signature(true),
    };

    let store = builder.build().map_err(|error| unusable(url, error))?;
    Ok(Box::new(store))
}

fn open_hdfs(url: &str, host: &str) -> Result<Box<dyn ObjectStore>, TransferError> {
    let mut builder = HdfsObjectStoreBuilder::new();
    // Without a host, Hadoop's settings name the file system.
    if !host.is_empty() {
        builder = builder.with_url(format!("hdfs://{host}"));
    }

    let store = builder.build().map_err(|error| {
        let why = format!("{error}. Name the NameNode, as in hdfs://HOST:8020/PATH");
        unusable(url, why)
    })?;
    Ok(Box::new(store))
}

fn client_options() -> ClientOptions {
    ClientOptions::new()
        .with_allow_http(true)
        .with_timeout_disabled()
}
