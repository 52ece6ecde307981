//! The known member load of each group, by node.

use std::collections::{BTreeMap, BTreeSet};

use flockmq_mqtt::message::{Qos, Room};
use flockmq_mqtt::topic::SubscriptionFilter;

use super::{GroupState, RemoteGroup};
use crate::node_id::NodeId;

/// Number of message counters per group. Each publisher maps to one lane: see [`States::next_snapshot`].
const LANES: usize = 16;
/// Maximum number of tombstones for groups without local members. A peer that misses one keeps its stale
/// state for the lifetime of the link.
const GONE_MAX: usize = 16_384;

/// The known load of one node's members of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLoad {
    /// The node.
    pub node: NodeId,
    /// Its members.
    pub state: GroupState,
}

/// A snapshot of a group, the input for choosing a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSnapshot {
    /// The nodes, in the order of their ids.
    pub views: Vec<NodeLoad>,
    /// The message's sequence number within its lane of the group.
    pub ticket: u32,
}

/// The states of all groups.
#[derive(Debug)]
pub struct States {
    me: NodeId,
    groups: BTreeMap<SubscriptionFilter, Group>,
    /// Incremented on each change of a local state.
    version: u64,
    /// The local groups by the version of their last change, including groups that no longer have members.
    changes: BTreeMap<u64, SubscriptionFilter>,
    /// The groups that a member has joined since the last sample began, which may therefore lack it.
    joined: BTreeSet<SubscriptionFilter>,
}

#[derive(Debug, Default)]
struct Group {
    nodes: BTreeMap<NodeId, GroupState>,
    /// The states that peers had before a refusal lowered them.
    before_refusal: BTreeMap<NodeId, GroupState>,
    tickets: [u32; LANES],
    /// The key of the local state in `changes`; 0 if it has none.
    version: u64,
}

