//! Receives a session from a peer: its chunks, and later its tail.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::session::{QueueStore, Snapshot};

use super::{Arrival, Claim, Phase, Stage};
use crate::frame::PIECE_BYTES_MAX;
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::takeover::frame::SessionFrame;
use crate::takeover::{Action, Failure, SESSION_BYTES_MAX, Takeover, UNSTAGED_BYTES_MAX};

/// Bytes that are staged after each piece. Being more than a piece brings, they also empty the memory.
const STEP_BYTES: usize = 16 * PIECE_BYTES_MAX;

impl Takeover {
    /// Lets the session go on waiting here for the messages that it was waiting for at its old node.
    pub(in crate::takeover) fn on_lacking(&mut self, from: NodeId, request: u64) {
        if let Some(claim) = self.claims.get_mut(&request) {
            claim.lacks_tail |= claim.arrivals.contains_key(&from);
        }
    }

    pub(in crate::takeover) fn on_begin(
        &mut self,
        now: Instant,
        from: NodeId,
        request: u64,
        epoch: Option<Stamp>,
        out: &mut Vec<Action>,
    ) {
        let claim = self.claims.get_mut(&request);
        let is_asked = |claim: &Claim| claim.phase == Phase::Asking && claim.waiting.contains(&from);
        match (epoch, claim) {
            (Some(epoch), Some(claim)) if is_asked(claim) => {
                let arrival =
                    Arrival { epoch, snapshot: Snapshot::default(), bytes: 0, stage: Stage::Arriving };
                claim.arrivals.insert(from, arrival);
                claim.deadline = now + self.timeout;
            }
            (epoch, Some(claim)) if claim.arrivals.contains_key(&from) => {
                let Some(arrival) = claim.arrivals.get_mut(&from) else { return };
                if matches!(arrival.stage, Stage::AwaitingTail | Stage::Tail) {
                    arrival.stage = if epoch.is_none() { Stage::Tail } else { Stage::AwaitingTail };
                    arrival.snapshot = Snapshot::default();
                }
            }
            // The session has already arrived on another connection.
            (Some(_), _) if self.tails.has(from, request) => {}
            // Too late: the session must stay on the peer.
            (Some(_), _) => out.push(Action::Send { to: from, frame: SessionFrame::Refuse { request } }),
            // An unexpected tail is answered at its end frame.
            (None, _) => {}
        }
    }

