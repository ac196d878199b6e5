//! Opens the store of a URL, with the settings in the variables of the job.

use std::env;

use hdfs_native_object_store::HdfsObjectStoreBuilder;
use object_store::aws::AmazonS3Builder;
use object_store::http::HttpBuilder;
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, ObjectMeta, ObjectStore, RetryConfig};

use crate::error::{TransferError, answer};

/// If none of these is set, requests to S3 are anonymous. The library would ask the machine's metadata service.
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
    /// Returns the store, and the rest of the URL. A key is taken as it is written, without decoding `%`.
    pub(crate) fn open(url: &str) -> Result<(Self, &str), TransferError> {
        let wrong = |why: &dyn std::fmt::Display| TransferError::Lasting(format!("{url}: {why}"));
        let (scheme, rest) = url.split_once("://").ok_or_else(TransferError::usage)?;
        let (host, key) = rest.split_once('/').unwrap_or((rest, ""));
        let base = format!("{scheme}://{host}/");
        // Outages are waited out above the library, in the same way for all stores.
        let retry = RetryConfig {
            max_retries: 1,
            ..RetryConfig::default()
        };
        let options = ClientOptions::new()
            .with_allow_http(true)
            .with_timeout_disabled();
        let (scheme, objects, base, key): (_, Box<dyn ObjectStore>, _, _) = match scheme {
            "s3" => {
                let mut builder = AmazonS3Builder::from_env().with_bucket_name(host);
                if S3_IDENTITIES.iter().all(|name| env::var_os(name).is_none()) {
                    builder = builder.with_skip_signature(true);
                }
                let store = builder
                    .with_retry(retry)
                    .with_client_options(options)
                    .build();
                (
                    Scheme::S3,
                    Box::new(store.map_err(|error| wrong(&error))?),
                    base,
                    key,
                )
            }
            "hdfs" => {
                let builder = HdfsObjectStoreBuilder::new();
                // Without a host, Hadoop's settings name the file system.
                let store = if host.is_empty() {
                    builder
                } else {
                    builder.with_url(format!("hdfs://{host}"))
                }
                .build();
                let hint = |error| {
                    wrong(&format_args!(
                        "{error}. Name the NameNode, as in hdfs://HOST:8020/PATH"
                    ))
                };
                (Scheme::Hdfs, Box::new(store.map_err(hint)?), base, key)
            }
            "http" | "https" => {
                let store = HttpBuilder::new()
                    .with_url(url)
                    .with_retry(retry)
                    .with_client_options(options)
                    .build();
                (
                    Scheme::Web,
                    Box::new(store.map_err(|error| wrong(&error))?),
                    url.to_owned(),
                    "",
                )
            }
            _ => {
                return Err(wrong(
                    &"only s3://, hdfs://, https:// and http:// are supported",
                ));
            }
        };
        Ok((
            Self {
                scheme,
                objects,
                base,
            },
            key,
        ))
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
