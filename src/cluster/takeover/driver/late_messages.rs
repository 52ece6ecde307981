//! Sends a session that has left the messages that still arrive for it here.

use std::collections::BTreeSet;
use std::sync::Arc;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_runtime::net::clock::now;

use super::TakeoverDriver;
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::takeover::frame::{FEATURE_LACKING, FEATURE_PATIENCE, SessionFrame};
use crate::takeover::late_messages::driver::STRAGGLERS_MAX;
use crate::takeover::late_messages::flush_marker::Terms;
use crate::takeover::{Action, Failure, MoveId, Older};

impl TakeoverDriver {
    /// Completes a move on the old node: withdraws the session's routes, waits for in-flight messages, then
    /// sends the collected tail. Messages from unlinked peers follow later.
    pub(super) fn withdraw_session(&self, client: ClientId, id: MoveId, epoch: Stamp) {
        if self.context.with_sessions(|sessions| sessions.awaits_tail(&client)) == Some(true) {
            self.report_lacking(id);
        }
        let withdrawn =
            self.context.with_sessions(|sessions| sessions.withdraw_session(now(), &client, id, epoch));
        self.drive(|takeover, out| takeover.on_removed(now(), id, out));
        let Some(position) = withdrawn.flatten() else {
            // No client has used the session here, so it stays because it has more than a tail could carry.
            if self.context.with_sessions(|sessions| sessions.epoch_of(&client)).flatten() == Some(epoch) {
                self.report_lacking(id);
            }
            self.drive(|takeover, out| {
                takeover.on_withdrawn(now(), id, Snapshot::of_queue([]), out);
            });
            // The client may have reconnected here since, in which case two nodes have a session for it.
            self.announce_session(&client);
            return;
        };
        // Messages that these peers have spooled for this node are not in flight yet.
        let missing = self.late_messages.missing();
        self.after_routes(position, move |this| {
            let late_messages = Arc::clone(&this.late_messages);
            late_messages.flush_for_move(
                position,
                this.is_patient_with(id.to),
                Box::new(move |is_complete| {
                    let mut tail = if is_complete {
                        this.late_messages.end_collecting(id, epoch, missing.clone())
                    } else {
                        let mut tail = this.late_messages.take_collected(id);
                        tail.widen_dedup_window();
                        tail
                    };
                    this.context.with_sessions(|sessions| sessions.trim_adopted(&client, epoch, &mut tail));
                    this.drive(|takeover, out| takeover.on_withdrawn(now(), id, tail, out));
                    if !is_complete {
                        this.await_stragglers(client, id, epoch, position, missing);
                    }
                }),
            );
        });
    }

    /// Makes the new node hold the session's queue until older messages have been merged.
    fn report_lacking(&self, id: MoveId) {
        if self.context.links.get(id.to).is_some_and(|link| link.has(FEATURE_LACKING)) {
            self.context.links.send_session_frame(id.to, SessionFrame::Lacking { request: id.request });
        }
    }

    /// Removes the anchor of a tail for a node of an older release.
    pub(crate) fn readable_by(&self, node: NodeId, tail: Snapshot) -> Snapshot {
        let reads_anchors = node == self.context.me()
            || self.context.links.get(node).is_some_and(|link| link.has(FEATURE_PATIENCE));
        if reads_anchors { tail } else { tail.anchored(None) }
    }

    /// Runs `then` once the messages that linked peers have sent so far have arrived, or are overdue.
    pub(crate) fn after_direct_messages(&self, then: impl FnOnce() + Send + 'static) {
        self.late_messages.flush_for_move(LogPosition::NONE, false, Box::new(move |_| then()));
    }

    fn await_stragglers(
        self: &Arc<Self>,
        client: ClientId,
        id: MoveId,
        epoch: Stamp,
        position: LogPosition,
        missing: BTreeSet<NodeId>,
    ) {
        let this = Arc::clone(self);
        let terms = Terms { position, is_patient: true, deadline: now() + STRAGGLERS_MAX };
        let done = move |_| {
            let late = this.late_messages.end_collecting(id, epoch, missing);
            this.send_late_messages(client, epoch, late);
        };
        self.late_messages.raise_flush_marker(terms, Box::new(done));
    }

