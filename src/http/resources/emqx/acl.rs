//! The rules of EMQX's built-in database. Those of a user or a client are a rule set, and `all` are general rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use flockmq_api::{ApiError, ErrorCode, Role, Route};
use flockmq_auth::managed::{
    GUARD_KEY, ImportedRule, ManagedRule, RULE, RULE_SET, RULES_MAX, RuleId, RuleSetId, RuleSetKind,
    SHARED_RULES_COMMENT, entry_key, shared_rule,
};
use flockmq_cluster::{AccessEdit, AccessRegistry};
use serde_json::{Value, json};

use super::paging::Parameters;
use super::{EMQX_BODY_BYTES_MAX, no_content, parse_body, parse_list, read_body, unavailable};
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::resources::access::earlier_releases::{add_guard, remove_idle_guard, require_upgrade};
use crate::resources::access::{catch_up, change, entries, full, registry, remove_entry};
use crate::state::State;

/// The key of a rule set, and its text; `None` removes it.
type Set = (String, Option<String>);

pub(super) fn register(routes: &mut Routes) {
    const SHARED: &str = "/api/v5/authorization/sources/built_in_database/rules/all";
    const SETS: &str = "/api/v5/authorization/sources/built_in_database/rules/{kind}";
    const ONE_SET: &str = "/api/v5/authorization/sources/built_in_database/rules/{kind}/{name}";
    routes.add_route(Route::get(SHARED, Role::Viewer), list_shared);
    routes.add_route(Route::post(SHARED, Role::Operator), replace_shared);
    routes.add_route(Route::delete(SHARED, Role::Operator), remove_shared);
    routes.add_route(Route::get(SETS, Role::Viewer), list);
    routes.add_route(Route::post(SETS, Role::Operator), add);
    routes.add_route(Route::get(ONE_SET, Role::Viewer), find);
    routes.add_route(Route::put(ONE_SET, Role::Operator), replace);
    routes.add_route(Route::delete(ONE_SET, Role::Operator), remove);
}

