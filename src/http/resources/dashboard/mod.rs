//! Serves the dashboard's files from `src/dashboard`, and tells the dashboard what its user may do.

mod files;

use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use flockmq_api::dashboard::{CallerRights, GetAsset, LogOut, OpenDashboard, OpenLoginForm, WhoAmI};
use flockmq_api::{ApiError, ErrorCode};

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::logins::{Caller, Denial, is_logged_out};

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
    routes.add_custom(|_, _: OpenDashboard| page());
    routes.add_custom(|_, _: OpenLoginForm| page());
    routes.add_custom(log_out);
    routes.add_custom(get_asset);
    routes.add(who_am_i);
}

async fn page() -> Result<Response, ApiError> {
    file("index.html", "text/html; charset=utf-8")
}

async fn log_out(context: Context, _: LogOut) -> Result<Response, ApiError> {
    match is_logged_out(context.headers()) {
        true => Ok("logged out".into_response()),
        false => Ok(Denial::Missing.into_response()),
    }
}

async fn get_asset(_: Context, request: GetAsset) -> Result<Response, ApiError> {
    let known_type = MEDIA_TYPES.iter().find(|(extension, _)| request.file.ends_with(extension));
    let (_, media_type) = known_type.ok_or_else(missing)?;
    file(&request.file, media_type)
}

async fn who_am_i(context: Context, _: WhoAmI) -> Result<CallerRights, ApiError> {
    let logged_in = context.caller().is_some_and(|caller| *caller != Caller::Anonymous);
    let user = match context.caller() {
        Some(Caller::User(user)) => Some(user.name.to_string()),
        _ => None,
    };
    let reason = context.require_operator().err().map(|error| error.message);
    Ok(CallerRights { user, logged_in, may_change: reason.is_none(), reason })
}

/// Refuses a request. A browser whose user cancels its own login dialog is led to the form.
pub(crate) fn deny(denial: Denial, path: &str, headers: &HeaderMap) -> Response {
    const TO_FORM: &str =
        r#"<!doctype html><meta http-equiv="refresh" content="0; url=login"><title>FlockMQ</title>"#;
    let mut response = denial.into_response();
    if path == "/" && headers.get(header::ACCEPT).is_some_and(|it| it.as_bytes().starts_with(b"text/html")) {
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html"));
        *response.body_mut() = TO_FORM.into();
    }
    response
}

fn file(path: &str, media_type: &'static str) -> Result<Response, ApiError> {
    let contents = files::get(path).ok_or_else(missing)?;
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    Ok((headers, contents).into_response())
}

fn missing() -> ApiError {
    ApiError::new(ErrorCode::NotFound, "the dashboard has no such file")
}
