//! Joining a cluster and forgetting or removing a node at run time, and the roster that stores the members and their failovers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::clock::unix_ms;
use flockmq_runtime::{info, warn};
use serde::Serialize;
use tokio::time::{sleep, timeout};
use utoipa::ToSchema;

use super::MembershipDriver;
use crate::link::probe::{ProbeError, probe};
use crate::membership::facts::Facts;
use crate::membership::forgotten::removal_floor;
use crate::membership::frame::FEATURE_FACTS;
use crate::membership::peers::{PeerState, Peers};
use crate::membership::roster::Roster;
use crate::node_id::NodeId;

/// Time that `join` waits for gossip after a node has answered over TCP.
const MEET_MAX: Duration = Duration::from_secs(4);
/// Time that `join` then waits for the peers' routes. A table with millions of routes takes longer.
const LEARN_MAX: Duration = Duration::from_secs(2);
/// Polling interval of `join`.
const MEET_PAUSE: Duration = Duration::from_millis(20);
/// Polling interval of the wait before a former ID is forgotten.
const REACH_PAUSE: Duration = Duration::from_secs(1);

/// Identifies a node in API responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct NodeName {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's incarnation.
    pub incarnation: u64,
}

/// Why a node was not forgotten.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForgetError {
    /// No node has this id or name.
    #[error("no known node has the id, short id or name {0:?}")]
    Unknown(String),
    /// More than one node matches.
    #[error("{word:?} is ambiguous, give one of these ids: {}", ids(.nodes))]
    Ambiguous {
        /// The id or name that was given.
        word: String,
        /// The matching nodes.
        nodes: Vec<NodeId>,
    },
    /// A node cannot forget itself.
    #[error("{0} is the queried node, and cannot forget itself; use leave instead")]
    Own(String),
    /// The node is not down.
    #[error("{name} is {state}, not down: stop it first, or use --force")]
    Alive {
        /// The node's name.
        name: String,
        /// The state that the asked node sees.
        state: &'static str,
    },
}

/// Why a node was not removed.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoveError {
    /// The node could not be forgotten either.
    #[error(transparent)]
    Forget(#[from] ForgetError),
    /// The node would restart itself and rejoin.
    #[error(
        "{0} runs an older release, which would rejoin by itself: stop it for good, and forget it instead"
    )]
    OlderRelease(String),
    /// The messages that are on their way to its sessions would be lost.
    #[error("{name} is {state}, not down: stop it first, for example with `flockmq cluster leave {name}`")]
    Running {
        /// The node's name.
        name: String,
        /// The state that the asked node sees.
        state: &'static str,
    },
    /// This node may be the one that is cut off, and would shut the others down when it meets them again.
    #[error(
        "this node reaches only {reachable} of {members} nodes, so it may be the one that is cut off: use another node, or \
         --force if {name} is really gone. If it is still running, it stops serving as soon as it meets this node again"
    )]
    NoMajority {
        /// The node's name.
        name: String,
        /// The number of live nodes, including this one.
        reachable: usize,
        /// The number of nodes that have not left.
        members: usize,
    },
}

/// Why this node did not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No node of this cluster answers at the address.
    #[error("cannot join via {address}: {error}")]
    Probe {
        /// The probed address.
        address: String,
        /// The cause.
        error: ProbeError,
    },
    /// The limit of addresses joined at run time is reached.
    #[error("too many addresses were joined since this node started")]
    Full,
    /// TCP works and UDP does not.
    #[error(
        "{name} responds at {address} over TCP, but no gossip arrived from it within {}s: is UDP open in both \
         directions, and does it reach this node's cluster.advertise? A node that was removed sends none: send the command to \
         that node instead",
        MEET_MAX.as_secs()
    )]
    NoGossip {
        /// The name of the node that answered.
        name: String,
        /// The node's address.
        address: String,
    },
    /// That cluster has forgotten this incarnation of this node.
    #[error("this node was forgotten by that cluster: restart it first")]
    Forgotten,
}

fn ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ")
}

