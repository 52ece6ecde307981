//! Decides which connections must close after a fault, so that no client goes on with a gap in its messages. Sans-io.
//!
//! A node stops forwarding to a peer that is down, and drops what does not fit into the queue of a silent one. Such a time
//! is an *outage*. When the same incarnation of the peer responds again, one end of each affected pair must close:
//!
//! - A node that still heard at least half of the cluster reports the gap, and the peer closes its subscribers and the
//!   clients that have published meanwhile.
//! - A node that heard less than half closes its own publishers instead, so that the larger side keeps all its clients.
//!
//! A returning peer also learns which of its sessions have expired here after a failover, and, if it was paused, which
//! clients have connected here meanwhile. It must not read what those have left in their old sockets.

mod connects;
pub(crate) mod driver;
pub(crate) mod frame;
pub(crate) mod publish_time;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ClientId;

use self::connects::ConnectLog;
use self::frame::{Connect, ContinuityFrame};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The most peers that are remembered although the membership no longer lists them.
const UNLISTED_MAX: usize = 1_024;
/// The most expired sessions that are remembered for one peer.
const EXPIRED_MAX: usize = 1 << 20;
/// The most list entries that one turn of a connection writes.
const TURN_FRAMES_MAX: usize = 256;
/// The lists for a peer are kept for this multiple of `cluster.dead_after` after its return, in case a connection breaks.
const LINGER_FACTOR: u32 = 4;

/// This node's knowledge of what each peer has missed.
#[derive(Debug)]
pub(crate) struct Continuity {
    began: Instant,
    dead_after: Duration,
    peers: BTreeMap<NodeId, Record>,
    connects: ConnectLog,
    /// The last number that a report, a request or an expired session has got.
    last_number: u64,
    /// The number of this node's latest request for connects; 0 before the first.
    request: u64,
    closing: Option<Closing>,
    /// The sessions of this node that have expired at a peer.
    expired_here: Vec<(ClientId, Stamp)>,
}

/// The membership's view of a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerView {
    pub(crate) id: NodeId,
    pub(crate) incarnation: u64,
    /// Whether it is live and responds to heartbeats.
    pub(crate) is_responding: bool,
    /// Whether its process is known to have ended.
    pub(crate) has_ended: bool,
    /// Whether it is silent without being down, while this node hears less than half of the cluster.
    pub(crate) is_missed_by_minority: bool,
}

/// A time in which messages for a peer were dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outage {
    pub(crate) since: Instant,
    /// Whether this node has heard less than half of the cluster, at some time of the outage.
    pub(crate) is_minority: bool,
    /// Whether persistent subscriptions at QoS 1 and 2 may have lost messages.
    pub(crate) includes_persistent: bool,
}

impl Outage {
    fn extend(&mut self, other: Self) {
        self.since = self.since.min(other.since);
        self.is_minority |= other.is_minority;
        self.includes_persistent |= other.includes_persistent;
    }
}

/// The connections of this node that must close, if they have begun before the epoch `before`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Closing {
    pub(crate) before: Stamp,
    /// The time of the first cause.
    began: Instant,
    pub(crate) volatile_subscribers: bool,
    pub(crate) persistent_subscribers: bool,
    /// The clients that have published since this time.
    pub(crate) publishers_since: Option<Instant>,
}

impl Closing {
    fn add_publishers(&mut self, since: Instant) {
        self.publishers_since = Some(self.publishers_since.map_or(since, |earlier| earlier.min(since)));
    }
}

#[derive(Debug, Default)]
struct Record {
    incarnation: u64,
    outage: Option<Outage>,
    /// Whether this node has been in a minority since the peer fell silent. Other peers may be back by the time that this one
    /// is declared down.
    was_minority: bool,
    /// The latest gap report for the peer, with its number.
    report: Option<(u64, Outage)>,
    /// The number of the peer's latest report whose subscribers get no more messages.
    handled_report: u64,
    /// Whether the peer has announced another report.
    expects_report: bool,
    /// The position in the connect log at which the peer fell silent.
    connects_from: Option<u64>,
    /// The peer's sessions that have expired here, with their numbers. They outlast its incarnation, as its store does.
    expired: Vec<(u64, ClientId, Stamp)>,
    /// The time since which the peer responds.
    responds_since: Option<Instant>,
    /// The highest numbers in the peer's frames.
    received: Numbers,
}

