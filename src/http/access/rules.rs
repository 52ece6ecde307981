//! `/api/v1/rules`: the access rules of the API.

use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::HeaderMap;
use flockmq_auth::managed::{ManagedRule, RULE, RULES_MAX, RuleAction, RuleId, RulePermission, entry_key};
use flockmq_mqtt::sorting::SortCold as _;
use serde::Serialize;
use utoipa::ToSchema;

use super::rule_effect::RulePreview;
use super::{AccessSpread, change, check_room, entries, full, parse_query, registry, remove_entry};
use crate::changes::{Body, Refusal, allow, permit};
use crate::openapi::{Routes, serve};
use crate::state::State;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list, add, remove);
}

/// The rules of the API, and the rules that the answering node checks after them.
#[derive(Serialize, ToSchema)]
struct RuleList {
    /// The rules, in the order in which they are checked.
    rules: Vec<RuleRow>,
    /// The number of `[[auth.rule]]`.
    file_rules: usize,
    /// Whether there is an `auth.acl_file`.
    acl_file: bool,
    /// The verdict if no rule matches.
    no_match: RulePermission,
}

/// An access rule of the API. An empty list matches everything.
#[derive(Serialize, ToSchema)]
struct RuleRow {
    /// The id: 8 hexadecimal digits.
    id: String,
    /// The time at which the rule was added, in milliseconds since 1970.
    created_ms: u64,
    /// The place among the rules: lower numbers are checked first.
    priority: u16,
    /// The effect.
    permission: RulePermission,
    /// The kind of action.
    action: RuleAction,
    /// Authenticated user names.
    user: Vec<String>,
    /// Client Identifiers.
    client_id: Vec<String>,
    /// Addresses or networks of clients.
    address: Vec<String>,
    /// Topic Filters.
    topic: Vec<String>,
    /// Topic Filters that are compared as text.
    topic_eq: Vec<String>,
    /// QoS levels.
    #[schema(value_type = Vec<u32>)]
    qos: Vec<u8>,
    /// The RETAIN flag of a publish.
    retain: Option<bool>,
    /// A note for other operators.
    comment: String,
}

/// The outcome of adding or removing a rule.
#[derive(Serialize, ToSchema)]
struct RuleChanged {
    /// The rule's id.
    rule: String,
    /// The subscriptions that an added rule restricts.
    #[serde(skip_serializing_if = "Option::is_none")]
    affected: Option<RulePreview>,
    #[serde(flatten)]
    spread: AccessSpread,
}

/// List the access rules of the API, in the order in which they are checked.
#[utoipa::path(get, path = "/api/v1/rules",
    responses((status = 200, description = "All rules.", body = RuleList)))]
async fn list(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Json<RuleList>, Refusal> {
    parse_query(query.as_deref(), &[])?;
    let registry = Arc::clone(registry(&state)?);
    let rules = state.readers.read(move || {
        let rules =
            entries(&registry, RULE, "").map(|(id, text, it)| (ManagedRule::shown(&text), it.since, id));
        let mut rules: Vec<_> = rules.collect();
        rules.sort_cold_by_key(|(rule, since, _)| (rule.priority, *since));
        rules.into_iter().map(|(rule, since, id)| row(id, since.unix_ms(), rule)).collect()
    });
    let configured = state.broker.admin().access_reload.configured();
    Ok(Json(RuleList {
        rules: rules.await?,
        file_rules: configured.file_rules,
        acl_file: configured.has_acl_file,
        no_match: if configured.allows_unmatched { RulePermission::Allow } else { RulePermission::Deny },
    }))
}

fn row(id: String, created_ms: u64, rule: ManagedRule) -> RuleRow {
    let ManagedRule {
        priority,
        permission,
        action,
        user,
        client_id,
        address,
        topic,
        topic_eq,
        qos,
        retain,
        comment,
    } = rule;
    RuleRow {
        id,
        created_ms,
        priority,
        permission,
        action,
        user,
        client_id,
        address,
        topic,
        topic_eq,
        qos,
        retain,
        comment,
    }
}

/// Add an access rule on all nodes, and apply it to the connected clients.
#[utoipa::path(post, path = "/api/v1/rules", request_body = ManagedRule,
    responses(
        (status = 200, description = "The rule is added.", body = RuleChanged),
        (status = 507, description = "There are too many rules.")))]
async fn add(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<ManagedRule>,
) -> Result<Json<RuleChanged>, Refusal> {
    let rule = permit(&state, &headers, body)?;
    let text = rule.text().map_err(Refusal::wrong)?;
    let affected = RulePreview::of(&state, None, &rule).await?;
    let added = change(&state, |edit| {
        check_room(edit, RULE, 1, RULES_MAX)?;
        loop {
            let id = RuleId(rand::random()).to_string();
            if !edit.has(&entry_key(RULE, &id)) {
                return edit.append(RULE, &id, text).map(|()| id).map_err(full);
            }
        }
    });
    let (id, mut spread) = added.await?;
    let configured = state.broker.admin().access_reload.configured();
    let is_allow = rule.permission == RulePermission::Allow;
    spread.warn_if(
        is_allow && configured.allows_unmatched,
        "this node also allows everything that no rule matches: auth.no_match = \"deny\" or a last rule, \
         `flockmq rules add deny --priority 1000`, ends that",
    );
    spread.warn_if(
        !is_allow && rule.asks_for_user() && configured.allows_anonymous,
        "this node accepts anonymous clients, to which a rule for users does not apply",
    );
    spread.warnings.extend(affected.sentences());
    Ok(Json(RuleChanged { rule: id, affected: Some(affected), spread }))
}

/// Remove an access rule from all nodes, and check the connected clients again.
#[utoipa::path(delete, path = "/api/v1/rules",
    params(("id" = String, Query, pattern = "^[0-9a-f]{8}$", description = "The rule's id.")),
    responses(
        (status = 200, description = "The rule is removed.", body = RuleChanged),
        (status = 404, description = "There is no such rule.")))]
async fn remove(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<RuleChanged>, Refusal> {
    allow(&state, &headers)?;
    let query = parse_query(query.as_deref(), &["id"])?;
    let id: RuleId = query.require("id").map_err(Refusal::wrong)?.parse().map_err(Refusal::wrong)?;
    let rule = id.to_string();
    let spread = remove_entry(&state, &entry_key(RULE, &rule), format!("there is no rule {id}")).await?;
    Ok(Json(RuleChanged { rule, affected: None, spread }))
}
