//! Imports users with their hashes, and the rules of single users and clients, in bulk.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_api::access::users::{
    CheckUserFile, IMPORT_FORM, ImportUsers, ImportedRuleSet, USER_FILE_BODY_BYTES_MAX, UserFile, UserHash,
    UserImport, UsersImported,
};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_auth::managed::{
    DECOY_SEED, GUARD_KEY, ImportedRule, MANAGED_USERS_MAX, ManagedHash, Password, RULE_SET, RulePermission,
    RuleSetId, RuleSetKind, USER, entry_key, hash_password,
};

use super::earlier_releases::{add_guard, remove_idle_guard, require_upgrade};
use super::rules::ALLOWS_UNMATCHED;
use super::users::{ANONYMOUS, checked_name, seed_decoys};
use super::{catch_up, change, check_room, full};
use crate::executor::body::read_upload;
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::responses::json_response;

pub(super) fn register(routes: &mut Routes) {
    routes.add(import);
    routes.add_unparsed::<CheckUserFile, _>(check_file);
}

/// The texts of rule sets by their keys; `None` removes a set.
type Sets = BTreeMap<String, Option<String>>;

/// A user's checked name, its hash, and whether it is a superuser. Hashing a password takes milliseconds.
fn hashed(
    UserHash { name, hash, password, superuser }: UserHash,
) -> Result<(String, String, Option<bool>), ApiError> {
    let hash = match (hash, password) {
        (Some(hash), None) => hash,
        (None, Some(password)) => hash_password(
            &Password::parse(password.as_bytes()).map_err(ApiError::bad_request)?,
            &rand::random(),
        ),
        _ => return Err(ApiError::new(ErrorCode::InvalidBody, format!("expected {IMPORT_FORM}"))),
    };
    Ok((checked_name(&name)?, hash, superuser))
}

async fn import(context: Context, request: ImportUsers) -> Result<UsersImported, ApiError> {
    let UserImport { users, rule_sets } = request.body;
    let access = &context.broker.admin().access_reload;
    let (mut hashes, mut sets) = (BTreeMap::new(), read_sets(&rule_sets)?);
    let (mut is_in_file, mut has_foreign) = (false, false);
    let users =
        context.readers.read(move || users.into_iter().map(hashed).collect::<Result<Vec<_>, _>>()).await??;
    for (name, hash, superuser) in users {
        let hash = ManagedHash::parse(&hash)
            .map_err(|it| ApiError::bad_request(format!("hash of {name:?}: {it}")))?;
        is_in_file |= access.is_in_file(&name);
        has_foreign |= hash.is_foreign();
        hashes.insert(entry_key(USER, &name), hash.text());
        match (superuser, RuleSetId::new(RuleSetKind::Superuser, &name)) {
            (Some(true), id) => {
                add_set(&mut sets, &id.map_err(ApiError::bad_request)?, &[ImportedRule::EVERYTHING])?
            }
            (Some(false), Ok(id)) => add_set(&mut sets, &id, &[])?,
            (Some(false), Err(_)) | (None, _) => {}
        }
    }
    let imported = hashes.len();
    catch_up(&context).await?;
    if has_foreign && !access.has_foreign_hashes() {
        require_upgrade(&context, "the hashes of other brokers")?;
    }
    let upgraded = require_upgrade(&context, "imported rules and superusers");
    let written = change(&context, |edit| {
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
    Ok(UsersImported { imported, imported_rules, spread })
}

fn read_sets(given: &[ImportedRuleSet]) -> Result<Sets, ApiError> {
    let mut sets = Sets::new();
    for ImportedRuleSet { user, client_id, rules } in given {
        let id = match (user, client_id) {
            (Some(user), None) => RuleSetId::new(RuleSetKind::User, user),
            (None, Some(client_id)) => RuleSetId::new(RuleSetKind::Client, client_id),
            _ => Err("a rule set must have either user or client_id".to_owned()),
        };
        let (id, known) = (id.map_err(ApiError::bad_request)?, sets.len());
        add_set(&mut sets, &id, rules)?;
        if sets.len() == known {
            return Err(ApiError::bad_request(format!("{id} has two rule sets")));
        }
    }
    Ok(sets)
}

fn add_set(sets: &mut Sets, id: &RuleSetId, rules: &[ImportedRule]) -> Result<(), ApiError> {
    let text = (!rules.is_empty()).then(|| id.text(rules)).transpose().map_err(ApiError::bad_request)?;
    sets.insert(entry_key(RULE_SET, &id.to_string()), text);
    Ok(())
}

/// Checks a file of users, and turns it into the requests that import it.
async fn check_file(context: Context, body: Body) -> Result<Response, ApiError> {
    let lacking = || {
        ApiError::new(ErrorCode::NotEnabled, "this node cannot read such files: use `flockmq users import`")
    };
    let reader = context.user_file_reader.ok_or_else(lacking)?;
    let busy = |_| ApiError::new(ErrorCode::Busy, "too many files at once");
    let _place = context.examinations.try_acquire().map_err(busy)?;
    let body = read_upload(body, USER_FILE_BODY_BYTES_MAX).await?;
    let read = move || {
        let mut file: UserFile =
            serde_json::from_slice(&body).map_err(|_| r#"expected {"name": "…", "base64": "…"}"#)?;
        let bytes = STANDARD.decode(std::mem::take(&mut file.base64));
        reader(&file, bytes.map_err(|_| "base64 is not valid Base64")?)
    };
    let contents = context.readers.read(read).await?.map_err(ApiError::bad_request)?;
    Ok(json_response(StatusCode::OK, &contents))
}
