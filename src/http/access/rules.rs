//! `/api/v1/rules`: the access rules of the API.

use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use flockmq_auth::managed::{
    GUARD_KEY, ManagedRule, RULE, RULE_SET, RULES_MAX, RuleAction, RuleId, RuleOrder, RuleOrigin,
    RulePermission, RuleSelection, RuleSetId, TableRule, entry_key,
};
use flockmq_broker::Page;
use flockmq_cluster::AccessRegistry;
use serde::Serialize;
use utoipa::ToSchema;

use super::earlier_releases::{add_guard, require_upgrade};
use super::rule_effect::RulePreview;
use super::shadows::{self, ShadowingRule};
use super::{AccessSpread, catch_up, change, full, parse_query, registry, remove_entry};
use crate::changes::{Body, Refusal, allow, permit};
use crate::openapi::{Routes, serve};
use crate::state::State;

/// Rows of a page without `limit`: more than earlier releases had rules, because their clients read only one page.
const PAGE_ROWS_DEFAULT: usize = 2 * RULES_MAX;

pub(super) const ALLOWS_UNMATCHED: &str = "this node also allows everything that no rule matches: to change that, \
     set auth.no_match = \"deny\" or add a final rule with `flockmq rules add deny --priority 1000`";

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list, add, remove);
}

/// A page of the built-in rules, and the rules that the answering node checks after them.
#[derive(Serialize, ToSchema)]
struct RuleList {
    /// The rules, in the order in which they are checked.
    rules: Vec<RuleRow>,
    /// The value of `after` for the next page; `null` on the last.
    next: Option<String>,
    /// The number of all built-in rules.
    total: usize,
    /// The number of those for one user or one client.
    indexed: usize,
    /// The number of `[[auth.rule]]`.
    file_rules: usize,
    /// Whether there is an `auth.acl_file`.
    acl_file: bool,
    /// The verdict if no rule matches.
    no_match: RulePermission,
}

/// An access built-in rule. An empty list matches everything.
#[derive(Serialize, ToSchema)]
struct RuleRow {
    /// The id: 8 hexadecimal digits. The imported rules of a user or client share `user:NAME`, `client:ID` or
    /// `superuser:NAME`.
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
    /// The first of the earlier rules that overrule an added rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    shadowed_by: Option<Vec<ShadowingRule>>,
    #[serde(flatten)]
    spread: AccessSpread,
}

/// List the built-in access rules, in the order in which they are checked.
#[utoipa::path(get, path = "/api/v1/rules",
    params(
        ("user" = Option<String>, Query, description = "Only the rules for this one user, and the general ones."),
        ("client_id" = Option<String>, Query, description = "Only the rules for this one client, and the general ones."),
        ("general" = Option<bool>, Query, description = "Only the rules that are not for one user or one client."),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 10_000, description = "The maximum number of rules \
             per page. Default 2,000."),
        ("after" = Option<String>, Query, description = "The `next` of the previous page.")),
    responses((status = 200, description = "One page.", body = RuleList)))]
