//! `/api/v1/topics`: the tree of all topics with their rates, and the latest messages of one topic.
//!
//! Each node counts the messages that are published at it. Only sums and the listed messages cross the links.

use std::sync::Arc;

use flockmq_api::topics::{GetTopicHistory, ListTopics, TopicHistory, TopicListing, TopicMessage};
use flockmq_api::{ApiError, PayloadBytes};
use flockmq_broker::{TopicContents, TopicReport, TopicSelection};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::net::clock;

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;
use crate::state::monitor::unix_ms_of;

pub(super) fn register(routes: &mut Routes) {
    routes.add(list);
    routes.add(get_history);
}

async fn list(context: Context, mut request: ListTopics) -> Result<TopicListing, ApiError> {
    let selection = match (&request.under, &request.find) {
        (under, None) => TopicSelection::Under(under.clone()),
        (None, Some(text)) => {
            TopicSelection::search(text).map_err(|error| ApiError::bad_field("find", error))?
        }
        (Some(_), Some(_)) => return Err(ApiError::bad_request("under and find cannot be combined")),
    };
    let page = request.paging.page()?;
    let contents = contents(request.retained, request.payload);
    let nodes = TargetNodes::select(&context, &request.targets)?;
    request.retained = Some(peers_list_retained(&context, &nodes, contents));
    let broker = Arc::clone(&context.broker);
    let read = move || {
        let page = broker.admin().topics.list(clock::now(), &selection, &page, contents);
        TopicListing { page, next: None, unreachable: Vec::new() }
    };
    nodes.run(&request, context.readers.read(read)).await
}

async fn get_history(context: Context, mut request: GetTopicHistory) -> Result<TopicHistory, ApiError> {
    TopicRef::parse(&request.topic).map_err(|error| ApiError::bad_field("topic", error))?;
    let contents = contents(request.retained, request.payload);
    let nodes = TargetNodes::select(&context, &request.targets)?;
    request.retained = Some(peers_list_retained(&context, &nodes, contents));
    nodes.run(&request, read_history(&context, &request, contents)).await
}

async fn read_history(
    state: &State,
    request: &GetTopicHistory,
    contents: TopicContents,
) -> Result<TopicHistory, ApiError> {
    let asked_at = clock::now();
    let broker = Arc::clone(&state.broker);
    let topic = request.topic.clone();
    let report =
        state.readers.read(move || broker.admin().topics.follow(clock::now(), &topic, contents)).await?;
    let TopicReport { count, per_second, retained, mut messages } = report;
    if let Some(seconds) = request.seconds {
        messages.retain(|(_, at, _)| asked_at.saturating_duration_since(*at).as_secs() < seconds);
    }
    let clocks @ (_, now_ms) = clock::both();
    let messages = messages.into_iter().map(|(serial, at, message)| TopicMessage {
        key: format!("{}-{}-{serial}", state.identity.id.short(), state.identity.incarnation),
        at_ms: unix_ms_of(at, clocks),
        node: state.identity.name.clone(),
        message,
    });
    Ok(TopicHistory {
        now_ms,
        count,
        per_second,
        retained,
        messages: messages.collect(),
        unreachable: Vec::new(),
    })
}

fn contents(retained: Option<bool>, payload: Option<PayloadBytes>) -> TopicContents {
    TopicContents { has_retained: retained.unwrap_or(true), payload_bytes_max: payload.map(|bytes| bytes.0) }
}

/// The peers leave out their retained messages if this node lists them all.
fn peers_list_retained(state: &State, nodes: &TargetNodes, contents: TopicContents) -> bool {
    let has_all = nodes.includes_self && state.broker.admin().retained.mirrors_retained();
    contents.has_retained && !has_all
}