/// The highest number of each kind of frame.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Numbers {
    gap: u64,
    gap_ack: u64,
    request: u64,
    response: u64,
    expired: u64,
}

/// The part of a peer's frames that one connection has written.
#[derive(Debug, Default)]
pub(crate) struct Written {
    numbers: Numbers,
    connects: u64,
}

impl Continuity {
    pub(crate) fn new(now: Instant, dead_after: Duration) -> Self {
        Self {
            began: now,
            dead_after,
            peers: BTreeMap::new(),
            connects: ConnectLog::default(),
            last_number: 0,
            request: 0,
            closing: None,
            expired_here: Vec::new(),
        }
    }

    /// Notes that messages for this incarnation of a peer are being dropped.
    pub(crate) fn on_outage(&mut self, peer: NodeId, incarnation: u64, mut new: Outage) {
        let record = record(&mut self.peers, peer, incarnation);
        new.is_minority |= record.was_minority && !seeded_bugs::has(Bug::MinorityForgotten);
        record.outage.get_or_insert(new).extend(new);
    }

    /// When the peer went out of reach, if this node has been in a minority meanwhile.
    pub(crate) fn cut_off_since(&self, peer: NodeId) -> Option<Instant> {
        self.outage(peer).filter(|outage| outage.is_minority).map(|outage| outage.since)
    }

    pub(crate) fn outage(&self, peer: NodeId) -> Option<Outage> {
        self.peers.get(&peer)?.outage
    }

    /// Ends the outages of the peers that respond again. `fresh` is a new stamp, and `has_qos0_since` says whether a client
    /// of this node has published at QoS 0 since some time. Returns true if there is a new frame to write.
    pub(crate) fn on_tick(
        &mut self,
        now: Instant,
        fresh: Stamp,
        peers: &[PeerView],
        has_qos0_since: impl Fn(Instant) -> bool,
    ) -> bool {
        let mut has_report = false;
        for peer in peers {
            let record = record(&mut self.peers, peer.id, peer.incarnation);
            record.was_minority = !peer.is_responding && (record.was_minority || peer.is_missed_by_minority);
            if !peer.is_responding {
                record.responds_since = None;
                record.connects_from =
                    record.connects_from.or(Some(self.connects.end())).filter(|_| !peer.has_ended);
                continue;
            }
            if *record.responds_since.get_or_insert(now) + LINGER_FACTOR * self.dead_after <= now {
                record.report = None;
                record.connects_from = None;
                record.expired = Vec::new();
            }
            has_report |= self.end_outage(now, fresh, peer.id, &has_qos0_since);
        }
        self.forget_unlisted(peers);
        if !self.logs_connects() {
            self.connects.clear();
        }
        has_report
    }

    /// Ends the outage of a peer that is heard again, if it has one. Returns true if there is a new report for it.
    pub(crate) fn end_outage(
        &mut self,
        now: Instant,
        fresh: Stamp,
        peer: NodeId,
        has_qos0_since: impl Fn(Instant) -> bool,
    ) -> bool {
        let has_report = self.announce_outage(now, fresh, peer, has_qos0_since);
        if let Some(record) = self.peers.get_mut(&peer)
            && record.outage.take().is_some()
        {
            record.responds_since = Some(now);
        }
        has_report
    }

    /// Like [`Self::end_outage`], for a peer that gets messages again although it does not respond yet. Its outage goes
    /// on, but the messages from behind the gap must be stopped now.
    pub(crate) fn on_back(
        &mut self,
        now: Instant,
        fresh: Stamp,
        (peer, incarnation): (NodeId, u64),
        has_qos0_since: impl Fn(Instant) -> bool,
    ) {
        record(&mut self.peers, peer, incarnation);
        self.announce_outage(now, fresh, peer, has_qos0_since);
    }

