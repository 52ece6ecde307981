//! `/api/v1/users/import`: users with their hashes, and the rules of single users and clients, in bulk.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State as Shared;
use axum::http::{HeaderMap, StatusCode};
use flockmq_auth::managed::{
    DECOY_SEED, GUARD_KEY, ImportedRule, MANAGED_USERS_MAX, ManagedHash, Password, RULE_SET, RulePermission,
    RuleSetId, RuleSetKind, USER, entry_key, hash_password,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::earlier_releases::{add_guard, remove_idle_guard, require_upgrade};
use super::rules::ALLOWS_UNMATCHED;
use super::users::{ANONYMOUS, checked_name, discreet, seed_decoys};
use super::{AccessSpread, catch_up, change, check_room, full};
use crate::changes::{Body, Refusal};
use crate::openapi::{Routes, serve};
use crate::state::State;

const FORM: &str = r#"{"users": [{"name": "…", "hash": "…"}], "rule_sets": [{"user": "…", "rules": [{"permission": "…"}]}]}"#;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, import);
}

/// Users with the hashes of their passwords, and rules.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserImport {
    /// The users.
    users: Vec<UserHash>,
    /// The rules of single users and clients.
    #[serde(default)]
    rule_sets: Vec<RuleSet>,
}

/// A user as in a line of a password file.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserHash {
    /// The user name.
    name: String,
    /// A hash that names its algorithm, such as `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey` or `$2b$…`.
    hash: Option<String>,
    /// The password, in place of `hash`.
    password: Option<String>,
    /// Whether the user has a rule of priority 0 that allows everything. If omitted, that stays as it is.
    superuser: Option<bool>,
}

/// The rules of either one user or one client. They replace those of an earlier import.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RuleSet {
    /// The user name.
    user: Option<String>,
    /// The Client Identifier.
    client_id: Option<String>,
    /// The rules in their order. An empty list removes the set.
    rules: Vec<ImportedRule>,
}

/// The outcome of an import.
#[derive(Serialize, ToSchema)]
struct UsersImported {
    /// The number of users that were added or replaced.
    imported: usize,
    /// The number of rules in the rule sets.
    imported_rules: usize,
    #[serde(flatten)]
    spread: AccessSpread,
}

/// The texts of rule sets by their keys; `None` removes a set.
type Sets = BTreeMap<String, Option<String>>;

/// A user's checked name, its hash, and whether it is a superuser. Hashing a password takes milliseconds.
fn hashed(
    UserHash { name, hash, password, superuser }: UserHash,
) -> Result<(String, String, Option<bool>), Refusal> {
    let hash = match (hash, password) {
        (Some(hash), None) => hash,
        (None, Some(password)) => {
            hash_password(&Password::parse(password.as_bytes()).map_err(Refusal::wrong)?, &rand::random())
        }
        _ => return Err(Refusal::new(StatusCode::UNPROCESSABLE_ENTITY, format!("expected {FORM}"))),
    };
    Ok((checked_name(&name)?, hash, superuser))
}

/// Add or replace MQTT users by their hashes, and the rules of single users and clients, on all nodes.
#[utoipa::path(post, path = "/api/v1/users/import", request_body = UserImport,
    responses(
        (status = 200, description = "Everything is imported.", body = UsersImported),
        (status = 409, description = "A node runs a release that could not enforce the import."),
        (status = 507, description = "There are too many users or entries.")))]
async fn import(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<UserImport>,
) -> Result<Json<UsersImported>, Refusal> {
    let UserImport { users, rule_sets } = discreet(&state, &headers, body, FORM)?;
    let access = &state.broker.admin().access_reload;
    let (mut hashes, mut sets) = (BTreeMap::new(), read_sets(&rule_sets)?);
    let (mut is_in_file, mut has_foreign) = (false, false);
    let users =
        state.readers.read(move || users.into_iter().map(hashed).collect::<Result<Vec<_>, _>>()).await??;
    for (name, hash, superuser) in users {
        let hash =
            ManagedHash::parse(&hash).map_err(|it| Refusal::wrong(format!("hash of {name:?}: {it}")))?;
        is_in_file |= access.is_in_file(&name);
        has_foreign |= hash.is_foreign();
        hashes.insert(entry_key(USER, &name), hash.text());
        match (superuser, RuleSetId::new(RuleSetKind::Superuser, &name)) {
            (Some(true), id) => {
                add_set(&mut sets, &id.map_err(Refusal::wrong)?, &[ImportedRule::EVERYTHING])?
            }
            (Some(false), Ok(id)) => add_set(&mut sets, &id, &[])?,
            (Some(false), Err(_)) | (None, _) => {}
        }
    }
    let imported = hashes.len();
    catch_up(&state).await?;
    if has_foreign && !access.has_foreign_hashes() {
        require_upgrade(&state, "the hashes of other brokers")?;
    }
    let upgraded = require_upgrade(&state, "imported rules and superusers");
    let written = change(&state, |edit| {
        sets.retain(|key, text| text.is_some() || edit.has(key));
        check_room(edit, USER, hashes.keys().filter(|key| !edit.has(key)).count(), MANAGED_USERS_MAX)?;
        let keys = hashes.keys().chain(sets.keys()).map(String::as_str);
        edit.reserve(keys.chain([DECOY_SEED]).chain(sets.keys().take(1).map(|_| GUARD_KEY))).map_err(full)?;
        add_guard(edit, (0, sets.values().flatten().count()), upgraded)?;
        seed_decoys(edit)?;
        // Peers take entries in this order, so no user can log in before its denials hold.
        let mut entries = sets.into_iter().chain(hashes.into_iter().map(|(key, hash)| (key, Some(hash))));
        entries.try_for_each(|(key, text)| edit.write(&key, text)).map_err(full)?;
        remove_idle_guard(edit)
    });
    let ((), mut spread) = written.await?;
    let (configured, mut rules) = (access.configured(), rule_sets.iter().flat_map(|set| &set.rules));
    let imported_rules = rules.clone().count();
    spread.warn_if(configured.allows_anonymous, ANONYMOUS);
    spread.warn_if(
        is_in_file,
        "auth.password_file also has some of these names, and takes precedence for them",
    );
    let has_allowing = rules.any(|rule| rule.permission == RulePermission::Allow);
    spread.warn_if(has_allowing && configured.allows_unmatched, ALLOWS_UNMATCHED);
    Ok(Json(UsersImported { imported, imported_rules, spread }))
}

fn read_sets(given: &[RuleSet]) -> Result<Sets, Refusal> {
    let mut sets = Sets::new();
    for RuleSet { user, client_id, rules } in given {
        let id = match (user, client_id) {
            (Some(user), None) => RuleSetId::new(RuleSetKind::User, user),
            (None, Some(client_id)) => RuleSetId::new(RuleSetKind::Client, client_id),
            _ => Err("a rule set must have either user or client_id".to_owned()),
        };
        let (id, known) = (id.map_err(Refusal::wrong)?, sets.len());
        add_set(&mut sets, &id, rules)?;
        if sets.len() == known {
            return Err(Refusal::wrong(format!("{id} has two rule sets")));
        }
    }
    Ok(sets)
}

fn add_set(sets: &mut Sets, id: &RuleSetId, rules: &[ImportedRule]) -> Result<(), Refusal> {
    let text = (!rules.is_empty()).then(|| id.text(rules)).transpose().map_err(Refusal::wrong)?;
    sets.insert(entry_key(RULE_SET, &id.to_string()), text);
    Ok(())
}
