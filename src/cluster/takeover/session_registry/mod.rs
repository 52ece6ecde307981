//! The session registry. From `cluster.directory_min_nodes` nodes on, two *registry nodes* per client know
//! where its session is, so a CONNECT queries two nodes instead of all. Sans-io: frames, link events and time
//! in; frames out.
//!
//! The registry is soft state. Every node registers its sessions with their registry nodes, and registers all
//! of them again in a new *round* when a link opens or closes. A node's *view* is the node itself and its
//! linked peers; only nodes with the same view choose the same registry nodes. A registry node therefore
//! reports its records as complete only when every node in its view has finished a round in that view. A
//! claim relies on the registry only while every peer is known to share the view and to know that this node
//! does. Otherwise the claim asks all nodes, which is always correct.
//!
//! A lookup also registers the sender. When two nodes claim a session concurrently, both query both registry
//! nodes, and each registry node tells the later one about the earlier one.

pub mod driver;
pub mod frame;
mod question;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_mqtt::session::ClientId;

use self::frame::RegistryFrame;
use self::question::Question;
use self::records::{Heard, VoidRecords};
use super::frame::in_chunks;
use crate::hash::{FNV_OFFSET, fnv, mix};
use crate::node_id::NodeId;
use crate::rendezvous::Candidates;
use crate::stamp::Stamp;

/// Registry nodes per client.
const REGISTRY_NODES: usize = 2;
/// Time for which the links must be stable before a registration round starts. Links tend to change in
/// bursts.
const SETTLE_PAUSE: Duration = Duration::from_millis(250);
/// Maximum number of records that a registry node keeps per node. Beyond it, the records count as incomplete.
const RECORDS_MAX: usize = 1 << 22;

/// An action for the driver. Actions must be executed in order.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a frame.
    Send {
        /// To this peer.
        to: NodeId,
        /// The frame.
        frame: RegistryFrame,
    },
    /// Send these sessions, followed by the view; see [`RegistryFrame::telling`].
    Tell {
        /// To this peer.
        to: NodeId,
        /// The number of the registration round.
        number: u64,
        /// The view.
        view: u64,
        /// The sessions for which the peer is a registry node.
        sessions: Vec<(ClientId, Stamp)>,
    },
    /// Request the claimed session from the located nodes.
    Located {
        /// The claim.
        request: u64,
        /// The nodes to ask.
        at: Located,
        /// Whether the lookup is complete.
        is_done: bool,
    },
    /// Count a fallback to asking all nodes.
    Fallback(Fallback),
}

/// The nodes to ask for a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Located {
    /// All peers.
    Everywhere,
    /// These nodes, in addition to those already asked.
    At(Vec<NodeId>),
}

/// The reason for asking all nodes although the registry is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// Links have just opened or closed, and this node does not yet know that all peers share its view.
    Unsettled,
    /// A registry node's records are incomplete.
    Incomplete,
    /// A registry node timed out or is gone.
    Late,
}

impl Fallback {
    /// The metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unsettled => "unsettled",
            Self::Incomplete => "incomplete",
            Self::Late => "late",
        }
    }
}

/// The first step of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Start {
    /// Whether to ask all peers immediately.
    pub asks_everybody: bool,
    /// Registry nodes were queried: [`Action::Located`] follows.
    pub is_locating: bool,
}

/// The progress of this node's registration round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Telling {
    /// The registry is not in use, or the round has not started yet.
    No,
    /// The sessions are being collected. Concurrent changes are already being sent.
    Begun,
    /// Like `Begun`, and some of the sessions have been sent.
    Partly,
    /// All collected sessions are queued for sending.
    Done,
}

