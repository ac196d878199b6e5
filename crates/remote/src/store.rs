//! Opens the store of a URL, with the settings in the variables of the job.

use std::env;
use std::fmt::Display;

use hdfs_native_object_store::HdfsObjectStoreBuilder;
use object_store::aws::AmazonS3Builder;
use object_store::http::HttpBuilder;
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, ObjectMeta, ObjectStore, RetryConfig};

use crate::error::{TransferError, answer};

/// If none of these is set, requests to S3 are anonymous. The library would ask the machine's
/// metadata service.
const S3_IDENTITIES: [&str; 4] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_SKIP_SIGNATURE",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scheme {
    S3,
    Hdfs,
    Web,
}

pub(crate) struct RemoteStore {
    pub(crate) scheme: Scheme,
    pub(crate) objects: Box<dyn ObjectStore>,
    /// The URL up to its key. On the web, all of it.
    base: String,
}

impl RemoteStore {
    /// Returns the store, and the rest of the URL. A key is taken as it is written, without
    /// decoding `%`.
    pub(crate) fn open(url: &str) -> Result<(Self, &str), TransferError> {
        let (scheme, rest) = url.split_once("://").ok_or_else(TransferError::usage)?;
        let (host, key) = rest.split_once('/').unwrap_or((rest, ""));
        let base = format!("{scheme}://{host}/");

        let (scheme, objects, base, key) = match scheme {
            "s3" => (Scheme::S3, open_s3(url, host)?, base, key),
            "hdfs" => (Scheme::Hdfs, open_hdfs(url, host)?, base, key),
            "http" | "https" => (Scheme::Web, open_web(url)?, url.to_owned(), ""),
            _ => {
                let why = "only s3://, hdfs://, https:// and http:// are supported";
                return Err(unusable(url, why));
            }
        };

        let store = Self {
            scheme,
            objects,
            base,
        };
        Ok((store, key))
    }

    pub(crate) fn url_of(&self, key: &Path) -> String {
        format!("{}{key}", self.base)
    }

    pub(crate) fn key(&self, text: &str) -> Result<Path, TransferError> {
        Path::parse(text)
            .map_err(|error| TransferError::Lasting(format!("{}{text}: {error}", self.base)))
    }

    pub(crate) async fn describe(&self, key: &Path) -> Result<ObjectMeta, TransferError> {
        // A signed URL is valid for one method only.
        let options = GetOptions {
            head: self.scheme != Scheme::Web,
            ..GetOptions::default()
        };
        Ok(
            answer(&self.url_of(key), self.objects.get_opts(key, options))
                .await?
                .meta,
        )
    }
}

/// The ETag of an object. `None` if it has only a weak one, which different contents may share.
pub(crate) fn version_of(object: &ObjectMeta) -> Option<&str> {
    object
        .e_tag
        .as_deref()
        .filter(|tag| !tag.is_empty() && !tag.starts_with("W/"))
}

fn open_s3(url: &str, bucket: &str) -> Result<Box<dyn ObjectStore>, TransferError> {
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    if S3_IDENTITIES.iter().all(|name| env::var_os(name).is_none()) {
        builder = builder.with_skip_signature(true);
    }

    let store = builder
        .with_retry(retry_config())
        .with_client_options(client_options())
        .build()
        .map_err(|error| unusable(url, error))?;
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

fn open_web(url: &str) -> Result<Box<dyn ObjectStore>, TransferError> {
    let store = HttpBuilder::new()
        .with_url(url)
        .with_retry(retry_config())
        .with_client_options(client_options())
        .build()
        .map_err(|error| unusable(url, error))?;
    Ok(Box::new(store))
}

fn retry_config() -> RetryConfig {
    // Outages are waited out above the library, in the same way for all stores.
    RetryConfig {
        max_retries: 1,
        ..RetryConfig::default()
    }
}

fn client_options() -> ClientOptions {
    ClientOptions::new()
        .with_allow_http(true)
        .with_timeout_disabled()
}

fn unusable(url: &str, why: impl Display) -> TransferError {
    TransferError::Lasting(format!("{url}: {why}"))
}
