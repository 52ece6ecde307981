//! The tree of retained topics: one level with its counts and values, and the removal of a branch.

use std::collections::BTreeMap;

use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::{Paging, PayloadBytes, Targets};
use crate::raw::Raw;
use crate::route::{Role, Route};

operation! {
    /// List one level of the tree of retained messages.
    ///
    /// A node that has all retained messages responds alone, and shows its own `$SYS` topics.
    #[derive(Default)]
    pub struct GetRetainedTree {
        pub targets: Targets,
        pub paging: Paging,
        /// The topic whose children are listed; by default the top level.
        pub under: Option<String>,
        /// Bytes of each payload to include. The caller needs permission to make changes.
        pub payload: Option<PayloadBytes>,
    }
    route = Route::get("/api/v1/retained/tree", Role::Viewer)
        .returns(200, "One page.");
    reply = TreePage;
}

impl FanOut for GetRetainedTree {
    const ABILITY: Option<&'static str> = Some("list its tree");
}

impl Merge for GetRetainedTree {
    fn merge(&self, mut gathered: Gathered<TreePage>) -> Result<TreePage, ApiError> {
        let mut merged = TreePage {
            id: gathered.id,
            name: gathered.name.clone(),
            under: self.under.clone(),
            topics: 0,
            bytes: 0,
            branches: 0,
            children: Vec::new(),
            next: None,
            rest: None,
            complete: true,
            unreachable: gathered.unreachable(),
        };
        // The nodes that are asked have different messages, so their counts add up.
        let mut children: BTreeMap<String, TreeBranch> = BTreeMap::new();
        for page in gathered.take_replies() {
            merged.topics = merged.topics.saturating_add(page.topics);
            merged.bytes = merged.bytes.saturating_add(page.bytes);
            merged.branches = merged.branches.saturating_add(page.branches);
            merged.complete &= page.complete;
            if let Some(range) = page.rest {
                widen(&mut merged.rest, range);
            }
            for child in page.children {
                let Some(known) = children.get_mut(&child.level) else {
                    children.insert(child.level.clone(), child);
                    continue;
                };
                known.below = known.below.saturating_add(child.below);
                known.message = known.message.take().or(child.message);
                merged.branches = merged.branches.saturating_sub(1);
            }
        }
        for (level, child) in children {
            // From the first child that a node has left out on, the counts are incomplete.
            let is_counted_fully = merged.rest.as_ref().is_none_or(|rest| level < rest.first);
            if merged.children.len() < self.paging.rows_max() && is_counted_fully {
                merged.children.push(child);
            } else {
                let topics = child.below.saturating_add(child.message.is_some().into());
                widen(&mut merged.rest, TreeRange { first: level.clone(), last: level, branches: 1, topics });
            }
        }
        merged.next =
            merged.children.last().filter(|_| merged.rest.is_some()).map(|child| child.level.clone());
        Ok(merged)
    }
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

/// One page of the children of a topic.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TreePage {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of that node.
    pub name: String,
    /// The topic; `null` for the top level.
    pub under: Option<String>,
    /// Retained messages below the topic.
    pub topics: u64,
    /// Bytes of their payloads.
    pub bytes: u64,
    /// Children on all pages. With `retained.mode = "fetch"`, a child on another page may count once for each node.
    pub branches: u64,
    /// The children on this page, sorted by level.
    pub children: Vec<TreeBranch>,
    /// The `after` of the next page; `null` on the last.
    pub next: Option<String>,
    /// The children on later pages.
    pub rest: Option<TreeRange>,
    /// Whether every topic was counted. A node stops at five million.
    pub complete: bool,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// One child of a topic.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TreeBranch {
    /// The child's last level.
    pub level: String,
    /// The child's Topic Name.
    pub topic: String,
    /// Retained messages below the child.
    pub below: u64,
    /// The child's own retained message.
    #[schema(value_type = Option<flockmq_broker::RetainedListing>)]
    pub message: Option<Raw<flockmq_broker::RetainedListing>>,
}

/// A range of children that are not listed.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TreeRange {
    /// The level of the first.
    pub first: String,
    /// The level of the last.
    pub last: String,
    /// The number of children.
    pub branches: u64,
    /// Retained messages at and below them.
    pub topics: u64,
}

operation! {
    /// Remove the retained messages at and below a topic, up to 2,000 at each node.
    pub struct RemoveRetainedBranch {
        /// The Topic Name.
        #[schema(min_length = 1, example = "lights")]
        pub under: String,
        pub targets: Targets,
    }
    route = Route::delete("/api/v1/retained/tree", Role::Operator)
        .returns(200, "The progress.");
    reply = BranchRemoved;
}

impl FanOut for RemoveRetainedBranch {
    const ABILITY: Option<&'static str> = Some("remove a subtree");
}

impl Merge for RemoveRetainedBranch {
    fn merge(&self, mut gathered: Gathered<BranchRemoved>) -> Result<BranchRemoved, ApiError> {
        let mut merged = BranchRemoved { unreachable: gathered.unreachable(), ..BranchRemoved::default() };
        for reply in gathered.take_replies() {
            merged.removed = merged.removed.saturating_add(reply.removed);
            merged.more |= reply.more;
        }
        Ok(merged)
    }
}

/// The progress of a branch's removal.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct BranchRemoved {
    /// The number of retained messages that this request has removed.
    pub removed: u64,
    /// Whether a node has more of them. Repeat the request then.
    pub more: bool,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}