/// One node's state in the session registry.
#[derive(Debug)]
pub struct SessionRegistry {
    me: NodeId,
    nodes_min: usize,
    answer_max: Duration,
    /// Linked peers: whether each supports the registry, and the last registration round it has acknowledged.
    linked: BTreeMap<NodeId, Linked>,
    /// The records from each node, including this node's own sessions for which it is a registry node.
    heard: BTreeMap<NodeId, Heard>,
    void: VoidRecords,
    /// The sorted nodes of the view, and their hash. Empty and 0 when the registry is not in use.
    members: Vec<NodeId>,
    view: u64,
    /// The nodes of the view, prepared for choosing registry nodes.
    candidates: Candidates,
    /// The number of the current or next registration round.
    number: u64,
    telling: Telling,
    /// Start time of the next round.
    tell_at: Option<Instant>,
    queries: BTreeMap<u64, Question>,
    /// Clients with a claim in progress on this node.
    claimed: BTreeMap<ClientId, Claimed>,
    /// The epochs that were unregistered during this round. Registry nodes ignore lower ones until it is complete.
    tombstones: BTreeMap<ClientId, Stamp>,
}

#[derive(Debug)]
struct Claimed {
    request: u64,
    /// The registration round in which the registry nodes were queried.
    number: u64,
    epoch: Stamp,
}

#[derive(Debug)]
struct Linked {
    takes_part: bool,
    seen: u64,
}

impl SessionRegistry {
    /// `answer_max` is the timeout for a registry node's answer. `first_number` must exceed every round
    /// number used by earlier incarnations of this node.
    #[must_use]
    pub fn new(me: NodeId, nodes_min: usize, answer_max: Duration, first_number: u64) -> Self {
        Self {
            me,
            nodes_min,
            answer_max,
            linked: BTreeMap::new(),
            heard: BTreeMap::new(),
            void: VoidRecords::default(),
            members: Vec::new(),
            candidates: Candidates::default(),
            view: 0,
            number: first_number,
            telling: Telling::No,
            tell_at: None,
            queries: BTreeMap::new(),
            claimed: BTreeMap::new(),
            tombstones: BTreeMap::new(),
        }
    }

    /// Handles an opened link. `takes_part` says whether the peer supports registry frames.
    pub fn on_open(&mut self, now: Instant, peer: NodeId, takes_part: bool, out: &mut Vec<Action>) {
        self.linked.insert(peer, Linked { takes_part, seen: 0 });
        if takes_part && let Some(number) = self.heard.get(&peer).and_then(Heard::told_number) {
            out.push(Action::Send { to: peer, frame: RegistryFrame::Seen { number } });
        }
        self.on_links_changed(now, out);
    }

    /// Handles a closed link.
    pub fn on_close(&mut self, now: Instant, peer: NodeId, out: &mut Vec<Action>) {
        if self.linked.remove(&peer).is_some() {
            self.on_registry_node_gone(peer, out);
            self.on_links_changed(now, out);
        }
    }

    /// Discards the records of a peer that is down, has left or has restarted.
    pub fn on_gone(&mut self, peer: NodeId) {
        if let Some(heard) = self.heard.remove(&peer) {
            self.void.add(heard);
        }
    }

    fn on_links_changed(&mut self, now: Instant, out: &mut Vec<Action>) {
        if self.telling != Telling::No {
            self.telling = Telling::No;
            self.tombstones.clear();
            self.number += 1;
            // Invalidate the previous round. A peer that receives this frame before a lookup no longer relies
            // on that round.
            let frame = RegistryFrame::View { number: self.number, view: 0 };
            self.send_all(&frame, out);
            self.hear(self.me, frame);
        }
        let mut members: Vec<NodeId> = self.linked.keys().copied().chain([self.me]).collect();
        members.sort_unstable();
        let is_used = self.nodes_min <= members.len()
            && 1 < members.len()
            && self.linked.values().all(|it| it.takes_part);
        if is_used {
            self.view = hash(&members);
            self.members = members;
            self.tell_at = Some(now + SETTLE_PAUSE);
        } else {
            (self.view, self.members, self.tell_at) = (0, Vec::new(), None);
        }
        self.candidates = Candidates::new(&self.members);
    }

