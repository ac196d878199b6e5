//! Builds successful responses.

use axum::http::header::{CONTENT_TYPE, LOCATION};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use crate::problem::Problem;

pub type ApiResult = Result<Response, Problem>;

pub fn json(value: impl Serialize) -> ApiResult {
    Ok(axum::Json(value).into_response())
}

/// Returns the response to a request that has created the resource at `path`.
pub fn created(path: &str, value: impl Serialize) -> ApiResult {
    let mut response = (StatusCode::CREATED, axum::Json(value)).into_response();
    set(&mut response, LOCATION, path);
    Ok(response)
}

pub fn bytes(content_type: &'static str, bytes: impl Into<axum::body::Body>) -> Response {
    let mut response = Response::new(bytes.into());
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Sets a header, unless the value has characters that are invalid in a header.
pub fn set(response: &mut Response, name: HeaderName, value: &str) {
    if let Ok(value) = value.parse() {
        response.headers_mut().insert(name, value);
    }
}
