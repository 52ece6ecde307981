//! The cluster status for operators: peers, lag, digests, routes.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock::now;
use serde::Serialize;
use utoipa::ToSchema;

use super::Admin;
use crate::frame::FRAME_VERSION;
use crate::frame::feature_bits::FEATURE_RAFT;
use crate::membership::peers::{Disagreement, Peer, PeerState};
use crate::node_id::NodeId;
use crate::routing::summary::{agrees, positions, summary};
use crate::routing::table::{Digest, Routes};
use crate::settings::Consistency;
use crate::settings::{SECRET_BYTES_ENOUGH, Secret};
use crate::standby::CopiesStatus;

/// Operator advice for a peer in Raft mode that has no link to this node in gossip mode.
const RAFT_PEER_ADVICE: &str = "runs in Raft mode, which refuses nodes in gossip mode: set this node's \
     cluster.consistency to \"raft\", or run flockmq cluster raft disable";

/// The state that this node reports once the cluster has forgotten it.
const FORGOTTEN: &str = "forgotten";
/// Operator advice for a peer whose id another process also uses.
pub(crate) const TWIN_OF_PEER_ADVICE: &str =
    "another process has the identity of this node and is refused: does it use a copy of the data directory?";

/// The end of the alarm for a peer whose link goes through a tunnel. `flockmq cluster plan` looks for it.
const TUNNEL_NOTE: &str = "a third node carries the link meanwhile";

/// The cluster as this node sees it.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Status {
    /// The cluster's name.
    pub cluster: String,
    /// This node.
    pub id: NodeId,
    /// This node's label.
    pub name: String,
    /// Whether it has caught up and takes clients.
    pub ready: bool,
    /// Whether every live node has all routes of every live node, and no contents differ.
    pub converged: bool,
    /// Whether a node is missing that did not say goodbye. From one side a partition cannot be told from a crash.
    pub partition_suspected: bool,
    /// Names used by more than one node. Commands must identify those nodes by id.
    pub shared_names: Vec<String>,
    /// The replicas of this node's sessions.
    pub copies: CopiesStatus,
    /// This node first, then its peers by name.
    pub nodes: Vec<NodeStatus>,
}

/// One node as this node sees it.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct NodeStatus {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// `host:port` of its mesh port.
    pub address: String,
    /// `host:port` of its HTTP interface, as it says itself; empty when that is not known.
    pub http: String,
    /// Whether it is the node that responds.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// The node's incarnation.
    pub incarnation: u64,
    /// `live`, `joining`, `suspect`, `down` or `left`. The reporting node shows `forgotten` if the cluster
    /// has forgotten its incarnation.
    pub state: &'static str,
    /// Time in that state, accurate to a gossip round.
    pub state_for_ms: u64,
    /// `up`, `down` or `self`.
    pub link: &'static str,
    /// The protocol version of the node's link, or `None` if it was never linked. For the reporting node, its
    /// newest version.
    pub protocol: Option<u8>,
    /// Routes that it owns, as far as they are known here.
    pub routes: usize,
    /// Number of the node's route changes that are not applied here yet.
    pub lag: u64,
    /// The set hash of its routes here, 16 hex digits.
    pub digest: String,
    /// Whether the digest matches the one that the node reports.
    pub digest_agrees: bool,
    /// Whether the node's latest retained digest matched this node's; `None` if it has sent none.
    pub retained_agrees: Option<bool>,
    /// Time since the node's last sign of life.
    pub seen_ms_ago: u64,
    /// Number of messages that the node has not acknowledged.
    pub unacked: u64,
    /// Why it is not live; empty when it is.
    pub reason: String,
    /// A problem that needs an operator, such as a lasting disagreement between gossip and link, with its
    /// remedy; otherwise empty.
    #[schema(value_type = String)]
    pub alarm: Cow<'static, str>,
}

/// A node that is missing or has an alarm.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Concern {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// As in [`NodeStatus`].
    pub state: &'static str,
    /// As in [`NodeStatus`].
    pub state_for_ms: u64,
    /// As in [`NodeStatus`].
    pub reason: String,
    /// As in [`NodeStatus`].
    #[schema(value_type = String)]
    pub alarm: Cow<'static, str>,
}