    fn send_all(&self, frame: &RegistryFrame, out: &mut Vec<Action>) {
        let takers = self.linked.iter().filter(|(_, it)| it.takes_part);
        out.extend(takers.map(|(to, _)| Action::Send { to: *to, frame: frame.clone() }));
    }

    /// Starts a registration round if one is due. All changes are sent from then on; the caller collects the
    /// sessions and calls [`SessionRegistry::tell`] with the returned number.
    #[must_use]
    pub fn begin_telling(&mut self, now: Instant) -> Option<u64> {
        self.tell_at.take_if(|at| *at <= now)?;
        // Use a new number even if the previous round never started.
        self.number += 1;
        self.telling = Telling::Begun;
        self.hear(self.me, RegistryFrame::View { number: self.number, view: 0 });
        Some(self.number)
    }

    /// Registers these local sessions and the claims in progress. Does nothing if the links have changed
    /// since the round began.
    pub fn tell(
        &mut self,
        number: u64,
        sessions: impl IntoIterator<Item = (ClientId, Stamp)>,
        out: &mut Vec<Action>,
    ) {
        if !self.is_collecting(number) {
            return;
        }
        let has_parts = std::mem::replace(&mut self.telling, Telling::Done) == Telling::Partly;
        let view = self.view;
        let claimed = self.claimed.iter().map(|(client, it)| (client.clone(), it.epoch));
        let shares = self.shares(sessions.into_iter().chain(claimed));
        for (to, sessions) in shares {
            // A list could overtake the parts, so the end of the round takes their way.
            if to == self.me || has_parts {
                RegistryFrame::telling(number, view, sessions).for_each(|frame| self.send(to, frame, out));
            } else {
                out.push(Action::Tell { to, number, view, sessions });
            }
        }
    }

    /// Registers some of many sessions. [`SessionRegistry::tell`] gets the last ones.
    fn tell_part(&mut self, number: u64, sessions: Vec<(ClientId, Stamp)>, out: &mut Vec<Action>) {
        if !self.is_collecting(number) {
            return;
        }
        self.telling = Telling::Partly;
        for (to, share) in self.shares(sessions) {
            in_chunks(share)
                .for_each(|sessions| self.send(to, RegistryFrame::Records { number, sessions }, out));
        }
    }

    /// Whether this round is the current one, and still takes sessions.
    fn is_collecting(&self, number: u64) -> bool {
        matches!(self.telling, Telling::Begun | Telling::Partly) && self.number == number
    }

    /// Divides sessions among their registry nodes. Every node of the view gets a list.
    fn shares(
        &self,
        sessions: impl IntoIterator<Item = (ClientId, Stamp)>,
    ) -> BTreeMap<NodeId, Vec<(ClientId, Stamp)>> {
        let mut shares: BTreeMap<_, _> = self.members.iter().map(|node| (*node, Vec::new())).collect();
        for (client, epoch) in sessions {
            for registry_node in self.registry_nodes(&client) {
                shares.entry(registry_node).or_default().push((client.clone(), epoch));
            }
        }
        shares
    }

    fn send(&mut self, to: NodeId, frame: RegistryFrame, out: &mut Vec<Action>) {
        if to == self.me {
            self.hear(to, frame);
        } else {
            out.push(Action::Send { to, frame });
        }
    }

    /// Registers a new local session.
    pub fn note(&mut self, client: &ClientId, epoch: Stamp, out: &mut Vec<Action>) {
        let number = self.number;
        let is_told = self.claimed.get(client).is_some_and(|it| it.number == number);
        if self.telling == Telling::No || is_told {
            return;
        }
        // An adopted session has an older epoch than a claim or a Will that has just ended here.
        let above = |ended: &Stamp| epoch.max(Stamp { time: ended.time + 1, ..*ended });
        let sessions = vec![(client.clone(), self.tombstones.get(client).map_or(epoch, above))];
        self.tell_registry_nodes(client, &RegistryFrame::Records { number, sessions }, out);
    }

