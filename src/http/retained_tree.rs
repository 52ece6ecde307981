//! `GET /api/v1/retained/tree`: one level of the retained topics, with counts and values.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::HeaderMap;
use flockmq_broker::{TreeChild, TreeLevel, TreeRest};
use flockmq_cluster::NodeId;
use flockmq_runtime::net::ask::Method;
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::changes::{Refusal, allow};
use super::flock::{Audience, NODE, SCOPE, Unreachable};
use super::listings::{page, payload_bytes};
use super::openapi::{Paging, Routes, Scope, serve};
use super::query::Query;
use super::state::State;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, tree);
}

/// One page of the children of a topic.
#[derive(Serialize, ToSchema)]
struct TreePage {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of that node.
    name: String,
    /// The topic; `null` for the top level.
    under: Option<String>,
    /// Retained messages below the topic.
    topics: u64,
    /// Bytes of their payloads.
    bytes: u64,
    /// Children on all pages. With `retained.mode = "fetch"`, a child on another page may count once for each node.
    branches: u64,
    /// The children on this page, sorted by level.
    children: Vec<TreeBranch>,
    /// The `after` of the next page; `null` on the last.
    next: Option<String>,
    /// The children on later pages.
    rest: Option<TreeRange>,
    /// Whether every topic was counted. A node stops at five million.
    complete: bool,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// One child of a topic.
#[derive(Serialize, Deserialize, ToSchema)]
struct TreeBranch {
    /// The child's last level.
    level: String,
    /// The child's Topic Name.
    topic: String,
    /// Retained messages below the child.
    below: u64,
    /// The child's own retained message.
    #[schema(value_type = Option<flockmq_broker::RetainedListing>)]
    message: Option<Value>,
}

/// A range of children that are not listed.
#[derive(Serialize, Deserialize, ToSchema)]
struct TreeRange {
    /// The level of the first.
    first: String,
    /// The level of the last.
    last: String,
    /// The number of children.
    branches: u64,
    /// Retained messages at and below them.
    topics: u64,
}

/// One node's part of the answer.
#[derive(Deserialize)]
struct Counted {
    topics: u64,
    bytes: u64,
    branches: u64,
    children: Vec<TreeBranch>,
    rest: Option<TreeRange>,
    complete: bool,
}

/// List one level of the tree of retained messages.
///
/// A node that has all retained messages responds alone, and shows its own `$SYS` topics.
#[utoipa::path(get, path = "/api/v1/retained/tree",
    params(Scope, Paging,
        ("under" = Option<String>, Query, description = "The topic whose children are listed; by default the top level."),
        ("payload" = Option<u32>, Query, maximum = 65536,
            description = "Bytes of each payload to include. The caller needs permission to make changes.")),
    responses((status = 200, description = "One page.", body = TreePage)))]
async fn tree(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<TreePage>, Refusal> {
    let names = ["under", "payload", "limit", "after", NODE, SCOPE];
    let query = Query::parse(query.as_deref().unwrap_or_default(), &names).map_err(Refusal::wrong)?;
    let (page, payload) = (page(&query)?, query.get("payload").map(payload_bytes).transpose()?);
    if payload.is_some() {
        allow(&state, &headers)?;
    }
    let (audience, under, limit) = (Audience::of(&state, &query)?, query.get("under"), page.limit());
    let (mut parts, mut unreachable) = (Vec::new(), Vec::new());
    if audience.is_here {
        let (broker, topic) = (Arc::clone(&state.broker), under.map(str::to_owned));
        let read = move || broker.admin().retained.list_level(clock::now(), topic.as_deref(), &page, payload);
        parts.push(Counted::new(under, state.readers.read(read).await?));
    }
    if !audience.is_here || !state.broker.admin().retained.mirrors_retained() {
        let path = format!("/api/v1/retained/tree?{}", query.without(&[SCOPE, NODE]));
        let replies;
        (replies, unreachable) = audience.ask(&Method::GET, &path).await;
        for reply in replies {
            match Counted::deserialize(&reply.value) {
                Ok(part) => parts.push(part),
                Err(_) => unreachable.push(Unreachable::lacking(&reply, "list its tree")),
            }
        }
    }
    let Counted { topics, bytes, branches, children, rest, complete } = merge(parts, limit);
    let next = children.last().filter(|_| rest.is_some()).map(|child| child.level.clone());
    let (id, name, under) = (state.identity.id, state.identity.name.clone(), under.map(str::to_owned));
    Ok(Json(TreePage {
        id,
        name,
        under,
        topics,
        bytes,
        branches,
        children,
        next,
        rest,
        complete,
        unreachable,
    }))
}

impl Counted {
    fn new(under: Option<&str>, level: TreeLevel) -> Self {
        let TreeLevel { topics, bytes, branches, children, rest, is_complete } = level;
        let branch = |TreeChild { level, below, message }| {
            let topic = under.map_or_else(|| level.clone(), |under| format!("{under}/{level}"));
            TreeBranch { level, topic, below, message: message.map(|message| json!(message)) }
        };
        let rest = rest.map(|TreeRest { first, last, branches, topics }| TreeRange {
            first,
            last,
            branches,
            topics,
        });
        let children = children.into_iter().map(branch).collect();
        Self { topics, bytes, branches, children, rest, complete: is_complete }
    }
}

/// Adds up the levels of nodes that hold different messages.
fn merge(parts: Vec<Counted>, limit: usize) -> Counted {
    let mut all =
        Counted { topics: 0, bytes: 0, branches: 0, children: Vec::new(), rest: None, complete: true };
    let mut children: BTreeMap<String, TreeBranch> = BTreeMap::new();
    for part in parts {
        all.topics = all.topics.saturating_add(part.topics);
        all.bytes = all.bytes.saturating_add(part.bytes);
        all.branches = all.branches.saturating_add(part.branches);
        all.complete &= part.complete;
        part.rest.into_iter().for_each(|range| widen(&mut all.rest, range));
        for child in part.children {
            let Some(known) = children.get_mut(&child.level) else {
                children.insert(child.level.clone(), child);
                continue;
            };
            known.below = known.below.saturating_add(child.below);
            known.message = known.message.take().or(child.message);
            all.branches = all.branches.saturating_sub(1);
        }
    }
    for (level, child) in children {
        // From the first child that a node has left out on, the counts are incomplete.
        if all.children.len() < limit && all.rest.as_ref().is_none_or(|rest| level < rest.first) {
            all.children.push(child);
        } else {
            let topics = child.below.saturating_add(child.message.is_some().into());
            widen(&mut all.rest, TreeRange { first: level.clone(), last: level, branches: 1, topics });
        }
    }
    all
}

fn widen(rest: &mut Option<TreeRange>, more: TreeRange) {
    *rest = Some(match rest.take() {
        None => more,
        Some(known) => TreeRange {
            first: known.first.min(more.first),
            last: known.last.max(more.last),
            branches: known.branches.saturating_add(more.branches),
            topics: known.topics.saturating_add(more.topics),
        },
    });
}
