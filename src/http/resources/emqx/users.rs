//! The users of EMQX's built-in database, which are our built-in users.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use flockmq_api::{ApiError, ErrorCode, Role, Route};
use flockmq_auth::hashes::HashScheme;
use flockmq_auth::managed::{
    ImportedRule, MANAGED_USERS_MAX, Password, RULE_SET, RuleSetId, RuleSetKind, USER, entry_key,
    hash_password,
};
use flockmq_cluster::AccessRegistry;
use serde::Deserialize;
use serde_json::{Value, json};

use super::acl::write_set;
use super::fields::loose;
use super::paging::Parameters;
use super::{no_content, parse_body, unavailable};
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::resources::access::earlier_releases::require_upgrade;
use crate::resources::access::users::{checked_name, seed_decoys};
use crate::resources::access::{catch_up, change, check_room, entries, full, registry, remove_entry};
use crate::state::State;

pub(super) fn register(routes: &mut Routes) {
    const USERS: &str = "/api/v5/authentication/{id}/users";
    const ONE_USER: &str = "/api/v5/authentication/{id}/users/{name}";
    routes.add_route(Route::get(USERS, Role::Viewer), list);
    routes.add_route(Route::post(USERS, Role::Operator), add);
    routes.add_route(Route::get(ONE_USER, Role::Viewer), find);
    routes.add_route(Route::put(ONE_USER, Role::Operator), update);
    routes.add_route(Route::delete(ONE_USER, Role::Operator), remove);
}

#[derive(Deserialize)]
struct User {
    #[serde(default)]
    user_id: String,
    password: String,
    #[serde(default)]
    is_superuser: Value,
}

async fn list(context: Context, _: Body) -> Result<Response, ApiError> {
    check_authenticator(context.path_parameter("id")?)?;
    let wanted = Parameters::parse(context.query(), &["like_user_id", "is_superuser"])?;
    let registry = Arc::clone(registry(&context)?);
    let page = move || {
        let is_wanted = |name: &String| {
            wanted.admits("like_user_id", |part| name.contains(part))
                && wanted.admits("is_superuser", |flag| flag.parse() == Ok(is_superuser(&registry, name)))
        };
        wanted.page_of(entries(&registry, USER, "").map(|(name, ..)| name).filter(is_wanted), |name| {
            row(&registry, &name)
        })
    };
    context.readers.read(page).await
}

async fn find(context: Context, _: Body) -> Result<Response, ApiError> {
    let (name, registry) = (name_in(&context)?, registry(&context)?);
    catch_up(&context).await?;
    hash_of(registry, &name).ok_or_else(not_found)?;
    Ok(Json(row(registry, &name)).into_response())
}

async fn add(context: Context, body: Body) -> Result<Response, ApiError> {
    check_authenticator(context.path_parameter("id")?)?;
    let user: User = parse_body(body, "{user_id, password, is_superuser}").await?;
    let name = checked_name(&user.user_id)?;
    Ok((StatusCode::CREATED, store(&context, name, user, true).await?).into_response())
}

async fn update(context: Context, body: Body) -> Result<Response, ApiError> {
    let name = name_in(&context)?;
    let user = parse_body(body, "{password, is_superuser}").await?;
    Ok(store(&context, name, user, false).await?.into_response())
}

async fn remove(context: Context, _: Body) -> Result<Response, ApiError> {
    let name = name_in(&context)?;
    remove_entry(&context, &entry_key(USER, &name), superuser_key(&name), not_found().message).await?;
    no_content()
}

async fn store(state: &State, name: String, user: User, is_new: bool) -> Result<Json<Value>, ApiError> {
    let given = loose(user.is_superuser, "is_superuser must be true or false")?;
    let password = Password::parse(user.password.as_bytes()).map_err(ApiError::bad_request)?;
    catch_up(state).await?;
    // An update changes only the fields that it has.
    let is_superuser = given.unwrap_or(!is_new && is_superuser(registry(state)?, &name));
    let superuser = match (RuleSetId::new(RuleSetKind::Superuser, &name), is_superuser) {
        (Err(problem), true) => return Err(ApiError::bad_request(problem)),
        (id, _) => id.ok(),
    };
    // A new hash may disconnect the user's clients, so an unchanged password keeps its own.
    let known = hash_of(registry(state)?, &name).filter(|_| !is_new);
    let is_same = move |hash: &String| {
        HashScheme::Auto.read(hash.as_bytes(), &[]).is_ok_and(|it| it.matches(user.password.as_bytes()))
    };
    let hash = state
        .readers
        .read(move || known.filter(is_same).unwrap_or_else(|| hash_password(&password, &rand::random())))
        .await?;
    let (key, is_in_file) = (entry_key(USER, &name), state.broker.admin().access_reload.is_in_file(&name));
    let upgraded = require_upgrade(state, "superusers").map_err(unavailable);
    let stored = change(state, |edit| {
        match (is_new, edit.has(&key)) {
            (true, exists) if exists || is_in_file => {
                return Err(ApiError::new(ErrorCode::AlreadyExists, "User already exists"));
            }
            (false, false) => return Err(not_found()),
            _ => check_room(edit, USER, usize::from(is_new), MANAGED_USERS_MAX)?,
        }
        seed_decoys(edit)?;
        edit.reserve([key.as_str()].into_iter()).map_err(full)?;
        if let Some(id) = &superuser {
            let text = is_superuser
                .then(|| id.encode(&[ImportedRule::EVERYTHING]))
                .transpose()
                .map_err(ApiError::bad_request)?;
            write_set(edit, vec![(entry_key(RULE_SET, &id.to_string()), text)], upgraded)?;
        }
        edit.write(&key, Some(hash)).map_err(full)
    });
    stored.await?;
    Ok(Json(json!({ "user_id": name, "is_superuser": is_superuser })))
}

fn check_authenticator(id: &str) -> Result<(), ApiError> {
    let other =
        || ApiError::new(ErrorCode::NotImplemented, "only password_based:built_in_database has users here");
    (id == "password_based:built_in_database").then_some(()).ok_or_else(other)
}

fn name_in(context: &Context) -> Result<String, ApiError> {
    check_authenticator(context.path_parameter("id")?)?;
    Ok(context.path_parameter("name")?.to_owned())
}

fn hash_of(registry: &AccessRegistry, name: &str) -> Option<String> {
    registry.get(&entry_key(USER, name))?.value.clone()
}

fn superuser_key(name: &str) -> Option<String> {
    RuleSetId::new(RuleSetKind::Superuser, name).ok().map(|id| entry_key(RULE_SET, &id.to_string()))
}

fn is_superuser(registry: &AccessRegistry, name: &str) -> bool {
    superuser_key(name).and_then(|key| registry.get(&key)).is_some_and(|entry| entry.value.is_some())
}

fn row(registry: &AccessRegistry, name: &str) -> Value {
    json!({ "user_id": name, "is_superuser": is_superuser(registry, name) })
}

fn not_found() -> ApiError {
    ApiError::new(ErrorCode::NotFound, "User not found")
}
