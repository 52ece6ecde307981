//! `/api/v1/users`: the MQTT users of the API. No response, error or log line has a password or a hash.

use std::collections::BTreeMap;
use std::sync::Arc;

use flockmq_api::access::AccessSpread;
use flockmq_api::access::users::{
    AddUser, ListUsers, RemoveUser, SetUserPassword, UserChanged, UserPage, UserPassword, UserRow,
};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_auth::managed::{
    DECOY_SEED, MANAGED_USERS_MAX, Password, RULE_SET, RuleSetId, RuleSetKind, USER, UserName, entry_key,
    hash_password,
};
use flockmq_broker::Pattern;
use flockmq_cluster::AccessEdit;

use super::{change, check_room, entries, full, registry, remove_entry};
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::state::State;

pub(crate) const ANONYMOUS: &str =
    "this node also accepts anonymous clients: set auth.allow_anonymous = false to refuse them";

pub(super) fn register(routes: &mut Routes) {
    routes.add(list);
    routes.add(add);
    routes.add(set_password);
    routes.add(remove);
}

async fn list(context: Context, request: ListUsers) -> Result<UserPage, ApiError> {
    let has_files = request.files == Some(true);
    let pattern = request
        .name
        .as_deref()
        .map(Pattern::parse)
        .transpose()
        .map_err(|error| ApiError::bad_field("name", error))?;
    let limit = request.paging.rows_max();
    let after = request.paging.after.unwrap_or_default();
    let (registry, broker) = (Arc::clone(registry(&context)?), Arc::clone(&context.broker));
    let page = context.readers.read(move || {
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
    page.await
}

async fn add(context: Context, request: AddUser) -> Result<UserChanged, ApiError> {
    let (user, hash) = hashed(&context, request.body).await?;
    if context.broker.admin().access_reload.is_in_file(&user) {
        return Err(in_file(&user));
    }
    let key = entry_key(USER, &user);
    let added = change(&context, |edit| {
        if edit.has(&key) {
            let error =
                format!("the user {user:?} already exists: `flockmq users passwd` changes its password");
            return Err(ApiError::new(ErrorCode::AlreadyExists, error));
        }
        check_room(edit, USER, 1, MANAGED_USERS_MAX)?;
        seed_decoys(edit)?;
        edit.write(&key, Some(hash)).map_err(full)
    });
    let ((), spread) = added.await?;
    Ok(changed(&context, user, spread))
}

async fn set_password(context: Context, request: SetUserPassword) -> Result<UserChanged, ApiError> {
    let (user, hash) = hashed(&context, request.body).await?;
    let (key, missing) = (entry_key(USER, &user), missing(&context, &user));
    let set = change(&context, |edit| match edit.has(&key) {
        true => edit.write(&key, Some(hash)).map_err(full),
        false => Err(ApiError::new(ErrorCode::NotFound, missing)),
    });
    let ((), spread) = set.await?;
    Ok(changed(&context, user, spread))
}

async fn remove(context: Context, request: RemoveUser) -> Result<UserChanged, ApiError> {
    let user = checked_name(&request.name)?;
    // A later user of this name must not inherit the flag.
    let superuser =
        RuleSetId::new(RuleSetKind::Superuser, &user).ok().map(|id| entry_key(RULE_SET, &id.to_string()));
    let spread = remove_entry(&context, &entry_key(USER, &user), superuser, missing(&context, &user)).await?;
    Ok(changed(&context, user, spread))
}

/// The name in a request and the hash of its password, which is computed on a thread that may block.
async fn hashed(
    state: &State,
    UserPassword { name, password }: UserPassword,
) -> Result<(String, String), ApiError> {
    let name = checked_name(&name)?;
    let password = Password::parse(password.as_bytes()).map_err(ApiError::bad_request)?;
    Ok((name, state.readers.read(move || hash_password(&password, &rand::random())).await?))
}

pub(crate) fn checked_name(name: &str) -> Result<String, ApiError> {
    UserName::parse(name).map(|name| name.to_string()).map_err(ApiError::bad_request)
}

/// Gives all nodes one secret for the decoy salts, so that comparing nodes does not show which names exist.
pub(crate) fn seed_decoys(edit: &mut AccessEdit<'_>) -> Result<(), ApiError> {
    if edit.has(DECOY_SEED) {
        return Ok(());
    }
    let [high, low]: [u128; 2] = rand::random();
    edit.write(DECOY_SEED, Some(format!("{high:032x}{low:032x}"))).map_err(full)
}

fn changed(state: &State, user: String, mut spread: AccessSpread) -> UserChanged {
    let access = &state.broker.admin().access_reload;
    spread.warn_if(access.configured().allows_anonymous, ANONYMOUS);
    let shadowed = "auth.password_file has this name too, and its password there stays valid";
    spread.warn_if(access.is_in_file(&user), shadowed);
    UserChanged { user, spread }
}

fn in_file(user: &str) -> ApiError {
    ApiError::new(ErrorCode::AlreadyExists, format!("the user {user:?} already exists in auth.password_file"))
}

/// The error for a name that the API does not have.
fn missing(state: &State, user: &str) -> String {
    if state.broker.admin().access_reload.is_in_file(user) {
        return format!("the user {user:?} is in auth.password_file: `flockmq passwd` changes that file");
    }
    format!("there is no user {user:?}")
}
