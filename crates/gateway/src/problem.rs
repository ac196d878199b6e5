//! Error responses: a code for programs, a message for people, and the HTTP status that belongs to
//! the code.

use std::borrow::Cow;

use axum::http::header::{LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use client::{ClientError, ReadError};
use ledger::Rejection;
use schemars::JsonSchema;
use serde::Serialize;
use wire::{ErrorCode, FileId};

/// The ledger's error codes for each HTTP status, separated by spaces. An unlisted code maps to 404
/// if it ends in `_unknown`, and to 400 otherwise.
const STATUSES: &[(u16, &str)] = &[
    (400, "kind_unknown"),
    (401, "sender_unknown signature_invalid"),
    (
        403,
        "contract_only registration_closed signer_not_listed grant_missing funder_mismatch",
    ),
    (404, "not_registered"),
    (
        409,
        "nonce_replayed account_exists pubkey_exists grant_exists token_exists supply_exceeded \
         balance_insufficient balance_row_missing not_connected already_registered unpaid_remaining \
         job_exists researcher_mismatch row_cold shard_hash_mismatch nothing_to_pay protocol_exists \
         fund_exhausted worker_busy state_invalid sequence_stale job_attached job_not_held \
         reservation_duplicate reservation_expired already_signed payment_missing not_offered price_too_high \
         package_not_started repository_exists name_exists task_not_ready result_finished detail_not_queued \
         detail_not_running idempotency_conflict workers_unavailable",
    ),
    (413, "command_too_large"),
    (429, "mailbox_full"),
];

/// An error response.
#[derive(Clone, Debug)]
pub struct Problem(Box<ProblemContent>);

#[derive(Clone, Debug)]
struct ProblemContent {
    status: u16,
    body: ProblemJson,
    headers: Vec<(HeaderName, String)>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Problem")]
pub struct ProblemJson {
    /// Why the request failed
    error: ProblemDetailJson,
    /// The existing task with this repository or name
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    task_id: Option<u64>,
    /// The UUID derived from the uploaded content
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    id: Option<String>,
    /// Number of bytes of the upload that have been received
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    received: Option<u64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "ProblemDetail")]
struct ProblemDetailJson {
    /// Error code, such as field_invalid. It does not change between versions
    code: Cow<'static, str>,
    /// Human-readable description of the error
    message: String,
    /// The field, parameter or header whose value is invalid
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    field: Option<String>,
    /// Suggested next step
    #[serde(skip_serializing_if = "String::is_empty")]
    hint: String,
}

impl Problem {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::with_status(code.http_status(), code.word(), message)
    }

    /// Returns an error with a code of the ledger or its tasks.
    pub fn of_ledger(code: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        let code = code.into();
        Self::with_status(status_of(&code), code, message)
    }

    pub fn with_status(
        status: u16,
        code: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) -> Self {
        let error = ProblemDetailJson {
            code: code.into(),
            message: message.into(),
            field: None,
            hint: String::new(),
        };
        let body = ProblemJson {
            error,
            task_id: None,
            id: None,
            received: None,
        };
        Self(Box::new(ProblemContent {
            status,
            body,
            headers: Vec::new(),
        }))
    }

    /// Creates the error for a field, parameter or header with an invalid value.
    pub fn field(name: &str, why: impl std::fmt::Display) -> Self {
        let mut problem = Self::new(ErrorCode::FieldInvalid, format!("{name}: {why}"));
        problem.0.body.error.field = Some(name.to_owned());
        problem
    }

    /// Creates the error for a temporary overload: the client should retry after a second.
    pub fn busy(message: &str) -> Self {
        Self::new(ErrorCode::Busy, message).header(RETRY_AFTER, "1")
    }

    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Internal, message)
    }

    /// Converts the error of a request that changes state.
    ///
    /// If the master stops responding, it may already have executed the request, so the outcome is
    /// unknown.
    pub fn of_change(error: ClientError) -> Self {
        match error {
            ClientError::NoMaster { .. }
            | ClientError::Refused {
                code: ErrorCode::NotLeader | ErrorCode::NotReady,
                ..
            } => Self::new(
                ErrorCode::OutcomeUnknown,
                "resend with the same Idempotency-Key",
            ),
            error => error.into(),
        }
    }

    pub fn code(&self) -> &str {
        &self.0.body.error.code
    }

    pub fn message(&self) -> &str {
        &self.0.body.error.message
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.0.body.error.hint = hint.into();
        self
    }

    pub fn task_id(mut self, id: u64) -> Self {
        self.0.body.task_id = Some(id);
        self
    }

    pub fn file(mut self, file: FileId) -> Self {
        self.0.body.id = Some(file.to_string());
        self
    }

    pub fn received(mut self, bytes: u64) -> Self {
        self.0.body.received = Some(bytes);
        self
    }

    pub fn header(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.0.headers.push((name, value.into()));
        self
    }

    pub fn location(self, path: impl Into<String>) -> Self {
        self.header(LOCATION, path)
    }
}

