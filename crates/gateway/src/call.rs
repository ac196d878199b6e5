//! Types for API calls: `Route` describes a call, and `Call` is one request for it.

use std::collections::BTreeMap;

use axum::http::header::LINK;
use axum::http::{HeaderMap, Method, Uri};
use axum::response::IntoResponse;
use client::{Connection, escaped};
use ledger::{Name, text};
use wire::query::Paging;
use wire::{ErrorCode, Scope};

use crate::field::{ApiField, FieldType, JsonBody, LIMIT_MAX};
use crate::pool::Pool;
use crate::problem::Problem;
use crate::reply::{self, ApiResult};
use crate::token::TokenOwner;
use crate::uploads::ReceivedFile;

/// The number of rows in a page if the request has no limit.
pub const LIMIT_DEFAULT: u32 = 100;

/// The content of a request's body.
#[derive(Clone, Copy, Debug)]
pub enum BodyKind {
    Empty,
    /// A JSON object of this type.
    Json(FieldType),
    /// The arguments of a signed command, in JSON.
    Command(ledger::Kind),
    /// A file of any size, whole or in parts.
    File,
    /// Raw bytes, at most 1 MiB.
    Bytes,
}

type HandlerFn = fn(&mut Connection, &Call) -> ApiResult;
type StreamFn = fn(&mut Connection, &Call, &Pool) -> ApiResult;

/// The function that answers a call. The variant selects the connections that it uses.
#[derive(Clone, Copy)]
pub enum Handler {
    /// Asks only the masters.
    Masters(HandlerFn),
    /// Also reads from storage, which may not respond.
    Storage(HandlerFn),
    /// Streams the body of its response on a connection of its own.
    Stream(StreamFn),
    /// Returns past events. A client that accepts an event stream gets the stream instead.
    Events(HandlerFn),
}

/// A successful response.
#[derive(Clone, Copy, Debug)]
pub enum Success {
    /// JSON of this type, with this status.
    Json(u16, FieldType),
    /// The outcome of a signed command, with this status.
    Command(u16, ledger::Kind),
    /// Text or bytes of one of these content types, with this status.
    Content(u16, &'static [&'static str]),
}

#[derive(Clone, Copy)]
pub struct Route {
    /// The name of the function in generated clients.
    pub id: &'static str,
    pub method: &'static Method,
    pub path: &'static str,
    /// The scope that the caller's token needs.
    pub scope: Scope,
    pub about: &'static str,
    /// A parameter is in the path if the path names it, is a header if it is capitalized, and is in
    /// the query otherwise.
    pub parameters: &'static [ApiField],
    pub body: BodyKind,
    /// The usual response. `others` lists any alternatives.
    pub success: Option<Success>,
    pub others: &'static [Success],
    pub handler: Handler,
}

pub const fn get(
    id: &'static str,
    path: &'static str,
    about: &'static str,
    handler: HandlerFn,
) -> Route {
    Route::new(id, path, about, Handler::Masters(handler))
}

/// Defines a `GET` route whose response is streamed.
pub const fn stream(
    id: &'static str,
    path: &'static str,
    about: &'static str,
    handler: StreamFn,
) -> Route {
    Route::new(id, path, about, Handler::Stream(handler))
}

pub const fn post(
    id: &'static str,
    path: &'static str,
    about: &'static str,
    handler: HandlerFn,
) -> Route {
    Route {
        method: &Method::POST,
        scope: Scope::Write,
        ..get(id, path, about, handler)
    }
}

impl Route {
    const fn new(
        id: &'static str,
        path: &'static str,
        about: &'static str,
        handler: Handler,
    ) -> Self {
        let method = &Method::GET;
        let scope = Scope::Read;
        let body = BodyKind::Empty;
        Self {
            id,
            method,
            path,
            scope,
            about,
            parameters: &[],
            body,
            success: None,
            others: &[],
            handler,
        }
    }

    pub const fn parameters(self, parameters: &'static [ApiField]) -> Self {
        Self { parameters, ..self }
    }

    /// Responds with status 200 and JSON.
    pub const fn returns(self, kind: FieldType) -> Self {
        self.responds(Success::Json(200, kind))
    }

    /// Responds with status 201 and JSON.
    pub const fn creates(self, kind: FieldType) -> Self {
        self.responds(Success::Json(201, kind))
    }

    /// Responds with status 200 and text or bytes.
    pub const fn sends(self, content_types: &'static [&'static str]) -> Self {
        self.responds(Success::Content(200, content_types))
    }

    pub const fn responds(self, success: Success) -> Self {
        Self {
            success: Some(success),
            ..self
        }
    }

    pub const fn or(self, others: &'static [Success]) -> Self {
        Self { others, ..self }
    }

    pub const fn body(self, body: BodyKind) -> Self {
        Self { body, ..self }
    }

    pub const fn scope(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }

    pub const fn method(self, method: &'static Method) -> Self {
        Self { method, ..self }
    }

    /// Returns the names of the path's parameters.
    pub fn path_parameters(&self) -> impl Iterator<Item = &'static str> {
        self.path
            .split('/')
            .filter_map(|part| part.strip_circumfix('{', '}'))
    }

    /// Marks the handler as one that also reads from storage.
    pub const fn reads_storage(self) -> Self {
        let Handler::Masters(handler) = self.handler else {
            panic!("the handler has another kind already")
        };
        Self {
            handler: Handler::Storage(handler),
            ..self
        }
    }

    /// Marks the route that lists past ledger events: its path also serves the event stream.
    pub const fn streams_events(self) -> Self {
        let Handler::Masters(handler) = self.handler else {
            panic!("the handler has another kind already")
        };
        Self {
            handler: Handler::Events(handler),
            ..self
        }
    }
}

