//! Drives the flush markers, and ends the collecting of messages for sessions that have left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session::Snapshot;
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;

use super::flush_marker::{Done, FlushMarkers, Taken, Terms};
use crate::context::Context;
use crate::feature::Feature;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;
use crate::routing::driver::RoutingDriver;
use crate::stamp::Stamp;
use crate::takeover::MoveId;
use crate::takeover::frame::SessionFrame;

/// Maximum time to collect late messages for a moved session from peers without a link.
pub(crate) const STRAGGLERS_MAX: Duration = Duration::from_secs(60);

/// Finds out when peers have no more messages on their way to this node.
pub(crate) struct LateMessageDriver {
    /// For the callbacks and tasks that this driver starts.
    this: Weak<Self>,
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    flush_markers: Mutex<FlushMarkers>,
    /// Returned peers with a pending flush marker for the messages that they had spooled for this node.
    hearing: Mutex<BTreeSet<NodeId>>,
    /// The peers whose incarnations have ended within [`STRAGGLERS_MAX`]. Their spools may still come, from their disks
    /// or from their adopters.
    ended_at: Mutex<BTreeMap<NodeId, Instant>>,
}

impl LateMessageDriver {
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            flush_markers: Mutex::new(FlushMarkers::new(context.identity.incarnation)),
            hearing: Mutex::default(),
            ended_at: Mutex::default(),
        })
    }

    pub(crate) fn raise_flush_marker(&self, terms: Terms, done: Done) {
        self.raise_flush_marker_for(self.answering_peers(), terms, done);
    }

    /// Calls `done` once the messages that the chosen peers have queued for this node by now have arrived, or with false
    /// after the session timeout. A peer that is gone has none.
    pub(crate) fn flush(&self, is_chosen: impl Fn(&NodeId) -> bool, done: Done) {
        let deadline = now() + self.context.settings.session_timeout;
        let terms = Terms { position: LogPosition::NONE, is_patient: false, deadline };
        let mut peers = self.answering_peers();
        peers.retain(is_chosen);
        self.raise_flush_marker_for(peers, terms, done);
    }

    /// Raises the flush marker of a move. With `awaits_absent` it also waits for silent peers, or
    /// their adopters. Otherwise it ends before the new node lets the client in without the tail.
    pub(crate) fn flush_for_move(&self, position: LogPosition, awaits_absent: bool, done: Done) {
        let time =
            if awaits_absent { self.context.wait_max() } else { self.context.settings.session_timeout / 2 };
        let terms = Terms { position, is_patient: false, deadline: now() + time };
        let peers = self.answering_peers();
        {
            // The awaited peers are read under this lock, so that the marker misses no release.
            let mut flush_markers = self.flush_markers.lock();
            let required = if awaits_absent { self.context.awaited.lock().all() } else { BTreeSet::new() };
            let is_crowded = flush_markers.is_crowded(peers.len());
            flush_markers.raise_requiring(peers, required, terms, done);
            if is_crowded {
                return;
            }
        }
        self.on_tick(false);
    }

    /// Handles a peer that is no longer awaited.
    pub(crate) fn on_peer_released(&self, peer: NodeId, is_over: bool) {
        self.flush_markers.lock().release(peer, is_over);
    }

    /// The peers that answer flush markers.
    fn answering_peers(&self) -> BTreeSet<NodeId> {
        let peers: Vec<NodeId> = self.membership.with_peers(|peers| peers.present().collect());
        let answers =
            |peer: &NodeId| self.context.links.get(*peer).is_none_or(|link| link.may_move_sessions());
        peers.into_iter().filter(answers).collect()
    }

    fn raise_flush_marker_for(&self, peers: BTreeSet<NodeId>, terms: Terms, done: Done) {
        let refused = self.flush_markers.lock().raise(peers, terms, done);
        if let Some(done) = refused {
            done(false);
        }
        if !terms.is_patient {
            self.ask_for_flush_markers(false);
            self.look_at_flush_markers();
        }
    }

    /// A peer answers a flush marker with the last frame that it had for this node.
    pub(crate) fn on_answer(&self, from: NodeId, number: u64, through: Taken) {
        self.flush_markers.lock().on_answer(from, number, through);
        if !self.flush_markers.lock().lacks_answers(number) {
            self.look_at_flush_markers();
        }
    }

    /// Asks a peer again, since a flush marker or its answer may have been lost with a connection.
    pub(crate) fn ask_again(&self, peer: NodeId) {
        self.flush_markers.lock().ask_again(peer);
    }

    /// Handles a peer that is down, or whose incarnation `is_over`.
    pub(crate) fn on_peer_gone(&self, peer: NodeId, is_over: bool) {
        if is_over {
            self.ended_at.lock().insert(peer, now());
            self.flush_markers.lock().on_gone(peer);
        } else {
            self.flush_markers.lock().on_down(peer);
        }
    }

    /// Sends the flush markers that can be sent, and ends those that are answered or overdue.
    pub(crate) fn on_tick(&self, looks_at_all: bool) {
        self.ask_for_flush_markers(looks_at_all);
        self.take_up_flush_markers(looks_at_all);
    }

    pub(crate) fn awaits_stragglers(&self) -> bool {
        self.flush_markers.lock().has_patient()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.flush_markers.lock().is_empty()
    }

    pub(crate) fn take_collected(&self, id: MoveId) -> Snapshot {
        let collected = self.context.with_sessions(|sessions| sessions.take_collected(id));
        collected.unwrap_or_else(|| Snapshot::of_queue([]))
    }

    pub(crate) fn end_collecting(&self, id: MoveId, epoch: Stamp, mut missing: BTreeSet<NodeId>) -> Snapshot {
        missing.append(&mut self.missing());
        let collected = self.context.with_sessions(|sessions| sessions.end_collecting(id, epoch, missing));
        collected.unwrap_or_else(|| Snapshot::of_queue([]))
    }

    /// Peers that are gone or restarting, and may have spooled messages for this node. Suspect peers are excluded: they
    /// still forward to the other nodes.
    pub(crate) fn missing(&self) -> BTreeSet<NodeId> {
        let mut missing: BTreeSet<NodeId> = self.routing.offline_interest().ids().collect();
        let ended: Vec<NodeId> = self.ended_at.lock().keys().copied().collect();
        self.membership.with_peers(|peers| {
            let is_live = |id: &NodeId| peers.get(*id).is_some_and(|peer| peer.state() == PeerState::Live);
            missing.extend(ended.into_iter().filter(|id| !is_live(id)));
            missing.extend(peers.iter().filter(|(_, peer)| peer.state().is_gone()).map(|(id, _)| id));
        });
        missing
    }

    /// Sends a flush marker to each missing peer that has returned, to learn when its spooled messages have
    /// all arrived.
    pub(crate) fn hear_out(&self) {
        self.ended_at.lock().retain(|_, at| now() < *at + STRAGGLERS_MAX);
        for peer in self.context.with_sessions(|sessions| sessions.missing()).unwrap_or_default() {
            let is_known = self.membership.with_peers(|peers| peers.get(peer).is_some())
                || self.routing.offline_interest().contains(peer)
                || self.ended_at.lock().contains_key(&peer);
            let may_answer = self.context.links.get(peer).is_none_or(|link| link.may_move_sessions());
            if !is_known || !may_answer {
                self.context.with_sessions(|sessions| sessions.on_heard_out(peer));
                continue;
            }
            let life = move |this: &Self| {
                this.membership.with_peers(|peers| {
                    peers.get(peer).filter(|it| it.state() == PeerState::Live).map(|it| it.incarnation)
                })
            };
            let (Some(incarnation), Some(this)) = (life(self), self.this.upgrade()) else { continue };
            if !self.hearing.lock().insert(peer) {
                continue;
            }
            let position = self.routing.own_digest().position;
            let terms = Terms { position, is_patient: false, deadline: now() + STRAGGLERS_MAX };
            let done = move |is_complete| {
                this.hearing.lock().remove(&peer);
                if is_complete && life(&this) == Some(incarnation) {
                    this.context.with_sessions(|sessions| sessions.on_heard_out(peer));
                }
            };
            self.raise_flush_marker_for(BTreeSet::from([peer]), terms, Box::new(done));
        }
    }

    /// Sends pending flush markers to the peers that can be asked now.
    fn ask_for_flush_markers(&self, looks_at_all: bool) {
        if !self.flush_markers.lock().has_any(looks_at_all) {
            return;
        }
        let linked = self.context.links.peers_with_sessions();
        let linked = self.membership.with_peers(|peers| {
            linked.into_iter().filter_map(|peer| Some((peer, peers.get(peer)?.acked))).collect()
        });
        let asked = self.flush_markers.lock().ask(looks_at_all, &linked);
        for (peer, number) in asked {
            self.context.links.send_session_frame(peer, SessionFrame::Fence { number });
        }
    }

    /// Completes the flush markers whose publishes have arrived or that have timed out.
    fn look_at_flush_markers(&self) {
        self.take_up_flush_markers(false);
    }

    fn take_up_flush_markers(&self, looks_at_all: bool) {
        if !self.flush_markers.lock().has_any(looks_at_all) {
            return;
        }
        let expected: Vec<NodeId> = self.membership.with_peers(|peers| peers.expected_back(now()).collect());
        let up = self.flush_markers.lock().take_up(
            now(),
            looks_at_all,
            |peer| self.context.links.get(peer)?.taken(),
            |peer| expected.contains(&peer),
        );
        up.into_iter().for_each(|(done, is_complete)| done(is_complete));
    }
}

impl Feature for LateMessageDriver {
    fn on_sessions_closed(&self, peer: NodeId) {
        self.ask_again(peer);
    }

    fn on_data_taken(&self) {
        self.look_at_flush_markers();
    }
}