/// The owners of rule sets, and the field that names one.
#[derive(Clone, Copy)]
struct Owners(RuleSetKind, &'static str);

impl Owners {
    fn of(segment: &str) -> Result<Self, ApiError> {
        match segment {
            "users" => Ok(Self(RuleSetKind::User, "username")),
            "clients" => Ok(Self(RuleSetKind::Client, "clientid")),
            _ => Err(ApiError::new(ErrorCode::NotImplemented, "rules exist only for users, clients and all")),
        }
    }

    fn id(self, name: &str) -> Result<RuleSetId, ApiError> {
        RuleSetId::new(self.0, name).map_err(ApiError::bad_request)
    }

    fn row(self, id: &RuleSetId, name: &str, text: &str) -> Value {
        json!({ self.1: name, "rules": id.rules(text).iter().flat_map(ManagedRule::to_emqx).collect::<Vec<_>>() })
    }

    fn read_set(self, name: &str, given: &Value) -> Result<Set, ApiError> {
        let (id, rules) = (self.id(name)?, read_rules(given)?);
        Ok((key_of(&id), Some(id.encode(&rules).map_err(ApiError::bad_request)?)))
    }
}

async fn list(context: Context, _: Body) -> Result<Response, ApiError> {
    let owners = Owners::of(context.path_parameter("kind")?)?;
    let like = format!("like_{}", owners.1);
    let (wanted, registry) = (Parameters::parse(context.query(), &[&like])?, Arc::clone(registry(&context)?));
    let prefix = if owners.0 == RuleSetKind::User { "user:" } else { "client:" };
    let page = move || {
        let sets = entries(&registry, RULE_SET, prefix);
        let sets = sets.map_while(|(id, text, _)| Some((id.strip_prefix(prefix)?.to_owned(), text)));
        let sets = sets.filter(|(name, _)| wanted.admits(&like, |part| name.contains(part)));
        wanted.page_of(sets, |(name, text)| {
            owners.id(&name).map(|id| owners.row(&id, &name, &text)).unwrap_or_default()
        })
    };
    context.readers.read(page).await
}

async fn find(context: Context, _: Body) -> Result<Response, ApiError> {
    let name = context.path_parameter("name")?;
    let owners = Owners::of(context.path_parameter("kind")?)?;
    let id = owners.id(name)?;
    catch_up(&context).await?;
    let text = registry(&context)?.get(&key_of(&id)).and_then(|entry| entry.value.clone());
    let text = text.ok_or_else(|| ApiError::new(ErrorCode::NotFound, format!("{id} has no rules")))?;
    Ok(Json(owners.row(&id, name, &text)).into_response())
}

async fn add(context: Context, body: Body) -> Result<Response, ApiError> {
    let owners = Owners::of(context.path_parameter("kind")?)?;
    let body = read_body(body, EMQX_BODY_BYTES_MAX).await?;
    let form = format!("[{{{}, rules}}]", owners.1);
    let read = move |set: Value| owners.read_set(set[owners.1].as_str().unwrap_or_default(), &set);
    let sets = context.readers.read(move || parse_list(&body, &form, read)).await??;
    // Of two sets with one name, the last counts.
    store(&context, BTreeMap::from_iter(sets).into_iter().collect(), true).await
}

async fn replace(context: Context, body: Body) -> Result<Response, ApiError> {
    let name = context.path_parameter("name")?;
    let owners = Owners::of(context.path_parameter("kind")?)?;
    let given: Value = parse_body(body, &format!("{{{}, rules}}", owners.1)).await?;
    if given[owners.1].as_str().is_some_and(|own| own != name) {
        return Err(ApiError::bad_request(format!("{} differs from the name in the path", owners.1)));
    }
    store(&context, vec![owners.read_set(name, &given)?], false).await
}

async fn remove(context: Context, _: Body) -> Result<Response, ApiError> {
    let name = context.path_parameter("name")?;
    let id = Owners::of(context.path_parameter("kind")?)?.id(name)?;
    remove_entry(&context, &key_of(&id), None, format!("{id} has no rules")).await?;
    no_content()
}

async fn store(state: &State, sets: Vec<Set>, are_new: bool) -> Result<Response, ApiError> {
    catch_up(state).await?;
    let upgraded = require_upgrade(state, "the rules of single users and clients").map_err(unavailable);
    let stored = change(state, |edit| match sets.iter().find(|(key, _)| are_new && edit.has(key)) {
        Some((key, _)) => Err(ApiError::new(
            ErrorCode::AlreadyExists,
            format!("{} already has rules", &key[RULE_SET.len() + 1..]),
        )),
        None => write_set(edit, sets, upgraded),
    });
    stored.await?;
    no_content()
}

/// Writes all of these rule sets, or none.
pub(crate) fn write_set(
    edit: &mut AccessEdit<'_>,
    mut sets: Vec<Set>,
    upgraded: Result<(), ApiError>,
) -> Result<(), ApiError> {
    sets.retain(|(key, text)| text.is_some() || edit.has(key));
    if sets.is_empty() {
        return Ok(());
    }
    edit.reserve(sets.iter().map(|(key, _)| key.as_str()).chain([GUARD_KEY])).map_err(full)?;
    add_guard(edit, (0, sets.iter().filter(|(_, text)| text.is_some()).count()), upgraded)?;
    sets.into_iter().try_for_each(|(key, text)| edit.write(&key, text)).map_err(full)?;
    remove_idle_guard(edit)
}

async fn list_shared(context: Context, _: Body) -> Result<Response, ApiError> {
    catch_up(&context).await?;
    let registry = Arc::clone(registry(&context)?);
    let rules = context.readers.read(move || shared(&registry)).await?;
    Ok(Json(json!({ "rules": rules.iter().flat_map(|(_, rule)| rule.to_emqx()).collect::<Vec<_>>() }))
        .into_response())
}

async fn replace_shared(context: Context, body: Body) -> Result<Response, ApiError> {
    store_shared(&context, read_rules(&parse_body(body, "{rules}").await?)?).await
}

async fn remove_shared(context: Context, _: Body) -> Result<Response, ApiError> {
    store_shared(&context, Vec::new()).await
}

async fn store_shared(state: &State, rules: Vec<ImportedRule>) -> Result<Response, ApiError> {
    // Two replacements at once would each remove only the rules from before both.
    static ONE_AT_A_TIME: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(1);
    let _turn = ONE_AT_A_TIME.acquire().await;
    catch_up(state).await?;
    let texts: Vec<String> = rules
        .into_iter()
        .map(|it| shared_rule(it).text())
        .collect::<Result<_, _>>()
        .map_err(ApiError::bad_request)?;
    let registry = Arc::clone(registry(state)?);
    let old = state.readers.read(move || shared(&registry)).await?;
    if old.iter().map(|(_, rule)| rule.text().unwrap_or_default()).eq(texts.iter().cloned()) {
        return no_content();
    }
    if RULES_MAX + old.len() < state.broker.admin().access_reload.rule_table().count_general() + texts.len() {
        return Err(ApiError::bad_request(format!("there can be at most {RULES_MAX} rules for all clients")));
    }
    // The new rules come first, so a peer never has none. The old ones decide until they are removed.
    let stored = change(state, |edit| {
        let is_free = |id: &String| !edit.has(&entry_key(RULE, id)) && entry_key(RULE, id) != GUARD_KEY;
        let ids = std::iter::repeat_with(|| RuleId(rand::random()).to_string()).filter(is_free);
        let ids: Vec<String> = ids.take(texts.len()).collect();
        let keys: Vec<String> = ids.iter().map(|id| entry_key(RULE, id)).collect();
        edit.reserve(keys.iter().map(String::as_str)).map_err(full)?;
        ids.iter().zip(texts).try_for_each(|(id, text)| edit.append(RULE, id, text)).map_err(full)?;
        old.iter().try_for_each(|(id, _)| edit.write(&entry_key(RULE, id), None)).map_err(full)
    });
    stored.await?;
    no_content()
}

/// The rules of `all` with their ids, in their order.
fn shared(registry: &AccessRegistry) -> Vec<(String, ManagedRule)> {
    let marked = entries(registry, RULE, "").filter(|(_, text, _)| text.contains(SHARED_RULES_COMMENT));
    let rules: BTreeMap<_, _> =
        marked.map(|(id, text, entry)| ((entry.since, id), ManagedRule::shown(&text))).collect();
    rules
        .into_iter()
        .filter(|(_, rule)| rule.comment == SHARED_RULES_COMMENT)
        .map(|((_, id), rule)| (id, rule))
        .collect()
}

fn read_rules(given: &Value) -> Result<Vec<ImportedRule>, ApiError> {
    let rules = given["rules"].as_array().ok_or_else(|| ApiError::bad_request("rules must be a list"))?;
    let read = |(number, rule)| {
        ImportedRule::from_emqx(rule).map_err(|it| ApiError::bad_request(format!("rule {number}: {it}")))
    };
    (1..).zip(rules).map(read).collect()
}

fn key_of(id: &RuleSetId) -> String {
    entry_key(RULE_SET, &id.to_string())
}
