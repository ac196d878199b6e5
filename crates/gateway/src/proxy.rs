//! A reverse proxy that serves the gateway under another address, perhaps below a path.
//!
//! The settings name that address. Headers such as `X-Forwarded-Host` are ignored, because any
//! client can send them. The proxy may forward requests with or without its path prefix.

use axum::http::header::{LINK, LOCATION};
use axum::http::{HeaderMap, Uri};
use serde::Deserialize;

/// The address of the gateway at its proxy.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct Proxy {
    /// Scheme, host and port, as browsers send them in the `Origin` header.
    pub origin: String,
    pub host: String,
    /// Empty, or a path without a slash at its end.
    pub prefix: String,
}

/// Why the gateway cannot be served at an address.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("'{url}' is not an address such as https://example.org/zg")]
    Address { url: String },
    #[error("the prefix {prefix} conflicts with the gateway's path {path}: choose another one")]
    Conflict { prefix: String, path: String },
}

impl TryFrom<String> for Proxy {
    type Error = ProxyError;

    fn try_from(url: String) -> Result<Self, ProxyError> {
        let wrong = || ProxyError::Address { url: url.clone() };
        let uri: Uri = url
            .parse()
            .ok()
            .filter(|uri: &Uri| uri.query().is_none())
            .ok_or_else(wrong)?;
        let (Some(scheme @ ("http" | "https")), Some(host)) = (uri.scheme_str(), uri.host()) else {
            return Err(wrong());
        };
        let default_port = if scheme == "https" { 443 } else { 80 };
        let port = uri
            .port_u16()
            .filter(|port| *port != default_port)
            .map(|port| format!(":{port}"))
            .unwrap_or_default();
        let prefix = uri.path().trim_end_matches('/').to_owned();
        Ok(Self {
            origin: format!("{scheme}://{host}{port}").to_lowercase(),
            host: host.to_owned(),
            prefix,
        })
    }
}

impl Proxy {
    /// Fails if one of the gateway's `paths` begins with the prefix. Such a path would be
    /// ambiguous, because the proxy may have removed the prefix.
    pub fn check<'a>(&self, mut paths: impl Iterator<Item = &'a str>) -> Result<(), ProxyError> {
        let prefix = &self.prefix;
        match paths.find(|path| !prefix.is_empty() && below(prefix, path).is_some()) {
            Some(path) => Err(ProxyError::Conflict {
                prefix: prefix.clone(),
                path: path.to_owned(),
            }),
            None => Ok(()),
        }
    }

    /// Returns the path and query of a request without the prefix. Returns `None` if it does not
    /// begin with the prefix and a slash.
    pub fn without_prefix(&self, uri: &Uri) -> Option<Uri> {
        below(&self.prefix, uri.path_and_query()?.as_str())
            .filter(|rest| rest.starts_with('/'))?
            .parse()
            .ok()
    }

    /// Adds the prefix to the paths in the headers of a response.
    pub fn add_prefix(&self, headers: &mut HeaderMap) {
        for name in [LOCATION, LINK] {
            let text = headers.get(&name).and_then(|value| value.to_str().ok());
            if let Some(Ok(value)) =
                text.map(|text| text.replacen('/', &format!("{}/", self.prefix), 1).parse())
            {
                headers.insert(name, value);
            }
        }
    }
}

/// Returns the rest of a path that begins with all segments of `prefix`.
fn below<'a>(prefix: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(prefix)
        .filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_proxy_has_an_origin_and_a_prefix() {
        let parse = |url: &str| {
            Proxy::try_from(url.to_owned())
                .map(|proxy| (proxy.origin, proxy.prefix))
                .ok()
        };
        assert_eq!(
            parse("https://Example.org:443/a/zg/"),
            Some(("https://example.org".into(), "/a/zg".into()))
        );
        assert_eq!(
            parse("http://10.0.0.1:8080"),
            Some(("http://10.0.0.1:8080".into(), String::new()))
        );
        for url in [
            "example.org",
            "/zg",
            "ftp://example.org",
            "https://example.org/?a",
        ] {
            assert_eq!(parse(url), None, "{url}");
        }
    }

    #[test]
    fn only_whole_segments_are_a_prefix() {
        let proxy = Proxy::try_from("https://example.org/ta".to_owned()).unwrap();
        let rest = |path: &str| {
            proxy
                .without_prefix(&path.parse().unwrap())
                .map(|uri| uri.to_string())
        };
        assert_eq!(
            (rest("/ta/task/?limit=1"), rest("/task/")),
            (Some("/task/?limit=1".into()), None)
        );
    }
}
