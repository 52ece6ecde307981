//! The events that concern several features, and the order in which the features hear of them: a peer's change of state, a
//! gossip round, a tick.

use std::collections::BTreeMap;
use std::time::Duration;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{info, warn};

use super::Cluster;
use super::admin::status::TWIN_OF_PEER_ADVICE;
use super::membership::driver::PeerObserver;
use super::membership::gossip::Member;
use super::membership::peers::{Peer, PeerEvent, PeerState};
use super::node_id::NodeId;
use super::stamp::Stamp;
use super::takeover::session_registry::driver::RegistryListener;

/// Interval for checking patient flush markers, which wait for late messages to moved sessions.
const FLUSH_MARKERS_PAUSE: Duration = Duration::from_millis(200);

impl PeerObserver for Cluster {
    fn on_peer(&self, event: PeerEvent) {
        self.context.ticker.on_activity();
        let name = |peer| self.context.name_of(peer);
        if matches!(
            event,
            PeerEvent::Live { .. }
                | PeerEvent::Down { .. }
                | PeerEvent::Crashed { .. }
                | PeerEvent::Left { .. }
        ) {
            self.standby.remember_peers();
        }
        match event {
            PeerEvent::Dial { peer, address } => self.context.links.get_or_create(peer).dial(address),
            PeerEvent::Restarted { peer, incarnation } => {
                info!(peer = name(peer), peer_id = peer.short(), incarnation, "peer discovered");
                let link = self.context.links.get_or_create(peer);
                if self.standby.on_peer_restarted(&link, incarnation) {
                    self.connections.drop_buffered(&link);
                }
                link.restart_connections();
                link.set_ahead(false);
                self.takeover.on_peer_gone(peer, true);
                self.shared.on_peer_restarted(peer);
                self.forwarding.on_life_over(&link);
                link.queue.with(|queue| queue.spool.on_restarted());
                self.wills.on_peer_ended(peer);
                self.retained.on_peer_restarted(peer);
                self.routing.on_peer_restarted(peer, incarnation);
            }
            PeerEvent::Counts { .. } => {} // The barriers know already.
            PeerEvent::Live { peer } => {
                info!(peer = name(peer), peer_id = peer.short(), "peer live");
                self.routing.set_live(peer, true);
                self.routing.drop_offline_interest(peer);
                if !self.context.links.get_or_create(peer).keeps_sessions() {
                    self.routing.forget_wanted(peer, LogPosition::MAX);
                }
                self.standby.on_peer_live();
            }
            PeerEvent::Back { peer } => {
                info!(peer = name(peer), peer_id = peer.short(), "peer reconnected");
                self.continuity.on_peer_back(peer);
                self.routing.set_live(peer, true);
                self.wills.on_peer_back(peer);
                self.standby.on_peer_back(peer);
            }
            PeerEvent::Down { peer } | PeerEvent::Crashed { peer } => {
                warn!(peer = name(peer), peer_id = peer.short(), "peer down");
                self.routing.set_live(peer, false);
                self.continuity.on_peer_down(peer);
                self.forwarding.overflows().review();
                self.takeover.on_peer_gone(peer, false);
                self.shared.on_peer_gone(peer);
                if matches!(event, PeerEvent::Down { .. }) {
                    self.wills.on_peer_down(peer, self.continuity.is_cut_off_from(peer));
                }
                self.retained.on_peer_away(peer);
                self.connections.give_up_volatile(peer);
                self.context.links.get_or_create(peer).restart_connections();
            }
            PeerEvent::Overdue { peer } => {
                self.wills.on_peer_down(peer, self.continuity.is_cut_off_from(peer))
            }
            PeerEvent::CrashReportChanged => self.context.links.wake_control(),
            PeerEvent::Left { peer } => {
                info!(peer = name(peer), peer_id = peer.short(), "peer left");
                self.takeover.on_peer_gone(peer, true);
                self.shared.on_peer_gone(peer);
                self.wills.on_peer_left(peer);
                self.retained.on_peer_away(peer);
                self.routing.on_peer_left(peer);
                self.context.links.get_or_create(peer).hang_up();
            }
            PeerEvent::Replaced { peer } => {
                info!(peer = name(peer), peer_id = peer.short(), "peer replaced at its address");
                self.on_ended(peer);
                self.routing.drop_routes(peer);
            }
            PeerEvent::Expired { peer } => {
                info!(peer = name(peer), peer_id = peer.short(), "peer removed after a long absence");
                self.on_ended(peer);
                self.routing.drop_routes(peer);
            }
            PeerEvent::Parted { peer } => {
                info!(peer = name(peer), peer_id = peer.short(), "disconnected from a peer");
                self.forwarding.on_parted(peer);
                self.takeover.on_peer_gone(peer, true);
                self.shared.on_peer_gone(peer);
                self.wills.on_peer_left(peer);
                self.remove_link(peer);
                self.routing.forget_wanted(peer, LogPosition::MAX);
                self.routing.drop_routes(peer);
            }
            PeerEvent::Disagrees { peer, kind } => {
                warn!(
                    peer = name(peer),
                    peer_id = peer.short(),
                    kind = kind.as_str(),
                    "gossip and link disagree: {}",
                    kind.advice()
                );
            }
            PeerEvent::Agrees { peer } => {
                info!(peer = name(peer), peer_id = peer.short(), "gossip and link agree again")
            }
            PeerEvent::Twin { peer, address } => {
                warn!(peer = name(peer), peer_id = peer.short(), other = address, "{TWIN_OF_PEER_ADVICE}");
            }
            PeerEvent::Forgotten { peer, floor } => {
                warn!(peer = name(peer), peer_id = peer.short(), incarnation = floor, "node forgotten");
                // If the peer is still known, it is a later incarnation and is unaffected.
                if self.membership.with_peers(|peers| peers.get(peer).is_none()) {
                    self.on_ended(peer);
                }
                self.routing.forget_lives(peer, floor);
            }
        }
    }
}