impl MembershipDriver {
    /// Takes the roster of the last run, and begins to look for its members.
    pub(crate) fn recover_roster(&self, stored: &[u8]) {
        let seeds = &self.context.settings.node_address;
        let (roster, mut dropped) =
            self.with_peers(|peers| Roster::recover(stored, seeds, peers.own_address()));
        dropped.retain(|address| !seeds.contains(address));
        if !dropped.is_empty() {
            warn!(
                addresses = dropped.join(" "),
                "this node's seeds or address have changed, so it does not look for the members of its last run: if it \
                 stays alone, use `flockmq cluster join` with one of them"
            );
        }
        self.search_members(roster.addresses_to_search(Duration::ZERO));
        let mut state = self.state.lock();
        state.peers.restore_forgotten(roster.forgotten());
        state.peers.change_facts(|facts| facts.merge(roster.facts()));
        if let Some((vote, voting)) = roster.vote().zip(state.peers.voting.as_mut()) {
            voting.restore(self.context.me(), vote.clone());
            state.stored_vote = Some(vote.clone());
            state.vote_version += 1;
        }
        state.roster = roster;
    }

    /// Applies a removal of this node that an earlier run has learnt of. No peer may be in reach to repeat it.
    pub(crate) fn restore_removal(&self) {
        let own =
            self.state.lock().roster.forgotten().iter().copied().find(|(id, _)| *id == self.context.me());
        if let Some(floor) = own {
            self.on_forgotten(&[floor]);
        }
    }

    /// Updates the roster. Returns true if it must be stored again.
    pub(crate) fn review_roster(&self) -> bool {
        let uptime = self.context.age();
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let is_changed = match (state.peers.observed(uptime), self.removal_floor.get()) {
            (Some(observed), _) => state.roster.update(observed),
            (None, Some(floor)) => state.roster.add_forgotten((self.context.me(), *floor)),
            (None, None) => false,
        };
        let addresses = state.roster.addresses_to_search(uptime);
        drop(guard);
        self.search_members(addresses);
        is_changed
    }

    pub(crate) fn roster(&self) -> Roster {
        self.state.lock().roster.clone()
    }

    /// The members of earlier runs that had not left, and that this one has neither met nor given up.
    pub(crate) fn unmet_members(&self) -> Vec<NodeId> {
        self.state.lock().roster.unmet().collect()
    }

    /// Passes a change on to the peers. The roster stores it at the next round.
    fn change_facts(&self, change: impl FnOnce(&mut Facts) -> bool) -> bool {
        let is_changed = self.state.lock().peers.change_facts(change);
        if is_changed {
            self.context.links.wake_control();
        }
        is_changed
    }

    /// Takes the facts of a peer.
    pub(crate) fn on_facts(&self, theirs: &Facts) {
        self.change_facts(|facts| facts.merge(theirs));
    }

    /// Records that a node's sessions have failed over at this position of its log.
    pub(crate) fn note_failover(&self, node: NodeId, position: LogPosition) {
        self.change_facts(|facts| facts.note_failover(node, position));
    }

    /// Records that a peer has shown itself, which ends its failover.
    pub(crate) fn note_return(&self, peer: NodeId) {
        if let Some(incarnation) = self.with_peers(|peers| Some(peers.get(peer)?.incarnation)) {
            self.change_facts(|facts| facts.note_return(peer, incarnation));
        }
    }

    /// The nodes that have failed over and are absent.
    pub(crate) fn failed_over(&self) -> BTreeSet<NodeId> {
        self.with_peers(Peers::failed_over)
    }

    fn search_members(&self, mut addresses: Vec<String>) {
        addresses.retain(|address| !self.context.settings.node_address.contains(address));
        self.gossip.search(addresses);
    }

    /// Makes the whole cluster forget a node: its routes are removed, and only a later incarnation may
    /// rejoin. `word` is an id, or an unambiguous short id or name.
    ///
    /// # Errors
    /// `word` does not identify exactly one peer, or the peer is neither down nor has left and `force` is not
    /// set.
    pub fn forget(&self, word: &str, force: bool) -> Result<NodeName, ForgetError> {
        let node = self.find_to_forget(word, force)?;
        info!(peer = node.name, node = %node.id, incarnation = node.incarnation, force, "asked to forget a node");
        self.give_up(node.id, node.incarnation);
        Ok(node)
    }

