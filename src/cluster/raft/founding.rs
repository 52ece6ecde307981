//! Finding a group: founding one, following the one that exists, or giving way to another.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::command::{GroupId, RaftId};
use crate::node_id::NodeId;

/// A node's report of its place in Raft mode, which it sends to all peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Standing {
    pub(super) name: String,
    pub(super) has_disk: bool,
    pub(super) raft_id: RaftId,
    /// The incarnation that had last opened the node's log before this one.
    pub(super) log_of: u64,
    /// The group that the node belongs to. Without a log, this is a promise to the group's founder.
    pub(super) group: Option<GroupId>,
    /// A group that an operator has replaced with this one. Its other members follow.
    pub(super) replaces: Option<GroupId>,
    pub(super) has_log: bool,
    /// The group has never had a second node.
    pub(super) is_alone: bool,
    /// The nodes that the node's configuration names for the founding; `None` until it has found them all.
    pub(super) founding_set: Option<BTreeSet<NodeId>>,
    /// The node serves as in gossip mode until the flock has switched.
    pub(super) is_lenient: bool,
    /// The node's table is in the strict mode.
    pub(super) is_strict: bool,
    pub(super) has_lease: bool,
    pub(super) hears_leader: bool,
}

/// The next thing to do about the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Stay,
    /// Discard the log, and join this group. `is_replacement` passes an operator's order on.
    Follow {
        group: GroupId,
        is_replacement: bool,
    },
    /// Draw the id of a new group, for the others to promise themselves to.
    Offer,
    /// Begin the log. These are the nodes with disks in the order of their ids, which the caller trims to the voters.
    Found(Vec<NodeId>),
    /// These nodes of the founding set are not ready.
    Wait(Vec<NodeId>),
    /// No node of the founding set has a data directory.
    LacksDisk,
}

/// Decides for the node `me`, whose own standing is among `nodes`. `offered` is the group that this incarnation has drawn.
pub(super) fn next_step(me: NodeId, nodes: &BTreeMap<NodeId, Standing>, offered: Option<GroupId>) -> Step {
    let Some(own) = nodes.get(&me) else { return Step::Stay };
    let founded = || nodes.values().filter(|it| it.has_log).filter_map(|it| Some((it.group?, it)));
    let foreign = || founded().filter(|(group, _)| Some(*group) != own.group && Some(*group) != own.replaces);
    if let Some((group, _)) = foreign().find(|(_, it)| own.group.is_some() && it.replaces == own.group) {
        return Step::Follow { group, is_replacement: true };
    }
    let gives_way = |(group, other): &(GroupId, &Standing)| match own.has_log {
        true => own.is_alone && (!other.is_alone || Some(*group) < own.group),
        false => founded().all(|(group, _)| Some(group) != own.group),
    };
    if let Some((group, _)) = foreign().filter(gives_way).min_by_key(|(group, it)| (it.is_alone, *group)) {
        return Step::Follow { group, is_replacement: false };
    }
    if founded().next().is_some() { Step::Stay } else { found(me, own, nodes, offered) }
}

fn found(me: NodeId, own: &Standing, nodes: &BTreeMap<NodeId, Standing>, offered: Option<GroupId>) -> Step {
    // The set also has the nodes that its members name, so no file needs to list them all.
    let (mut set, mut missing) = (BTreeSet::new(), Vec::new());
    let Some(mut open) = own.founding_set.clone() else { return Step::Stay };
    while let Some(node) = open.pop_first() {
        if set.insert(node) {
            match nodes.get(&node).and_then(|it| it.founding_set.as_ref()) {
                Some(named) => open.extend(named),
                None => missing.push(node),
            }
        }
    }
    if !missing.is_empty() {
        return Step::Wait(missing);
    }
    let with_disk: Vec<NodeId> = set.iter().copied().filter(|node| nodes[node].has_disk).collect();
    let Some(founder) = with_disk.first().copied() else { return Step::LacksDisk };
    if founder != me {
        return match nodes[&founder].group {
            Some(group) if set.contains(&me) && Some(group) != own.group => {
                Step::Follow { group, is_replacement: false }
            }
            _ => Step::Wait(vec![founder]),
        };
    }
    if offered.is_none() || offered != own.group {
        return Step::Offer;
    }
    set.retain(|node| nodes[node].group != offered);
    if set.is_empty() { Step::Found(with_disk) } else { Step::Wait(set.into_iter().collect()) }
}
