//! Access control: every request needs a token, and requests from pages of other sites are refused.
//!
//! A browser sends a host's cookies with any request to it, whichever page caused the request.
//! Therefore:
//! - the `Host` header has to be a name of this gateway: another site could point its own name here
//!   (DNS rebinding);
//! - the `Origin` header has to be the origin of the gateway or of its proxy;
//! - a cookie alone allows only reading. A change also needs the session's key, which the dashboard
//!   stores for its own origin;
//! - browsers send a cookie to every port of a host, so the token in it is encrypted: only this
//!   cluster's gateways can read it.
//!
//! A cookie also contains its session number. The masters record which sessions have ended, so that
//! signing out applies to all gateways and survives a restart. The browser keeps no token, so it
//! cannot begin another session by itself.

use std::collections::BTreeMap;

use axum::http::header::{AUTHORIZATION, COOKIE, HOST, ORIGIN};
use axum::http::{HeaderMap, Method};
use client::cluster::key::{self, Secret};
use content::hash_bytes;
use crypto_box::aead::OsRng;
use ledger::action::text::{from_hex, hex};
use node::{Certificate, Clock};
use parking_lot::Mutex;
use wire::query::TokenAccount;
use wire::record::{AccountRecord, KeyRecord};
use wire::{Duration, ErrorCode, Instant, Scope};

use crate::config::Config;
use crate::pool::Pool;
use crate::problem::Problem;
use crate::token::{AccessToken, TokenOwner};

/// How long a token stays cached. A revoked token may be accepted for this long.
const CACHE_TIME: Duration = Duration::from_secs(1);
const CACHED_TOKENS_MAX: usize = 1024;
/// Size of an encrypted `Session`, in bytes.
const SEALED_SIZE: usize = size_of::<Secret>() + size_of::<u64>() + crypto_box::SEALBYTES;
/// The header with the key of the request's session.
const SESSION_KEY: &str = "zg-session";

/// The content of a cookie.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Session {
    token: AccessToken,
    /// The time at which the session began, in microseconds since 1970.
    number: u64,
}

impl Session {
    /// Returns the session's key. It reveals nothing about the token, and is useless without the
    /// cookie.
    fn key(self) -> String {
        let number = self.number.to_le_bytes();
        let input = [SESSION_KEY.as_bytes(), &self.token.0, &number].concat();
        hex(&hash_bytes(&input).0)
    }

    fn has_key(self, key: &[u8]) -> bool {
        // Comparing hashes takes the same time for all wrong keys.
        hash_bytes(key) == hash_bytes(self.key().as_bytes())
    }
}

/// What a browser receives when it signs in.
pub struct BegunSession {
    /// A `Set-Cookie` value.
    pub cookie: String,
    pub key: String,
}

pub struct AccessControl {
    clock: Clock,
    /// Host names of this gateway, without a port.
    names: Vec<String>,
    /// Encrypts the tokens in cookies; the same for all gateways of the cluster.
    secret: crypto_box::SecretKey,
    /// Differs between clusters, because all ports of a host share their cookies.
    cookie_name: String,
    has_tls: bool,
    /// The origin of the dashboard behind a reverse proxy.
    proxy_origin: Option<String>,
    /// The owners of tokens, each with the time at which it was fetched from the masters.
    cache: Mutex<BTreeMap<AccessToken, (Instant, TokenOwner)>>,
}

impl AccessControl {
    pub fn new(config: &Config, secret: Secret) -> Self {
        let mut names = vec![
            "localhost".to_owned(),
            config.listen.ip().to_string(),
            format!("[{}]", config.listen.ip()),
        ];
        names.extend(config.names.iter().cloned());
        names.extend(config.proxy.iter().map(|proxy| proxy.host.clone()));

        let proxy_origin = config.proxy.as_ref().map(|proxy| proxy.origin.clone());
        let has_tls = config.certificate.is_some();
        let secret = crypto_box::SecretKey::from(secret);
        Self {
            clock: Clock::new(),
            names,
            cookie_name: format!("zg_session_{}", hex(&secret.public_key().as_bytes()[..4])),
            secret,
            has_tls,
            proxy_origin,
            cache: Mutex::default(),
        }
    }

