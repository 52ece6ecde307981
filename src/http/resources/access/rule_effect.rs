//! `/api/v1/rules/preview`: the subscriptions that a rule would restrict, on all nodes.

use std::sync::Arc;

use flockmq_api::ApiError;
use flockmq_api::access::rules::{PreviewRule, RulePreview};
use flockmq_auth::managed::{ManagedRule, RuleAction, RuleOrder, RulePermission, TableRule};
use flockmq_broker::AffectedSubscriptions;

use super::registry;
use crate::executor::context::Context;
use crate::executor::targets::TargetNodes;

pub(super) async fn preview(context: Context, request: PreviewRule) -> Result<RulePreview, ApiError> {
    let nodes = TargetNodes::select(&context, &request.targets)?;
    let rule = &request.body;
    let compiled = ManagedRule::compile(&rule.text().map_err(ApiError::bad_request)?).ok();
    let restricts = rule.permission == RulePermission::Deny && rule.action != RuleAction::Publish;
    let Some((priority, settings)) = compiled.filter(|_| restricts) else {
        return Ok(RulePreview::default());
    };
    registry(&context)?;
    let broker = Arc::clone(&context.broker);
    let compiled = TableRule::new(RuleOrder::newest(priority), settings);
    let read = move || RulePreview {
        effect: broker.admin().access_reload.preview(broker.clients(), compiled),
        unreachable: Vec::new(),
    };
    nodes.run(&request, context.readers.read(read)).await
}

/// The effect of a rule in sentences.
pub(super) fn sentences(preview: &RulePreview) -> Vec<String> {
    let narrowed = "these subscriptions continue without the denied topics";
    let again = "; a client that subscribes to one again is refused, unless auth.subscribe is \"filter\"";
    let narrowed = list(&preview.effect.narrowed).map(|list| format!("{narrowed}: {list}{again}"));
    let ended = list(&preview.effect.ended).map(|list| format!("these subscriptions are removed: {list}"));
    let unknown = preview
        .unreachable
        .iter()
        .map(|node| format!("the subscribers on {} are not listed: {}", node.name, node.reason));
    narrowed.into_iter().chain(ended).chain(unknown).collect()
}

fn list(affected: &AffectedSubscriptions) -> Option<String> {
    let mut names: Vec<String> =
        affected.examples.iter().map(|it| format!("{} ({})", it.client, it.filter)).collect();
    let more = affected.count.saturating_sub(names.len());
    names.extend((0 < more).then(|| format!("and {more} more")));
    (!names.is_empty()).then(|| names.join(", "))
}
