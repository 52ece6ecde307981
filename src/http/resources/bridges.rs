//! `/api/v1/bridges`: the bridges and webhooks of the cluster, and the commands for their workers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flockmq_api::bridges::{
    BridgeAction, BridgeList, BridgeOutcome, CommandBridge, DeadLetterList, GetBridge, ListBridges,
    ListDeadLetters,
};
use flockmq_api::{ApiError, ErrorCode, Merge as _, Operation as _, Unreachable};
use flockmq_broker::{BridgeReport, FailedMessage, WorkerReport, WorkerState};
use flockmq_cluster::NodeId;
use flockmq_runtime::net::clock;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::executor::targets::{TargetNodes, is_name_of};
use crate::state::State;

/// The time for which a command waits for sessions that are between two nodes, and the pause between its attempts.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
const COMMAND_PAUSE: Duration = Duration::from_millis(100);
/// The time after which a move is requested again. A worker that connects in the meantime voids the offer of its session.
const MOVE_REPEAT: Duration = Duration::from_millis(500);

pub(super) fn register(routes: &mut Routes) {
    routes.add(list);
    routes.add(show);
    routes.add(list_dead_letters);
    routes.add(command);
}

async fn list(context: Context, request: ListBridges) -> Result<BridgeList, ApiError> {
    gather(&context, &TargetNodes::select(&context, &request.targets)?).await
}

async fn show(context: Context, request: GetBridge) -> Result<BridgeList, ApiError> {
    let nodes = TargetNodes::select(&context, &request.targets)?;
    let (bridge, unreachable) = find(&context, &nodes, &request.name).await?;
    Ok(BridgeList { bridges: vec![bridge], unreachable })
}

async fn list_dead_letters(context: Context, request: ListDeadLetters) -> Result<DeadLetterList, ApiError> {
    let mut nodes = TargetNodes::select(&context, &request.targets)?;
    let (bridge, unreachable) = match find(&context, &nodes, &request.name).await {
        // The peer that has sent this request asks all nodes, also those without the bridge.
        Err(_) if !nodes.is_cluster_wide => Default::default(),
        found => found?,
    };
    if bridge.failed == 0 {
        return Ok(DeadLetterList { messages: Vec::new(), total: 0, unreachable });
    }
    nodes.leave_out(&unreachable);
    let local = async {
        let messages = context.broker.workers().dead_letters(&request.name, request.messages_max()).await;
        Ok(DeadLetterList { messages, total: 0, unreachable: Vec::new() })
    };
    let mut list = nodes.run(&request, local).await?;
    // The reports of the bridge have the count of all nodes, also of those that have not sent their messages.
    list.total = bridge.failed;
    // This is done here for all nodes, because those of release 0.4.0 send payloads to any caller.
    if !context.is_operator() {
        list.messages.iter_mut().for_each(FailedMessage::hide_payload);
    }
    Ok(list)
}

/// Removes the payloads from a peer's response to a `GET` of this path, if it lists dead letters.
pub(crate) fn hide_payloads(path: &str, response: &mut Value) {
    let messages = response
        .get_mut("messages")
        .and_then(Value::as_array_mut)
        .filter(|_| path.starts_with(ListBridges::ROUTE.path));
    for message in messages.into_iter().flatten() {
        let mut letter: Option<FailedMessage> = serde_json::from_value(message.take()).ok();
        letter.iter_mut().for_each(FailedMessage::hide_payload);
        *message = json!(letter);
    }
}

async fn command(context: Context, mut request: CommandBridge) -> Result<BridgeOutcome, ApiError> {
    let mut nodes = TargetNodes::select(&context, &request.targets)?;
    let action = request.action;
    if request.body.node.is_some() != (action == BridgeAction::Move) {
        return Err(ApiError::bad_request("node: required for move, and not allowed for other actions"));
    }
    if request.body.id.is_some() && !matches!(action, BridgeAction::Retry | BridgeAction::PurgeFailed) {
        return Err(ApiError::bad_request("id: allowed only for retry and purge_failed"));
    }
    let destination = request.body.node.as_deref().map(|node| live_node(&context, node)).transpose()?;
    let (to, to_name) = destination.unzip();
    if !nodes.is_cluster_wide {
        return Ok(BridgeOutcome { done: true, ..execute_locally(&context, &request, to).await? });
    }
    // The peers get the node's id, because a name can be ambiguous there.
    request.body.node = to.map(|id| id.to_string());
    let name = &request.name;
    let (bridge, unreachable) = find(&context, &nodes, name).await?;
    nodes.leave_out(&unreachable);
    if let Some(node) = to_name.as_ref().filter(|node| !bridge.nodes.contains(node)) {
        return Err(ApiError::conflict(format!("{node} has no bridge {name:?} in its configuration")));
    }

    let wanted: BTreeSet<u16> =
        bridge.workers.iter().map(|worker| worker.number).chain(0..bridge.configured_workers).collect();
    let deadline = clock::now() + COMMAND_TIMEOUT;
    let mut outcome = BridgeOutcome::default();
    let mut sent_at = clock::now();
    loop {
        let is_move_overdue = to.is_some() && sent_at + MOVE_REPEAT <= clock::now();
        if !wanted.is_subset(&outcome.workers) || action == BridgeAction::PurgeFailed || is_move_overdue {
            sent_at = clock::now();
            let mut gathered = nodes.ask_peers(&request).await;
            gathered.add_local(nodes.run_locally(execute_locally(&context, &request, to)).await?);
            let attempt = request.merge(gathered)?;
            outcome.unreachable.clone_from(&attempt.unreachable);
            outcome.add(attempt);
        }
        outcome.done = match action {
            BridgeAction::PurgeFailed => unreachable.is_empty() && outcome.unreachable.is_empty(),
            _ => wanted.is_subset(&outcome.workers),
        };
        if let Some(node) = &to_name {
            let workers = find(&context, &nodes, name).await?.0.workers;
            outcome.done &=
                wanted.len() <= workers.len() && workers.iter().all(|worker| worker.node == *node);
            // The old node may have been starting a worker when its session left, and then takes the
            // session back. That cannot happen once the new node has started the worker, because the
            // later connection wins. A target that is slow to respond only delays the reply.
            outcome.done &= workers.iter().all(has_started) || deadline <= clock::now();
        }
        // A second purge or retry would meet messages that have come since the command.
        let must_not_repeat =
            matches!(action, BridgeAction::Purge | BridgeAction::PurgeFailed) || 0 < outcome.retried;
        if outcome.done || must_not_repeat || deadline <= clock::now() {
            return Ok(outcome);
        }
        tokio::time::sleep(COMMAND_PAUSE).await;
    }
}