impl States {
    /// Creates an empty table.
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self { me, groups: BTreeMap::new(), version: 0, changes: BTreeMap::new(), joined: BTreeSet::new() }
    }

    /// Notes a new local member ahead of the next sample, because its QoS decides whether peers may redispatch a
    /// message when this node fails. Returns whether peers need an update.
    pub(super) fn on_joined(
        &mut self,
        unix_ms: u64,
        share: &SubscriptionFilter,
        room: Room,
        qos: Qos,
    ) -> bool {
        self.joined.insert(share.clone());
        let known = self.own(share);
        let mut own = known.unwrap_or_default();
        if own.members() == 0 {
            own.add(room, 0);
        }
        own.is_repeatable = qos != Qos::ExactlyOnce && known.is_none_or(|known| known.is_repeatable);
        self.store_own(unix_ms, share, own)
    }

    /// Call before the members are sampled for [`Self::set_own`].
    pub(super) fn begin_sample(&mut self) {
        self.joined.clear();
    }

    /// Sets the states of all groups with local members. Returns the version, which changes when peers need
    /// an update.
    pub fn set_own(&mut self, unix_ms: u64, states: Vec<(SubscriptionFilter, GroupState)>) -> u64 {
        let me = self.me;
        let present: BTreeMap<SubscriptionFilter, GroupState> = states.into_iter().collect();
        let vanished: Vec<SubscriptionFilter> = self
            .groups
            .iter()
            .filter(|(share, group)| group.nodes.contains_key(&me) && !present.contains_key(*share))
            .filter(|(share, _)| !self.joined.contains(*share))
            .map(|(share, _)| share.clone())
            .collect();
        for share in vanished {
            if let Some(group) = self.groups.get_mut(&share) {
                group.nodes.remove(&me);
            }
            self.note_change(&share);
        }
        let mut members = 0;
        for (share, mut state) in present {
            if self.joined.contains(&share) {
                state.is_repeatable &= self.is_repeatable(&share, me);
                if state.members() == 0 {
                    continue;
                }
            }
            self.store_own(unix_ms, &share, state);
            members += 1;
        }
        if GONE_MAX < self.changes.len() - members {
            self.drop_gone();
        }
        self.version
    }

    fn own(&self, share: &SubscriptionFilter) -> Option<GroupState> {
        self.groups.get(share)?.nodes.get(&self.me).copied()
    }

    /// Stores the local state of a group and returns whether it changed. `since` keeps its value for as long as
    /// any member is connected.
    fn store_own(&mut self, unix_ms: u64, share: &SubscriptionFilter, mut state: GroupState) -> bool {
        let nodes = &mut self.groups.entry(share.clone()).or_default().nodes;
        let since = nodes.get(&self.me).map_or(0, |known| known.since);
        state.since = match (state.connected(), since) {
            (0, _) => 0,
            (_, 0) => unix_ms.max(1),
            (_, since) => since,
        };
        let is_changed = nodes.insert(self.me, state) != Some(state);
        if is_changed {
            self.note_change(share);
        }
        is_changed
    }

    fn note_change(&mut self, share: &SubscriptionFilter) {
        let group = self.groups.entry(share.clone()).or_default();
        self.version += 1;
        self.changes.remove(&group.version);
        group.version = self.version;
        self.changes.insert(self.version, share.clone());
    }

    /// Resends the local state of a group, because a peer's view of it is stale.
    pub fn retell(&mut self, share: &SubscriptionFilter) {
        if self.own(share).is_some() {
            self.note_change(share);
        }
    }

    /// Drops the tombstones of groups without local members.
    fn drop_gone(&mut self) {
        let me = self.me;
        let groups = &mut self.groups;
        self.changes.retain(|_, share| {
            let is_kept = groups.get(share).is_some_and(|group| group.nodes.contains_key(&me));
            if !is_kept && let Some(group) = groups.get_mut(share) {
                group.version = 0;
            }
            is_kept
        });
    }

    /// Returns the local states that changed after version `told`, and the version reached. Limited to `max`
    /// entries and to `bytes_max` bytes of text, not counting the last entry.
    #[must_use]
    pub fn changes_since(
        &self,
        told: u64,
        max: usize,
        bytes_max: usize,
    ) -> (Vec<(SubscriptionFilter, GroupState)>, u64) {
        let mut states = Vec::new();
        let (mut told, mut bytes) = (told, 0);
        for (version, share) in self.changes.range(told + 1..).take(max) {
            if bytes_max < bytes {
                break;
            }
            bytes += share.text_len();
            states.push((share.clone(), self.own(share).unwrap_or_default()));
            told = *version;
        }
        (states, told)
    }

    /// Records a peer's report. Returns the groups in which the peer newly has a ready member.
    pub fn on_states(
        &mut self,
        peer: NodeId,
        states: Vec<(SubscriptionFilter, GroupState)>,
    ) -> Vec<SubscriptionFilter> {
        let mut opened = Vec::new();
        for (share, state) in states {
            if state.members() == 0 {
                if let Some(group) = self.groups.get_mut(&share) {
                    group.nodes.remove(&peer);
                }
                continue;
            }
            let group = self.groups.entry(share.clone()).or_default();
            group.before_refusal.remove(&peer);
            let before = group.nodes.insert(peer, state);
            if 0 < state.ready && before.is_none_or(|before| before.ready == 0) {
                opened.push(share);
            }
        }
        opened
    }

    /// Ends the effect of refusals, and returns the groups with an offline member here and a ready one at a peer.
    ///
    /// Reports alone would leave such a member's messages waiting. A report can overtake the refusal that it
    /// corrects, and a member that leaves and returns between two samples causes none.
    pub fn review(&mut self) -> Vec<SubscriptionFilter> {
        let mut open = Vec::new();
        for (share, group) in &mut self.groups {
            for (node, before) in std::mem::take(&mut group.before_refusal) {
                group
                    .nodes
                    .entry(node)
                    .and_modify(|state| *state = GroupState { load: state.load, ..before });
            }
            let may_have_messages = group.nodes.get(&self.me).is_some_and(|own| 0 < own.away || 0 < own.full);
            if may_have_messages
                && group.nodes.iter().any(|(node, state)| *node != self.me && 0 < state.ready)
            {
                open.push(share.clone());
            }
        }
        open
    }

    /// Forgets a peer's states because it is gone or is starting a full report.
    pub fn on_gone(&mut self, peer: NodeId) {
        self.groups.values_mut().for_each(|group| _ = group.nodes.remove(&peer));
    }

    /// Removes groups that have neither a node state nor a tombstone.
    pub fn sweep(&mut self) {
        self.groups.retain(|_, group| !group.nodes.is_empty() || group.version != 0);
    }

    /// Returns a snapshot of the group and allocates the next message number in the lane.
    pub fn next_snapshot(&mut self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        let next_snapshot = self.look(group, has_own, lane);
        if let Some(known) = self.groups.get_mut(&*group.share) {
            let ticket = &mut known.tickets[lane % LANES];
            *ticket = ticket.wrapping_add(1);
        } else {
            let mut new = Group::default();
            new.tickets[lane % LANES] = 1;
            self.groups.insert((*group.share).clone(), new);
        }
        next_snapshot
    }

    /// Returns a snapshot of the group without allocating a message number.
    #[must_use]
    pub fn look(&self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        let known = self.groups.get(&*group.share);
        let state = |node: NodeId| {
            let state = known.and_then(|known| known.nodes.get(&node));
            NodeLoad { node, state: state.copied().unwrap_or(GroupState::UNKNOWN) }
        };
        let own = has_own.then_some(self.me);
        let mut views: Vec<NodeLoad> = group.nodes.iter().copied().chain(own).map(state).collect();
        views.sort_by_key(|view| view.node);
        GroupSnapshot { views, ticket: known.map_or(0, |known| known.tickets[lane % LANES]) }
    }

    /// Whether all of the node's members have reported a QoS below 2.
    pub(super) fn is_repeatable(&self, share: &SubscriptionFilter, node: NodeId) -> bool {
        self.groups
            .get(share)
            .and_then(|group| group.nodes.get(&node))
            .is_some_and(|state| state.is_repeatable)
    }

    /// Adds a dispatched message to the node's load.
    pub fn on_given(&mut self, share: &SubscriptionFilter, node: NodeId) {
        self.change(share, node, |state| state.load = state.load.saturating_add(1));
    }

    /// Subtracts a completed delivery from the node's load.
    pub fn on_done(&mut self, share: &SubscriptionFilter, node: NodeId) {
        self.change(share, node, |state| state.load = state.load.saturating_sub(1));
    }

    /// Lowers the node's assumed availability to `best` after a refusal, until its next report or the next
    /// [`Self::review`].
    pub fn on_refused(&mut self, share: &SubscriptionFilter, node: NodeId, best: Room, qos: Qos) {
        if qos == Qos::AtMostOnce {
            return; // A QoS 0 refusal says little about other messages.
        }
        if let Some(group) = self.groups.get_mut(share)
            && let Some(state) = group.nodes.get(&node)
        {
            group.before_refusal.entry(node).or_insert(*state);
        }
        self.change(share, node, |state| {
            if best < Room::Now {
                state.busy = state.busy.saturating_add(std::mem::take(&mut state.ready));
            }
            if best < Room::Queue {
                state.full = state.full.saturating_add(std::mem::take(&mut state.busy));
                state.since = 0;
            }
            if best < Room::Away {
                state.full = state.full.saturating_add(std::mem::take(&mut state.away));
            }
        });
    }

    fn change(&mut self, share: &SubscriptionFilter, node: NodeId, change: impl FnOnce(&mut GroupState)) {
        // The local state is refreshed continually and needs no estimate.
        if node == self.me {
            return;
        }
        if let Some(state) = self.groups.get_mut(share).and_then(|group| group.nodes.get_mut(&node)) {
            change(state);
        }
    }

    /// Whether nothing is known of any group.
    #[cfg(test)]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether the node has reported a member with at least this availability.
    #[must_use]
    pub fn has_room(&self, share: &SubscriptionFilter, node: NodeId, least: Room) -> bool {
        let state = self.groups.get(share).and_then(|group| group.nodes.get(&node));
        state.is_some_and(|state| least <= state.best(Qos::AtLeastOnce))
    }

    /// Whether any of these nodes is believed to have a member that is connected.
    #[must_use]
    pub fn has_connected(&self, group: &RemoteGroup) -> bool {
        let next_snapshot = self.look(group, false, 0);
        next_snapshot.views.iter().any(|view| Room::Queue <= view.state.best(Qos::AtLeastOnce))
    }
}