    /// Refuses cross-site requests from browsers.
    pub fn check_origin(&self, headers: &HeaderMap, method: &Method) -> Result<(), Problem> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let refuse = |message: String| Err(Problem::new(ErrorCode::OriginRefused, message));

        let host = text(HOST.as_str()).unwrap_or_default();
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => host,
        };
        if !self
            .names
            .iter()
            .any(|known| known.eq_ignore_ascii_case(name))
        {
            return refuse(format!(
                "unknown host '{name}': add it to `names` in the gateway's settings"
            ));
        }

        if let Some(origin) = text(ORIGIN.as_str())
            && self.proxy_origin.as_deref() != Some(origin)
            && origin
                .split_once("://")
                .is_none_or(|(_, origin)| !origin.eq_ignore_ascii_case(host))
        {
            return refuse(format!("requests from pages of {origin} are refused"));
        }

        let site = text("sec-fetch-site").unwrap_or("none");
        if !matches!(*method, Method::GET | Method::HEAD)
            && !["same-origin", "none"].contains(&site)
        {
            return refuse("requests from pages of other sites are refused".into());
        }
        Ok(())
    }

    /// Returns the owner of the request's token, or of its session's token, if that allows `scope`.
    pub async fn check_token(
        &self,
        pool: &Pool,
        headers: &HeaderMap,
        scope: Scope,
        is_read: bool,
    ) -> Result<TokenOwner, Problem> {
        let caller = match (bearer(headers), headers.get(SESSION_KEY)) {
            (Some(text), _) => {
                let token = key::parse(text).map(AccessToken).ok_or_else(malformed)?;
                self.caller(pool, token).await?
            }
            // A page must get no answers for a session that another tab has begun since.
            (None, Some(key)) => {
                let session = self.session(headers);
                let session = session.filter(|session| session.has_key(key.as_bytes()));
                session_owner(pool, session.ok_or_else(ended)?).await?
            }
            (None, None) => {
                let session = self.session(headers).filter(|_| is_read);
                session_owner(pool, session.ok_or_else(required)?).await?
            }
        };

        if caller.ends_at.is_some_and(|end| end <= self.clock.wall()) {
            return Err(
                Problem::new(ErrorCode::Unauthorized, "the token has expired")
                    .hint("Create another with: zg token add"),
            );
        }
        if caller.scope < scope {
            let has = caller.scope.word();
            let needs = scope.word();
            return Err(Problem::new(
                ErrorCode::NotAuthorized,
                format!("the token allows '{has}', this call needs '{needs}'"),
            ));
        }

        Ok(caller)
    }

    /// Begins a session with the request's token. The request's session is continued if possible,
    /// so that signing out also ends the browser's earlier cookies.
    pub async fn begin_session(
        &self,
        pool: &Pool,
        headers: &HeaderMap,
    ) -> Result<BegunSession, Problem> {
        bearer(headers).ok_or_else(required)?;
        let caller = self.check_token(pool, headers, Scope::Read, false).await?;

        let mut session = Session {
            token: caller.token,
            number: self.clock.wall().0,
        };
        if let Some(earlier) = self.session(headers) {
            if earlier.token != caller.token {
                self.end_session(pool, headers).await?;
            } else if is_valid(pool, earlier).await? {
                session = earlier;
            }
        }

        Ok(BegunSession {
            cookie: self.new_cookie(headers, Some(session)),
            key: session.key(),
        })
    }

    /// Ends the session of the request's cookie, if it has one.
    pub async fn end_session(&self, pool: &Pool, headers: &HeaderMap) -> Result<(), Problem> {
        let Some(session) = self.session(headers) else {
            return Ok(());
        };
        // A cookie that is no longer valid must not be able to fill the log.
        if !is_valid(pool, session).await? {
            return Ok(());
        }

        let key = Certificate::from_secret(session.token.0).public;
        pool.masters
            .query(move |connection| Ok(connection.end_dashboard_session(key, session.number)?))
            .await
    }

    /// Returns a `Set-Cookie` value that removes the cookie.
    pub fn no_cookie(&self, headers: &HeaderMap) -> String {
        self.new_cookie(headers, None)
    }

    fn new_cookie(&self, headers: &HeaderMap, session: Option<Session>) -> String {
        let sealed = session.and_then(|session| self.seal(session));
        let (value, end) =
            sealed.map_or_else(|| (String::new(), "; Max-Age=0"), |sealed| (sealed, ""));

        let is_tls_at_proxy = headers
            .get(ORIGIN)
            .is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
        let secure = if self.has_tls || is_tls_at_proxy {
            "; Secure"
        } else {
            ""
        };

        // Without a path, the cookie applies to the directory of the request, which includes the
        // prefix of a proxy.
        let name = &self.cookie_name;
        format!("{name}={value}; HttpOnly; SameSite=Strict{secure}{end}")
    }

    fn seal(&self, session: Session) -> Option<String> {
        let plain = [&session.token.0[..], &session.number.to_le_bytes()].concat();
        let sealed = self.secret.public_key().seal(&mut OsRng, &plain).ok()?;
        Some(hex(&sealed))
    }

    /// Decrypts a cookie. Returns `None` unless a gateway of this cluster created it.
    fn open(&self, cookie: &str) -> Option<Session> {
        let sealed: [u8; SEALED_SIZE] = from_hex(cookie)?;
        let plain = self.secret.unseal(&sealed).ok()?;
        let (token, number) = plain.split_first_chunk()?;
        Some(Session {
            token: AccessToken(*token),
            number: u64::from_le_bytes(number.try_into().ok()?),
        })
    }

    fn session(&self, headers: &HeaderMap) -> Option<Session> {
        self.open(cookie(headers, &self.cookie_name)?)
    }

    /// Returns the owner of a token.
    async fn caller(&self, pool: &Pool, token: AccessToken) -> Result<TokenOwner, Problem> {
        let cached = self.cache.lock().get(&token).copied();
        if let Some((_, caller)) = cached.filter(|(at, _)| self.clock.now().since(*at) < CACHE_TIME)
        {
            return Ok(caller);
        }

        let record = find_token(pool, token).await?.account;
        let caller = owner_of(token, record.ok_or_else(unknown)?)?;

        let mut cache = self.cache.lock();
        if cache.len() >= CACHED_TOKENS_MAX {
            cache.clear();
        }
        cache.insert(token, (self.clock.now(), caller));
        Ok(caller)
    }
}

