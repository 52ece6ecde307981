//! Drives [`Continuity`]: watches the peers, exchanges its frames, and has the broker close the connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::message::Qos;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;

use super::frame::{Connect, ContinuityFrame, FEATURE_CONTINUITY, KINDS};
use super::publish_time::{self, PublishSpan};
use super::{Closing, Continuity, Outage, PeerView, Written};
use crate::context::Context;
use crate::feature::{ControlWriter, Feature};
use crate::frame::{ControlFrame, Kinds};
use crate::inbound::{ContinuityHost, Gap};
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::{Peer, PeerState, Peers};
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::takeover::late_messages::driver::LateMessageDriver;

/// A publish counts for an outage if it was at most this long before. It may have waited in a queue, and the coarse clock
/// may have been behind.
const PUBLISH_MARGIN_S: u32 = 2;
/// The longest time for which a node in a minority keeps the sessions that have failed over to it from expiring.
const EXPIRY_DEFERRED_MAX: Duration = Duration::from_secs(600);

/// Closes the connections that would otherwise go on with a gap after a fault.
#[doc(hidden)]
pub struct ContinuityDriver {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    late_messages: Arc<LateMessageDriver>,
    began: Instant,
    /// A coarse clock for publishes, in the unit of [`Self::second_of`]. Each tick sets it.
    second: AtomicU32,
    /// Its value at the last publish at QoS 0; 0 before the first.
    last_qos0_second: AtomicU32,
    logs_connects: AtomicBool,
    /// No other lock is taken while this one is held.
    continuity: Mutex<Continuity>,
}

