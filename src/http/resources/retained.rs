//! `/api/v1/retained`: lists the retained messages, as a list or as a tree, and removes them.

use std::sync::Arc;

use flockmq_api::retained::tree::{
    BranchRemoved, GetRetainedTree, RemoveRetainedBranch, TreeBranch, TreePage, TreeRange,
};
use flockmq_api::retained::{ListRetained, RemoveRetained, RetainedPage, RetainedRemoved, RetainedRow};
use flockmq_api::{ApiError, Merge as _, Raw};
use flockmq_broker::{RetainedQuery, TreeChild, TreeLevel, TreeRest};
use flockmq_cluster::Identity;
use flockmq_runtime::net::clock;

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;

/// The maximum number of messages that a node removes for one request.
const REMOVALS_MAX: usize = 2_000;

pub(super) fn register(routes: &mut Routes) {
    routes.add(list);
    routes.add(remove);
    routes.add(get_tree);
    routes.add(remove_branch);
}

async fn list(context: Context, request: ListRetained) -> Result<RetainedPage, ApiError> {
    let filter = request.filter.as_deref().unwrap_or("#");
    let mut query = RetainedQuery::new(filter).map_err(|error| ApiError::bad_field("filter", error))?;
    query.payload_bytes_max = request.payload.map(|bytes| bytes.0);
    let page = request.paging.page()?;
    let nodes = TargetNodes::select(&context, &request.targets)?;
    let broker = Arc::clone(&context.broker);
    let Identity { id, name, .. } = context.identity.clone();
    let read = move || {
        let listed = broker.admin().retained.list_retained(clock::now(), &query, &page);
        let listed = listed.map_err(|error| ApiError::bad_field("after", error))?;
        let with_node =
            |row| Raw::new(&RetainedRow { nodes: None, node: Some(name.clone()), node_id: Some(id), row });
        let retained = listed.rows.into_iter().map(with_node).collect();
        Ok(RetainedPage { id, name, retained, next: listed.next, unreachable: Vec::new() })
    };
    let mut merged = nodes.run(&request, async { context.readers.read(read).await? }).await?;
    // With full replication, this node has the messages of an unreachable one, except those that each node generates under `$`.
    if request.targets.are_all()
        && !filter.starts_with('$')
        && context.broker.admin().retained.mirrors_retained()
    {
        merged.unreachable.retain(|node| !node.is_mirrored);
    }
    Ok(merged)
}

async fn remove(context: Context, request: RemoveRetained) -> Result<RetainedRemoved, ApiError> {
    let local = async {
        let is_removed = context.broker.admin().retained.remove_retained(clock::now(), &request.topic);
        if !is_removed.map_err(|error| ApiError::bad_field("topic", error))? {
            return Err(ApiError::missing("such retained message"));
        }
        let Identity { id, name, .. } = context.identity.clone();
        Ok(RetainedRemoved { id, removed: vec![name.clone()], name, unreachable: Vec::new() })
    };
    TargetNodes::select(&context, &request.targets)?.run_here_first(&request, local).await
}

async fn get_tree(context: Context, request: GetRetainedTree) -> Result<TreePage, ApiError> {
    let mut nodes = TargetNodes::select(&context, &request.targets)?;
    if nodes.includes_self && context.broker.admin().retained.mirrors_retained() {
        nodes.leave_out_peers();
    }
    nodes.run_here_first(&request, read_level(&context, &request)).await
}

async fn read_level(state: &State, request: &GetRetainedTree) -> Result<TreePage, ApiError> {
    let page = request.paging.page()?;
    let payload_bytes = request.payload.map(|bytes| bytes.0);
    let broker = Arc::clone(&state.broker);
    let topic = request.under.clone();
    let read =
        move || broker.admin().retained.list_level(clock::now(), topic.as_deref(), &page, payload_bytes);
    let TreeLevel { topics, bytes, branches, children, rest, is_complete } = state.readers.read(read).await?;
    let branch = |TreeChild { level, below, message }| {
        let topic = request.under.as_ref().map_or_else(|| level.clone(), |under| format!("{under}/{level}"));
        TreeBranch { level, topic, below, message: message.as_ref().map(Raw::new) }
    };
    Ok(TreePage {
        id: state.identity.id,
        name: state.identity.name.clone(),
        under: request.under.clone(),
        topics,
        bytes,
        branches,
        children: children.into_iter().map(branch).collect(),
        next: None,
        rest: rest.map(|TreeRest { first, last, branches, topics }| TreeRange {
            first,
            last,
            branches,
            topics,
        }),
        complete: is_complete,
        unreachable: Vec::new(),
    })
}

async fn remove_branch(context: Context, request: RemoveRetainedBranch) -> Result<BranchRemoved, ApiError> {
    let nodes = TargetNodes::select(&context, &request.targets)?;
    let local = async {
        let broker = Arc::clone(&context.broker);
        let topic = request.under.clone();
        let removal = context
            .readers
            .read(move || broker.admin().retained.remove_branch(clock::now(), &topic, REMOVALS_MAX));
        let (removed, more) = removal.await?.map_err(|error| ApiError::bad_field("under", error))?;
        Ok(BranchRemoved { removed, more, unreachable: Vec::new() })
    };
    let outcome = nodes.run_locally(local).await?;
    // A node that has all messages finishes first, and counts only its own removals, so that each message counts once.
    let has_all = nodes.includes_self && context.broker.admin().retained.mirrors_retained();
    if has_all
        && let Some(Ok(own)) = &outcome
        && own.reply.more
    {
        return Ok(BranchRemoved { removed: own.reply.removed, more: true, unreachable: Vec::new() });
    }
    let mut gathered = nodes.ask_peers(&request).await;
    if has_all {
        for part in &mut gathered.parts {
            part.reply.removed = 0;
        }
    }
    gathered.add_local(outcome);
    request.merge(gathered)
}
