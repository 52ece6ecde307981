//! `/api/v1/rules`: the access rules of the API.

use std::sync::Arc;

use flockmq_api::access::rules::{
    AddRule, ListRules, PreviewRule, RemoveRule, RuleChanged, RuleList, RuleRow,
};
use flockmq_api::{ApiError, ErrorCode, Targets};
use flockmq_auth::managed::{
    GUARD_KEY, ManagedRule, RULE, RULE_SET, RULES_MAX, RuleId, RuleOrder, RuleOrigin, RulePermission,
    RuleSelection, RuleSetId, TableRule, entry_key,
};
use flockmq_cluster::AccessRegistry;

use super::earlier_releases::{add_guard, require_upgrade};
use super::{catch_up, change, full, registry, remove_entry, rule_effect, shadows};
use crate::executor::context::Context;
use crate::executor::routes::Routes;

/// Rows of a page without `limit`: more than earlier releases had rules, because their clients read only one page.
const PAGE_ROWS_DEFAULT: usize = 2 * RULES_MAX;
pub(crate) const ALLOWS_UNMATCHED: &str = "this node also allows everything that no rule matches: to change that, \
     set auth.no_match = \"deny\" or add a final rule with `flockmq rules add deny --priority 1000`";

pub(super) fn register(routes: &mut Routes) {
    routes.add(list);
    routes.add(add);
    routes.add(remove);
}

async fn list(context: Context, request: ListRules) -> Result<RuleList, ApiError> {
    let limit = request.limit.map_or(PAGE_ROWS_DEFAULT, |limit| limit.0);
    let after = request
        .after
        .as_deref()
        .map(str::parse::<RuleOrder>)
        .transpose()
        .map_err(|error| ApiError::bad_field("after", error))?;
    let selection = match (request.user.as_deref(), request.client_id.as_deref()) {
        (None, None) if request.general != Some(true) => RuleSelection::All,
        (user, client_id) => RuleSelection::Of(user, client_id),
    };
    let (registry, access) = (Arc::clone(registry(&context)?), &context.broker.admin().access_reload);
    let mut page = access.rule_table().page(selection, after.as_ref(), limit + 1);
    let has_more = limit < page.len();
    page.truncate(limit);
    let next = page.last().filter(|_| has_more).map(|rule| rule.order().to_string());
    let rules = context.readers.read(move || rows(&registry, &page)).await?;
    let configured = access.configured();
    Ok(RuleList {
        rules,
        next,
        total: access.rule_table().total(),
        indexed: access.rule_table().indexed(),
        file_rules: configured.file_rules,
        acl_file: configured.has_acl_file,
        no_match: if configured.allows_unmatched { RulePermission::Allow } else { RulePermission::Deny },
    })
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

async fn add(context: Context, request: AddRule) -> Result<RuleChanged, ApiError> {
    let rule = request.body;
    let text = rule.text().map_err(ApiError::bad_request)?;
    let affected = rule_effect::preview(
        context.clone(),
        PreviewRule { targets: Targets::default(), body: rule.clone() },
    )
    .await?;
    catch_up(&context).await?;
    let table = Arc::clone(context.broker.admin().access_reload.rule_table());
    let compiled = TableRule::added(RuleId(u32::MAX), (u64::MAX, u128::MAX), &text);
    if RULES_MAX <= table.count_like(&compiled) {
        let kind = if compiled.is_indexed() {
            "for each user or client"
        } else {
            "that are not for one user or client"
        };
        let error = format!("there can be at most {RULES_MAX} built-in rules {kind}");
        return Err(ApiError::new(ErrorCode::LimitReached, error));
    }
    let shadows = context.readers.read(move || table.shadows(&compiled)).await?;
    let upgraded = require_upgrade(&context, "this many rules");
    let added = change(&context, |edit| {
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
    let configured = context.broker.admin().access_reload.configured();
    let is_allow = rule.permission == RulePermission::Allow;
    spread.warnings.extend(shadows::warnings(&shadows));
    spread.warn_if(is_allow && configured.allows_unmatched, ALLOWS_UNMATCHED);
    spread.warn_if(
        !is_allow && rule.asks_for_user() && configured.allows_anonymous,
        "this node accepts anonymous clients, to which a rule for users does not apply",
    );
    spread.warnings.extend(rule_effect::sentences(&affected));
    Ok(RuleChanged { rule: id, affected: Some(affected), shadowed_by: Some(shadows::rows(&shadows)), spread })
}

async fn remove(context: Context, request: RemoveRule) -> Result<RuleChanged, ApiError> {
    let rule = request.id;
    let kind = match rule.contains(':') {
        true => rule.parse::<RuleSetId>().map(|_| RULE_SET).map_err(ApiError::bad_request)?,
        false => rule.parse::<RuleId>().map(|_| RULE).map_err(ApiError::bad_request)?,
    };
    let spread =
        remove_entry(&context, &entry_key(kind, &rule), None, format!("there is no rule {rule}")).await?;
    Ok(RuleChanged { rule, affected: None, shadowed_by: None, spread })
}
