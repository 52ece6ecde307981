//! Who has which session: from `cluster.directory_min_nodes` on, two *registrars* per client know it, so that a CONNECT
//! asks two nodes and not all. Sans-io: frames, links that open and close, and time in; frames out.
//!
//! All of it is soft state. Every node tells the registrars of its sessions what it has, and tells everything anew
//! when a link opens or closes. What nodes are linked to a node, and itself, are its *view*; only nodes of the same view
//! choose the same registrars. So a registrar says that it knows all only when everybody in its view has told it
//! everything within that view, and a claim relies on registrars only while everybody in the view is known to be in it,
//! and to know that this node is. Else everybody is asked, as without a directory; that is never wrong.
//!
//! A question is a record as well: of two nodes that claim a session at the same time, both ask both registrars, and at
//! each the later one hears of the other.

pub mod driver;
pub mod frame;
mod question;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::frame::RegistryFrame;
use self::question::Question;
use self::records::Heard;
use crate::cluster::hash::{FNV_OFFSET, fnv, mix};
use crate::cluster::node_id::NodeId;
use crate::cluster::rendezvous::first_nodes;
use crate::cluster::stamp::Stamp;
use crate::session::ClientId;

/// Registrars per client.
const REGISTRY_NODES: usize = 2;
/// How long the links have to be the same before this node tells what it has: several come and go together.
const SETTLE_PAUSE: Duration = Duration::from_millis(250);
/// Records that a registrar keeps of one node; it does not know all above that.
const RECORDS_MAX: usize = 1 << 22;

/// What is to be done, in this order.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a frame.
    Send {
        /// To this peer.
        to: NodeId,
        /// The frame.
        frame: RegistryFrame,
    },
    /// Send these sessions, and the view behind them; see [`RegistryFrame::telling`].
    Tell {
        /// To this peer.
        to: NodeId,
        /// The number of the telling.
        number: u64,
        /// The view.
        view: u64,
        /// Those that concern the peer.
        sessions: Vec<(ClientId, Stamp)>,
    },
    /// Ask for the session that is claimed.
    Located {
        /// The claim.
        request: u64,
        /// These, or everybody.
        at: Located,
        /// Nothing more will be located.
        is_done: bool,
    },
    /// Count that everybody is asked.
    Fallback(Fallback),
}

/// Whom to ask for a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Located {
    /// Everybody.
    Everywhere,
    /// These, besides those that have been asked already.
    At(Vec<NodeId>),
}

/// Why everybody is asked although there is a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// Links have just opened or closed: this node does not know yet that all are in its view.
    Unsettled,
    /// A registrar does not know all.
    Incomplete,
    /// A registrar did not answer in time, or is gone.
    Late,
}

impl Fallback {
    /// The word under which it is counted.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unsettled => "unsettled",
            Self::Incomplete => "incomplete",
            Self::Late => "late",
        }
    }
}

/// How a claim begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Start {
    /// Everybody is to be asked at once.
    pub asks_everybody: bool,
    /// Registrars were asked: [`Action::Located`] follows.
    pub is_locating: bool,
}

/// How far this node is with telling what it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Telling {
    /// There is no directory, or it is about to begin.
    No,
    /// The sessions are being collected; what changes meanwhile is told already.
    Begun,
    /// All that there was is on its way.
    Done,
}

/// One node's part in the directory.
#[derive(Debug)]
pub struct SessionRegistry {
    me: NodeId,
    nodes_min: usize,
    answer_max: Duration,
    /// Linked peers: whether they know of directories, and which of this node's tellings they have seen.
    linked: BTreeMap<NodeId, Linked>,
    /// What each node has told, this one too as far as it is a registrar of its own sessions.
    heard: BTreeMap<NodeId, Heard>,
    /// The nodes of the view in their order, and its hash; without a directory none, and 0.
    members: Vec<NodeId>,
    view: u64,
    /// The number of the present or next telling.
    number: u64,
    telling: Telling,
    /// When to begin with it.
    tell_at: Option<Instant>,
    queries: BTreeMap<u64, Question>,
    /// Clients that connect here.
    claimed: BTreeMap<ClientId, Claimed>,
}

#[derive(Debug)]
struct Claimed {
    request: u64,
    /// The telling under which the registrars were asked.
    number: u64,
    epoch: Stamp,
}

#[derive(Debug)]
struct Linked {
    takes_part: bool,
    seen: u64,
}

impl SessionRegistry {
    /// `answer_max` is how long a registrar may take, `first_number` is above all that an earlier life of this node
    /// has used.
    #[must_use]
    pub fn new(me: NodeId, nodes_min: usize, answer_max: Duration, first_number: u64) -> Self {
        Self {
            me,
            nodes_min,
            answer_max,
            linked: BTreeMap::new(),
            heard: BTreeMap::new(),
            members: Vec::new(),
            view: 0,
            number: first_number,
            telling: Telling::No,
            tell_at: None,
            queries: BTreeMap::new(),
            claimed: BTreeMap::new(),
        }
    }

    /// A peer can be sent frames from now on; `takes_part` when those of the directory, too.
    pub fn on_open(&mut self, now: Instant, peer: NodeId, takes_part: bool, out: &mut Vec<Action>) {
        self.linked.insert(peer, Linked { takes_part, seen: 0 });
        if takes_part && let Some(number) = self.heard.get(&peer).and_then(Heard::told_number) {
            out.push(Action::Send { to: peer, frame: RegistryFrame::Seen { number } });
        }
        self.on_links_changed(now, out);
    }

    /// A peer can be sent nothing any more.
    pub fn on_close(&mut self, now: Instant, peer: NodeId, out: &mut Vec<Action>) {
        if self.linked.remove(&peer).is_some() {
            self.on_registry_node_gone(peer, out);
            self.on_links_changed(now, out);
        }
    }

