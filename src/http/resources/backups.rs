//! `/api/v1/backups`: opens a backup or a restore on all nodes, and passes its steps to them over the links.
//!
//! Opening and closing are audited. The steps in between are too many for that, and need an open job.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flockmq_api::backups::{
    BackupClosed, BackupJob, BackupNode, CloseBackup, EncodedBackupStep, OpenBackup, RunBackupStep,
    STEP_BODY_BYTES_MAX,
};
use flockmq_api::{ApiError, BODY_BYTES_MAX, ErrorCode, Role};
use flockmq_broker::backup::Moment;
use flockmq_cluster::{NodeId, NodeStatus, QueryMethod, RemoteQuery};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use futures_util::future::join_all;
use serde_json::Value;

use super::access::registry;
use super::node_labels::NodeLabels;
use crate::executor::audit::AuditEntry;
use crate::executor::body::read_upload;
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::state::State;

/// The start of the path of a peer's query, followed by a verb, a slash and the job's id. No HTTP port has this path.
const PEER_PREFIX: &str = "/backup/";
/// Time limit of a peer's answer; shorter than that of a request.
const PEER_TIME_MAX: Duration = Duration::from_secs(9);
/// The verbs of a peer's query. A step that does not fit into one query begins with pieces.
const CREATE: &str = "create";
const RESTORE: &str = "restore";
const PIECE: &str = "piece";
const STEP: &str = "step";
const CLOSE: &str = "close";

pub(super) fn register(routes: &mut Routes) {
    routes.add(open_job);
    routes.add_unparsed::<RunBackupStep, _>(run_job_step);
    routes.add(close_job);
    let denial = || {
        ApiError::new(
            ErrorCode::OperatorRequired,
            "it allows no changes and shows no payloads: give it http.token_file or http.users_file",
        )
    };
    routes.add_for_peers(PEER_PREFIX.to_owned(), Role::Operator, denial, act_for_peer);
}

async fn open_job(context: Context, request: OpenBackup) -> Result<BackupJob, ApiError> {
    let action = request.body.action;
    if ![CREATE, RESTORE].contains(&action.as_str()) {
        return Err(ApiError::bad_request("action must be create or restore"));
    }
    let labels = NodeLabels::new(context.cluster.as_deref());
    let own =
        BackupNode { id: context.identity.id, name: labels.of(context.identity.id, &context.identity.name) };
    let mut job =
        BackupJob { id: format!("{:032x}", rand::random::<u128>()), nodes: vec![own], left: Vec::new() };
    for NodeStatus { id, name: bare, state, .. } in context.peers() {
        let name = labels.of(id, &bare);
        match state {
            "live" => job.nodes.push(BackupNode { id, name }),
            "left" => job.left.push(BackupNode { id, name }),
            "down" => {
                let word = if name == bare { bare } else { id.short() };
                let error =
                    format!("{name} is down: start it, or remove it with `flockmq cluster forget {word}`");
                return Err(ApiError::new(ErrorCode::NodeUnreachable, error));
            }
            _ => return Err(ApiError::conflict(format!("{name} is {state}"))),
        }
    }
    // All jobs open the nodes in one order, so the job that gets the first node gets them all.
    job.nodes.sort_cold_by_key(|node| (node.name.clone(), node.id));
    for (opened, node) in job.nodes.iter().enumerate() {
        if let Err(refusal) = ask(&context, node.id, &action, &job.id, &[]).await {
            join_all(job.nodes[..opened].iter().map(|node| ask(&context, node.id, CLOSE, &job.id, &[])))
                .await;
            return Err(ApiError { message: format!("{}: {}", node.name, refusal.message), ..refusal });
        }
    }
    Ok(job)
}

