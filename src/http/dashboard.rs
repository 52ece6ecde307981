//! Serves the dashboard's files from `src/dashboard`, and tells the dashboard what its user may do.

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State as Shared};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::Serialize;
use utoipa::ToSchema;

use super::changes::{Refusal, allow};
use super::dashboard_files;
use super::logins::{Caller, Denial, is_logged_out};
use super::openapi::{Routes, serve};
use super::state::State;

/// The page loads only its own files, and no other page may frame it.
const CONTENT_POLICY: &str =
    "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

/// The media type for each extension. Files with other extensions are not served.
const MEDIA_TYPES: [(&str, &str); 4] = [
    (".js", "text/javascript; charset=utf-8"),
    (".css", "text/css; charset=utf-8"),
    (".svg", "image/svg+xml"),
    (".txt", "text/plain; charset=utf-8"),
];

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, page, login, logout, asset, whoami);
}

/// Open the dashboard.
#[utoipa::path(get, path = "/",
    responses((status = 200, description = "The dashboard's page.", content_type = "text/html", body = String)))]
async fn page() -> Result<Response, Refusal> {
    file("index.html", "text/html; charset=utf-8")
}

/// Open the dashboard with a form for the login.
#[utoipa::path(get, path = "/login",
    responses((status = 200, description = "The dashboard's page.", content_type = "text/html", body = String)))]
async fn login() -> Result<Response, Refusal> {
    page().await
}

/// Make a browser forget the password of its own login dialog.
///
/// Only the name `logged-out` with the password `-` is accepted, and the browser keeps those instead.
#[utoipa::path(get, path = "/logout",
    responses((status = 200, description = "The words `logged out`.", content_type = "text/plain", body = String)))]
async fn logout(headers: HeaderMap) -> Result<&'static str, Denial> {
    if is_logged_out(&headers) { Ok("logged out") } else { Err(Denial::Missing) }
}

/// Whether a path needs no login, because the form for the login needs it. None of these has data of the node.
pub(super) fn is_public(path: &str) -> bool {
    ["/login", "/logout"].contains(&path) || path.starts_with("/assets/")
}

/// Refuses a request. A browser whose user cancels its own login dialog is led to the form.
pub(super) fn deny(denial: Denial, path: &str, headers: &HeaderMap) -> Response {
    const TO_FORM: &str =
        r#"<!doctype html><meta http-equiv="refresh" content="0; url=login"><title>FlockMQ</title>"#;
    let mut response = denial.into_response();
    if path == "/" && headers.get(header::ACCEPT).is_some_and(|it| it.as_bytes().starts_with(b"text/html")) {
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html"));
        *response.body_mut() = TO_FORM.into();
    }
    response
}

/// Get a file of the dashboard.
#[utoipa::path(get, path = "/assets/{*file}",
    params(("file" = String, Path, description = "The file's path, such as `main.js`.")),
    responses(
        (status = 200, description = "The file.", content(
            (String = "text/javascript"), (String = "text/css"), (String = "image/svg+xml"), (String = "text/plain"))),
        (status = 404, description = "The dashboard has no such file.")))]
async fn asset(path: Result<Path<String>, PathRejection>) -> Result<Response, Refusal> {
    let Path(path) = path?;
    let (_, media_type) =
        MEDIA_TYPES.iter().find(|(extension, _)| path.ends_with(extension)).ok_or_else(missing)?;
    file(&path, media_type)
}

fn file(path: &str, media_type: &'static str) -> Result<Response, Refusal> {
    let contents = dashboard_files::get(path).ok_or_else(missing)?;
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    Ok((headers, contents).into_response())
}

fn missing() -> Refusal {
    Refusal::new(StatusCode::NOT_FOUND, "the dashboard has no such file")
}

/// The caller's name and rights.
#[derive(Serialize, ToSchema)]
struct CallerRights {
    /// The name of the user who is logged in; null for an anonymous caller and for the token of `http.token_file`.
    user: Option<String>,
    /// Whether the caller has given credentials.
    logged_in: bool,
    /// Whether the caller may make changes and read payloads.
    may_change: bool,
    /// The reason why the caller may not; otherwise null.
    reason: Option<String>,
}

/// Show the caller's name and rights.
#[utoipa::path(get, path = "/api/v1/whoami",
    responses((status = 200, description = "The caller's name and permissions.", body = CallerRights)))]
async fn whoami(
    Shared(state): Shared<State>,
    caller: Option<Extension<Caller>>,
    headers: HeaderMap,
) -> Json<CallerRights> {
    let logged_in = caller.as_ref().is_some_and(|caller| caller.0 != Caller::Anonymous);
    let user = match caller {
        Some(Extension(Caller::User(user))) => Some(user.name.to_string()),
        _ => None,
    };
    let reason = allow(&state, &headers).err().map(Refusal::into_reason);
    Json(CallerRights { user, logged_in, may_change: reason.is_none(), reason })
}