    /// Like [`Self::forget`], and also refuses the node after it has restarted, until it is joined or invited again.
    ///
    /// # Errors
    /// `word` does not identify exactly one peer, or that peer is running, or has a release that would rejoin all the same.
    /// Unless `force` is set, this node must also reach most of its cluster.
    #[doc(hidden)]
    pub fn remove(&self, word: &str, force: bool) -> Result<NodeName, RemoveError> {
        let node = match self.find_to_forget(word, false) {
            Err(ForgetError::Unknown(_)) => self.find_forgotten(word)?,
            Err(ForgetError::Alive { name, state }) => return Err(RemoveError::Running { name, state }),
            found => found?,
        };
        if self.context.links.get(node.id).is_some_and(|link| !link.may_have(FEATURE_FACTS)) {
            return Err(RemoveError::OlderRelease(node.name));
        }
        let (reachable, missing) = self.with_peers(|peers| {
            let live = peers.iter().filter(|(_, peer)| peer.state() == PeerState::Live);
            (1 + live.count(), peers.iter().filter(|(_, peer)| peer.is_missing()).count())
        });
        let missing = missing + self.unmet_members().len();
        if reachable <= missing && !force {
            return Err(RemoveError::NoMajority { name: node.name, reachable, members: reachable + missing });
        }
        info!(peer = node.name, node = %node.id, incarnation = node.incarnation, force, "asked to remove a node");
        self.give_up(node.id, removal_floor(node.incarnation, unix_ms()));
        Ok(node)
    }

    /// Stops looking for a node, and makes the cluster refuse it up to `floor`. With a floor of 0, no other node is told.
    fn give_up(&self, id: NodeId, floor: u64) {
        if floor == 0 {
            self.change_peers(|peers, events| peers.forget_unmet(id, events));
        } else {
            self.state.lock().peers.stop_expecting(id);
        }
        self.state.lock().roster.give_up(id);
        self.on_forgotten(&[(id, floor)]);
    }

    fn find_to_forget(&self, word: &str, force: bool) -> Result<NodeName, ForgetError> {
        let own = &self.context.identity;
        let mut found: Vec<(NodeName, PeerState)> = self.with_peers(|peers| {
            let named = peers.iter().map(|(id, peer)| {
                let node = NodeName { id, name: peer.name.clone(), incarnation: peer.incarnation };
                (node, peer.state())
            });
            named.filter(|(node, _)| is_called(word, node.id, &node.name)).collect()
        });
        let is_own = is_called(word, own.id, &own.name);
        if found.len() + usize::from(is_own) > 1 {
            let nodes = found.iter().map(|(node, _)| node.id).chain(is_own.then_some(own.id)).collect();
            return Err(ForgetError::Ambiguous { word: word.to_owned(), nodes });
        }
        if is_own {
            return Err(ForgetError::Own(own.name.clone()));
        }
        let Some((node, state)) = found.pop() else { return self.find_unmet(word) };
        if !state.is_gone() && !force {
            return Err(ForgetError::Alive { name: node.name, state: state.as_str() });
        }
        Ok(node)
    }

    /// Makes the cluster forget the IDs that this node had before. That drops the messages which peers have for them. So it first
    /// waits until all peers have been in reach for long enough to pass them on to the sessions.
    #[doc(hidden)]
    pub async fn forget_predecessors(&self, predecessors: &[(NodeId, u64)]) {
        let is_as_expected = |id: NodeId, state: PeerState| {
            if predecessors.iter().any(|(predecessor, _)| *predecessor == id) {
                state.is_gone()
            } else {
                matches!(state, PeerState::Live | PeerState::Left)
            }
        };
        let mut waited = Duration::ZERO;
        while waited < self.context.wait_max() {
            sleep(REACH_PAUSE).await;
            let is_calm = self.has_been_ready()
                && self.with_peers(|peers| peers.iter().all(|(id, peer)| is_as_expected(id, peer.state())));
            waited = if is_calm { waited + REACH_PAUSE } else { Duration::ZERO };
        }
        self.on_forgotten(predecessors);
    }