/// Whether the node that has a worker's session has started the worker, or will not start it.
fn has_started(worker: &WorkerReport) -> bool {
    worker.state != WorkerState::Retrying || worker.last_error.is_some()
}

/// Executes a command on this node's sessions. It runs to its end even if the caller stops waiting.
async fn execute_locally(
    state: &State,
    request: &CommandBridge,
    to: Option<NodeId>,
) -> Result<BridgeOutcome, ApiError> {
    let broker = Arc::clone(&state.broker);
    let CommandBridge { name, action, body, .. } = request.clone();
    let (sender, receiver) = oneshot::channel();
    state.tasks.spawn("bridge-command", async move {
        let workers = broker.workers();
        let mut outcome = BridgeOutcome::default();
        let numbers = match action {
            BridgeAction::Pause => workers.set_paused(&name, true).await,
            BridgeAction::Resume => workers.set_paused(&name, false).await,
            BridgeAction::Move => to.map(|to| workers.move_to(&name, to)).unwrap_or_default(),
            BridgeAction::Unpin => workers.unpin(&name).await,
            BridgeAction::Skip => workers.skip(&name),
            BridgeAction::Purge => {
                let (numbers, count) = workers.purge(&name).await;
                outcome.purged = count as u64;
                numbers
            }
            BridgeAction::PurgeFailed => {
                outcome.purged = workers.purge_dead_letters(&name, body.id.as_deref()).await as u64;
                Vec::new()
            }
            BridgeAction::Retry => {
                let (numbers, count) = workers.retry(&name, body.id.as_deref()).await;
                outcome.retried = count as u64;
                numbers
            }
        };
        outcome.workers.extend(numbers);
        _ = sender.send(outcome);
    });
    receiver.await.map_err(|_| ApiError::new(ErrorCode::Unavailable, "the action was interrupted"))
}

/// Finds the id and name of the one node that `text` names among those that take sessions.
fn live_node(state: &State, text: &str) -> Result<(NodeId, String), ApiError> {
    let mut nodes = vec![(state.identity.id, state.identity.name.clone())];
    if let Some(membership) = state.cluster.as_ref().map(|cluster| cluster.membership()) {
        let live = membership.heirs();
        nodes.extend(
            membership.standings().into_iter().filter(|it| live.contains(&it.id)).map(|it| (it.id, it.name)),
        );
    }
    nodes.retain(|(id, name)| is_name_of(text, *id, name));
    if 1 < nodes.len() {
        return Err(ApiError::conflict(format!("several nodes have the name {text:?}: give an id")));
    }
    nodes
        .pop()
        .ok_or_else(|| ApiError::new(ErrorCode::UnknownNode, format!("there is no live node {text:?}")))
}

async fn find(
    state: &State,
    nodes: &TargetNodes,
    name: &str,
) -> Result<(BridgeReport, Vec<Unreachable>), ApiError> {
    let BridgeList { bridges, unreachable } = gather(state, nodes).await?;
    let unknown = || ApiError::new(ErrorCode::NotFound, format!("there is no bridge {name:?}"));
    let bridge = bridges.into_iter().find(|bridge| bridge.name == name).ok_or_else(unknown)?;
    Ok((bridge, unreachable))
}

async fn gather(state: &State, nodes: &TargetNodes) -> Result<BridgeList, ApiError> {
    let local =
        async { Ok(BridgeList { bridges: state.broker.workers().report(), unreachable: Vec::new() }) };
    nodes.run(&ListBridges::default(), local).await
}