/// An authorized request: its token has the scope that the route needs.
#[derive(Debug)]
pub struct Call {
    /// The path of the request, without the query.
    pub path: String,
    /// The values of the path's parameters.
    pub parts: BTreeMap<String, String>,
    pub query: BTreeMap<String, String>,
    pub headers: HeaderMap,
    /// The body, if it is JSON.
    pub fields: JsonBody,
    /// The body, if it is neither JSON nor a file.
    pub bytes: Vec<u8>,
    /// The body, if it is a file.
    pub file: Option<ReceivedFile>,
    pub body: BodyKind,
    pub caller: TokenOwner,
}

impl Call {
    /// Returns the value of a path parameter.
    pub fn part(&self, name: &str) -> &str {
        self.parts.get(name).map_or("", String::as_str)
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// Returns the header `Idempotency-Key`, unless it is empty. Bytes that are not UTF-8 are read
    /// as Latin-1.
    pub fn idempotency_key(&self) -> Option<String> {
        let bytes = self
            .headers
            .get("idempotency-key")
            .filter(|value| !value.is_empty())?
            .as_bytes();
        Some(str::from_utf8(bytes).map_or_else(
            |_| bytes.iter().copied().map(char::from).collect(),
            str::to_owned,
        ))
    }

    /// Returns the number of rows that the client requested.
    pub fn limit(&self) -> Result<u32, Problem> {
        let Some(text) = self.query.get("limit") else {
            return Ok(LIMIT_DEFAULT);
        };
        let limit = text
            .parse()
            .ok()
            .filter(|limit| (1..=LIMIT_MAX).contains(limit));
        limit.ok_or_else(|| {
            Problem::new(
                ErrorCode::LimitInvalid,
                format!("limit must be from 1 to {LIMIT_MAX}"),
            )
        })
    }

    /// Returns the page that the parameters `after` and `limit` select.
    pub fn paging(&self) -> Result<Paging, Problem> {
        let after = self.number("after")?;
        Ok(Paging {
            start: (after > 0).then_some(after),
            limit: Some(self.limit()?),
        })
    }

    /// Returns a number in the query; 0 if it is missing.
    pub fn number(&self, name: &str) -> Result<u64, Problem> {
        let Some(text) = self.query.get(name) else {
            return Ok(0);
        };
        text.parse()
            .map_err(|_| Problem::field(name, format!("'{text}' is not a number")))
    }

    /// Returns a flag in the query; false if it is missing.
    pub fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.query.get(name).map(String::as_str) {
            None | Some("0" | "false") => Ok(false),
            Some("1" | "true") => Ok(true),
            Some(other) => Err(Problem::field(
                name,
                format!("'{other}' is neither true nor false"),
            )),
        }
    }

    /// Returns the field `researcher`: the account that pays. Only an operator may name an account
    /// other than the caller's.
    pub fn researcher(&self) -> Result<Option<String>, Problem> {
        let researcher = self.fields.text("researcher")?;
        let is_other = |name: &String| {
            name.parse()
                .is_ok_and(|name| Name::of(name) != self.caller.account)
        };
        if !self.caller.is_operator && researcher.as_ref().is_some_and(is_other) {
            return Err(Problem::new(
                ErrorCode::NotAuthorized,
                "researcher must be the caller",
            ));
        }
        Ok(researcher)
    }

    /// Returns a page of a list, with a link to the next page if there is one.
    pub fn page(&self, rows: impl serde::Serialize, next: Option<String>) -> ApiResult {
        let mut response = axum::Json(rows).into_response();
        if let Some(next) = next {
            let others = self.query.iter().filter(|(name, _)| *name != "after");
            let query: String = others
                .map(|(name, value)| format!("&{name}={}", escaped(value)))
                .collect();
            reply::set(
                &mut response,
                LINK,
                &format!(
                    "<{}?after={}{query}>; rel=\"next\"",
                    self.path,
                    escaped(&next)
                ),
            );
        }
        Ok(response)
    }
}

/// Parses a query. A parameter without a value gets the value `1`.
pub fn parse_query(uri: &Uri) -> Result<BTreeMap<String, String>, Problem> {
    let pairs = uri
        .query()
        .unwrap_or_default()
        .split('&')
        .filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| {
        // Forms encode a space as '+'.
        let spaced = pair.replace('+', " ");
        let (name, value) = spaced.split_once('=').unwrap_or((&spaced, "1"));
        let wrong = || {
            Problem::new(
                ErrorCode::FieldInvalid,
                format!("invalid percent-encoding in the query: '{pair}'"),
            )
        };
        Ok((
            text::unescaped(name).ok_or_else(wrong)?,
            text::unescaped(value).ok_or_else(wrong)?,
        ))
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_parsed_as_browsers_encode_it() {
        let parse = |query: &str| parse_query(&format!("/?{query}").parse().unwrap());
        let pairs = [("a", "1"), ("b", ""), ("c d", "b+c&d=é%/")]
            .map(|(name, value)| (name.into(), value.into()));
        assert_eq!(
            parse(&format!("a&b=&&c+d={}", escaped("b+c&d=é%/"))).unwrap(),
            BTreeMap::from(pairs)
        );
        assert!(
            ["%", "a=%2", "a=%zz", "a=%ff"]
                .iter()
                .all(|query| parse(query).is_err())
        );
    }
}
