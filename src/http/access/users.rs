//! `/api/v1/users`: the MQTT users of the API. No response, error or log line has a password or a hash.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use flockmq_auth::managed::{
    DECOY_SEED, MANAGED_USERS_MAX, Password, RULE_SET, RuleSetId, RuleSetKind, USER, UserName, entry_key,
    hash_password,
};
use flockmq_broker::Pattern;
use flockmq_cluster::AccessEdit;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AccessSpread, change, check_room, entries, full, parse_query, registry, remove_entry};
use crate::changes::{Body, Refusal, allow, permit};
use crate::listings::page;
use crate::openapi::{Paging, Routes, serve};
use crate::state::State;

pub(super) const ANONYMOUS: &str =
    "this node also accepts anonymous clients: set auth.allow_anonymous = false to refuse them";

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list, add, set_password, remove);
}

/// A page of the built-in users.
#[derive(Serialize, ToSchema)]
struct UserPage {
    /// The users, sorted by name.
    users: Vec<UserRow>,
    /// The value of `after` for the next page; `null` on the last.
    next: Option<String>,
    /// The number of all built-in users.
    total: usize,
    /// The number of users in the password file of the answering node; `null` without one.
    file_users: Option<usize>,
    /// Whether the answering node accepts anonymous clients.
    allow_anonymous: bool,
}

/// An MQTT user.
#[derive(Default, Serialize, ToSchema)]
struct UserRow {
    /// The user name.
    name: String,
    /// The time at which the user was added, in milliseconds since 1970; `null` if only a file has the user.
    created_ms: Option<u64>,
    /// The time at which the password was last set; `null` if only a file has the user.
    changed_ms: Option<u64>,
    /// Whether the password file of the answering node has this name. It wins over the API.
    in_file: bool,
    /// With `files`, the listeners whose own password file has this name.
    listeners: Vec<String>,
}

/// A user and a password.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserPassword {
    /// The user name: at most 256 bytes without control characters, and not beginning with `#` or `:`.
    name: String,
    /// The password: at most 1,024 bytes without control characters.
    #[schema(format = Password)]
    password: String,
}

/// The outcome of a change of one user.
#[derive(Serialize, ToSchema)]
struct UserChanged {
    /// The user name.
    user: String,
    #[serde(flatten)]
    spread: AccessSpread,
}

/// List the MQTT built-in users.
#[utoipa::path(get, path = "/api/v1/users",
    params(Paging, ("name" = Option<String>, Query, description = "A part of the name, or a pattern with `*` and `?`."),
        ("files" = Option<bool>, Query, description = "Whether to list the users of this node's password files too.")),
    responses((status = 200, description = "One page.", body = UserPage)))]
async fn list(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Json<UserPage>, Refusal> {
    let query = parse_query(query.as_deref(), &["name", "files", "limit", "after"])?;
    let has_files = query.get("files").map_or(Ok(false), str::parse);
    let has_files = has_files.map_err(|_| Refusal::wrong("files must be true or false"))?;
    let pattern = query.get("name").map(Pattern::parse).transpose();
    let pattern = pattern.map_err(|error| Refusal::wrong(format!("name: {error}")))?;
    let (limit, after) = (page(&query)?.limit(), query.get("after").unwrap_or_default().to_owned());
    let (registry, broker) = (Arc::clone(registry(&state)?), Arc::clone(&state.broker));
    let page = state.readers.read(move || {
        let access = &broker.admin().access_reload;
        let is_wanted = |name: &str| pattern.as_ref().is_none_or(|pattern| pattern.matches(name));
        let row = |name: &str| UserRow {
            name: name.to_owned(),
            in_file: access.is_in_file(name),
            ..UserRow::default()
        };
        // The first names of all sources together are among the first names of each.
        let mut rows = BTreeMap::new();
        for (name, _, entry) in
            entries(&registry, USER, &after).filter(|(name, ..)| is_wanted(name)).take(limit + 1)
        {
            let (created_ms, changed_ms) = (Some(entry.since.unix_ms()), Some(entry.stamp.unix_ms()));
            rows.insert(name.clone(), UserRow { created_ms, changed_ms, ..row(&name) });
        }
        for (listener, file) in access.password_files().iter().filter(|_| has_files) {
            for name in file.names_after(&after).filter(|name| is_wanted(name)).take(limit + 1) {
                rows.entry(name.to_owned()).or_insert_with(|| row(name)).listeners.extend(listener.clone());
            }
        }
        let mut users: Vec<UserRow> = rows.into_values().collect();
        let has_more = limit < users.len();
        users.truncate(limit);
        let configured = access.configured();
        UserPage {
            next: users.last().filter(|_| has_more).map(|user| user.name.clone()),
            users,
            total: registry.count(USER),
            file_users: configured.file_users,
            allow_anonymous: configured.allows_anonymous,
        }
    });
    Ok(Json(page.await?))
}

/// Add an MQTT user on all nodes.
#[utoipa::path(post, path = "/api/v1/users", request_body = UserPassword,
    responses(
        (status = 200, description = "The user is added.", body = UserChanged),
        (status = 409, description = "The user already exists, possibly in the password file."),
        (status = 507, description = "There are too many users.")))]
