//! `/api/v1/rules/preview`: the subscriptions that a rule would restrict, on all nodes.

use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::HeaderMap;
use flockmq_auth::managed::{ManagedRule, RuleAction, RuleOrder, RulePermission, TableRule};
use flockmq_broker::{AffectedSubscriptions, RuleEffect};
use serde::{Deserialize as _, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::{parse_query, registry};
use crate::changes::{Body, Refusal, permit};
use crate::flock::{Audience, NODE, SCOPE, Unreachable};
use crate::openapi::{Routes, Scope, serve};
use crate::state::State;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, preview);
}

/// The subscriptions that a rule restricts.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct RulePreview {
    #[serde(flatten)]
    effect: RuleEffect,
    /// The nodes whose subscriptions are not counted.
    unreachable: Vec<Unreachable>,
}

/// List the subscriptions that a rule would restrict, without adding it.
#[utoipa::path(post, path = "/api/v1/rules/preview", params(Scope), request_body = ManagedRule,
    responses((status = 200, description = "The effect of the rule.", body = RulePreview)))]
async fn preview(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    body: Body<ManagedRule>,
) -> Result<Json<RulePreview>, Refusal> {
    let rule = permit(&state, &headers, body)?;
    Ok(Json(RulePreview::of(&state, query.as_deref(), &rule).await?))
}

impl RulePreview {
    /// Asks the nodes that `query` selects.
    pub(super) async fn of(state: &State, query: Option<&str>, rule: &ManagedRule) -> Result<Self, Refusal> {
        let audience = Audience::of(state, &parse_query(query, &[SCOPE, NODE])?)?;
        let compiled = ManagedRule::compile(&rule.text().map_err(Refusal::wrong)?).ok();
        let restricts = rule.permission == RulePermission::Deny && rule.action != RuleAction::Publish;
        let Some((priority, settings)) = compiled.filter(|_| restricts) else { return Ok(Self::default()) };
        registry(state)?;
        let (broker, is_here) = (Arc::clone(&state.broker), audience.is_here);
        let compiled = TableRule::new(RuleOrder::newest(priority), settings);
        let here = state
            .readers
            .read(move || is_here.then(|| broker.admin().access_reload.preview(broker.clients(), compiled)));
        let body = json!(rule);
        let (here, (replies, mut unreachable)) =
            tokio::join!(here, audience.post("/api/v1/rules/preview", &body));
        let mut effect = here?.unwrap_or_default();
        for reply in replies {
            match RuleEffect::deserialize(&reply.value) {
                Ok(there) => effect.add(there),
                Err(_) => {
                    unreachable.push(Unreachable::lacking(&reply, "keep the allowed part of a subscription"))
                }
            }
        }
        Ok(Self { effect, unreachable })
    }

    /// The effect in sentences.
    pub(super) fn sentences(&self) -> Vec<String> {
        let narrowed = "these subscriptions continue without the denied topics";
        let again = "; a client that subscribes to one again is refused, unless auth.subscribe is \"filter\"";
        let narrowed = list(&self.effect.narrowed).map(|list| format!("{narrowed}: {list}{again}"));
        let ended = list(&self.effect.ended).map(|list| format!("these subscriptions are removed: {list}"));
        let unknown = self
            .unreachable
            .iter()
            .map(|it| format!("the subscribers on {} are not listed: {}", it.name, it.reason));
        narrowed.into_iter().chain(ended).chain(unknown).collect()
    }
}

fn list(affected: &AffectedSubscriptions) -> Option<String> {
    let mut names: Vec<String> =
        affected.examples.iter().map(|it| format!("{} ({})", it.client, it.filter)).collect();
    let more = affected.count.saturating_sub(names.len());
    names.extend((0 < more).then(|| format!("and {more} more")));
    (!names.is_empty()).then(|| names.join(", "))
}
