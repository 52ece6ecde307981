//! Notices when sessions may exist that no running node has or can restore, so that a client which gets a new session in
//! their place is counted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flockmq_runtime::net::clock::now;

use super::relay::Relay;
use super::replicas::Replicas;
use crate::context::Context;
use crate::link::Link;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;
use crate::routing::driver::RoutingDriver;
use crate::standby::failover::timer::FailoverTimer;
use crate::standby::frame::Redirect;

/// Whether a link's peer has reported missing sessions.
#[derive(Default)]
struct Reported(AtomicBool);

pub(super) fn on_reported(link: &Link, misses_sessions: bool) {
    link.state::<Reported>().0.store(misses_sessions, Ordering::Relaxed);
}

/// This node's knowledge of sessions that no running node serves.
pub(super) struct MissingSessions {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    relay: Arc<Relay>,
    replicas: Arc<Replicas>,
    are_known_here: AtomicBool,
}

impl MissingSessions {
    pub(super) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
        relay: &Arc<Relay>,
        replicas: &Arc<Replicas>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            relay: Arc::clone(relay),
            replicas: Arc::clone(replicas),
            are_known_here: AtomicBool::new(false),
        }
    }

    /// Whether this node knew at the last round of a missing node whose sessions have not failed over.
    pub(super) fn are_known_here(&self) -> bool {
        self.are_known_here.load(Ordering::Relaxed)
    }

    /// Whether this node or a running peer knows of a missing node whose sessions have not failed over.
    pub(super) fn are_known(&self) -> bool {
        let reporters =
            || self.context.links.peers_where(|link| link.state::<Reported>().0.load(Ordering::Relaxed));
        let is_running = |peer| self.membership.peer_is(peer, |peer| !peer.state().is_gone());
        self.are_known_here() || reporters().into_iter().any(is_running)
    }

    /// Keeps a new node from serving while it lacks the routes of sessions that are about to fail over. It would acknowledge
    /// their messages without spooling them.
    pub(super) fn review_readiness(&self, redirect: &Redirect) {
        if self.membership.has_been_ready() {
            return;
        }
        let owner = redirect.owner;
        let has_routes = self.routing.offline_interest().ids().any(|node| node == owner);
        // A node with a restored replica must become ready before it takes over, so two of them would wait for each other.
        if redirect.is_done || has_routes || !self.replicas.restored().is_empty() {
            self.membership.stop_awaiting_failover(owner);
        } else {
            let next_notice = FailoverTimer::Notice.duration(&self.context.settings);
            self.membership.await_failover(owner, now() + 2 * next_notice);
        }
    }

    /// Call at each round.
    pub(super) fn review(&self) {
        let mut absent: BTreeSet<NodeId> = self.routing.offline_interest().ids().collect();
        absent.extend(self.membership.unmet_members());
        self.membership.with_peers(|peers| {
            for (id, peer) in peers.iter() {
                if peer.state() == PeerState::Down && !peer.is_address_taken {
                    absent.insert(id);
                } else if peer.link_up {
                    absent.remove(&id);
                }
            }
        });
        // While a failover is expected, the standby answers for the node's clients.
        let is_covered = |node: NodeId| {
            self.relay.is_adopted(node)
                || self.context.awaited.lock().contains(node)
                || self.relay.fresh_adoptions().iter().any(|(owner, _)| *owner == node)
        };
        let misses_sessions = self.context.settings.sessions && !absent.into_iter().all(is_covered);
        if self.are_known_here.swap(misses_sessions, Ordering::Relaxed) != misses_sessions {
            self.context.links.wake_control();
        }
    }
}
