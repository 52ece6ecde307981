//! Replies and errors as HTTP responses.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use flockmq_api::{ApiError, ErrorCode};
use serde::Serialize;

pub(crate) fn json_response(status: StatusCode, body: &impl Serialize) -> Response {
    (status, Json(body)).into_response()
}

pub(crate) fn error_response(error: &ApiError) -> Response {
    json_response(error.status, &error.to_json())
}

/// The response for a new error.
pub(crate) fn refuse(code: ErrorCode, message: &str) -> Response {
    error_response(&ApiError::new(code, message))
}
