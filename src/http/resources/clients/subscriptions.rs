//! Lists the subscriptions, and adds or removes one at the node that has the client.

use std::sync::Arc;
use std::time::Duration;

use flockmq_api::clients::subscriptions::{
    AddSubscription, ListSubscriptions, RemoveSubscription, SubscriptionChanged, SubscriptionPage,
    SubscriptionRow,
};
use flockmq_api::{ApiError, Raw};
use flockmq_broker::{SubscriptionEdit, SubscriptionEditError, SubscriptionQuery};
use flockmq_cluster::Identity;
use flockmq_runtime::net::clock;

use super::listings::parse_pattern;
use crate::executor::context::Context;
use crate::executor::targets::TargetNodes;
use crate::resources::messages::publish::until_safe;
use crate::state::State;

/// Longest wait for the peers to learn a route; shorter than the time that a peer has for its answer.
const ROUTE_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn list_subscriptions(
    context: Context,
    request: ListSubscriptions,
) -> Result<SubscriptionPage, ApiError> {
    let mut query = SubscriptionQuery {
        client: parse_pattern("client", &request.client)?,
        filter: parse_pattern("filter", &request.filter)?,
        share: request.share.clone(),
        topic: None,
    };
    if let Some(topic) = &request.topic {
        query = query.matching(topic).map_err(|error| ApiError::bad_field("topic", error))?;
    }
    let page = request.paging.page()?;
    let broker = Arc::clone(&context.broker);
    let Identity { id, name, .. } = context.identity.clone();
    let read = move || {
        let listed = broker.admin().listings.list_subscriptions(&query, &page);
        let with_node = |row| Raw::new(&SubscriptionRow { node: name.clone(), node_id: id, row });
        let subscriptions = listed.rows.into_iter().map(with_node).collect();
        SubscriptionPage { id, name, subscriptions, next: listed.next, unreachable: Vec::new() }
    };
    TargetNodes::select(&context, &request.targets)?.run(&request, context.readers.read(read)).await
}

pub(super) async fn add_subscription(
    context: Context,
    request: AddSubscription,
) -> Result<SubscriptionChanged, ApiError> {
    let editor = &context.broker.admin().subscriptions;
    let local = async {
        settle(&context, editor.add(clock::now(), &request.id, &request.body.filter, request.body.qos)).await
    };
    TargetNodes::select(&context, &request.targets)?.run_here_first(&request, local).await
}

pub(super) async fn remove_subscription(
    context: Context,
    request: RemoveSubscription,
) -> Result<SubscriptionChanged, ApiError> {
    let editor = &context.broker.admin().subscriptions;
    let local = async { settle(&context, editor.remove(clock::now(), &request.id, &request.filter)).await };
    TargetNodes::select(&context, &request.targets)?.run_here_first(&request, local).await
}

/// Waits until a change is stored and routed.
async fn settle(
    state: &State,
    edit: Result<SubscriptionEdit, SubscriptionEditError>,
) -> Result<SubscriptionChanged, ApiError> {
    let SubscriptionEdit { durability, routed } = match edit {
        Ok(edit) => edit,
        Err(SubscriptionEditError::Unknown) => return Err(ApiError::missing("such subscription")),
        Err(error @ (SubscriptionEditError::Filter(_) | SubscriptionEditError::Qos)) => {
            return Err(ApiError::bad_request(error));
        }
        Err(error) => return Err(ApiError::conflict(error.to_string())),
    };
    if !matches!(tokio::time::timeout(ROUTE_TIME_MAX, routed).await, Ok(Ok(()))) {
        let problem =
            "the subscription is in effect, but a peer has not confirmed it yet: repeat the request";
        return Err(ApiError::conflict(problem));
    }
    let unstored = |_| ApiError::conflict("the change is in effect, but the node cannot store it");
    until_safe(&durability).await.map_err(unstored)?;
    let Identity { id, name, .. } = state.identity.clone();
    Ok(SubscriptionChanged { id, changed: vec![name.clone()], name, unreachable: Vec::new() })
}