    /// Schedules the close of this node's publishers, or a report for the peer. Returns true for a report.
    fn announce_outage(
        &mut self,
        now: Instant,
        fresh: Stamp,
        peer: NodeId,
        has_qos0_since: impl Fn(Instant) -> bool,
    ) -> bool {
        let Some(record) = self.peers.get_mut(&peer) else { return false };
        let Some(outage) = record.outage else { return false };
        if outage.is_minority {
            closing(&mut self.closing, now, fresh).add_publishers(outage.since);
            return false;
        }
        let mut report = outage;
        report.includes_persistent |= has_qos0_since(outage.since);
        // The new report replaces an earlier one, which may not have arrived.
        record.report.inspect(|(_, earlier)| report.extend(*earlier));
        self.last_number += 1;
        record.report = Some((self.last_number, report));
        true
    }

    /// A peer that was removed after a long absence can still return with the same incarnation, so its outage stays.
    fn forget_unlisted(&mut self, peers: &[PeerView]) {
        if self.peers.len() == peers.len() {
            return;
        }
        let mut unlisted = 0;
        self.peers.retain(|id, record| {
            if peers.iter().any(|peer| peer.id == *id) {
                return true;
            }
            record.connects_from = None;
            unlisted += usize::from(record.outage.is_some());
            record.outage.is_some() && unlisted <= UNLISTED_MAX
        });
    }

    /// Whether some peer may ask for the clients that connect now.
    pub(crate) fn logs_connects(&self) -> bool {
        self.peers.values().any(|record| record.connects_from.is_some())
    }

    pub(crate) fn on_connected(&mut self, connect: Connect) {
        self.connects.push(connect);
    }

    /// Notes that a session which has failed over from `owner` with this epoch has expired here.
    pub(crate) fn on_expired(&mut self, owner: NodeId, client: ClientId, epoch: Stamp) {
        let record = self.peers.entry(owner).or_default();
        record.responds_since = None;
        if record.expired.len() < EXPIRED_MAX {
            self.last_number += 1;
            record.expired.push((self.last_number, client, epoch));
        }
    }

    /// Asks all peers which clients have connected there while this node was silent.
    pub(crate) fn request_connects(&mut self) {
        self.last_number += 1;
        self.request = self.last_number;
    }

    /// Whether the peer has responded to the latest [`Self::request_connects`].
    pub(crate) fn has_connects_of(&self, peer: NodeId) -> bool {
        self.request <= self.peers.get(&peer).map_or(0, |record| record.received.response)
    }

    pub(crate) fn awaits_gap_ack(&self, peer: NodeId) -> bool {
        let record = self.peers.get(&peer);
        record.is_some_and(|record| record.report.is_some_and(|(number, _)| record.received.gap_ack < number))
    }

    /// Acknowledges the peer's reports. Call when the deliveries to the subscribers of [`Self::closing`] have stopped.
    pub(crate) fn acknowledge_reports(&mut self, peer: NodeId) {
        if let Some(record) = self.peers.get_mut(&peer) {
            record.handled_report = record.received.gap;
        }
    }

    /// Handles a frame from this incarnation of a peer. Returns the connection that it names, if any.
    pub(crate) fn on_frame(
        &mut self,
        now: Instant,
        fresh: Stamp,
        (peer, incarnation): (NodeId, u64),
        frame: ContinuityFrame,
    ) -> Option<Connect> {
        let Record { received, expects_report, .. } = record(&mut self.peers, peer, incarnation);
        match frame {
            ContinuityFrame::Connected(connect) => return Some(connect),
            ContinuityFrame::Gap { number, includes_persistent, outage_ms, is_final } => {
                if advance(&mut received.gap, number) {
                    *expects_report = !is_final;
                    let closing = closing(&mut self.closing, now, fresh);
                    closing.volatile_subscribers = true;
                    closing.persistent_subscribers |= includes_persistent;
                    // A failover may have passed this node's spools on, which reach persistent sessions only.
                    let outage = Duration::from_millis(outage_ms);
                    closing.add_publishers(now.checked_sub(outage).unwrap_or(self.began));
                }
            }
            ContinuityFrame::GapAck { number } => received.gap_ack = received.gap_ack.max(number),
            ContinuityFrame::ConnectsRequest { number } => received.request = received.request.max(number),
            ContinuityFrame::ConnectsEnd { number } => received.response = received.response.max(number),
            ContinuityFrame::Expired { number, client, epoch } => {
                if advance(&mut received.expired, number) && self.expired_here.len() < EXPIRED_MAX {
                    self.expired_here.push((client, epoch));
                }
            }
        }
        None
    }

