//! A leader's record of the leases that it has granted in its term.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::command::Decision;
use super::table::Head;
use crate::node_id::NodeId;

/// A node's request for a lease, which counts from the moment at which the node asks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LeaseRequest {
    /// The index of the node's `Join`.
    pub(super) since: u64,
    /// The node's share of the watermark.
    pub(super) progress: u64,
    /// The nodes that keep a SUBACK of this node waiting.
    pub(super) late: Vec<NodeId>,
}

struct Holder {
    since: u64,
    /// The time after which the node is declared out.
    due_at: Instant,
    /// An `Out` may be in the log, so the node gets no lease any more.
    is_condemned: bool,
    progress: u64,
    late: Vec<NodeId>,
}

pub(super) struct Leases {
    /// The time from a grant to `Out`: the lease, and a margin.
    patience: Duration,
    holders: BTreeMap<NodeId, Holder>,
}

impl Leases {
    pub(super) fn new(patience: Duration) -> Self {
        Self { patience, holders: BTreeMap::new() }
    }

    /// Follows the table. A node that is new to this leader may have got a lease from an earlier one just now.
    fn follow(&mut self, now: Instant, head: &Head) {
        self.holders.retain(|node, it| head.nodes.get(node).is_some_and(|known| known.since == it.since));
        for (node, record) in head.nodes_in() {
            let (since, due_at) = (record.since, now + self.patience);
            let holder = || Holder { since, due_at, is_condemned: false, progress: 0, late: Vec::new() };
            self.holders.entry(node).or_insert_with(holder);
        }
    }

    /// Returns whether the lease is granted. A quorum must have confirmed this leader since the request came, and `head`
    /// must have all that was committed then.
    pub(super) fn grant(&mut self, now: Instant, head: &Head, node: NodeId, request: LeaseRequest) -> bool {
        self.follow(now, head);
        // A node that waits for most others is itself the one that cannot receive. It loses its lease instead of them.
        let node_count = self.holders.len();
        let is_deaf = |late: &[NodeId]| node_count < 2 * late.len();
        let waits_for_node =
            |other: &Holder| !other.is_condemned && other.late.contains(&node) && !is_deaf(&other.late);
        let is_late = is_deaf(&request.late) || self.holders.values().any(waits_for_node);
        let Some(holder) = self.holders.get_mut(&node).filter(|it| it.since == request.since) else {
            return false;
        };
        (holder.progress, holder.late) = (request.progress, request.late);
        let is_granted = !is_late && !holder.is_condemned;
        if is_granted {
            holder.due_at = now + self.patience;
        }
        is_granted
    }

    /// The index that every node that is in has reached.
    pub(super) fn watermark(&mut self, now: Instant, head: &Head) -> u64 {
        self.follow(now, head);
        self.holders.values().map(|holder| holder.progress).fold(head.applied, u64::min)
    }

    /// The decisions that are due. Each is repeated until the table has it.
    pub(super) fn decisions(&mut self, now: Instant, head: &Head) -> Vec<Decision> {
        let through = self.watermark(now, head);
        let mut decisions = Vec::new();
        for (node, holder) in &mut self.holders {
            holder.is_condemned |= holder.due_at <= now;
            decisions
                .extend(holder.is_condemned.then_some(Decision::Out { node: *node, since: holder.since }));
        }
        let is_sweep_due = head.swept_at < head.changed_at && head.changed_at <= through;
        decisions.extend(is_sweep_due.then_some(Decision::Sweep { through }));
        decisions
    }
}