/// Asks the masters about a token. They store only the public key derived from it.
async fn find_token(pool: &Pool, token: AccessToken) -> Result<TokenAccount, Problem> {
    let key = Certificate::from_secret(token.0).public;
    pool.masters
        .query(move |connection| Ok(connection.token_owner(key)?))
        .await
}

/// Returns the owner of a session's token. The answer is not cached, because another gateway may
/// just have ended the session.
async fn session_owner(pool: &Pool, session: Session) -> Result<TokenOwner, Problem> {
    let found = find_token(pool, session.token).await?;
    if found.ended_sessions.contains(session.number) {
        return Err(ended());
    }
    owner_of(session.token, found.account.ok_or_else(unknown)?)
}

/// Returns false if the session or its token has ended.
async fn is_valid(pool: &Pool, session: Session) -> Result<bool, Problem> {
    match session_owner(pool, session).await {
        Ok(_) => Ok(true),
        Err(problem) if problem.code() == ErrorCode::Unauthorized.word() => Ok(false),
        Err(problem) => Err(problem),
    }
}

fn owner_of(token: AccessToken, record: AccountRecord) -> Result<TokenOwner, Problem> {
    let KeyRecord { scope, ends_at, .. } = *record.keys.first().ok_or_else(unknown)?;

    Ok(TokenOwner {
        account: client::admin::usage::name_in_ledger(record.account),
        is_operator: record.is_operator(),
        scope,
        ends_at,
        token,
    })
}