fn status_of(code: &str) -> u16 {
    if let Some(code) = ErrorCode::from_word(code) {
        return code.http_status();
    }
    let listed = STATUSES
        .iter()
        .find(|(_, codes)| codes.split(' ').any(|known| known == code));
    let default = if code.ends_with("_unknown") { 404 } else { 400 };
    listed.map_or(default, |(status, _)| *status)
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let ProblemContent {
            status,
            body,
            headers,
        } = *self.0;
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, axum::Json(body)).into_response();
        if status == StatusCode::UNAUTHORIZED {
            response
                .headers_mut()
                .insert(WWW_AUTHENTICATE, "Bearer".parse().expect("ASCII"));
        }
        for (name, value) in headers {
            // Skip a header whose value has invalid characters.
            let _ = value
                .parse()
                .map(|value| response.headers_mut().insert(name, value));
        }
        response
    }
}

impl From<Rejection> for Problem {
    fn from(Rejection { code, message }: Rejection) -> Self {
        Self::of_ledger(code, message)
    }
}

/// For requests that change nothing; see `of_change` for others.
impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        if let ClientError::Field { field, why } = &error {
            return Self::field(field, why);
        }

        let message = error.to_string();
        match error.code() {
            Err(rejection) => rejection.clone().into(),
            Ok(ErrorCode::NoLeader | ErrorCode::NotLeader) => {
                Self::new(ErrorCode::NoLeader, "no leader").header(RETRY_AFTER, "1")
            }
            Ok(ErrorCode::Busy | ErrorCode::NotReady) => Self::busy(&message),
            // The message may contain paths of this machine, which the client must not see.
            Ok(code) if code.http_status() == 500 => {
                tracing::error!("request failed: {message}");
                Self::internal("internal error; the gateway's log has the cause")
            }
            Ok(code) => Self::new(code, message),
        }
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Client(error) => error.into(),
            ReadError::Output(error) => {
                Self::internal(format!("cannot write the response: {error}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_code_has_its_http_status() {
        let cases = [
            ("field_unknown", 400),
            ("kind_unknown", 400),
            ("sender_unknown", 401),
            ("grant_missing", 403),
            ("task_unknown", 404),
            ("not_registered", 404),
            ("idempotency_conflict", 409),
            ("body_too_large", 413),
            ("mailbox_full", 429),
            ("no_leader", 503),
            ("outcome_unknown", 504),
        ];
        assert!(
            cases
                .iter()
                .all(|(code, status)| Problem::of_ledger(*code, "").0.status == *status)
        );
    }

    #[test]
    fn without_a_leader_the_outcome_of_a_change_is_unknown() {
        let refused = |code| ClientError::Refused {
            code,
            detail: String::new(),
        };
        assert_eq!(
            Problem::from(refused(ErrorCode::NotLeader)).code(),
            "no_leader"
        );
        assert_eq!(Problem::from(refused(ErrorCode::Busy)).code(), "busy");
        assert_eq!(
            Problem::of_change(refused(ErrorCode::NotLeader)).code(),
            "outcome_unknown"
        );
        assert_eq!(
            Problem::of_change(refused(ErrorCode::NotReady)).code(),
            "outcome_unknown"
        );
        assert_eq!(Problem::of_change(refused(ErrorCode::Busy)).code(), "busy");
    }
}
