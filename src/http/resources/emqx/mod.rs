//! The common part of EMQX's REST API v5. It only translates: logins, roles, limits and the audit log are those of the
//! gate and the executor, and the work is done by the code behind `/api/v1`.

mod acl;
mod bans;
mod clients;
mod fields;
mod paging;
mod publish;
mod subscriptions;
mod users;
mod walk;

use std::net::IpAddr;

use axum::Json;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Request, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use flockmq_api::{ApiError, BODY_BYTES_MAX, ErrorCode, Role, Route};
use flockmq_auth::http_users;
use flockmq_auth::managed::DECOY_SEED;
use flockmq_runtime::json;
use flockmq_runtime::json::JsonError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::access::users::seed_decoys;
use super::access::{change, registry};
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::logins::Logins;
use crate::logins::token::credentials;
use crate::responses::json_response;

pub(crate) const LOGIN: &str = "/api/v5/login";

/// The health check of EMQX's load balancers.
pub(crate) const STATUS: &str = "/status";

pub(crate) const NEEDS_LOGIN: &str =
    "send an API key and its secret with Basic authentication, or the token of /api/v5/login as Bearer";

/// Room for a bulk publish, or for one payload of 6 MiB in Base64.
pub(crate) const EMQX_BODY_BYTES_MAX: usize = 8 << 20;

/// Most messages in a bulk publish, and most rule sets in one request.
const LIST_ITEMS_MAX: usize = 100_000;

/// The release whose API this is.
const VERSION: &str = "5.8.0";

pub(crate) fn has_path(path: &str) -> bool {
    path == STATUS || path == "/api/v5" || path.starts_with("/api/v5/")
}

/// Removes the second slash of `/api//v5`, which clients send whose base URL ends in one.
pub(crate) fn normalize(uri: &mut Uri) {
    let rest = uri.path_and_query().and_then(|it| it.as_str().strip_prefix("/api//v5/"));
    if let Some(normal) = rest.and_then(|rest| format!("/api/v5/{rest}").parse().ok()) {
        *uri = normal;
    }
}

pub(super) fn register(routes: &mut Routes) {
    routes.add_route(Route::get(STATUS, Role::Probe), status);
    routes.add_route(Route::get("/api/v5/status", Role::Probe), status);
    routes.add_route(Route::post(LOGIN, Role::Public), log_in);
    routes.add_fallback(Route::get("/api/v5/{*rest}", Role::Viewer), unsupported);
    acl::register(routes);
    bans::register(routes);
    clients::register(routes);
    publish::register(routes);
    subscriptions::register(routes);
    users::register(routes);
}

/// Not 404, which callers take for an object that is gone.
async fn unsupported(context: Context, _: Body) -> Result<Response, ApiError> {
    let error = format!(
        "FlockMQ does not serve {} {}. It supports login, status, publish, clients, subscriptions, \
         banned, and the users and rules of built_in_database; for anything else use /api/v1",
        context.method(),
        context.uri().path()
    );
    Err(ApiError::new(ErrorCode::NotImplemented, error))
}

async fn status(context: Context, _: Body) -> Result<Response, ApiError> {
    let (node, is_ready) = (&context.identity.name, context.readiness.obstacles().is_empty());
    let (status, word) =
        if is_ready { (StatusCode::OK, "running") } else { (StatusCode::SERVICE_UNAVAILABLE, "not_running") };
    if context.query().contains("format=json") {
        let fields = json!({ "node_name": node, "rel_vsn": format!("v{VERSION}"), "broker_status": "started", "app_status": word });
        return Ok(json_response(status, &fields));
    }
    Ok((status, format!("Node {node} is started\nemqx is {word}")).into_response())
}

async fn log_in(context: Context, body: Body) -> Result<Response, ApiError> {
    #[derive(Deserialize)]
    struct Credentials {
        username: String,
        password: String,
    }
    let unidentified = || ApiError::bad_request("a login must be sent to the HTTP port");
    let (logins, address) = context.extensions().get::<(Logins, IpAddr)>().ok_or_else(unidentified)?;
    let Credentials { username, password } = parse(body, BODY_BYTES_MAX, "{username, password}").await?;
    let user = match logins.log_in(*address, username, password).await {
        Ok(user) => user,
        Err(denial) => return Ok(denial.into_response()),
    };
    if registry(&context)?.get(DECOY_SEED).is_none() {
        change(&context, seed_decoys).await?;
    }
    let token = logins.login_token(&user);
    let token =
        token.ok_or_else(|| ApiError::new(ErrorCode::WrongCredentials, "the user has just been removed"))?;
    let role = if user.role == http_users::Role::Operator { "administrator" } else { "viewer" };
    Ok(Json(json!({ "token": token, "version": VERSION, "license": { "edition": "ce" }, "role": role }))
        .into_response())
}