impl RegistryListener for Cluster {
    fn on_claim_seen(&self, client: &ClientId, epoch: Stamp, from: NodeId) {
        self.wills.on_waiting_claim(client, epoch, from, None);
        self.wills.on_presence_claim(client, from);
    }

    fn on_session_changed(&self, client: &ClientId) {
        self.raft.iter().for_each(|raft| raft.on_session(client));
    }

    fn on_located(&self, request: u64, peers: Vec<NodeId>, is_done: bool) {
        self.takeover.on_located(request, peers, is_done);
    }

    fn ended_sessions(&self) -> Vec<(ClientId, Stamp)> {
        self.publish_order.ended_sessions()
    }
}

impl Cluster {
    /// Runs the maintenance of one gossip round.
    pub(super) fn on_round(&self, members: &[Member]) {
        let now = now();
        self.standby.on_round(members);
        let members = self.membership.on_members(now, members, || self.routing.returning());
        self.routing.on_round(now, &members);
        self.standby.remember_peers();
        self.update_links();
        self.retained.on_round(now);
        self.membership.look_for_shared_names();
        self.forwarding.show_queues();
        self.routing.update_metrics();
    }

    /// Runs the takeover, registry and Will timers until the cluster stops.
    pub(super) async fn run_session_timer(&self) {
        let next_tick = || self.context.ticker.tick(self.context.settings.tick());
        let mut tick = std::pin::pin!(next_tick());
        let mut looked_at = now();
        loop {
            tokio::select! {
                _ = &mut tick => tick.set(next_tick()),
                () = self.publish_order.changed() => {
                    self.publish_order.look_at_awaited_publishes();
                    continue;
                }
                () = self.context.stop.cancelled() => return,
            }
            self.session_registry.on_tick();
            self.wills.on_tick();
            self.takeover.on_tick();
            let is_time = looked_at + FLUSH_MARKERS_PAUSE <= now();
            if is_time {
                looked_at = now();
                self.late_messages.hear_out();
                self.publish_order.keep_checkpoints();
                self.continuity.on_tick();
            }
            self.publish_order.look_at_awaited_publishes();
            self.late_messages.on_tick(is_time);
        }
    }

    /// Discards the state for a peer whose incarnation has ended permanently. Anything it had not sent is
    /// lost.
    pub(super) fn on_ended(&self, peer: NodeId) {
        self.takeover.on_peer_gone(peer, true);
        self.shared.on_peer_gone(peer);
        self.wills.on_peer_ended(peer);
        self.remove_link(peer);
        self.raft.iter().for_each(|raft| raft.on_peer_ended(peer));
        self.forwarding.forget_queue(peer);
        self.retained.adopt_copies(peer);
        self.routing.drop_offline_interest(peer);
        self.routing.forget_wanted(peer, LogPosition::MAX);
    }

    /// Reconciles the links with the peer table. A safety net for races between the events that normally do
    /// this.
    fn update_links(&self) {
        // Read the links first. A link is created after its peer is known, so a linked peer that is then
        // missing from the table is gone.
        let linked: Vec<NodeId> = self.context.links.peers_where(|_| true);
        let wanted: BTreeMap<NodeId, Option<String>> = self.membership.with_peers(|peers| {
            let address = |peer: &Peer| {
                let is_wanted = peer.state() != PeerState::Left && !peer.address.is_empty();
                is_wanted.then(|| peer.address.clone())
            };
            peers.iter().map(|(id, peer)| (id, address(peer))).collect()
        });
        let offline = self.routing.offline_interest();
        for stray in linked.into_iter().filter(|id| !wanted.contains_key(id) && !offline.contains(*id)) {
            self.remove_link(stray);
        }
        for (peer, address) in wanted {
            if let Some(address) = address {
                self.context.links.get_or_create(peer).dial(address);
            }
        }
    }

    fn remove_link(&self, peer: NodeId) {
        let link = self.context.links.remove(peer);
        let index = self.routing.table().index(peer);
        if let Some(index) = index {
            self.context.links.place(index, None);
        }
        if let Some(link) = link {
            link.stop();
            self.connections.drop_buffered(&link);
        }
        self.retained.on_link_gone(peer);
        self.routing.on_link_gone(peer);
    }
}
