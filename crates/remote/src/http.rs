//! The requests that `object_store` cannot make: downloads whose length is not known or whose
//! redirects matter, and listings of S3 with keys that it would refuse.

use job::store::StoreSettings;
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpRequest, HttpRequestBody, HttpResponse, ReqwestConnector,
};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Url;
use serde::Deserialize;

use crate::error::{TransferError, answer, unusable};
use crate::object::{ListedKey, ObjectFacts};

/// The characters that an S3 signature requires to be escaped in a query.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The characters that a browser escapes in a typed URL.
const TYPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

const REDIRECTS_MAX: usize = 10;

/// The number of hexadecimal digits in an MD5 sum.
const HASH_DIGITS_MIN: usize = 32;

/// In a version string, separates the ETag from the hash of the redirect's target URL. The hash is
/// needed because an ETag only distinguishes versions of the same resource.
const REDIRECT_MARK: &str = " at ";

pub(crate) struct Http(HttpClient);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListPage {
    /// Present in every listing page, and absent from error responses.
    is_truncated: bool,
    next_continuation_token: Option<String>,
    #[serde(default)]
    contents: Vec<ListEntry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListEntry {
    key: String,
    size: u64,
    e_tag: Option<String>,
}

impl Http {
    pub(crate) fn new(url: &str, options: &ClientOptions) -> Result<Self, TransferError> {
        let client = ReqwestConnector::default().connect(options);
        Ok(Self(client.map_err(|error| unusable(url, error))?))
    }

    /// Creates a client for web servers. It does not follow redirects, because `get` needs to know
    /// their targets.
    pub(crate) fn for_web(url: &str) -> Result<Self, TransferError> {
        let builder = reqwest::Client::builder()
            .user_agent("ziggurat")
            .redirect(reqwest::redirect::Policy::none())
            .http1_only();
        let builder = builder.no_gzip().no_brotli().no_zstd().no_deflate();

        let client = builder.build().map_err(|error| unusable(url, error))?;
        Ok(Self(HttpClient::new(client)))
    }

    /// Requests a file starting at `offset`. The server may send the whole file instead. Also
    /// returns the final URL if there were redirects.
    pub(crate) async fn get(
        &self,
        url: &str,
        version: Option<&str>,
        offset: u64,
    ) -> Result<(HttpResponse, Option<Url>), TransferError> {
        let range = (offset > 0).then(|| format!("bytes={offset}-"));
        let headers = [
            ("if-match", version.map(tag_of)),
            ("range", range.as_deref()),
        ];

        let mut target = utf8_percent_encode(url, TYPED).to_string();
        let mut redirected_to = None;
        for _ in 0..=REDIRECTS_MAX {
            let mut request = request_for(url, &target)?;
            for (name, value) in headers {
                if let Some(value) = value {
                    let value = value.parse().map_err(|error| unusable(url, error))?;
                    request.headers_mut().insert(name, value);
                }
            }

            let response = self.send(url, request).await?;
            if !response.status().is_redirection() {
                return Ok((response, redirected_to));
            }

            let location = response.headers().get("location");
            let location = location.ok_or_else(|| unusable(url, response.status()))?;
            let next = Url::parse(&target)
                .and_then(|it| it.join(&String::from_utf8_lossy(location.as_bytes())))
                .map_err(|error| unusable(url, error))?;
            target = next.to_string();
            redirected_to = Some(next);
        }
        Err(unusable(url, "it has too many redirects"))
    }

    /// Lists the keys of a bucket that begin with `prefix`.
    pub(crate) async fn list(
        &self,
        bucket: &str,
        settings: &StoreSettings,
        prefix: &str,
        is_recursive: bool,
    ) -> Result<Vec<ListedKey>, TransferError> {
        let url = format!("s3://{bucket}/{prefix}");
        let amazon = format!("https://s3.{}.amazonaws.com", region_of(settings));
        let endpoint = settings.endpoint.as_ref().unwrap_or(&amazon);
        let first = format!(
            "{}/{bucket}?list-type=2&prefix={}{}",
            endpoint.trim_end_matches('/'),
            utf8_percent_encode(prefix, IN_QUERY),
            if is_recursive { "" } else { "&delimiter=%2F" }
        );

        let mut keys = Vec::new();
        let mut target = first.clone();
        loop {
            let page = self.list_page(&url, &target, settings).await?;
            keys.extend(page.contents.into_iter().map(|entry| ListedKey {
                key: entry.key,
                facts: ObjectFacts::new(entry.e_tag, Some(entry.size)),
            }));
            if !page.is_truncated {
                return Ok(keys);
            }

            let token = page.next_continuation_token;
            let token = token.ok_or_else(|| unusable(&url, "its listing is incomplete"))?;
            let token = utf8_percent_encode(&token, IN_QUERY);
            target = format!("{first}&continuation-token={token}");
        }
    }

