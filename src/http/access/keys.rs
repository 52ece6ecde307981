//! `/api/v1/keys`: the API keys. A token appears only in the response that creates it.

use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flockmq_auth::http_users::Role;
use flockmq_auth::managed::{API_KEYS_MAX, ApiKey, KEY, check_key_name, entry_key};
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AccessSpread, change, check_room, entries, full, parse_query, registry, remove_entry};
use crate::changes::{Body, Refusal, allow, permit};
use crate::openapi::{Routes, serve};
use crate::state::State;

/// Longest life of a key with an end: 100 years.
const SECONDS_MAX: u64 = 3_153_600_000;
const NO_LOGIN: &str = "this node has no http.users_file, so it also accepts requests without a key";

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list, create, revoke);
}

/// The API keys.
#[derive(Serialize, ToSchema)]
struct KeyList {
    /// The keys, sorted by name.
    keys: Vec<KeyRow>,
}

/// An API key, without its token.
#[derive(Serialize, ToSchema)]
struct KeyRow {
    /// The key's name.
    name: String,
    /// `viewer` or `operator`; `unknown` for a key of a later release, which this node refuses.
    role: String,
    /// The time at which the key was created, in milliseconds since 1970.
    created_ms: u64,
    /// The end of the key; `null` if it has none.
    expires_ms: Option<u64>,
    /// Whether the end has come. The key stays listed until it is revoked.
    expired: bool,
}

/// A key to create.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewKey {
    /// A name for listings and the audit log.
    #[schema(pattern = "^[A-Za-z0-9_.@-]{1,64}$")]
    name: String,
    /// `viewer` reads everything except payloads; `operator` may do everything.
    #[schema(pattern = "^(viewer|operator)$")]
    role: String,
    /// The life of the key; without it the key does not expire.
    #[serde(default)]
    #[schema(minimum = 1, maximum = 3_153_600_000_u64)]
    seconds: Option<u64>,
}

/// A new key.
#[derive(Serialize, ToSchema)]
struct KeyCreated {
    /// The key's name.
    key: String,
    /// The token for `Authorization: Bearer`. No later request shows it.
    token: String,
    /// `viewer` or `operator`.
    role: String,
    /// The end of the key in milliseconds since 1970; `null` if it has none.
    expires_ms: Option<u64>,
    #[serde(flatten)]
    spread: AccessSpread,
}

/// The outcome of revoking a key.
#[derive(Serialize, ToSchema)]
struct KeyRevoked {
    /// The key's name.
    key: String,
    #[serde(flatten)]
    spread: AccessSpread,
}

/// List the API keys.
#[utoipa::path(get, path = "/api/v1/keys", responses((status = 200, description = "All keys.", body = KeyList)))]
async fn list(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Json<KeyList>, Refusal> {
    parse_query(query.as_deref(), &[])?;
    let (registry, unix_ms) = (Arc::clone(registry(&state)?), clock::unix_ms());
    let keys = state.readers.read(move || {
        let rows = entries(&registry, KEY, "").map(|(name, text, entry)| {
            let key = ApiKey::parse(&text);
            KeyRow {
                name,
                created_ms: entry.since.unix_ms(),
                expires_ms: key.as_ref().and_then(|key| key.expires_ms),
                expired: key.as_ref().is_some_and(|key| key.is_expired(unix_ms)),
                role: key.map_or_else(|| "unknown".to_owned(), |key| key.role),
            }
        });
        rows.collect()
    });
    Ok(Json(KeyList { keys: keys.await? }))
}

/// Create an API key for all nodes.
#[utoipa::path(post, path = "/api/v1/keys", request_body = NewKey,
    responses(
        (status = 200, description = "The key, with its token.", body = KeyCreated),
        (status = 409, description = "A key with this name already exists."),
        (status = 507, description = "There are too many keys.")))]
async fn create(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<NewKey>,
) -> Result<Response, Refusal> {
    let NewKey { name, role, seconds } = permit(&state, &headers, body)?;
    check_key_name(&name).map_err(Refusal::wrong)?;
    let parsed: Role = role.parse().map_err(Refusal::wrong)?;
    if seconds.is_some_and(|seconds| !(1..=SECONDS_MAX).contains(&seconds)) {
        return Err(Refusal::wrong(
            "seconds: must be from a second to 100 years; omit it for a key that never expires",
        ));
    }
    let expires_ms = seconds.map(|seconds| clock::unix_ms() + seconds * 1_000);
    let ((token, stored), key) = (ApiKey::new(parsed, expires_ms, rand::random()), entry_key(KEY, &name));
    let created = change(&state, |edit| {
        if edit.has(&key) {
            let error = format!("the key {name:?} already exists: revoke it, or choose another name");
            return Err(Refusal::new(StatusCode::CONFLICT, error));
        }
        check_room(edit, KEY, 1, API_KEYS_MAX)?;
        edit.write(&key, Some(stored.text())).map_err(full)
    });
    let ((), mut spread) = created.await?;
    spread.warn_if(!state.changes.accounts.has_users(), NO_LOGIN);
    let created = KeyCreated { key: name, token, role, expires_ms, spread };
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(created)).into_response())
}

/// Revoke an API key on all nodes.
#[utoipa::path(delete, path = "/api/v1/keys",
    params(("name" = String, Query, description = "The key's name.")),
    responses(
        (status = 200, description = "The key is revoked.", body = KeyRevoked),
        (status = 404, description = "There is no such key.")))]
async fn revoke(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<KeyRevoked>, Refusal> {
    allow(&state, &headers)?;
    let query = parse_query(query.as_deref(), &["name"])?;
    let name = query.require("name").map_err(Refusal::wrong)?;
    let mut spread =
        remove_entry(&state, &entry_key(KEY, name), None, format!("there is no key {name:?}")).await?;
    spread.warn_if(!state.changes.accounts.has_users(), NO_LOGIN);
    Ok(Json(KeyRevoked { key: name.to_owned(), spread }))
}