    /// Unregisters the session or claim with this epoch. The record stays while a claim needs it.
    pub fn forget(&mut self, client: &ClientId, epoch: Stamp, out: &mut Vec<Action>) {
        if self.telling == Telling::No || self.claimed.contains_key(client) {
            return;
        }
        if !self.is_round_seen() && self.tombstones.len() < RECORDS_MAX {
            let ended = self.tombstones.entry(client.clone()).or_insert(epoch);
            *ended = epoch.max(*ended);
        }
        let frame = RegistryFrame::Gone { number: self.number, client: client.clone(), epoch };
        self.tell_registry_nodes(client, &frame, out);
    }

    fn tell_registry_nodes(&mut self, client: &ClientId, frame: &RegistryFrame, out: &mut Vec<Action>) {
        for to in self.registry_nodes(client) {
            self.send(to, frame.clone(), out);
        }
    }

    fn registry_nodes(&self, client: &ClientId) -> Vec<NodeId> {
        self.candidates.first(REGISTRY_NODES, client)
    }

    /// A frame of a peer arrived.
    pub fn on_frame(&mut self, from: NodeId, frame: RegistryFrame, out: &mut Vec<Action>) {
        match frame {
            RegistryFrame::Seen { number } => {
                if let Some(peer) = self.linked.get_mut(&from) {
                    peer.seen = peer.seen.max(number);
                }
                if self.is_round_seen() {
                    self.tombstones.clear();
                }
            }
            RegistryFrame::Where { number, request, client, epoch } => {
                let sessions = vec![(client.clone(), epoch)];
                self.hear(from, RegistryFrame::Records { number, sessions });
                let is_same_view = self.heard.get(&from).is_some_and(|heard| heard.is_in(number, self.view));
                let is_all = is_same_view && self.knows_all();
                let frame = RegistryFrame::Known { request, is_all, owners: self.owners(&client, from) };
                out.push(Action::Send { to: from, frame });
            }
            RegistryFrame::Known { request, is_all, owners } => {
                self.on_known(from, request, is_all, owners, out);
            }
            told => {
                let is_view = matches!(told, RegistryFrame::View { .. });
                self.hear(from, told);
                if is_view && let Some(number) = self.heard.get(&from).and_then(Heard::told_number) {
                    out.push(Action::Send { to: from, frame: RegistryFrame::Seen { number } });
                }
            }
        }
    }

    fn hear(&mut self, from: NodeId, frame: RegistryFrame) {
        self.heard.entry(from).or_default().on_frame(frame, &mut self.void);
    }

    /// The nodes other than `asker` that are registered as having or claiming the session.
    fn owners(&self, client: &ClientId, asker: NodeId) -> Vec<NodeId> {
        let owners = self.heard.iter().filter(|(node, heard)| **node != asker && heard.has(client));
        owners.map(|(node, _)| *node).collect()
    }

    /// Whether this node has complete records, made in the current view, from every node of the view.
    fn knows_all(&self) -> bool {
        let is_told = |node: &NodeId| self.heard.get(node).is_some_and(|heard| heard.is_whole(self.view));
        self.view != 0 && self.telling == Telling::Done && self.members.iter().all(is_told)
    }

    /// Whether the registry is reliable: every peer shares the view and knows that this node does.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.is_round_seen()
            && self.members.iter().all(|node| self.heard.get(node).is_some_and(|it| it.is_told(self.view)))
    }

    /// Whether every peer has confirmed the end of this node's round.
    fn is_round_seen(&self) -> bool {
        self.telling == Telling::Done && self.linked.values().all(|peer| peer.seen == self.number)
    }

    /// Number of session records that this node keeps as a registry node.
    #[must_use]
    pub fn records(&self) -> usize {
        self.heard.values().map(Heard::len).sum()
    }

    /// Whether this node has enough peers to use the registry.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.view != 0
    }
}

fn hash(members: &[NodeId]) -> u64 {
    let hash = members.iter().fold(FNV_OFFSET, |hash, node| fnv(hash, &node.as_u128().to_be_bytes()));
    // 0 is reserved for "no view".
    mix(hash).max(1)
}