    async fn list_page(
        &self,
        url: &str,
        target: &str,
        settings: &StoreSettings,
    ) -> Result<ListPage, TransferError> {
        let mut request = request_for(url, target)?;
        if let Some((key_id, secret_key)) = settings.key_id.clone().zip(settings.secret_key.clone())
        {
            let credential = AwsCredential {
                key_id,
                secret_key,
                token: settings.session_token.clone(),
            };
            let authorizer = AwsAuthorizer::new(&credential, "s3", region_of(settings));
            let signed = authorizer.try_authorize(&mut request, None);
            signed.map_err(|error| unusable(url, error))?;
        }

        let body = self.send(url, request).await?.into_body();
        let bytes = answer(url, async { body.bytes().await.map_err(of_connection) }).await?;
        quick_xml::de::from_reader(&bytes[..])
            .map_err(|error| unusable(url, format_args!("its listing is malformed: {error}")))
    }

    async fn send(&self, url: &str, request: HttpRequest) -> Result<HttpResponse, TransferError> {
        let sent = async { self.0.execute(request).await.map_err(of_connection) };
        let response = answer(url, sent).await?;

        let status = response.status();
        match status.as_u16() {
            200 | 206 => Ok(response),
            401 | 403 => Err(TransferError::denied(url, status)),
            404 => Err(TransferError::Missing(url.into())),
            412 | 416 => Err(TransferError::Changed(url.into())),
            408 | 429 | 500.. => Err(TransferError::Outage(format!(
                "cannot reach {url}: {status}"
            ))),
            301 | 400 if url.starts_with("s3:") => Err(TransferError::denied(url, status)),
            301..=303 | 307 | 308 => Ok(response),
            _ => Err(unusable(url, status)),
        }
    }
}

/// The ETag in a version.
pub(crate) fn tag_of(version: &str) -> &str {
    version.split(REDIRECT_MARK).next().unwrap_or(version)
}

fn request_for(url: &str, target: &str) -> Result<HttpRequest, TransferError> {
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.uri_mut() = target.parse().map_err(|error| unusable(url, error))?;
    Ok(request)
}

pub(crate) fn of_connection(error: object_store::client::HttpError) -> object_store::Error {
    object_store::Error::Generic {
        store: "HTTP",
        source: error.into(),
    }
}

/// Extracts from a response's headers the metadata of the whole file and the offset of the
/// response's first byte.
pub(crate) fn facts_of(
    url: &str,
    response: &HttpResponse,
    redirected_to: Option<&Url>,
) -> Result<(ObjectFacts, u64), TransferError> {
    let header = |name: &str| response.headers().get(name)?.to_str().ok();
    let mut version = header("etag")
        .filter(|it| !it.is_empty())
        .map(str::to_owned);
    if let Some((version, target)) = version.as_mut().zip(redirected_to) {
        // A content hash is the same on every mirror, and for any signature in the query.
        let mut parts = version.split(|it: char| !it.is_ascii_hexdigit());
        let is_hash = parts.any(|digits| digits.len() >= HASH_DIGITS_MIN);
        let resource = if is_hash {
            target.path()
        } else {
            target.as_str()
        };

        *version += REDIRECT_MARK;
        *version += &wire::hex(&content::hash_bytes(resource.as_bytes()).0[..8]);
    }

    if response.status() == 206 {
        let range = header("content-range").and_then(|it| it.strip_prefix("bytes "));
        let first = range.and_then(|it| it.split('-').next()?.parse().ok());
        let size = range.and_then(|it| it.rsplit('/').next()?.parse().ok());
        let first = first.ok_or_else(|| unusable(url, "its Content-Range is malformed"))?;
        return Ok((ObjectFacts::new(version, size), first));
    }

    // Chunked encoding and HTTP/2 frames mark the end of the body themselves.
    let size = header("content-length").and_then(|it| it.parse().ok());
    let is_framed = header("transfer-encoding").is_some_and(|it| it.contains("chunked"))
        || response.version() > reqwest::Version::HTTP_11;
    if size.is_none() && !is_framed {
        return Err(TransferError::Lasting(format!(
            "{url} has no Content-Length, so a broken transfer would not be noticed. Fetch it in your program"
        )));
    }
    Ok((ObjectFacts::new(version, size), 0))
}

pub(crate) fn region_of(settings: &StoreSettings) -> &str {
    settings.region.as_deref().unwrap_or("us-east-1")
}
