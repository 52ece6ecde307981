//! Repairs what pushes have lost: routes that come by gossip, and pulls from the peers that are ahead.

use std::collections::BTreeSet;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::error;
use flockmq_runtime::metrics::{KindLabel, PeerLabel, ReasonLabel, StateLabel};
use flockmq_runtime::net::clock::now;

use super::RoutingDriver;
use super::stream::{Pull, RouteLink};
use crate::frame::ControlFrame;
use crate::link::Link;
use crate::membership::gossip::Member;
use crate::membership::peers::{DISAGREEMENTS, PEER_STATES, PeerState};
use crate::node_id::NodeId;
use crate::routing::frame::RouteFrame;
use crate::routing::summary::{agrees, positions, summary};
use crate::routing::sync::Action;
use crate::routing::table::Delta;

impl RoutingDriver {
    /// Takes what the members of one gossip round say of routes.
    pub(crate) fn on_round(&self, now: Instant, members: &[&Member]) {
        for member in members {
            self.take_gossiped_routes(member);
        }
        self.feed_sync(now);
        self.update_masks();
    }

    /// Routes can be pulled from this peer.
    pub(crate) fn on_peer_linked(&self, peer: NodeId) {
        self.sync.lock().on_link(now(), peer, true);
    }

    /// Routes cannot be pulled from this peer at present.
    pub(crate) fn on_peer_unlinked(&self, peer: NodeId) {
        self.sync.lock().on_link(now(), peer, false);
        self.sync_changed.notify_one();
    }

    /// The link to this peer is removed.
    pub(crate) fn on_link_gone(&self, peer: NodeId) {
        self.sync.lock().on_gone(now(), peer);
    }

    /// Drops the parts of tables that have waited for the link's next connection during `looks_max` calls.
    pub(crate) fn age_tables(&self, link: &Link, looks_max: u32) {
        link.state::<RouteLink>().age_tables(looks_max);
    }

