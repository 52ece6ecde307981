//! `/api/v1/keys`: the API keys. A token appears only in the response that creates it.

use std::sync::Arc;

use flockmq_api::access::keys::{
    CreateKey, KeyCreated, KeyList, KeyRevoked, KeyRow, ListKeys, NewKey, RevokeKey,
};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_auth::http_users;
use flockmq_auth::managed::{API_KEYS_MAX, ApiKey, KEY, check_key_name, entry_key};
use flockmq_runtime::net::clock;

use super::{change, check_room, entries, full, registry, remove_entry};
use crate::executor::context::Context;
use crate::executor::routes::Routes;

/// Longest life of a key with an end: 100 years.
const SECONDS_MAX: u64 = 3_153_600_000;
const NO_LOGIN: &str = "this node has no http.users_file, so it also accepts requests without a key";

pub(super) fn register(routes: &mut Routes) {
    routes.add(list);
    routes.add(create);
    routes.add(revoke);
}

async fn list(context: Context, _: ListKeys) -> Result<KeyList, ApiError> {
    let (registry, unix_ms) = (Arc::clone(registry(&context)?), clock::unix_ms());
    let keys = context.readers.read(move || {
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
    Ok(KeyList { keys: keys.await? })
}

async fn create(context: Context, request: CreateKey) -> Result<KeyCreated, ApiError> {
    let NewKey { name, role, seconds } = request.body;
    check_key_name(&name).map_err(ApiError::bad_request)?;
    let parsed: http_users::Role = role.parse().map_err(ApiError::bad_request)?;
    if seconds.is_some_and(|seconds| !(1..=SECONDS_MAX).contains(&seconds)) {
        return Err(ApiError::bad_request(
            "seconds: must be from a second to 100 years; omit it for a key that never expires",
        ));
    }
    let expires_ms = seconds.map(|seconds| clock::unix_ms() + seconds * 1_000);
    let ((token, stored), key) = (ApiKey::new(parsed, expires_ms, rand::random()), entry_key(KEY, &name));
    let created = change(&context, |edit| {
        if edit.has(&key) {
            let error = format!("the key {name:?} already exists: revoke it, or choose another name");
            return Err(ApiError::new(ErrorCode::AlreadyExists, error));
        }
        check_room(edit, KEY, 1, API_KEYS_MAX)?;
        edit.write(&key, Some(stored.text())).map_err(full)
    });
    let ((), mut spread) = created.await?;
    spread.warn_if(!context.changes.accounts.has_users(), NO_LOGIN);
    Ok(KeyCreated { key: name, token, role, expires_ms, spread })
}

async fn revoke(context: Context, request: RevokeKey) -> Result<KeyRevoked, ApiError> {
    let name = &request.name;
    let mut spread =
        remove_entry(&context, &entry_key(KEY, name), None, format!("there is no key {name:?}")).await?;
    spread.warn_if(!context.changes.accounts.has_users(), NO_LOGIN);
    Ok(KeyRevoked { key: name.to_owned(), spread })
}