impl ContinuityDriver {
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        late_messages: &Arc<LateMessageDriver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            late_messages: Arc::clone(late_messages),
            began: now(),
            second: AtomicU32::new(1),
            last_qos0_second: AtomicU32::new(0),
            logs_connects: AtomicBool::new(false),
            continuity: Mutex::new(Continuity::new(now(), context.settings.dead_after)),
        })
    }

    /// Notes a client's publish. Returns its time, for the comparison with [`Gap::publishers`].
    #[inline]
    pub fn note_publish(&self, qos: Qos) -> u16 {
        let second = self.second.load(Ordering::Relaxed);
        // Reading first keeps the cache line shared between the threads.
        if qos == Qos::AtMostOnce && self.last_qos0_second.load(Ordering::Relaxed) != second {
            self.last_qos0_second.store(second, Ordering::Relaxed);
        }
        publish_time::shorten(second)
    }

    /// Notes a client's new connection, for the peers that are silent now.
    pub fn note_connected(&self, client: &ClientId, epoch: Stamp) {
        if self.logs_connects.load(Ordering::Relaxed) && self.context.settings.sessions {
            let by = self.context.with_sessions(|sessions| sessions.owner_of(client)).unwrap_or_default();
            self.continuity.lock().on_connected(Connect { client: client.clone(), epoch, by });
        }
    }

    /// Finds out whether the messages that these peers have queued for this node by now have arrived. Calls `done` with false
    /// if that is still unknown after the session timeout. A peer that is down or has left has none.
    pub fn flush(&self, peers: &[NodeId], done: Box<dyn FnOnce(bool) + Send>) {
        self.late_messages.flush(|peer| peers.contains(peer), done);
    }

    /// The peers that have been down for less than `cluster.dead_after`. Such a peer may not have given up on this node, and
    /// then still sends what it has queued.
    #[must_use]
    pub fn just_down(&self, now: Instant) -> Vec<NodeId> {
        let dead_after = self.context.settings.dead_after;
        let is_just_down = |peer: &Peer| {
            peer.state() == PeerState::Down && peer.gone_since.is_some_and(|since| now < since + dead_after)
        };
        self.membership.with_peers(|peers| {
            peers.iter().filter(|(_, peer)| is_just_down(peer)).map(|(id, _)| id).collect()
        })
    }

    /// The longest time for which a close for another cause must wait now. While a gap can still grow, a client that
    /// reconnects would be closed a second time.
    #[must_use]
    pub fn close_delay(&self) -> Duration {
        let is_pending = self.continuity.lock().closing().is_some();
        if is_pending { self.context.settings.dead_after } else { Duration::ZERO }
    }

    /// Whether the sessions that have failed over from `owner` must not expire yet. A node in a minority is more likely to
    /// be cut off than to be the last survivor, and the owner then still serves their clients.
    #[must_use]
    pub fn defers_expiry(&self, now: Instant, owner: NodeId) -> bool {
        let cut_off_since = self.continuity.lock().cut_off_since(owner);
        cut_off_since.is_some_and(|since| now < since + EXPIRY_DEFERRED_MAX) && self.may_run(owner)
    }

    /// Tells `owner`, when it returns, that its session which has failed over with this epoch has expired here.
    pub fn report_expired(&self, owner: NodeId, client: &ClientId, epoch: Stamp) {
        // After a restart or a goodbye the client was offline there too, so its session has expired there by itself.
        if self.may_run(owner) && !seeded_bugs::has(Bug::ExpiredResumed) {
            self.continuity.lock().on_expired(owner, client.clone(), epoch);
            self.context.links.get(owner).inspect(|link| link.wake_control());
        }
    }

    /// A firewall that rejects dials looks like an ended process, so only a goodbye or a new incarnation is proof.
    fn may_run(&self, peer: NodeId) -> bool {
        self.continuity.lock().outage(peer).is_some()
            && self
                .membership
                .with_peers(|peers| peers.get(peer).is_none_or(|peer| peer.state() != PeerState::Left))
    }

    pub(crate) fn on_peer_down(&self, peer: NodeId) {
        self.begin_outage(peer, false);
    }

    /// Whether the peer is out of reach while this node is in a minority. Its subscribers then stay connected at the heal.
    pub(crate) fn is_cut_off_from(&self, peer: NodeId) -> bool {
        self.continuity.lock().cut_off_since(peer).is_some()
    }

    /// Call before the routes of a peer that was down are used again.
    pub(crate) fn on_peer_back(&self, peer: NodeId) {
        if seeded_bugs::has(Bug::GapOvertaken) {
            return;
        }
        let Some(incarnation) = self.membership.with_peers(|peers| Some(peers.get(peer)?.incarnation)) else {
            return;
        };
        let now = now();
        let fresh = self.context.stamp();
        let closing = {
            let mut continuity = self.continuity.lock();
            continuity.on_back(now, fresh, (peer, incarnation), |since| self.has_qos0_since(since));
            continuity.closing().filter(|_| continuity.cut_off_since(peer).is_some())
        };
        self.context.links.get(peer).inspect(|link| link.wake_control());
        if let Some((host, closing)) = self.host().zip(closing) {
            host.stop_publishes(self.gap(now, closing));
        }
    }

    fn begin_outage(&self, id: NodeId, includes_persistent: bool) {
        let responses_from = self.responses_count_from(now());
        let outage = self.membership.with_peers(|peers| {
            let peer = peers.get(id)?;
            let since = peer.responded_at.map_or(peer.last_sign, |at| at.min(peer.last_sign));
            let is_minority = peers.is_minority_without(id, responses_from);
            Some((peer.incarnation, Outage { since, is_minority, includes_persistent }))
        });
        if let Some((incarnation, outage)) = outage {
            self.continuity.lock().on_outage(id, incarnation, outage);
        }
    }

    /// Asks the peers for the clients that have connected there, because this node has frozen.
    pub(crate) fn request_connects(&self) {
        if !seeded_bugs::has(Bug::MovedClientRead) {
            self.continuity.lock().request_connects();
            self.context.links.wake_control();
        }
    }

    /// Whether every live peer has responded to [`Self::request_connects`], or is too old to do so.
    pub(crate) fn has_connects(&self) -> bool {
        let mut asked = self.context.links.peers_where(|link| link.has(FEATURE_CONTINUITY));
        self.membership.with_peers(|peers| {
            asked.retain(|id| peers.get(*id).is_some_and(|peer| peer.state() == PeerState::Live));
        });
        let continuity = self.continuity.lock();
        asked.into_iter().all(|peer| continuity.has_connects_of(peer))
    }

    pub(crate) fn on_tick(&self) {
        let now = now();
        self.second.store(self.second_of(now), Ordering::Relaxed);
        let (views, is_converging) =
            self.membership.with_peers(|peers| (self.views(now, peers), peers.is_converging(now)));
        for view in &views {
            let Some(link) = self.context.links.get(view.id) else { continue };
            link.queue.is_silent.store(!view.is_responding, Ordering::Relaxed);
            if link.queue.has_gap.swap(false, Ordering::Relaxed) {
                self.begin_outage(view.id, true);
            }
        }
        let fresh = self.context.stamp();
        let has_report = {
            let mut continuity = self.continuity.lock();
            let has_report = continuity.on_tick(now, fresh, &views, |since| self.has_qos0_since(since));
            self.logs_connects.store(continuity.logs_connects(), Ordering::Relaxed);
            has_report
        };
        if has_report {
            self.context.links.wake_control();
        }
        // A frozen node does not know yet which sessions are still its own.
        if let Some(host) = self.host().filter(|_| !self.context.is_frozen()) {
            self.close_connections(now, host, is_converging);
        }
    }

    fn close_connections(&self, now: Instant, host: &dyn ContinuityHost, is_converging: bool) {
        let expired = self.continuity.lock().take_expired();
        for (client, epoch) in expired {
            host.end_expired(now, &client, epoch);
        }
        let Some(closing) = self.continuity.lock().take_closing(now, is_converging) else { return };
        host.close_after_gap(now, self.gap(now, closing));
    }

    fn gap(&self, now: Instant, closing: Closing) -> Gap {
        let closes_subscribers = !seeded_bugs::has(Bug::GapUnreported);
        let publishers_since = closing.publishers_since.filter(|_| !seeded_bugs::has(Bug::PublisherKept));
        Gap {
            before: closing.before,
            volatile_subscribers: closing.volatile_subscribers && closes_subscribers,
            persistent_subscribers: closing.persistent_subscribers && closes_subscribers,
            publishers: publishers_since
                .map(|since| PublishSpan { first: self.publishes_from(since), last: self.second_of(now) }),
        }
    }

    fn has_qos0_since(&self, since: Instant) -> bool {
        self.publishes_from(since) <= self.last_qos0_second.load(Ordering::Relaxed)
    }

    fn views(&self, now: Instant, peers: &Peers) -> Vec<PeerView> {
        let responses_from = self.responses_count_from(now);
        let view = |(id, peer): (NodeId, &Peer)| {
            let is_responding = peer.state() == PeerState::Live && Some(responses_from) < peer.responded_at;
            let is_silent = !is_responding && !peer.state().is_gone() && peer.responded_at.is_some();
            PeerView {
                id,
                incarnation: peer.incarnation,
                is_responding,
                has_ended: peer.has_ended(),
                is_missed_by_minority: is_silent && peers.is_minority_without(id, responses_from),
            }
        };
        peers.iter().map(view).collect()
    }

    /// A peer that has not responded since this time has missed two heartbeats.
    fn responses_count_from(&self, now: Instant) -> Instant {
        let settings = &self.context.settings;
        let silence = (settings.heartbeat_interval * 5 / 2).min(settings.dead_after * 3 / 4);
        now.checked_sub(silence).unwrap_or(now)
    }

    /// The seconds since the start, counted from 1.
    fn second_of(&self, time: Instant) -> u32 {
        u32::try_from(time.saturating_duration_since(self.began).as_secs() + 1).unwrap_or(u32::MAX)
    }

    /// The first second whose publishes an outage since this time may have lost.
    fn publishes_from(&self, since: Instant) -> u32 {
        self.second_of(since).saturating_sub(PUBLISH_MARGIN_S).max(1)
    }

    fn host(&self) -> Option<&dyn ContinuityHost> {
        self.context.inbound()?.continuity_host()
    }
}

