//! Failure detection: the conclusions that a node draws at each tick from the signs of life of its peers. Sans-io.

use std::time::{Duration, Instant};

use super::crashes::{CrashDetection, CrashReport};
use super::disagreement::{Disagreement, LIMIT_FACTOR};
use super::{PeerEvent, Peers};
use crate::node_id::NodeId;

impl Peers {
    /// The first moment at which a peer that stays silent is down.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.is_suspended {
            return None;
        }
        let awaited = self.peers.values().filter(|peer| !peer.state().is_gone() || peer.is_down_early);
        let deadlines = awaited.filter_map(|peer| peer.last_sign.checked_add(self.dead_after));
        let of_crashes =
            self.crash_detection.as_ref().and_then(|detection| detection.next_deadline(&self.peers));
        deadlines.chain(of_crashes).min()
    }

    /// Marks silent peers as down. Call once per gossip interval, and at [`Self::next_deadline`].
    pub(crate) fn on_tick(&mut self, now: Instant, events: &mut Vec<PeerEvent>) {
        self.forgive_own_pause(now);
        for (id, peer) in &mut self.peers {
            let is_silent = peer.is_silent_for(now, self.dead_after);
            if !is_silent || self.is_suspended || peer.has_left {
                continue;
            }
            if !peer.is_down {
                peer.set_down(now);
                peer.counts = false;
                events.push(PeerEvent::Down { peer: *id });
            } else if std::mem::take(&mut peer.is_down_early) {
                peer.counts = false;
                events.push(PeerEvent::Overdue { peer: *id });
            }
        }
        if let Some(detection) = &mut self.crash_detection {
            detection.update_report(now, &self.peers, events);
        }
        self.declare_crashed(now, events);
        self.note_returns(now);
        self.drop_replaced(events);
        if self.may_shrink(now) {
            self.drop_expired(now, events);
        }
        self.compare_witnesses(now, events);
        self.look_for_twins(now, events);
        for peer in self.peers.values_mut() {
            let state = peer.state();
            if peer.seen_state.0 != state {
                peer.seen_state = (state, now);
            }
        }
    }

    fn look_for_twins(&mut self, now: Instant, events: &mut Vec<PeerEvent>) {
        for (id, peer) in &mut self.peers {
            let Some(address) = peer.twin_address(now).map(str::to_owned) else { continue };
            if let Some(twin) = peer.twin.as_mut().filter(|twin| !twin.is_told) {
                twin.is_told = true;
                events.push(PeerEvent::Twin { peer: *id, address });
            }
        }
    }

    /// Discounts a pause of this process, so peers are not blamed for the silence.
    fn forgive_own_pause(&mut self, now: Instant) {
        let since_last = self.last_tick.map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
        self.last_tick = Some(now);
        // Subtract the normal tick interval, since `dead_after` may be as short as two rounds.
        let pause = since_last.saturating_sub(self.round);
        if pause * 2 < self.dead_after {
            return;
        }
        for peer in self.peers.values_mut() {
            peer.last_sign = (peer.last_sign + pause).min(now);
            peer.gone_since = peer.gone_since.map(|since| (since + pause).min(now));
            peer.witnesses.forgive(pause, now);
        }
    }

    pub(crate) fn enable_crash_detection(&mut self) {
        self.crash_detection = Some(CrashDetection::new(self.round));
    }

    /// This node's report and its version; `None` if it does not take part.
    pub(crate) fn crash_report(&self) -> Option<(u64, &CrashReport)> {
        self.crash_detection.as_ref().map(CrashDetection::report)
    }

    pub(crate) fn on_crash_report(
        &mut self,
        now: Instant,
        (id, incarnation): (NodeId, u64),
        report: CrashReport,
        events: &mut Vec<PeerEvent>,
    ) {
        if let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.incarnation == incarnation) {
            peer.crash_report = Some(report);
            self.declare_crashed(now, events);
        }
    }

    fn declare_crashed(&mut self, now: Instant, events: &mut Vec<PeerEvent>) {
        let Some(detection) = self.crash_detection.as_ref().filter(|_| !self.is_suspended) else { return };
        let crashed = detection.confirmed(now, &self.peers);
        for (id, peer) in self.peers.iter_mut().filter(|(id, _)| crashed.contains(id)) {
            peer.set_down(now);
            peer.is_down_early = true;
            events.push(PeerEvent::Crashed { peer: *id });
        }
    }

    /// Updates each peer's disagreement and emits an event on change.
    fn compare_witnesses(&mut self, now: Instant, events: &mut Vec<PeerEvent>) {
        let limit = self.dead_after * LIMIT_FACTOR;
        for (id, peer) in &mut self.peers {
            // A node that waits for a majority declares no silent peer down.
            let is_gone = peer.is_down || peer.has_left || peer.is_silent_for(now, self.dead_after);
            // A tunnel keeps the alarm raised, because the next fault may end it.
            let is_linked = peer.link_up && !peer.is_tunnelled;
            // A node that waits at its start gossips, but accepts no links. It reports its routes only afterwards.
            if peer.claim.is_none() && !peer.link_up {
                peer.witnesses.direct_link_lost_at = now;
            }
            let found = if is_gone { None } else { peer.witnesses.disagreement(now, is_linked, limit) };
            let before = std::mem::replace(&mut peer.disagreement, found);
            match found {
                Some(kind) if before != found => events.push(PeerEvent::Disagrees { peer: *id, kind }),
                None if before.is_some() && !is_gone => events.push(PeerEvent::Agrees { peer: *id }),
                Some(_) | None => {}
            }
        }
    }

    /// Records the route of a new control connection.
    pub(crate) fn set_tunnelled(&mut self, id: NodeId, is_tunnelled: bool) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.is_tunnelled = is_tunnelled;
        }
    }

    /// The peer refuses links on purpose, because this node's sessions are failing over. The network is not to blame.
    pub(crate) fn on_fenced_by(&mut self, now: Instant, id: NodeId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.witnesses.fenced_at = now;
        }
    }

    /// The time since the peer's gossip heartbeat last increased.
    pub(crate) fn gossip_silence(&self, peer: NodeId, now: Instant) -> Option<Duration> {
        Some(now.saturating_duration_since(self.peers.get(&peer)?.witnesses.gossip_at))
    }

    /// Number of peers with this kind of disagreement.
    pub(crate) fn disagreeing(&self, kind: Disagreement) -> usize {
        self.peers.values().filter(|peer| peer.disagreement == Some(kind)).count()
    }
}
