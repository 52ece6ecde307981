//! What is known of the members of each group, node by node.

use std::collections::BTreeMap;

use super::{GroupState, RemoteGroup};
use crate::cluster::node_id::NodeId;
use crate::message::{Qos, Room};
use crate::topic::SubscriptionFilter;

/// Counters of one group, by what its publishers have in common: see [`States::next_snapshot`].
const LANES: usize = 16;
/// Groups without members that peers are told of; who was not told keeps what it has for as long as the link lives.
const GONE_MAX: usize = 16_384;

/// One node that has members of a group, as far as is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLoad {
    /// The node.
    pub node: NodeId,
    /// Its members.
    pub state: GroupState,
}

/// What a choice of a node is made from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSnapshot {
    /// The nodes, in the order of their ids.
    pub views: Vec<NodeLoad>,
    /// Counts the messages of the group, those of one lane: each has one more than the last.
    pub ticket: u32,
}

/// The states of all groups.
#[derive(Debug)]
pub struct States {
    me: NodeId,
    groups: BTreeMap<SubscriptionFilter, Group>,
    /// Grows with each change of an own state.
    version: u64,
    /// The own states in the order of their last changes, those of groups without members too.
    changes: BTreeMap<u64, SubscriptionFilter>,
}

#[derive(Debug, Default)]
struct Group {
    nodes: BTreeMap<NodeId, GroupState>,
    tickets: [u32; LANES],
    /// Where the own state is among the changes; 0 when it never was.
    version: u64,
}

impl States {
    /// Nothing is known.
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self { me, groups: BTreeMap::new(), version: 0, changes: BTreeMap::new() }
    }

    /// How the own members stand now, of all groups that have any. Returns a number that has changed when peers are to
    /// be told something.
    pub fn set_own(&mut self, unix_ms: u64, states: Vec<(SubscriptionFilter, GroupState)>) -> u64 {
        let me = self.me;
        let present: BTreeMap<SubscriptionFilter, GroupState> = states.into_iter().collect();
        let vanished: Vec<SubscriptionFilter> = self
            .groups
            .iter()
            .filter(|(share, group)| group.nodes.contains_key(&me) && !present.contains_key(*share))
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
            let group = self.groups.entry(share.clone()).or_default();
            let since = group.nodes.get(&me).map_or(0, |known| known.since);
            state.since = match (state.connected(), since) {
                (0, _) => 0,
                (_, 0) => unix_ms.max(1),
                (_, since) => since,
            };
            if group.nodes.insert(me, state) != Some(state) {
                self.note_change(&share);
            }
            members += 1;
        }
        if GONE_MAX < self.changes.len() - members {
            self.drop_gone();
        }
        self.version
    }

    fn note_change(&mut self, share: &SubscriptionFilter) {
        let group = self.groups.entry(share.clone()).or_default();
        self.version += 1;
        self.changes.remove(&group.version);
        group.version = self.version;
        self.changes.insert(self.version, share.clone());
    }

    /// Peers are told once more how the own members of a group stand: one of them has another idea of it.
    pub fn retell(&mut self, share: &SubscriptionFilter) {
        if self.groups.get(share).is_some_and(|group| group.nodes.contains_key(&self.me)) {
            self.note_change(share);
        }
    }

    /// Gives up telling of groups that are gone.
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

    /// The own states that have changed after `told`, at most so many and with so many bytes of text but for the last,
    /// and up to where that is.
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
            let group = self.groups.get(share);
            let state = group.and_then(|group| group.nodes.get(&self.me)).copied().unwrap_or_default();
            states.push((share.clone(), state));
            told = *version;
        }
        (states, told)
    }

    /// What a peer tells of its members. Returns the groups of which it has somebody ready, and had nobody before.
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
            let before = self.groups.entry(share.clone()).or_default().nodes.insert(peer, state);
            if 0 < state.ready && before.is_none_or(|before| before.ready == 0) {
                opened.push(share);
            }
        }
        opened
    }

    /// The peer is gone, or begins to tell everything.
    pub fn on_gone(&mut self, peer: NodeId) {
        self.groups.values_mut().for_each(|group| _ = group.nodes.remove(&peer));
    }

    /// Forgets groups that nobody has said anything of for a while.
    pub fn sweep(&mut self) {
        self.groups.retain(|_, group| !group.nodes.is_empty() || group.version != 0);
    }

    /// The nodes of a group as they stand, and the number of the message in its lane.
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

    /// The same without taking a number.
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

    /// The node was given a message.
    pub fn on_given(&mut self, share: &SubscriptionFilter, node: NodeId) {
        self.change(share, node, |state| state.load = state.load.saturating_add(1));
    }

    /// It has seen to it.
    pub fn on_done(&mut self, share: &SubscriptionFilter, node: NodeId) {
        self.change(share, node, |state| state.load = state.load.saturating_sub(1));
    }

    /// It has no better place than this for a message of that QoS. It will tell how its members really stand.
    pub fn on_refused(&mut self, share: &SubscriptionFilter, node: NodeId, best: Room, qos: Qos) {
        if qos == Qos::AtMostOnce {
            return; // That says little of other messages.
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
        // The own state is looked at again all the time.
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

    /// Whether the node has said that one of its members has a place as good as that.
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