/// Reads the body of a change. `form` describes it in errors.
async fn parse_body<T: DeserializeOwned>(body: Body, form: &str) -> Result<T, ApiError> {
    parse(body, EMQX_BODY_BYTES_MAX, form).await
}

async fn parse<T: DeserializeOwned>(body: Body, bytes_max: usize, form: &str) -> Result<T, ApiError> {
    json::parse(&read_body(body, bytes_max).await?).map_err(|error| bad_json(&error, form, None))
}

/// Parses and converts the items of a list one by one, because the tree of a whole list is many times its size.
fn parse_list<T: DeserializeOwned, U>(
    body: &[u8],
    form: &str,
    mut convert: impl FnMut(T) -> Result<U, ApiError>,
) -> Result<Vec<U>, ApiError> {
    let list: &RawValue =
        serde_json::from_slice(body).map_err(|error| bad_json(&error.into(), form, None))?;
    let items = json::items(list)
        .ok_or_else(|| ApiError::bad_request(format!("expected JSON of the form {form}")))?;
    let mut converted = Vec::new();
    for (number, item) in (1..).zip(items) {
        if LIST_ITEMS_MAX < number {
            let error = format!("the list has more than {LIST_ITEMS_MAX} items: send it in parts");
            return Err(ApiError::new(ErrorCode::BodyTooLarge, error));
        }
        let item =
            json::parse(item.get().as_bytes()).map_err(|error| bad_json(&error, form, Some(number)))?;
        converted.push(convert(item)?);
    }
    Ok(converted)
}

async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    let too_large = |_| ApiError::new(ErrorCode::BodyTooLarge, "the request's body is too large");
    to_bytes(body, bytes_max).await.map_err(too_large)
}

/// The refusal of a body, or of the item of a list with this number. It does not quote the body, which may have a
/// password.
fn bad_json(error: &JsonError, form: &str, item: Option<usize>) -> ApiError {
    match (error, item) {
        (JsonError::TooManyValues, _) => ApiError::new(ErrorCode::BodyTooLarge, error.to_string()),
        (JsonError::Invalid(_), Some(number)) => {
            ApiError::bad_request(format!("expected JSON of the form {form}; see item {number}"))
        }
        (JsonError::Invalid(error), None) => ApiError::bad_request(format!(
            "expected JSON of the form {form}; see line {}, column {}",
            error.line(),
            error.column()
        )),
    }
}

/// A refusal that the caller must not take for `ALREADY_EXISTS`.
fn unavailable(refusal: ApiError) -> ApiError {
    ApiError::new(ErrorCode::Unavailable, refusal.message)
}

fn no_content() -> Result<Response, ApiError> {
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The codes that EMQX's errors for one request would have.
pub(crate) struct ErrorCodes {
    unauthorized: &'static str,
    not_found: &'static str,
}

impl ErrorCodes {
    pub(crate) fn of<B>(request: &Request<B>) -> Self {
        let path = request.uri().path();
        let unauthorized = match credentials(request.headers(), "Bearer") {
            _ if path == LOGIN => "BAD_USERNAME_OR_PWD",
            Some(_) => "BAD_TOKEN",
            None if !request.headers().contains_key(header::AUTHORIZATION) => "AUTHORIZATION_HEADER_ERROR",
            None => "BAD_API_KEY_OR_SECRET",
        };
        Self {
            unauthorized,
            not_found: if path.starts_with("/api/v5/clients") { "CLIENTID_NOT_FOUND" } else { "NOT_FOUND" },
        }
    }

    /// Turns our error into EMQX's `{"code": …, "message": …}`, with EMQX's code.
    pub(crate) async fn translate(self, response: Response) -> Response {
        if response.status().is_success() {
            return response;
        }
        let (mut head, body) = response.into_parts();
        let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
        let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        if !body["error"].is_string() {
            return Response::from_parts(head, bytes.into());
        }
        let error = ApiError::from_response(head.status, &body);
        let code = match head.status {
            StatusCode::UNAUTHORIZED if error.code == ErrorCode::TokenExpired => "TOKEN_TIME_OUT".to_owned(),
            StatusCode::UNAUTHORIZED => self.unauthorized.to_owned(),
            StatusCode::NOT_FOUND => self.not_found.to_owned(),
            StatusCode::CONFLICT => "ALREADY_EXISTS".to_owned(),
            other => other.canonical_reason().unwrap_or_default().to_uppercase().replace(' ', "_"),
        };
        head.headers.remove(header::CONTENT_LENGTH);
        Response::from_parts(head, json!({ "code": code, "message": error.message }).to_string().into())
    }
}