    pub(in crate::takeover) fn on_piece(
        &mut self,
        now: Instant,
        from: NodeId,
        request: u64,
        bytes: &[u8],
        out: &mut Vec<Action>,
    ) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        let Some(arrival) = claim.arrivals.get_mut(&from) else { return };
        if !matches!(arrival.stage, Stage::Arriving | Stage::Tail) {
            return;
        }
        // A settled claim already has a later deadline.
        claim.deadline = claim.deadline.max(now + self.timeout);
        arrival.bytes += bytes.len();
        let taken = arrival.snapshot.take_piece(now, bytes);
        if SESSION_BYTES_MAX < arrival.bytes || taken.is_err() {
            self.refuse(now, from, request, Failure::Malformed, out);
        }
    }

    /// Writes messages of an arriving session to the store, once it has exceeded `bytes_max` or [`UNSTAGED_BYTES_MAX`].
    /// Call after each piece. Returns true if any were written.
    pub(crate) fn stage_arrival(
        &mut self,
        from: NodeId,
        request: u64,
        bytes_max: usize,
        store: impl FnOnce() -> Option<Arc<dyn QueueStore>>,
    ) -> bool {
        let arrival = self.claims.get_mut(&request).and_then(|claim| claim.arrivals.get_mut(&from));
        let Some(arrival) = arrival.filter(|it| it.stage == Stage::Arriving && it.snapshot.is_session())
        else {
            return false;
        };
        if arrival.bytes <= bytes_max.min(UNSTAGED_BYTES_MAX) && arrival.snapshot.staged().is_none() {
            return false;
        }
        let Some(store) = store().filter(|store| store.disk_state().has_room()) else { return false };
        let staged = arrival.snapshot.stage(&store, STEP_BYTES);
        arrival.bytes = arrival.bytes.saturating_sub(staged);
        0 < staged
    }

    /// Keeps the client of a session that is being installed waiting, because its queue is on its way to the standbys.
    pub(crate) fn prolong_installation(&mut self, request: u64, until: Instant) {
        if let Some(claim) = self.claims.get_mut(&request).filter(|claim| claim.phase == Phase::Installing) {
            claim.deadline = until + self.timeout;
        }
    }

    pub(in crate::takeover) fn on_end(
        &mut self,
        now: Instant,
        from: NodeId,
        request: u64,
        is_last: bool,
        out: &mut Vec<Action>,
    ) {
        let arrival = self.claims.get_mut(&request).and_then(|claim| claim.arrivals.get_mut(&from));
        match arrival.map(|arrival| (arrival.stage, arrival)) {
            Some((Stage::Arriving, arrival)) if !is_last => {
                if !arrival.snapshot.is_whole() {
                    self.refuse(now, from, request, Failure::Malformed, out);
                    return;
                }
                arrival.snapshot.finish_staging();
                arrival.stage = Stage::Whole;
                if let Some(claim) = self.claims.get_mut(&request) {
                    claim.waiting.remove(&from);
                }
                self.settle_if_answered(now, request, out);
            }
            Some((Stage::Tail, arrival)) if is_last => {
                arrival.stage = Stage::Hearing;
                // A tail marked as possibly incomplete means that the old node has already timed out on a
                // peer. Do not make the client wait for that peer again.
                if arrival.snapshot.queue.is_empty() || arrival.snapshot.is_widened() {
                    self.on_heard(now, from, request, out);
                } else {
                    out.push(Action::HearPeers { from, request });
                }
            }
            Some((Stage::Closed, _)) | None if is_last => self.on_tail_again(from, request, out),
            Some(_) | None => {}
        }
    }

    /// Merges the tail once the messages that peers had sent directly have arrived or timed out.
    pub fn on_heard(&mut self, now: Instant, from: NodeId, request: u64, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        let Some(arrival) = claim.arrivals.get_mut(&from) else { return };
        if arrival.stage != Stage::Hearing {
            return;
        }
        arrival.stage = Stage::Closed;
        let (epoch, tail) = (arrival.epoch, std::mem::take(&mut arrival.snapshot));
        let (client, by) = (claim.client.clone(), &claim.by);
        // In a merge of two copies, the other one's messages behind the anchor may be older than this tail.
        let anchor = tail.anchor().filter(|_| claim.arrivals.len() == 1 && !claim.is_merge());
        let tail = Box::new(tail.anchored(anchor).of_user(by.user().cloned()));
        self.tails.note(now, from, request);
        // A session that was released without its tail must learn even of an empty one.
        if tail.queue.is_empty() && !tail.is_widened() && claim.phase != Phase::Settled {
            self.on_tail_kept(from, request, out);
        } else {
            out.push(Action::AddTail { client, epoch, tail, giver: Some((from, request)) });
        }
        self.settle_if_closed(now, request, out);
    }

    /// Merges the received tails without waiting for direct messages, because the client is being admitted.
    pub(in crate::takeover) fn hear_no_more(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get(&request) else { return };
        let hearing = claim.arrivals.iter().filter(|(_, arrival)| arrival.stage == Stage::Hearing);
        for from in hearing.map(|(from, _)| *from).collect::<Vec<_>>() {
            self.on_heard(now, from, request, out);
        }
    }

    /// Refuses an unusable transfer, so the peer keeps the session.
    fn refuse(&mut self, now: Instant, from: NodeId, request: u64, failure: Failure, out: &mut Vec<Action>) {
        out.push(Action::Failed(failure));
        out.push(Action::Send { to: from, frame: SessionFrame::Refuse { request } });
        let Some(claim) = self.claims.get_mut(&request) else { return };
        claim.waiting.remove(&from);
        claim.arrivals.remove(&from);
        match claim.phase {
            Phase::Asking => self.settle_if_answered(now, request, out),
            _ => self.settle_if_closed(now, request, out),
        }
    }
}