    /// Sends late messages after a session that was here with this epoch, to whichever node has it now.
    pub fn send_late_messages(&self, client: ClientId, epoch: Stamp, mut messages: Snapshot) {
        self.context.with_sessions(|sessions| sessions.trim_adopted(&client, epoch, &mut messages));
        if !messages.queue.is_empty() {
            self.perform(Action::Failed(Failure::PeerDown));
        }
        self.drive(|takeover, _| takeover.on_late_messages(now(), client, epoch, messages));
    }

    /// Calls `done` with true once all present peers have this node's routes, and the messages that they have queued for
    /// it until now have arrived. Calls it with false if one of them is out of reach or takes too long.
    pub fn flush_peers(&self, done: Box<dyn FnOnce(bool) + Send>) {
        let position = self.routing.position();
        self.after_routes(position, move |this| {
            let terms = Terms { position, is_patient: false, deadline: now() + STRAGGLERS_MAX };
            this.late_messages.raise_flush_marker(terms, done);
        });
    }

    /// The moves away from this node whose tails are not confirmed yet, in ascending order.
    #[must_use]
    pub fn departures(&self) -> Vec<MoveId> {
        self.takeover.lock().departures.keys().copied().collect()
    }

    /// Whether a session lacks messages outside an ordinary move: late ones, or those of its other copy.
    #[must_use]
    pub fn is_merging(&self) -> bool {
        // Stragglers become late messages, so look in this order.
        self.late_messages.awaits_stragglers()
            || !self.takeover.lock().late_messages.is_empty()
            || self.is_fetching_sessions()
    }

    /// Stops collecting stragglers from a peer whose adopter has passed on its spools. The notes of moved sessions take
    /// over, so the sessions can leave this node's disk.
    pub(crate) fn on_peer_adopted(&self, peer: NodeId) {
        self.late_messages.on_peer_gone(peer, true);
    }

    /// Lets the moves go on that have waited for an absent peer. With `is_over`, none of its messages is on its way.
    pub(crate) fn on_peer_released(&self, peer: NodeId, is_over: bool) {
        self.late_messages.on_peer_released(peer, is_over);
    }

    /// Copies of the messages that sessions on this peer may lack, each with its session's client and epoch.
    pub(crate) fn unconfirmed_tails(&self, peer: NodeId) -> Vec<(ClientId, Stamp, Snapshot)> {
        // A tail that is still being collected waits for the peer's adoption, which must not end without it.
        let copy = |(id, client, epoch): (MoveId, ClientId, Stamp)| {
            let tail = self.context.with_sessions(|sessions| sessions.copy_collected(id))??;
            (!tail.queue.is_empty()).then_some((client, epoch, tail))
        };
        let collecting = self.takeover.lock().collecting_for(peer);
        let collected: Vec<_> = collecting.into_iter().filter_map(copy).collect();
        let mut tails = self.takeover.lock().unconfirmed_tails(peer);
        tails.extend(collected);
        tails
    }

    /// Looks for the session of some late messages. `epoch` is the session's epoch when they were queued.
    pub(super) fn seek_session(&self, client: ClientId, epoch: Stamp) {
        let is_here = self.context.with_sessions(|sessions| sessions.epoch_of(&client)).flatten().is_some();
        if is_here {
            let is_over = self.context.with_sessions(|sessions| sessions.has_ended_before(&client, epoch));
            let by = self.context.with_sessions(|sessions| sessions.owner_of(&client));
            let (is_over, by) = (is_over.unwrap_or_default(), by.unwrap_or_default());
            let older = Older { client, epoch, is_over, by };
            self.drive(|takeover, out| takeover.on_found(older, out));
            return;
        }
        for peer in self.context.links.peers_with_sessions() {
            self.context.links.send_session_frame(peer, SessionFrame::Held(vec![(client.clone(), epoch)]));
        }
    }

    /// Runs `then` once every peer has the routes or the wait times out, regardless of the SUBACK mode.
    fn after_routes(&self, position: LogPosition, then: impl FnOnce(Arc<Self>) + Send + 'static) {
        let Some(this) = self.this.upgrade() else { return };
        self.membership.reach_peers(position, Box::new(move |_| then(this)));
    }
}
