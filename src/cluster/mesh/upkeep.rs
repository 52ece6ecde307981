//! What is done once per gossip round, whatever happened in between.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tracing::warn;

use super::{Mesh, State};
use crate::cluster::forgotten::gives_way;
use crate::cluster::frame::{Control, decode_control};
use crate::cluster::membership::Member;
use crate::cluster::node_id::NodeId;
use crate::cluster::peers::{DISAGREEMENTS, PEER_STATES, PeerState};
use crate::cluster::routes::Delta;
use crate::cluster::status::agrees;
use crate::log_position::LogPosition;
use crate::metrics::{KindLabel, PeerLabel, StateLabel};
use crate::net::clock::now;
use crate::seeded_bugs::{self, Bug};

impl Mesh {
    /// One look at everything, each gossip round.
    pub(in crate::cluster) fn on_round(&self, members: &[Member]) {
        self.membership_started.store(true, Ordering::Release);
        let now = now();
        // What a forgotten node says of others is not heard, so that of two that forgot each other neither takes others along.
        let (refused, mut members): (Vec<&Member>, Vec<&Member>) =
            members.iter().partition(|member| self.refuses(member.id, member.incarnation));
        let own = (self.me(), self.identity.incarnation);
        for member in refused {
            if let Some(floor) = gives_way(own, member.id, &member.advertised.forgotten) {
                self.on_forgotten(&[floor]);
            }
        }
        for member in &members {
            self.on_forgotten(&member.advertised.forgotten);
        }
        let returning = self.returning();
        self.change_peers(|peers, events| {
            peers.on_members(now, &members, events);
            peers.set_returning(returning);
            peers.on_tick(now, events);
        });
        // What an earlier life has said is over, and what a copy of a peer says is not the peer's.
        self.with_peers(|peers| members.retain(|member| peers.is_life_of(member)));
        for member in members {
            self.take_gossiped_routes(member);
        }
        self.feed_sync(now);
        self.update_masks();
        self.update_links();
        self.look_after_retained(now);
        self.look_for_shared_names();
        self.update_metrics();
    }

    /// People name nodes by their names, and so do commands: two of one name are worth a warning each time that they
    /// come to be.
    fn look_for_shared_names(&self) {
        let shared = self.with_peers(|peers| peers.shared_names(&self.identity.name));
        let before = std::mem::replace(&mut *self.shared_names.lock(), shared.clone());
        for name in shared.difference(&before) {
            warn!(label = %name, "several nodes have this name: give each its own node.name");
        }
    }

    /// Routes travel by gossip too, for the time that two nodes cannot connect to each other.
    pub(super) fn take_gossiped_routes(&self, member: &Member) {
        let mut deltas: Vec<Delta> = Vec::new();
        for bytes in &member.advertised.recent {
            match decode_control(bytes) {
                Ok(Control::Delta(delta)) if delta.owner == member.id => deltas.push(delta),
                _ => self.count_rejected("gossip_delta"),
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
        let acked = member.advertised.have.iter().find(|(owner, _)| *owner == self.me());
        if let Some((_, position)) = acked {
            self.on_route_ack(member.id, *position);
        }
    }

    pub(super) fn feed_sync(&self, now: Instant) {
        let mut state = self.state.lock();
        let State { peers, sync, .. } = &mut *state;
        for (id, peer) in peers.iter() {
            let have: Vec<(NodeId, LogPosition)> =
                peer.have.iter().map(|(owner, position)| (*owner, *position)).collect();
            sync.on_claims(now, id, &have);
        }
        drop(state);
        self.sync_changed.notify_one();
    }

    /// Events set the masks at once; this makes sure that they never stay wrong.
    pub(super) fn update_masks(&self) {
        let states: Vec<(NodeId, bool)> = {
            let state = self.state.lock();
            // What cannot be sent to the others yet is buffered.
            state.peers.iter().map(|(id, peer)| (id, !peer.state().is_gone())).collect()
        };
        for (peer, live) in states {
            let is_right = self.routes.read().is_live(peer) == live;
            if !is_right {
                self.set_live(peer, live);
            }
        }
    }

    pub(super) fn update_metrics(&self) {
        let metrics = &self.metrics;
        let mut standings = Vec::new();
        {
            let state = self.state.lock();
            let routes = self.routes.read();
            for peer_state in PEER_STATES {
                let label = StateLabel { state: peer_state.as_str() };
                metrics.cluster_peers.get_or_create(&label).set(state.peers.count(peer_state) as i64);
            }
            for kind in DISAGREEMENTS {
                let label = KindLabel { kind: kind.as_str() };
                let peers = state.peers.disagreeing(kind);
                metrics.cluster_disagreements.get_or_create(&label).set(peers as i64);
            }
            metrics.cluster_partition_suspected.set(state.peers.is_partition_suspected().into());
            for (id, peer) in state.peers.iter() {
                // Who said goodbye owes nothing: its routes are to be gone.
                let has_left = peer.state() == PeerState::Left;
                let lag = if has_left { 0 } else { state.sync.lag(id, &routes) };
                let agrees = has_left || peer.claim.is_some_and(|claim| agrees(routes.digest(id), claim));
                standings.push((id, lag, agrees));
            }
            metrics.routes.set(routes.len() as i64);
        }
        self.show_depots();
        let mut shown = BTreeSet::new();
        for (peer, lag, agrees) in standings {
            let label = PeerLabel { peer: peer.short() };
            metrics.cluster_route_lag.get_or_create(&label).set(i64::try_from(lag).unwrap_or(i64::MAX));
            metrics.cluster_route_digest_agrees.get_or_create(&label).set(agrees.into());
            shown.insert(label.peer);
        }
        let shown_before = std::mem::replace(&mut *self.shown_lags.lock(), shown.clone());
        for peer in shown_before.difference(&shown).cloned() {
            let label = PeerLabel { peer };
            metrics.cluster_route_lag.remove(&label);
            metrics.cluster_route_digest_agrees.remove(&label);
            metrics.cluster_spool_messages.remove(&label);
            metrics.cluster_spool_bytes.remove(&label);
        }
    }
}