impl Admin {
    /// The cluster as this node sees it.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status_with(self.rounds.address(), &self.rounds.http(), self.rounds.is_caught_up())
    }

    pub(super) fn status_with(&self, address: &str, http: &str, ready: bool) -> Status {
        let own = self.routing.own_digest();
        let is_forgotten = self.membership.is_forgotten();
        let mut nodes = vec![NodeStatus {
            id: self.context.me(),
            name: self.context.identity.name.clone(),
            address: address.to_owned(),
            http: http.to_owned(),
            is_self: true,
            incarnation: self.context.identity.incarnation,
            state: match () {
                () if self.membership.is_leaving() => PeerState::Left.as_str(),
                () if is_forgotten => FORGOTTEN,
                () => PeerState::Live.as_str(),
            },
            state_for_ms: millis(self.context.age()),
            link: "self",
            protocol: Some(FRAME_VERSION),
            routes: usize::try_from(own.count).unwrap_or(usize::MAX),
            lag: 0,
            digest: hex(own),
            digest_agrees: true,
            retained_agrees: Some(true),
            seen_ms_ago: 0,
            unacked: 0,
            reason: if is_forgotten { self.membership.forgotten_advice().to_owned() } else { String::new() },
            alarm: [
                self.twins.twin_advice(),
                self.standby.start_advice(),
                self.standby.advice().to_owned(),
                self.secret_advice(),
            ]
            .into_iter()
            .find(|advice| !advice.is_empty())
            .unwrap_or_default()
            .into(),
        }];
        let peers: Vec<(NodeId, Peer)> =
            self.membership.with_peers(|peers| peers.iter().map(|(id, peer)| (id, peer.clone())).collect());
        let converged = {
            let routes = self.routing.table();
            nodes.extend(peers.iter().map(|(id, peer)| peer_status(*id, peer, &routes)));
            is_converged(self.context.me(), own.position, &peers, &routes)
        };
        nodes[1..].sort_cold_by(|a, b| a.name.cmp(&b.name));
        for node in &mut nodes[1..] {
            node.unacked = self.forwarding.unacked(node.id);
            node.protocol = self.protocol(node.id);
            node.retained_agrees = self.retained.retained_agrees(node.id);
            let is_there = node.state != PeerState::Left.as_str();
            let is_refusing = node.state != PeerState::Live.as_str()
                && self.context.settings.consistency == Consistency::Gossip
                && self.context.links.get(node.id).is_some_and(|link| link.has(FEATURE_RAFT));
            // The refusal explains the missing link, so it replaces the general advice for one.
            if is_refusing && is_there {
                node.alarm = RAFT_PEER_ADVICE.into();
            }
            for advice in [self.context.clock_advice(node.id), self.retained.retained_mode_advice(node.id)] {
                if node.alarm.is_empty() && is_there {
                    node.alarm = advice.into();
                }
            }
        }
        Status {
            cluster: self.context.settings.name.clone(),
            id: self.context.me(),
            name: self.context.identity.name.clone(),
            ready,
            converged: converged && !is_forgotten && self.membership.voters().are_all_admitted(),
            shared_names: self
                .membership
                .with_peers(|peers| peers.shared_names(&self.context.identity.name))
                .into_iter()
                .collect(),
            copies: self.standby.status(),
            partition_suspected: peers.iter().any(|(_, peer)| peer.is_missing()),
            nodes,
        }
    }

    /// The protocol version that is spoken with a peer, once there was a connection.
    fn protocol(&self, peer: NodeId) -> Option<u8> {
        self.context.links.get(peer)?.version()
    }

    /// Operator advice for a guessable secret. Empty if the secret is strong or the node listens on loopback
    /// only.
    pub(crate) fn secret_advice(&self) -> String {
        if self.context.settings.listen.ip().is_loopback() {
            return String::new();
        }
        let fault = |secret: Option<Secret>| match secret? {
            secret if secret.is_example() => {
                Some("is from the example files, and is publicly known".to_owned())
            }
            secret if secret.is_short() => {
                Some(format!("has fewer than {SECRET_BYTES_ENOUGH} bytes and can be guessed"))
            }
            _ => None,
        };
        let secrets = self.context.endpoint.keyring.secrets();
        if let Some(fault) = fault(secrets.own) {
            let random: u128 = rand::random();
            return format!("cluster.secret {fault}: give all nodes the same new one, such as {random:032x}");
        }
        let advice = |fault| format!("cluster.accepted_secret {fault}: remove it once no node sends with it");
        fault(secrets.accepted).map(advice).unwrap_or_default()
    }
}

fn peer_status(id: NodeId, peer: &Peer, routes: &Routes) -> NodeStatus {
    let state = peer.state();
    // A peer that has left has no lag, since its routes are removed on purpose.
    let has_left = state == PeerState::Left;
    let digest = routes.digest(id);
    let have = digest.map_or(LogPosition::NONE, |digest| digest.position);
    let now = now();
    NodeStatus {
        id,
        name: peer.name.clone(),
        address: peer.address.clone(),
        http: peer.http.clone(),
        is_self: false,
        incarnation: peer.incarnation,
        state: state.as_str(),
        state_for_ms: millis(peer.time_in_state(now)),
        link: if peer.link_up { "up" } else { "down" },
        protocol: None,
        routes: routes.routes_of(id),
        lag: peer.claim.filter(|_| !has_left).map_or(0, |claim| lag(claim.position, have)),
        digest: digest.map(hex).unwrap_or_default(),
        digest_agrees: has_left || peer.claim.is_some_and(|claim| agrees(digest, claim)),
        retained_agrees: None,
        seen_ms_ago: millis(now.saturating_duration_since(peer.last_sign)),
        unacked: 0,
        alarm: match peer.twin_address(now) {
            Some(address) => format!("{TWIN_OF_PEER_ADVICE} ({address})").into(),
            None => match peer.disagreement {
                Some(kind @ Disagreement::NoLink) if peer.link_up && peer.is_tunnelled => {
                    format!("{}; {TUNNEL_NOTE}", kind.advice()).into()
                }
                kind => kind.map_or("", Disagreement::advice).into(),
            },
        },
        reason: match state {
            PeerState::Live => String::new(),
            PeerState::Joining if peer.link_up => "routes are not in sync yet".to_owned(),
            PeerState::Down if peer.is_address_taken => {
                format!(
                    "another node has its address: if its disk is lost, run `flockmq cluster forget {}`",
                    id.short()
                )
            }
            PeerState::Down => "silent".to_owned(),
            PeerState::Left => "shut down gracefully".to_owned(),
            PeerState::Joining | PeerState::Suspect => {
                format!("link: {}", peer.link_error.as_deref().unwrap_or("not up yet"))
            }
        },
    }
}