    /// A peer is down, has left or lives anew: what it has told is void.
    pub fn on_gone(&mut self, peer: NodeId) {
        self.heard.remove(&peer);
    }

    fn on_links_changed(&mut self, now: Instant, out: &mut Vec<Action>) {
        if self.telling != Telling::No {
            self.telling = Telling::No;
            self.number += 1;
            // Nobody relies on what was told before; and whoever is asked later than it hears this knows that.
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
    }

    fn send_all(&self, frame: &RegistryFrame, out: &mut Vec<Action>) {
        let takers = self.linked.iter().filter(|(_, it)| it.takes_part);
        out.extend(takers.map(|(to, _)| Action::Send { to: *to, frame: frame.clone() }));
    }

    /// Whether it is time to tell what this node has. When it is, everything that changes is told from now on; collect
    /// the sessions then and call [`SessionRegistry::tell`] with the number.
    #[must_use]
    pub fn begin_telling(&mut self, now: Instant) -> Option<u64> {
        self.tell_at.take_if(|at| *at <= now)?;
        // Anew, also when the one before was never begun.
        self.number += 1;
        self.telling = Telling::Begun;
        self.hear(self.me, RegistryFrame::View { number: self.number, view: 0 });
        Some(self.number)
    }

    /// These sessions are here. Clients that are connecting are added. Nothing when the links have changed meanwhile.
    pub fn tell(
        &mut self,
        number: u64,
        sessions: impl IntoIterator<Item = (ClientId, Stamp)>,
        out: &mut Vec<Action>,
    ) {
        if self.telling != Telling::Begun || self.number != number {
            return;
        }
        self.telling = Telling::Done;
        let view = self.view;
        let mut shares: BTreeMap<NodeId, Vec<(ClientId, Stamp)>> =
            self.members.iter().map(|node| (*node, Vec::new())).collect();
        let claimed: Vec<(ClientId, Stamp)> =
            self.claimed.iter().map(|(client, it)| (client.clone(), it.epoch)).collect();
        for (client, epoch) in sessions.into_iter().chain(claimed) {
            for registry_node in self.registry_nodes(&client) {
                shares.entry(registry_node).or_default().push((client.clone(), epoch));
            }
        }
        for (to, sessions) in shares {
            if to == self.me {
                for frame in RegistryFrame::telling(number, view, sessions) {
                    self.hear(to, frame);
                }
            } else {
                out.push(Action::Tell { to, number, view, sessions });
            }
        }
    }

    /// A session is here that was not.
    pub fn note(&mut self, client: &ClientId, epoch: Stamp, out: &mut Vec<Action>) {
        let number = self.number;
        let is_told = self.claimed.get(client).is_some_and(|it| it.number == number);
        if self.telling == Telling::No || is_told {
            return;
        }
        let sessions = vec![(client.clone(), epoch)];
        self.tell_registry_nodes(client, &RegistryFrame::Records { number, sessions }, out);
    }

    /// A session that was here under this epoch, or was claimed so, is not.
    pub fn forget(&mut self, client: &ClientId, epoch: Stamp, out: &mut Vec<Action>) {
        if self.telling != Telling::No {
            let frame = RegistryFrame::Gone { number: self.number, client: client.clone(), epoch };
            self.tell_registry_nodes(client, &frame, out);
        }
    }

    fn tell_registry_nodes(&mut self, client: &ClientId, frame: &RegistryFrame, out: &mut Vec<Action>) {
        for to in self.registry_nodes(client) {
            if to == self.me {
                self.hear(to, frame.clone());
            } else {
                out.push(Action::Send { to, frame: frame.clone() });
            }
        }
    }

    fn registry_nodes(&self, client: &ClientId) -> Vec<NodeId> {
        first_nodes(REGISTRY_NODES, client, self.members.iter().copied())
    }

    /// A frame of a peer arrived.
    pub fn on_frame(&mut self, from: NodeId, frame: RegistryFrame, out: &mut Vec<Action>) {
        match frame {
            RegistryFrame::Seen { number } => {
                if let Some(peer) = self.linked.get_mut(&from) {
                    peer.seen = peer.seen.max(number);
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
        self.heard.entry(from).or_default().on_frame(frame);
    }

    /// Who but `asker` has the session or claims it, as far as this node was told.
    fn owners(&self, client: &ClientId, asker: NodeId) -> Vec<NodeId> {
        let owners = self.heard.iter().filter(|(node, heard)| **node != asker && heard.has(client));
        owners.map(|(node, _)| *node).collect()
    }

    /// Whether everybody in the view has told this node everything within the view.
    fn knows_all(&self) -> bool {
        let is_told = |node: &NodeId| self.heard.get(node).is_some_and(|heard| heard.is_whole(self.view));
        self.view != 0 && self.telling == Telling::Done && self.members.iter().all(is_told)
    }

    /// Whether registrars can be relied on: everybody is in the view, and knows that this node is.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let has_seen = |peer: &Linked| peer.seen == self.number;
        self.telling == Telling::Done
            && self.members.iter().all(|node| self.heard.get(node).is_some_and(|it| it.is_told(self.view)))
            && self.linked.values().all(has_seen)
    }

    /// Records of sessions that this node keeps as a registrar.
    #[must_use]
    pub fn records(&self) -> usize {
        self.heard.values().map(Heard::len).sum()
    }

    /// Whether this node sees enough others for a directory.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.view != 0
    }
}

fn hash(members: &[NodeId]) -> u64 {
    let hash = members.iter().fold(FNV_OFFSET, |hash, node| fnv(hash, &node.as_u128().to_be_bytes()));
    // 0 says that there is none.
    mix(hash).max(1)
}