    /// Finds a member that this run has not met. Its incarnation is 0 if the store has only its ID.
    fn find_unmet(&self, word: &str) -> Result<NodeName, ForgetError> {
        let state = self.state.lock();
        let mut incarnations: BTreeMap<NodeId, u64> = state.peers.unmet().map(|id| (id, 0)).collect();
        incarnations.extend(state.roster.unmet_incarnations());
        let mut nodes: BTreeMap<NodeId, NodeName> = incarnations
            .into_iter()
            .map(|(id, incarnation)| (id, NodeName { id, name: id.short(), incarnation }))
            .collect();
        for (id, voter) in state.peers.voter_record().into_iter().flat_map(|record| &record.voters) {
            let incarnation = nodes.get(id).map_or(0, |node| node.incarnation).max(voter.incarnation);
            nodes.insert(*id, NodeName { id: *id, name: voter.name.clone(), incarnation });
        }
        find_one(word, nodes.into_values())
    }

    /// Finds a node that is forgotten already, and so is known only by its ID.
    fn find_forgotten(&self, word: &str) -> Result<NodeName, ForgetError> {
        let floors = self.forgotten().1.into_iter();
        find_one(word, floors.map(|(id, incarnation)| NodeName { id, name: id.short(), incarnation }))
    }

    /// Joins the cluster of the node at `address` (`host:port`) and discovers the other nodes through it.
    /// Returns that node's identity once the routes have arrived, or after a few seconds. Idempotent. Nodes
    /// with a store find each other again after a restart.
    ///
    /// # Errors
    /// No node of this cluster answers there within about 7 seconds.
    pub async fn join(&self, address: &str) -> Result<NodeName, JoinError> {
        let probed = probe(&self.context.endpoint, address).await;
        let hello = probed.map_err(|error| JoinError::Probe { address: address.to_owned(), error })?;
        info!(address, peer = hello.name, node = %hello.node, "asked to join");
        if !self.gossip.join(address).await {
            return Err(JoinError::Full);
        }
        let is_known = || {
            self.with_peers(|peers| {
                peers
                    .get(hello.node)
                    .is_some_and(|peer| hello.incarnation <= peer.incarnation && peer.link_up)
            })
        };
        let until = async |happened: &(dyn Fn() -> bool + Sync)| {
            while !happened() && !self.is_forgotten() {
                sleep(MEET_PAUSE).await;
            }
        };
        let has_met = timeout(MEET_MAX, until(&is_known)).await.is_ok();
        if self.is_forgotten() {
            self.return_after_removal();
            return Err(JoinError::Forgotten);
        }
        if !has_met {
            return Err(JoinError::NoGossip { name: hello.name, address: address.to_owned() });
        }
        let has_learnt = || self.with_peers(Peers::all_synced);
        // Routes that take longer can be awaited with `cluster wait --converged`.
        let _ = timeout(LEARN_MAX, until(&has_learnt)).await;
        Ok(NodeName { id: hello.node, name: hello.name, incarnation: hello.incarnation })
    }
}

fn find_one(word: &str, nodes: impl Iterator<Item = NodeName>) -> Result<NodeName, ForgetError> {
    let mut found: Vec<NodeName> = nodes.filter(|node| is_called(word, node.id, &node.name)).collect();
    if 1 < found.len() {
        let nodes = found.iter().map(|node| node.id).collect();
        return Err(ForgetError::Ambiguous { word: word.to_owned(), nodes });
    }
    found.pop().ok_or_else(|| ForgetError::Unknown(word.to_owned()))
}

/// Whether `word` is the node's id, short id or name.
fn is_called(word: &str, id: NodeId, name: &str) -> bool {
    word.parse() == Ok(id) || word.eq_ignore_ascii_case(&id.short()) || (word == name && !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_called_by_its_id_its_short_id_or_its_name() {
        let id = NodeId::new(0xabcd_ef01_0000_0000_0000_0000_0000_0002);
        let check = |word: &str, expected| assert_eq!(is_called(word, id, "node1"), expected, "{word:?}");
        check("abcdef01000000000000000000000002", true);
        check("ABCDEF01000000000000000000000002", true);
        check("abcdef01", true);
        check("node1", true);
        check("abcdef0", false);
        check("Node1", false);
        check("", false);
        assert!(!is_called("", id, ""), "a node whose name is not known yet");
    }
}
