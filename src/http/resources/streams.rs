//! The streams of `[[stream]]`: their state in the cluster, purging, and the stored messages of a topic.

use std::sync::Arc;

use flockmq_api::streams::{
    GetStream, ListStreamMessages, ListStreams, PurgeStream, StoredMessages, StreamList, StreamPurged,
    StreamedMessage,
};
use flockmq_api::{ApiError, ErrorCode, Merge as _};
use flockmq_broker::{PayloadListing, StreamMessage};
use flockmq_mqtt::topic::TopicRef;
use tokio::sync::oneshot;

use super::messages::live::sampled_payload_bytes;
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;

const LIMIT_DEFAULT: usize = 100;

pub(super) fn register(routes: &mut Routes) {
    routes.add(list);
    routes.add(show);
    routes.add(purge);
    routes.add(list_messages);
}

async fn list(context: Context, request: ListStreams) -> Result<StreamList, ApiError> {
    gather(&context, &TargetNodes::select(&context, &request.targets)?).await
}

async fn show(context: Context, request: GetStream) -> Result<StreamList, ApiError> {
    find(&context, &TargetNodes::select(&context, &request.targets)?, &request.name).await
}

async fn purge(context: Context, request: PurgeStream) -> Result<StreamPurged, ApiError> {
    let mut nodes = TargetNodes::select(&context, &request.targets)?;
    if nodes.is_cluster_wide {
        let unreachable = find(&context, &nodes, &request.name).await?.unreachable;
        nodes.leave_out(&unreachable);
    }
    let mut gathered = nodes.ask_peers(&request).await;
    gathered.add_local(nodes.run_locally(purge_locally(&context, request.name.clone())).await?);
    request.merge(gathered)
}

/// Purges the stream if this node has its messages. The purge runs to its end even if the caller stops waiting.
async fn purge_locally(state: &State, name: String) -> Result<StreamPurged, ApiError> {
    let broker = Arc::clone(&state.broker);
    let (sender, receiver) = oneshot::channel();
    state.tasks.spawn("stream-purge", async move { _ = sender.send(broker.streams().purge(&name).await) });
    let purged = receiver.await.ok().flatten();
    Ok(StreamPurged { done: purged.is_some(), purged: purged.unwrap_or_default(), unreachable: Vec::new() })
}

async fn list_messages(context: Context, request: ListStreamMessages) -> Result<StoredMessages, ApiError> {
    TopicRef::parse(&request.topic).map_err(|error| ApiError::bad_field("topic", error))?;
    let limit = request.limit.map_or(LIMIT_DEFAULT, |limit| limit.0);
    let shown_bytes = sampled_payload_bytes(request.payload)?;
    let Some(history) = context.broker.streams().history(&request.topic, limit).await else {
        return Ok(StoredMessages::default());
    };
    Ok(StoredMessages {
        stream: Some(history.stream),
        messages: history.messages.iter().map(|message| describe(message, shown_bytes)).collect(),
        complete: history.is_complete,
    })
}

fn describe(stored: &StreamMessage, shown_bytes: usize) -> StreamedMessage {
    let message = &stored.message;
    let payload = message.payload();
    let shown = PayloadListing::new(&payload[..payload.len().min(shown_bytes)], payload.len());
    StreamedMessage {
        at_ms: stored.unix_us / 1_000,
        position: stored.position,
        topic: message.topic().as_str().to_owned(),
        qos: message.qos().into(),
        retain: message.retain(),
        publisher: message.publication().publisher.map(str::to_owned),
        payload_bytes: payload.len(),
        payload: shown.text,
        payload_base64: shown.base64,
        payload_truncated: shown.is_truncated,
    }
}

async fn find(state: &State, nodes: &TargetNodes, name: &str) -> Result<StreamList, ApiError> {
    let mut list = gather(state, nodes).await?;
    list.streams.retain(|stream| stream.name == name);
    if list.streams.is_empty() {
        return Err(ApiError::new(ErrorCode::NotFound, format!("there is no stream {name:?}")));
    }
    Ok(list)
}

async fn gather(state: &State, nodes: &TargetNodes) -> Result<StreamList, ApiError> {
    let local =
        async { Ok(StreamList { streams: state.broker.streams().report(), unreachable: Vec::new() }) };
    nodes.run(&ListStreams::default(), local).await
}