    /// The next frames for a connection to this incarnation of a peer.
    pub(crate) fn next_frames(
        &mut self,
        now: Instant,
        (peer, incarnation): (NodeId, u64),
        written: &mut Written,
    ) -> Vec<ContinuityFrame> {
        let record = record(&mut self.peers, peer, incarnation);
        let mut frames = Vec::new();
        if record.received.response < self.request && advance(&mut written.numbers.request, self.request) {
            frames.push(ContinuityFrame::ConnectsRequest { number: self.request });
        }
        let unwritten = record.expired.partition_point(|(number, ..)| *number <= written.numbers.expired);
        for (number, client, epoch) in record.expired[unwritten..].iter().take(TURN_FRAMES_MAX) {
            written.numbers.expired = *number;
            frames.push(ContinuityFrame::Expired { number: *number, client: client.clone(), epoch: *epoch });
        }
        if let Some((number, Outage { since, includes_persistent, .. })) = record.report
            && advance(&mut written.numbers.gap, number)
        {
            let outage_ms =
                u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX);
            let is_final = record.outage.is_none();
            frames.push(ContinuityFrame::Gap { number, includes_persistent, outage_ms, is_final });
        }
        if advance(&mut written.numbers.gap_ack, record.handled_report) {
            frames.push(ContinuityFrame::GapAck { number: record.handled_report });
        }
        if written.numbers.response < record.received.request {
            written.connects = written.connects.max(record.connects_from.unwrap_or(self.connects.end()));
            for (position, connect) in self.connects.from(written.connects).take(TURN_FRAMES_MAX) {
                written.connects = position + 1;
                frames.push(ContinuityFrame::Connected(connect.clone()));
            }
            if self.connects.from(written.connects).next().is_none() {
                written.numbers.response = record.received.request;
                frames.push(ContinuityFrame::ConnectsEnd { number: record.received.request });
            }
        }
        frames
    }

    /// The connections that will be closed.
    pub(crate) fn closing(&self) -> Option<Closing> {
        self.closing
    }

    /// Takes the connections that must close. After a heal the peers return one by one, and each may add a cause. So they
    /// wait while the cluster `is_converging` or a gap can still grow. Otherwise a client that reconnects at once would be
    /// closed again.
    pub(crate) fn take_closing(&mut self, now: Instant, is_converging: bool) -> Option<Closing> {
        let is_overdue = self.closing?.began + self.dead_after <= now;
        let may_grow =
            |record: &Record| record.expects_report || record.outage.is_some_and(|outage| outage.is_minority);
        if !is_overdue && (is_converging || self.peers.values().any(may_grow)) {
            return None;
        }
        for record in self.peers.values_mut() {
            record.expects_report = false;
        }
        self.closing.take()
    }

    /// Takes the sessions of this node that have expired at a peer, each with its epoch there.
    pub(crate) fn take_expired(&mut self) -> Vec<(ClientId, Stamp)> {
        std::mem::take(&mut self.expired_here)
    }
}

/// The record of this incarnation of a peer. A restart has closed all the peer's connections, so it ends an outage.
fn record(peers: &mut BTreeMap<NodeId, Record>, peer: NodeId, incarnation: u64) -> &mut Record {
    let record = peers.entry(peer).or_default();
    if record.incarnation != incarnation {
        *record = Record { incarnation, expired: std::mem::take(&mut record.expired), ..Record::default() };
    }
    record
}

/// The pending closing, extended to all connections that exist now.
fn closing(pending: &mut Option<Closing>, now: Instant, fresh: Stamp) -> &mut Closing {
    let closing = pending.get_or_insert(Closing {
        before: fresh,
        began: now,
        volatile_subscribers: false,
        persistent_subscribers: false,
        publishers_since: None,
    });
    closing.before = fresh;
    closing
}

/// Raises `highest` to `number`. Returns false if the number is not new.
fn advance(highest: &mut u64, number: u64) -> bool {
    let is_new = *highest < number;
    *highest = number.max(*highest);
    is_new
}