async fn add(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<UserPassword>,
) -> Result<Json<UserChanged>, Refusal> {
    let (user, hash) = hashed(&state, &headers, body).await?;
    if state.broker.admin().access_reload.is_in_file(&user) {
        return Err(in_file(&user));
    }
    let key = entry_key(USER, &user);
    let added = change(&state, |edit| {
        if edit.has(&key) {
            let error =
                format!("the user {user:?} already exists: `flockmq users passwd` changes its password");
            return Err(Refusal::new(StatusCode::CONFLICT, error));
        }
        check_room(edit, USER, 1, MANAGED_USERS_MAX)?;
        seed_decoys(edit)?;
        edit.write(&key, Some(hash)).map_err(full)
    });
    let ((), spread) = added.await?;
    Ok(changed(&state, user, spread))
}

/// Set the password of an MQTT user on all nodes, and disconnect the user's clients.
#[utoipa::path(post, path = "/api/v1/users/password", request_body = UserPassword,
    responses(
        (status = 200, description = "The password is set.", body = UserChanged),
        (status = 404, description = "There is no such built-in user.")))]
async fn set_password(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<UserPassword>,
) -> Result<Json<UserChanged>, Refusal> {
    let (user, hash) = hashed(&state, &headers, body).await?;
    let (key, missing) = (entry_key(USER, &user), missing(&state, &user));
    let set = change(&state, |edit| match edit.has(&key) {
        true => edit.write(&key, Some(hash)).map_err(full),
        false => Err(Refusal::new(StatusCode::NOT_FOUND, missing)),
    });
    let ((), spread) = set.await?;
    Ok(changed(&state, user, spread))
}

/// Remove an MQTT user from all nodes, and disconnect the user's clients.
#[utoipa::path(delete, path = "/api/v1/users",
    params(("name" = String, Query, description = "The user name.")),
    responses(
        (status = 200, description = "The user is removed.", body = UserChanged),
        (status = 404, description = "There is no such built-in user.")))]
async fn remove(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<UserChanged>, Refusal> {
    allow(&state, &headers)?;
    let query = parse_query(query.as_deref(), &["name"])?;
    let user = checked_name(query.require("name").map_err(Refusal::wrong)?)?;
    // A later user of this name must not inherit the flag.
    let superuser =
        RuleSetId::new(RuleSetKind::Superuser, &user).ok().map(|id| entry_key(RULE_SET, &id.to_string()));
    let spread = remove_entry(&state, &entry_key(USER, &user), superuser, missing(&state, &user)).await?;
    Ok(changed(&state, user, spread))
}

/// Like `permit`, with an error that does not quote the body.
pub(super) fn discreet<T: DeserializeOwned>(
    state: &State,
    headers: &HeaderMap,
    body: Body<T>,
    form: &str,
) -> Result<T, Refusal> {
    if let Err(JsonRejection::JsonDataError(rejection)) = &body {
        allow(state, headers)?;
        return Err(Refusal::new(rejection.status(), format!("expected {form}")));
    }
    permit(state, headers, body)
}

/// The name in a request and the hash of its password, which is computed on a thread that may block.
async fn hashed(
    state: &State,
    headers: &HeaderMap,
    body: Body<UserPassword>,
) -> Result<(String, String), Refusal> {
    let UserPassword { name, password } =
        discreet(state, headers, body, r#"{"name": "…", "password": "…"}"#)?;
    let name = checked_name(&name)?;
    let password = Password::parse(password.as_bytes()).map_err(Refusal::wrong)?;
    Ok((name, state.readers.read(move || hash_password(&password, &rand::random())).await?))
}

pub(crate) fn checked_name(name: &str) -> Result<String, Refusal> {
    UserName::parse(name).map(|name| name.to_string()).map_err(Refusal::wrong)
}

/// Gives all nodes one secret for the decoy salts, so that comparing nodes does not show which names exist.
pub(crate) fn seed_decoys(edit: &mut AccessEdit<'_>) -> Result<(), Refusal> {
    if edit.has(DECOY_SEED) {
        return Ok(());
    }
    let [high, low]: [u128; 2] = rand::random();
    edit.write(DECOY_SEED, Some(format!("{high:032x}{low:032x}"))).map_err(full)
}

fn changed(state: &State, user: String, mut spread: AccessSpread) -> Json<UserChanged> {
    let access = &state.broker.admin().access_reload;
    spread.warn_if(access.configured().allows_anonymous, ANONYMOUS);
    let shadowed = "auth.password_file has this name too, and its password there stays valid";
    spread.warn_if(access.is_in_file(&user), shadowed);
    Json(UserChanged { user, spread })
}

fn in_file(user: &str) -> Refusal {
    Refusal::new(StatusCode::CONFLICT, format!("the user {user:?} already exists in auth.password_file"))
}

/// The error for a name that the API does not have.
fn missing(state: &State, user: &str) -> String {
    if state.broker.admin().access_reload.is_in_file(user) {
        return format!("the user {user:?} is in auth.password_file: `flockmq passwd` changes that file");
    }
    format!("there is no user {user:?}")
}