async fn list(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Json<RuleList>, Refusal> {
    let query = parse_query(query.as_deref(), &["user", "client_id", "general", "limit", "after"])?;
    let limit = query.limit(PAGE_ROWS_DEFAULT, Page::ROWS_MAX).map_err(Refusal::wrong)?;
    let after = query.get("after").map(str::parse::<RuleOrder>).transpose();
    let after = after.map_err(|error| Refusal::wrong(format!("after: {error}")))?;
    let is_general = query.get("general").map_or(Ok(false), str::parse);
    let is_general = is_general.map_err(|_| Refusal::wrong("general must be true or false"))?;
    let selection = match (query.get("user"), query.get("client_id")) {
        (None, None) if !is_general => RuleSelection::All,
        (user, client_id) => RuleSelection::Of(user, client_id),
    };
    let (registry, access) = (Arc::clone(registry(&state)?), &state.broker.admin().access_reload);
    let mut page = access.rule_table().page(selection, after.as_ref(), limit + 1);
    let has_more = limit < page.len();
    page.truncate(limit);
    let next = page.last().filter(|_| has_more).map(|rule| rule.order().to_string());
    let rules = state.readers.read(move || rows(&registry, &page)).await?;
    let configured = access.configured();
    Ok(Json(RuleList {
        rules,
        next,
        total: access.rule_table().total(),
        indexed: access.rule_table().indexed(),
        file_rules: configured.file_rules,
        acl_file: configured.has_acl_file,
        no_match: if configured.allows_unmatched { RulePermission::Allow } else { RulePermission::Deny },
    }))
}

/// Reads the rules as they were written, which only their entries have. Skips those that have just been removed.
fn rows(registry: &AccessRegistry, page: &[TableRule]) -> Vec<RuleRow> {
    let mut rows = Vec::new();
    for rules in page.chunk_by(|a, b| a.order().id() == b.order().id()) {
        let (order, id) = (rules[0].order(), rules[0].order().id());
        let kind = if matches!(order.origin, RuleOrigin::Added(..)) { RULE } else { RULE_SET };
        let Some(entry) = registry.get(&entry_key(kind, &id)) else { continue };
        let text = entry.value.as_deref().unwrap_or_default();
        let written = match &order.origin {
            RuleOrigin::Added(..) => vec![ManagedRule::shown(text)],
            RuleOrigin::Imported(set, first) => {
                set.rules(text).into_iter().skip(usize::from(*first)).collect()
            }
        };
        rows.extend(
            written.into_iter().take(rules.len()).map(|rule| row(id.clone(), entry.since.unix_ms(), rule)),
        );
    }
    rows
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
        (status = 409, description = "A node runs a release that could not enforce this many rules."),
        (status = 507, description = "There are too many rules.")))]
async fn add(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<ManagedRule>,
) -> Result<Json<RuleChanged>, Refusal> {
    let rule = permit(&state, &headers, body)?;
    let text = rule.text().map_err(Refusal::wrong)?;
    let affected = RulePreview::of(&state, None, &rule).await?;
    catch_up(&state).await?;
    let table = Arc::clone(state.broker.admin().access_reload.rule_table());
    let compiled = TableRule::added(RuleId(u32::MAX), (u64::MAX, u128::MAX), &text);
    if RULES_MAX <= table.count_like(&compiled) {
        let kind = if compiled.is_indexed() {
            "for each user or client"
        } else {
            "that are not for one user or client"
        };
        let error = format!("there can be at most {RULES_MAX} built-in rules {kind}");
        return Err(Refusal::new(StatusCode::INSUFFICIENT_STORAGE, error));
    }
    let shadows = state.readers.read(move || table.shadows(&compiled)).await?;
    let upgraded = require_upgrade(&state, "this many rules");
    let added = change(&state, |edit| {
        add_guard(edit, (1, 0), upgraded)?;
        loop {
            let id = RuleId(rand::random()).to_string();
            let key = entry_key(RULE, &id);
            if !edit.has(&key) && key != GUARD_KEY {
                return edit.append(RULE, &id, text).map(|()| id).map_err(full);
            }
        }
    });
    let (id, mut spread) = added.await?;
    let configured = state.broker.admin().access_reload.configured();
    let is_allow = rule.permission == RulePermission::Allow;
    spread.warnings.extend(shadows::warnings(&shadows));
    spread.warn_if(is_allow && configured.allows_unmatched, ALLOWS_UNMATCHED);
    spread.warn_if(
        !is_allow && rule.asks_for_user() && configured.allows_anonymous,
        "this node accepts anonymous clients, to which a rule for users does not apply",
    );
    spread.warnings.extend(affected.sentences());
    Ok(Json(RuleChanged {
        rule: id,
        affected: Some(affected),
        shadowed_by: Some(shadows::rows(&shadows)),
        spread,
    }))
}

/// Remove an access rule, or the imported rules of a user or client, from all nodes, and check the connected clients again.
#[utoipa::path(delete, path = "/api/v1/rules",
    params(("id" = String, Query, pattern = "^([0-9a-f]{8}|(user|client|superuser):[^*]+)$", description = "The rule's id.")),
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
    let rule = query.require("id").map_err(Refusal::wrong)?.to_owned();
    let kind = match rule.contains(':') {
        true => rule.parse::<RuleSetId>().map(|_| RULE_SET).map_err(Refusal::wrong)?,
        false => rule.parse::<RuleId>().map(|_| RULE).map_err(Refusal::wrong)?,
    };
    let spread =
        remove_entry(&state, &entry_key(kind, &rule), None, format!("there is no rule {rule}")).await?;
    Ok(Json(RuleChanged { rule, affected: None, shadowed_by: None, spread }))
}