fn required() -> Problem {
    Problem::new(ErrorCode::Unauthorized, "token required").hint("Create one with: zg token add")
}

fn ended() -> Problem {
    Problem::new(ErrorCode::Unauthorized, "the session has ended")
}

fn malformed() -> Problem {
    let message = "this is not a token: a token has 64 hexadecimal digits";
    Problem::new(ErrorCode::Unauthorized, message).hint("Create one with: zg token add")
}

fn unknown() -> Problem {
    Problem::new(
        ErrorCode::Unauthorized,
        "this token is unknown, has expired or was revoked",
    )
    .hint("Create another with: zg token add")
}

/// Returns the token in the `Authorization` header.
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    Some(
        headers
            .get(AUTHORIZATION)?
            .to_str()
            .ok()?
            .strip_prefix("Bearer ")?
            .trim(),
    )
}

fn cookie<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let cookies = headers
        .get_all(COOKIE)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    let mut pairs = cookies
        .flat_map(|line| line.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    pairs
        .find(|(name, _)| *name == wanted)
        .map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(secret: Secret, more: &str) -> AccessControl {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gateway.toml");
        std::fs::write(
            &path,
            format!("cluster = '.'\nnames = ['zg.example.org']\n{more}"),
        )
        .unwrap();
        AccessControl::new(&Config::load(&path).unwrap(), secret)
    }

    fn headers(headers: &[(&'static str, &str)]) -> HeaderMap {
        headers
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    fn is_accepted(method: &Method, pairs: &[(&'static str, &str)]) -> bool {
        access([1; 32], "")
            .check_origin(&headers(pairs), method)
            .is_ok()
    }

    #[test]
    fn only_gateways_of_the_same_cluster_can_read_the_token_in_a_cookie() {
        let own = access([1; 32], "");
        let other = access([2; 32], "");
        let token = "ab".repeat(32);
        let session = Session {
            token: AccessToken([0xab; 32]),
            number: 7,
        };
        let set = own.new_cookie(&HeaderMap::new(), Some(session));
        assert!(
            set.ends_with("; HttpOnly; SameSite=Strict") && !set.contains(&token),
            "{set}"
        );
        let sent = headers(&[("cookie", set.split(';').next().unwrap())]);
        let value = cookie(&sent, &own.cookie_name).unwrap();
        assert_ne!(own.cookie_name, other.cookie_name);
        assert_eq!(access([1; 32], "").open(value), Some(session));
        assert_eq!(other.open(value), None);
        assert!(
            [&token, "", &value[2..]]
                .iter()
                .all(|forged| own.open(forged).is_none())
        );
        let over_tls = access([1; 32], "certificate = 'a'\nkey = 'b'").no_cookie(&HeaderMap::new());
        assert_eq!(
            over_tls.strip_prefix(&own.cookie_name),
            Some("=; HttpOnly; SameSite=Strict; Secure; Max-Age=0")
        );
    }

    #[test]
    fn only_requests_to_own_names_from_own_pages_are_accepted() {
        let get = &Method::GET;
        let post = &Method::POST;
        assert!(is_accepted(get, &[("host", "127.0.0.1:7700")]));
        assert!(is_accepted(get, &[("host", "ZG.example.org")]));
        assert!(!is_accepted(get, &[("host", "evil")]));
        assert!(!is_accepted(get, &[("host", "evil.org:7700")]));
        assert!(!is_accepted(get, &[]));

        assert!(is_accepted(
            post,
            &[
                ("host", "localhost:7700"),
                ("origin", "http://localhost:7700")
            ]
        ));
        assert!(!is_accepted(
            post,
            &[
                ("host", "localhost:7700"),
                ("origin", "http://localhost:80")
            ]
        ));
        assert!(!is_accepted(
            get,
            &[("host", "localhost:7700"), ("origin", "null")]
        ));

        assert!(!is_accepted(
            post,
            &[("host", "localhost"), ("sec-fetch-site", "cross-site")]
        ));
        assert!(is_accepted(
            post,
            &[("host", "localhost"), ("sec-fetch-site", "same-origin")]
        ));
    }
}