async fn run_job_step(context: Context, body: Body) -> Result<Response, ApiError> {
    let id = context.path_parameter("id")?;
    let node: NodeId = context.path_parameter("node")?.parse().map_err(ApiError::bad_request)?;
    let body = read_upload(body, STEP_BODY_BYTES_MAX).await?;
    // The original holds the share of the memory budget until the step has been passed on.
    let json = body.clone();
    let decode = move || {
        let EncodedBackupStep { step } = serde_json::from_slice(&json).map_err(ApiError::bad_request)?;
        BASE64_STANDARD.decode(step).map_err(ApiError::bad_request)
    };
    let step = context.readers.read(decode).await??;
    let mut pieces = step.chunks(BODY_BYTES_MAX);
    let last = pieces.next_back().unwrap_or_default();
    for piece in pieces {
        ask(&context, node, PIECE, id, piece).await?;
    }
    Ok(ask(&context, node, STEP, id, last).await?.into_response())
}

async fn close_job(context: Context, request: CloseBackup) -> Result<BackupClosed, ApiError> {
    let id = request.id;
    let nodes: Vec<NodeId> =
        context.peers().iter().map(|peer| peer.id).chain([context.identity.id]).collect();
    // A node that does not answer gives the job up by itself.
    join_all(nodes.into_iter().map(|node| ask(&context, node, CLOSE, &id, &[]))).await;
    Ok(BackupClosed { closed: id })
}

/// Has this node or a peer act on a job.
async fn ask(state: &State, node: NodeId, verb: &str, id: &str, body: &[u8]) -> Result<Vec<u8>, ApiError> {
    const EARLIER: &str = "it runs an earlier release, which does not support backups: upgrade it";
    if node == state.identity.id {
        return act(state, verb.to_owned(), id.to_owned(), body.to_vec()).await;
    }
    let failed = |reason: &str| ApiError::new(ErrorCode::NodeUnreachable, reason);
    let queries = state.cluster.as_ref().map(|cluster| cluster.queries()).filter(|it| it.can_ask(node));
    let queries = queries.ok_or_else(|| failed("the link to it is down, or cluster.sessions is false"))?;
    if !queries.can_post(node) {
        return Err(failed(EARLIER));
    }
    let path = format!("{PEER_PREFIX}{verb}/{id}");
    let query = RemoteQuery { method: QueryMethod::Post(body.to_vec()), may_change: true, path };
    let answer = tokio::time::timeout(PEER_TIME_MAX, queries.ask(node, query)).await;
    let answer = answer
        .map_err(|_| failed("it does not respond"))?
        .ok_or_else(|| failed("the link to it was interrupted"))?;
    match StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY) {
        StatusCode::OK => Ok(answer.body),
        StatusCode::NOT_FOUND => Err(failed(EARLIER)),
        status => {
            let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
            let mut error = ApiError::from_response(status, &body);
            if body["error"].is_null() {
                "it is still starting".clone_into(&mut error.message);
            }
            Err(error)
        }
    }
}

/// `path` is the part behind [`PEER_PREFIX`].
async fn act_for_peer(context: Context, path: String, body: Vec<u8>) -> Result<Vec<u8>, ApiError> {
    let (verb, id) = path.split_once('/').ok_or_else(|| ApiError::bad_request("the query names no job"))?;
    let reply = act(&context, verb.to_owned(), id.to_owned(), body).await?;
    if [CREATE, RESTORE].contains(&verb) {
        AuditEntry::log_for_peer(&Method::POST, &format!("{PEER_PREFIX}{path}"), &[], StatusCode::OK);
    }
    Ok(reply)
}

/// Acts on this node's job, on a thread that serves no clients.
async fn act(state: &State, verb: String, id: String, body: Vec<u8>) -> Result<Vec<u8>, ApiError> {
    let (broker, registry) = (Arc::clone(&state.broker), Arc::clone(registry(state)?));
    let acted = state.readers.read(move || {
        let (backups, (now, unix_ms)) = (broker.backups(), clock::both());
        match verb.as_str() {
            CREATE | RESTORE if backups.open(now, &id, verb == RESTORE) => {}
            CREATE | RESTORE => return Err("another backup or restore is running".to_owned()),
            PIECE => backups.receive(&id, &body)?,
            STEP => {
                backups.receive(&id, &body)?;
                return backups.run(Moment { now, unix_ms }, &id, &registry);
            }
            CLOSE => backups.close(&id),
            _ => return Err("it does not know this query".to_owned()),
        }
        Ok(Vec::new())
    });
    acted.await?.map_err(ApiError::conflict)
}