impl Feature for ContinuityDriver {
    fn kinds(&self) -> &'static [Kinds] {
        KINDS
    }

    fn on_control(&self, link: &Link, from: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        let frame = ContinuityFrame::decode(kind, body)?;
        self.context.ticker.on_activity();
        let now = now();
        let fresh = self.context.stamp();
        let is_request = matches!(frame, ContinuityFrame::ConnectsRequest { .. });
        let (connect, before, after) = {
            let mut continuity = self.continuity.lock();
            let before = continuity.closing();
            let connect = continuity.on_frame(now, fresh, (link.peer, from.incarnation), frame);
            let after = continuity.closing();
            if is_request {
                // The report then precedes the response, for which the peer holds back this node's messages.
                continuity.end_outage(now, fresh, link.peer, |since| self.has_qos0_since(since));
            }
            (connect, before, after)
        };
        if let Some((host, closing)) = self.host().zip(after).filter(|_| after != before) {
            host.stop_deliveries(self.gap(now, closing));
        }
        self.continuity.lock().acknowledge_reports(link.peer);
        link.wake_control();
        let Some(host) = self.host() else { return Ok(()) };
        // A serving node has read its sockets already, and the takeover finds the duplicate session.
        if let Some(Connect { client, epoch, by }) = connect.filter(|_| self.context.is_frozen())
            && self.context.observe(link.peer, epoch)
        {
            host.close_moved(now, &client, epoch, &by);
        }
        Ok(())
    }

    /// After a pause, a peer's next message may follow a gap. It waits until the peer has said so.
    fn holds_back_data(&self, link: &Link) -> bool {
        self.context.is_frozen()
            && link.may_have(FEATURE_CONTINUITY)
            && (self.context.pauses.is_overdue() || !self.continuity.lock().has_connects_of(link.peer))
    }

    /// The messages from behind a gap must not overtake its report.
    fn holds_back_own_data(&self, link: &Link) -> bool {
        link.may_have(FEATURE_CONTINUITY)
            && self.continuity.lock().awaits_gap_ack(link.peer)
            && !seeded_bugs::has(Bug::GapAckNotAwaited)
    }

    fn control_writer<'a>(&'a self, link: &'a Link, peer: &Hello) -> Option<Box<dyn ControlWriter + 'a>> {
        let writer =
            Writer { driver: self, peer: (link.peer, peer.incarnation), written: Written::default() };
        (peer.features & FEATURE_CONTINUITY != 0).then(|| Box::new(writer) as _)
    }
}

struct Writer<'a> {
    driver: &'a ContinuityDriver,
    peer: (NodeId, u64),
    written: Written,
}

impl ControlWriter for Writer<'_> {
    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let frames = self.driver.continuity.lock().next_frames(now(), self.peer, &mut self.written);
        Ok(frames.iter().try_for_each(|frame| frame.encode(out))?)
    }
}