    /// Runs anti-entropy, which pulls changes that pushes missed, until the cluster stops.
    pub(crate) async fn run_sync(&self) {
        loop {
            let deadline = self.sync.lock().deadline();
            let sleep = async {
                match deadline {
                    Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = sleep => self.look_for_lags(),
                () = self.sync_changed.notified() => {}
                () = self.context.stop.cancelled() => return,
            }
        }
    }

    fn look_for_lags(&self) {
        let mut actions = Vec::new();
        {
            let mut sync = self.sync.lock();
            let routes = self.routes.read();
            sync.on_timeout(now(), &routes, &mut actions);
        }
        for Action::Pull { from, owner, since } in actions {
            let kind = if since.is_some() { "pull" } else { "digest" };
            self.context.counters.cluster_repairs.get_or_create(&ReasonLabel { reason: kind }).inc();
            if since.is_none() {
                error!(
                    owner = self.context.name_of(owner),
                    "routes differ from their owner's at the same position"
                );
                self.routes.write().mark_diverged(owner);
            }
            if let Some(link) = self.context.links.get(from) {
                link.state::<RouteLink>().pull(Pull { owner, since });
                link.wake_control();
            }
        }
    }

    /// Pulls an owner's log from `relay`, which has it up to `position`, because the owner's own link does not work.
    pub(crate) fn pull_through(&self, relay: NodeId, owner: NodeId, position: LogPosition) {
        self.sync.lock().on_detour(now(), relay, owner, position);
        self.sync_changed.notify_one();
    }

    /// Records progress on a pull.
    pub(super) fn on_pull_progress(&self, owner: NodeId) {
        let mut sync = self.sync.lock();
        sync.on_progress(now(), owner);
        if sync.deadline().is_some() {
            self.sync_changed.notify_one();
        }
    }

    pub(super) fn on_pull_refused(&self, peer: NodeId, owner: NodeId) {
        self.sync.lock().on_refused(now(), peer, owner);
        self.sync_changed.notify_one();
    }

    /// The hash of this node's positions in the route logs of all present nodes: see [`summary`].
    pub(crate) fn summary(&self) -> u64 {
        let peers: Vec<NodeId> = self.membership.with_peers(|peers| peers.present().collect());
        let routes = self.routes.read();
        summary(&positions(self.context.me(), routes.own_position(), peers.into_iter(), &routes))
    }

    /// Applies routes received by gossip, which covers periods when two nodes cannot connect.
    fn take_gossiped_routes(&self, member: &Member) {
        let mut deltas: Vec<Delta> = Vec::new();
        for bytes in &member.advertised.recent {
            match RouteFrame::from_bytes(bytes) {
                Ok(RouteFrame::Delta(delta)) if delta.owner == member.id => deltas.push(delta),
                _ => self.context.count_rejected("gossip_delta"),
            }
        }
        deltas.sort_by_key(|delta| delta.since);
        for delta in deltas {
            let have = self.routes.read().position(delta.owner).unwrap_or(LogPosition::NONE);
            let is_next = (delta.since <= have || seeded_bugs::has(Bug::GapIgnored)) && have < delta.end();
            if is_next || (have.incarnation < delta.since.incarnation && delta.since.seq == 0) {
                self.on_delta(&delta);
            }
        }
        if let Some(digest) = member.advertised.digest {
            self.on_claim(member.id, digest);
        }
        let acked = member.advertised.have.iter().find(|(owner, _)| *owner == self.context.me());
        if let Some((_, position)) = acked {
            self.on_route_ack(member.id, *position);
        }
    }

    fn feed_sync(&self, now: Instant) {
        self.membership.with_peers(|peers| {
            let mut sync = self.sync.lock();
            for (id, peer) in peers.iter() {
                let have: Vec<(NodeId, LogPosition)> =
                    peer.have.iter().map(|(owner, position)| (*owner, *position)).collect();
                sync.on_claims(now, id, &have);
            }
        });
        self.sync_changed.notify_one();
    }

    /// Reconciles the route masks with the peer states. A safety net: events normally set them immediately.
    fn update_masks(&self) {
        let states: Vec<(NodeId, bool)> = self.membership.with_peers(|peers| {
            // Joining and suspect peers stay unmasked; their messages are buffered.
            peers.iter().map(|(id, peer)| (id, !peer.state().is_gone())).collect()
        });
        for (peer, live) in states {
            let is_right = self.routes.read().is_live(peer) == live;
            if !is_right {
                self.set_live(peer, live);
            }
        }
    }

    pub(crate) fn update_metrics(&self) {
        let (metrics, counters) = (&self.context.metrics, &self.context.counters);
        let mut standings = Vec::new();
        self.membership.with_peers(|peers| {
            let sync = self.sync.lock();
            let routes = self.routes.read();
            for peer_state in PEER_STATES {
                let label = StateLabel { state: peer_state.as_str() };
                counters.cluster_peers.get_or_create(&label).set(peers.count(peer_state) as i64);
            }
            for kind in DISAGREEMENTS {
                let label = KindLabel { kind: kind.as_str() };
                let peers = peers.disagreeing(kind);
                counters.cluster_disagreements.get_or_create(&label).set(peers as i64);
            }
            counters.cluster_partition_suspected.set(peers.is_partition_suspected().into());
            for (id, peer) in peers.iter() {
                // A peer that has left has no lag, since its routes are removed on purpose.
                let has_left = peer.state() == PeerState::Left;
                let lag = if has_left { 0 } else { sync.lag(id, &routes) };
                let agrees = has_left || peer.claim.is_some_and(|claim| agrees(routes.digest(id), claim));
                standings.push((id, lag, agrees));
            }
            metrics.routes.set(routes.len() as i64);
        });
        let mut shown = BTreeSet::new();
        for (peer, lag, agrees) in standings {
            let label = PeerLabel { peer: peer.short() };
            counters.cluster_route_lag.get_or_create(&label).set(i64::try_from(lag).unwrap_or(i64::MAX));
            counters.cluster_route_digest_agrees.get_or_create(&label).set(agrees.into());
            shown.insert(label.peer);
        }
        let shown_before = std::mem::replace(&mut *self.shown_lags.lock(), shown.clone());
        for peer in shown_before.difference(&shown).cloned() {
            let label = PeerLabel { peer };
            counters.cluster_route_lag.remove(&label);
            counters.cluster_route_digest_agrees.remove(&label);
            counters.cluster_spool_messages.remove(&label);
            counters.cluster_spool_bytes.remove(&label);
        }
    }

    /// The sizes of transient state, for leak tests.
    #[cfg(test)]
    pub(crate) fn held(&self) -> Held {
        let links = self.context.links.all();
        let heard: usize =
            self.membership.with_peers(|peers| peers.iter().map(|(_, peer)| peer.have.len()).sum());
        let positions = heard + self.sync.lock().held();
        let barriers = self.membership.barriers_held();
        Held {
            routes: self.routes.read().held(),
            positions,
            barriers,
            pulls: links.iter().map(|link| link.state::<RouteLink>().pulls_held()).sum(),
        }
    }
}

/// See [`RoutingDriver::held`].
#[cfg(test)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) routes: crate::routing::table::Held,
    /// Positions of owners' logs that peers were heard to have.
    pub(crate) positions: usize,
    pub(crate) barriers: usize,
    pub(crate) pulls: usize,
}