impl Status {
    /// The nodes that may need an operator's attention.
    #[must_use]
    pub fn concerns(&self) -> Vec<Concern> {
        let missing = [PeerState::Suspect.as_str(), PeerState::Down.as_str()];
        let concerning = |node: &&NodeStatus| missing.contains(&node.state) || !node.alarm.is_empty();
        self.nodes
            .iter()
            .filter(concerning)
            .map(|node| Concern {
                id: node.id,
                name: node.name.clone(),
                state: node.state,
                state_for_ms: node.state_for_ms,
                reason: node.reason.clone(),
                alarm: node.alarm.clone(),
            })
            .collect()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The HTTP address to advertise. A wildcard address is replaced by the host of the mesh address.
pub(crate) fn reachable(http: SocketAddr, mesh_address: &str) -> String {
    match mesh_address.rsplit_once(':') {
        Some((host, _)) if http.ip().is_unspecified() => format!("{host}:{}", http.port()),
        _ => http.to_string(),
    }
}

fn lag(claimed: LogPosition, have: LogPosition) -> u64 {
    if claimed.incarnation == have.incarnation {
        claimed.seq.saturating_sub(have.seq)
    } else if have < claimed {
        claimed.seq.max(1)
    } else {
        0
    }
}

/// Whether every live node, including this one, has every live node's log exactly as its owner reports it.
fn is_converged(me: NodeId, own: LogPosition, peers: &[(NodeId, Peer)], routes: &Routes) -> bool {
    let live: Vec<&(NodeId, Peer)> = peers.iter().filter(|(_, peer)| !peer.state().is_gone()).collect();
    let all_live = live.iter().all(|(_, peer)| peer.state() == PeerState::Live);
    let here =
        live.iter().all(|(id, peer)| peer.claim.is_some_and(|claim| agrees(routes.digest(*id), claim)));
    // Use the local positions, which may be newer than the digests from the last gossip round.
    let positions = positions(me, own, live.iter().map(|(id, _)| *id), routes);
    let summary = summary(&positions);
    let there = live.iter().all(|(id, peer)| {
        // Check the summary first: in a large cluster gossip spreads individual positions slowly.
        peer.summary == Some(summary)
            || positions.iter().filter(|(owner, _)| owner != id).all(|(owner, position)| {
                let have = if *owner == me { peer.acked.max(told(peer, me)) } else { told(peer, *owner) };
                have == *position
            })
    });
    all_live && here && there
}

fn told(peer: &Peer, owner: NodeId) -> LogPosition {
    peer.have.get(&owner).copied().unwrap_or(LogPosition::NONE)
}

fn hex(digest: Digest) -> String {
    format!("{:016x}", digest.hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_depends_on_every_position_and_not_on_their_order() {
        let at = |node, incarnation, seq| (NodeId::new(node), LogPosition { incarnation, seq });
        let all = [at(1, 1, 7), at(2, 3, 0), at(3, 1, 7)];
        assert_eq!(summary(&all), summary(&[all[2], all[0], all[1]]));
        assert_eq!(summary(&all), 0xb421_64b6_306d_906a, "part of the protocol");
        for (place, other) in [(0, at(1, 1, 8)), (1, at(2, 4, 0)), (2, at(4, 1, 7))] {
            let mut different = all;
            different[place] = other;
            assert_ne!(summary(&all), summary(&different), "{other:?}");
        }
        assert_ne!(summary(&all), summary(&all[..2]));
    }

    #[test]
    fn wildcard_http_address_is_advertised_with_the_mesh_host() {
        let check = |http: &str, this: &str, expected: &str| {
            assert_eq!(reachable(http.parse().unwrap(), this), expected);
        };
        check("0.0.0.0:8080", "10.0.0.5:7946", "10.0.0.5:8080");
        check("[::]:8080", "[fd00::5]:7946", "[fd00::5]:8080");
        check("0.0.0.0:8080", "node1.example:7946", "node1.example:8080");
        check("127.0.0.1:8081", "10.0.0.5:7946", "127.0.0.1:8081");
    }
}
