//! The state of one client that its lock protects.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use super::client::{Generation, WRITE_BYTES, Wire, write_all};
use super::closing::Ending;
use super::member_load::MemberLoad;
use super::moving::{EXPECTED_MAX, Expected, Moving};
use super::persistence::Kept;
use super::queue_metrics::QueueMetrics;
use super::replays::{Replays, WHOLE};
use crate::auth::{Exchange, Rights};
use crate::cluster::{MoveId, NodeId, Stamp, WillReplica};
use crate::codec::{Qos, ReasonCode};
use crate::message::MessageId;
use crate::metrics::{Departure, Metrics};
use crate::seeded_bugs::{self, Bug};
use crate::session::{Closing, Farewell, Outbox, Room, Session, Snapshot, Will};
use crate::topic::{SubscriptionFilter, TopicRef};

/// What it has for few clients, or for some moments, is in boxes: there may be a million of these.
pub(in crate::broker) struct ClientState {
    pub(in crate::broker) session: Session,
    /// How the session outlives the node; `None` on a node that keeps nothing.
    pub(super) kept: Option<Box<Kept>>,
    pub(in crate::broker) generation: Generation,
    /// What of the session the node's gauges have.
    pub(in crate::broker) queue_metrics: QueueMetrics,
    /// What the client of the present or last connection may do; `None` where everybody may do everything.
    pub(in crate::broker) rights: Option<Arc<Rights>>,
    /// The client of the present connection is authenticating again. In a box of its own, since that takes half the room here.
    pub(in crate::broker) exchange: Option<Box<Box<dyn Exchange>>>,
    pub(in crate::broker) wire: Option<Arc<dyn Wire>>,
    pub(in crate::broker) outbox: Outbox,
    pub(super) output: Output,
    /// Already in some burst's list of clients to flush.
    pub(super) touched: bool,
    /// The connection is to be closed once the outbox is written.
    pub(in crate::broker) closing: bool,
    /// The client's next message waits for room behind this node, and nothing is read of the client: see `Backpressure::must_wait`.
    pub(in crate::broker) is_waiting: bool,
    /// The Will of a client that is away, until its delay has passed.
    pub(in crate::broker) pending_will: Option<Box<PendingWill>>,
    /// When the session of a client that is away ends.
    pub(in crate::broker) ends_at: Option<Instant>,
    /// When and where the client connected last, for nodes to agree on who has its session.
    pub(in crate::broker) epoch: Stamp,
    /// The epoch with which a Clean Start began the session.
    pub(in crate::broker) clean_since: Option<Box<Stamp>>,
    /// The session is on its way from or to another node.
    pub(in crate::broker) moving: Option<Box<Moving>>,
    /// Messages that come a second time.
    expected: Option<Box<Expected>>,
    /// Retained messages that new subscriptions have not got yet. `None` is as good as new ones.
    pub(in crate::broker) replays: Option<Box<Replays>>,
    /// The session has ended: its subscriptions are being removed and nothing may be added.
    pub(in crate::broker) ended: bool,
    /// What is left of it on the disk goes to other members of shared subscriptions.
    pub(in crate::broker) is_redispatching: bool,
    /// When the client went away, and when its session ends if it stays so.
    pub(super) away: Option<Box<Absence>>,
    /// What the end of a connection leaves to do.
    pub(super) ending: Option<Box<Ending>>,
}

/// A Will that is to be published unless its client returns.
pub(in crate::broker) struct PendingWill {
    pub(in crate::broker) will: Box<Will>,
    /// When its delay has passed; `None` for a time that no clock will show.
    pub(in crate::broker) at: Option<Instant>,
}

/// Since when a client has no connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    since: Instant,
    /// `None` when the session is kept for ever.
    pub(super) ends_at: Option<Instant>,
}

/// Who may write to the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Output {
    /// Whoever flushes next.
    Idle,
    /// Somebody is writing and will write what is appended meanwhile.
    Writing,
    /// The socket or the outbox was full: the owner goes on when the socket has room again.
    Blocked,
    /// Nobody any more: the client takes nothing.
    Broken,
}

impl ClientState {
    pub(super) fn new(session: Session, kept: Option<Kept>, metrics: &Arc<Metrics>) -> Self {
        Self {
            queue_metrics: QueueMetrics::new(metrics),
            kept: kept.map(Box::new),
            generation: Generation::FIRST,
            rights: None,
            exchange: None,
            wire: None,
            outbox: Outbox::default(),
            output: Output::Idle,
            touched: false,
            closing: false,
            is_waiting: false,
            pending_will: None,
            ends_at: None,
            epoch: Stamp { time: 0, node: NodeId::new(0) },
            clean_since: None,
            moving: None,
            expected: None,
            replays: None,
            ended: false,
            is_redispatching: false,
            away: None,
            ending: None,
            session,
        }
    }

    /// Gives the session a new connection. The old one, if there is one, must have been detached.
    /// `epoch` is for the other nodes, if there are any.
    pub(in crate::broker) fn attach(&mut self, wire: Arc<dyn Wire>, epoch: Option<Stamp>) -> Generation {
        self.on_other_head();
        self.epoch = epoch.unwrap_or(self.epoch);
        self.moving = None;
        self.ends_at = None;
        self.generation = self.generation.next();
        self.exchange = None;
        self.wire = Some(wire);
        self.on_other_wire();
        self.away = None;
        self.outbox.clear();
        self.output = Output::Idle;
        self.closing = false;
        self.is_waiting = false;
        self.touched = false;
        self.generation
    }

    /// Takes the connection away: what is left to do for the session, or `None` when there was none. A last
    /// DISCONNECT with `reason` is written if the socket takes it at once, by whoever is writing just now if
    /// somebody is.
    pub(in crate::broker) fn detach(
        &mut self,
        now: Instant,
        closing: Closing,
        reason: Option<ReasonCode>,
    ) -> Option<Farewell> {
        let wire = self.wire.take()?;
        drop(self.take_notice());
        let is_kept = seeded_bugs::has(Bug::ConnectionKept) && reason == Some(ReasonCode::SessionTakenOver);
        if let Some(reason) = reason.filter(|_| !is_kept) {
            self.session.say_goodbye(reason, &mut self.outbox);
        }
        let farewell = self.session.on_closed(now, closing);
        let ends_at = farewell.as_ref().and_then(|farewell| farewell.ends_at);
        self.away = Some(Box::new(Absence { since: now, ends_at }));
        self.replays.iter_mut().for_each(|replays| replays.on_gone());
        self.on_other_head();
        // What waits for the disk is not said any more, nor what is behind it.
        let packets = self.take_free();
        if !self.outbox.is_held() {
            wire.count(self.outbox.take_contents());
        }
        self.outbox.clear();
        let is_lost = self.output != Output::Idle && !packets.is_empty();
        if self.output != Output::Writing {
            // Nobody reads the result: the connection ends either way.
            _ = write_all(&*wire, &packets);
        } else if reason.is_some() {
            self.leave_to_writer(packets);
        }
        // What could not be written is lost, retained messages with it.
        if is_lost {
            self.on_loss();
        }
        self.exchange = None;
        self.generation = self.generation.next();
        if !is_kept {
            wire.wake();
        }
        farewell
    }

    /// The session's part for code that appends packets under the lock.
    pub(in crate::broker) fn session_and_outbox(&mut self) -> (&mut Session, &mut Outbox) {
        (&mut self.session, &mut self.outbox)
    }

    /// The same for a replay.
    pub(in crate::broker) fn replaying(&mut self) -> (&mut Replays, &mut Session, &mut Outbox) {
        (self.replays.get_or_insert_default(), &mut self.session, &mut self.outbox)
    }

    /// Something may have been appended. True when the caller must see to a flush.
    pub(super) fn touch(&mut self) -> bool {
        let must_flush = !self.touched && !self.outbox.is_empty();
        self.touched |= must_flush;
        must_flush
    }

    /// Whether so much waits that the client is to read before it may ask for more.
    pub(super) fn has_too_many_answers(&self) -> bool {
        let is_short = self.queue_metrics.are_outboxes_full() && WRITE_BYTES <= self.outbox.len();
        is_short || 2 * self.session.outbox_bytes_max() <= self.outbox.len()
    }

    /// Whether to write at once, and not at the end of the burst.
    pub(super) fn has_enough_to_write(&self) -> bool {
        WRITE_BYTES <= self.outbox.len() && self.output == Output::Idle && !self.outbox.is_held()
    }

    /// Counts what became of copies since the last call.
    pub(in crate::broker) fn count(&mut self) {
        let tally = self.outbox.take_tally();
        if tally.has_losses() {
            self.on_loss();
        }
        self.queue_metrics.count(self.session.client_id(), &tally, &self.outbox.take_traffic());
    }

    /// Compares what was counted with what is here.
    pub(in crate::broker) fn settle(&mut self) {
        // Of a session that has ended others may have to get what is left.
        let has_copies = !self.ended || self.is_redispatching;
        self.queue_metrics.set(has_copies.then_some(&self.session));
        self.count_outbox();
    }

    /// Counts what waits for the client's socket. Of a client that reads little waits, and only for a moment.
    pub(super) fn count_outbox(&mut self) {
        let bytes = match self.output {
            Output::Blocked => self.outbox.len(),
            Output::Idle | Output::Writing | Output::Broken => self.outbox.len() / WRITE_BYTES * WRITE_BYTES,
        };
        self.queue_metrics.set_outbox(bytes);
    }

    /// Tells the session what all clients together leave it. A client that does not read gets nothing more while the node has
    /// too much for such clients.
    pub(super) fn look_at_room(&mut self) {
        self.outbox.set_closed(self.output == Output::Blocked && self.queue_metrics.are_outboxes_full());
        self.outbox.set_queue_room(self.queue_metrics.queue_room());
    }

    /// Asks the owner of the connection, if there is one, to look at it again.
    pub(in crate::broker) fn wake(&self) {
        if let Some(wire) = &self.wire {
            wire.wake();
        }
    }

    pub(in crate::broker) fn member_load(&self) -> MemberLoad {
        let room = |qos| self.session.room(qos, 0, &self.outbox).min(self.room_max(qos));
        MemberLoad {
            unacknowledged: room(Qos::AtMostOnce),
            acknowledged: room(Qos::AtLeastOnce),
            is_connected: self.is_staying(),
            load: u32::try_from(self.session.load()).unwrap_or(u32::MAX),
        }
    }

    /// The best place that a message can have, whatever the session says.
    pub(super) fn room_max(&self, qos: Qos) -> Room {
        if self.has_gone() {
            return Room::Full;
        }
        let is_kept = qos != Qos::AtMostOnce && self.session.is_persistent();
        match (self.ended, self.is_parting(), self.output) {
            (true, ..) => Room::Full,
            (false, true, _) if is_kept => Room::Away,
            (false, true, _) => Room::Full,
            (false, false, Output::Blocked) => Room::Queue,
            (false, false, _) => Room::Now,
        }
    }

    pub(in crate::broker) fn is_connected(&self) -> bool {
        self.wire.is_some()
    }

    /// A client to which nothing can be said has been heard: its connection may be closed.
    pub(super) fn end_if_broken(&mut self) {
        self.closing |= self.output == Output::Broken;
    }

    /// Whether the client has a connection that is not about to end.
    pub(in crate::broker) fn is_staying(&self) -> bool {
        self.wire.is_some() && !self.is_parting()
    }

    /// Whether the present connection is about to end.
    fn is_parting(&self) -> bool {
        self.closing || self.output == Output::Broken
    }

    /// Whether the client has ever had a connection here.
    pub(in crate::broker) fn has_been_connected(&self) -> bool {
        self.wire.is_some() || self.away.is_some()
    }

    /// Since when the client is away; `None` while it is connected, and of one that has never been connected here.
    pub(in crate::broker) fn away_since(&self) -> Option<Instant> {
        self.away.as_ref().map(|away| away.since)
    }

    /// Gives the client of a new connection its rights, and drops the messages that waited and that it may not have.
    pub(in crate::broker) fn withhold(&mut self, rights: Option<Arc<Rights>>) {
        if let Some(new) = rights.as_deref().filter(|new| self.rights.as_deref() != Some(new)) {
            let (session, out) = self.session_and_outbox();
            session.withhold(|message| new.to_receive(message.topic().as_ref()).is_allowed, out);
            if let Some(kept) = &mut self.kept {
                kept.withheld_through = self.session.spilled_through();
            }
        }
        self.rights = rights;
    }

    /// What is left behind if this node dies now.
    pub(in crate::broker) fn will_replica(&self, now: Instant) -> Option<WillReplica> {
        if self.ended || seeded_bugs::has(Bug::WillUntold) {
            return None;
        }
        let pending = self.pending_will.as_deref().and_then(|PendingWill { will, at }| Some((will, (*at)?)));
        let pending = pending.map(|(will, at)| (&**will, at.saturating_duration_since(now), true));
        let (will, wait, is_away): (&Will, _, _) =
            pending.or_else(|| self.session.armed_will().map(|(will, wait)| (will, wait, false)))?;
        Some(WillReplica { epoch: self.epoch, wait, is_away, bytes: Snapshot::encode_will(now, will) })
    }

    /// Whether the session is to be treated as one of this node's.
    pub(in crate::broker) fn is_at_rest(&self) -> bool {
        match self.moving.as_deref() {
            None | Some(Moving::Leaving { is_off: true, .. }) => true,
            Some(
                Moving::Leaving { is_off: false, .. }
                | Moving::Withdrawn { .. }
                | Moving::Arriving { .. }
                | Moving::Gone,
            ) => false,
        }
    }

    /// Whether this is the client's session at this node, be it on its way from or to another one.
    pub(in crate::broker) fn is_here(&self) -> bool {
        !self.ended && !matches!(self.moving.as_deref(), Some(Moving::Withdrawn { .. }))
    }

    /// Whether this message is in the session already, because it came with the tail.
    pub(super) fn takes_expected(&mut self, now: Instant, name: Option<MessageId>) -> bool {
        let Some(expected) = &mut self.expected else { return false };
        let is_known = name.is_some_and(|name| expected.names.remove(&name));
        if expected.names.is_empty() || expected.until <= now {
            self.expected = None;
        }
        is_known
    }

    /// Whether nothing of the session is on its way from or to another node, not even by a move that is off.
    pub(in crate::broker) fn is_whole(&self) -> bool {
        matches!(self.moving.as_deref(), None | Some(Moving::Leaving { is_off: true, .. }))
    }

    pub(in crate::broker) fn is_leaving(&self) -> bool {
        matches!(self.moving.as_deref(), Some(Moving::Leaving { is_off: false, .. }))
    }

    /// Whether the session is elsewhere, and what comes here is there already.
    pub(super) fn has_gone(&self) -> bool {
        matches!(self.moving.as_deref(), Some(Moving::Gone))
    }

    /// When the Will is published that waits, if there is one.
    pub(in crate::broker) fn will_at(&self) -> Option<Instant> {
        self.pending_will.as_ref()?.at
    }

    /// A message was put into the session's queue.
    pub(super) fn note_queued(&mut self) {
        match self.moving.as_deref_mut() {
            None | Some(Moving::Gone) => {}
            // More than there are when some were dropped to make room: then all are new.
            Some(
                Moving::Leaving { since: new, .. }
                | Moving::Withdrawn { since: new, .. }
                | Moving::Arriving { direct: new },
            ) => *new += 1,
        }
    }

    /// Sets out for elsewhere. The same move has the same snapshot whenever it is asked for: what has been queued
    /// since it began follows as the tail. `elsewhere_since`: the session is to join one there, whose client connected
    /// at that time.
    pub(in crate::broker) fn leave(
        &mut self,
        now: Instant,
        id: MoveId,
        elsewhere_since: Option<Instant>,
    ) -> Snapshot {
        let since = match self.moving.as_deref() {
            Some(Moving::Leaving { id: known, since, .. }) if *known == id => *since,
            _ => 0,
        };
        self.session.collect();
        let mut snapshot = match elsewhere_since {
            Some(elsewhere_since) => self.session.snapshot_to_join(elsewhere_since),
            None => self.session.snapshot(),
        };
        let left = |at: Instant| at.saturating_duration_since(now);
        snapshot.will = self.pending_will.as_ref().and_then(|it| Some((it.will.clone(), left(it.at?))));
        snapshot.outstanding = self.replays.as_ref().map_or_else(Vec::new, |replays| replays.outstanding());
        snapshot.ends_in = self.ends_at.map(left);
        snapshot.leave_out_newest(since);
        snapshot.set_stored_as(self.stored().map_or(0, |(_, number)| number));
        self.moving = Some(Box::new(Moving::Leaving { id, since, is_off: false }));
        snapshot
    }

    /// Another node has everything but the newest `count` messages of the queue.
    pub(in crate::broker) fn hand_over(&mut self, count: usize) {
        let moved = self.session.hand_over(count);
        self.queue_metrics.account().remove(Departure::Moved, moved);
    }

    pub(in crate::broker) fn is_leaving_by(&self, id: MoveId) -> bool {
        matches!(self.moving.as_deref(), Some(Moving::Leaving { id: known, .. }) if *known == id)
    }

    /// Copies of these messages may still come, though the client has them or gets them otherwise.
    pub(in crate::broker) fn expect(&mut self, now: Instant, mut names: BTreeSet<MessageId>) {
        if names.is_empty() {
            return;
        }
        let until = now + EXPECTED_MAX;
        let expected =
            self.expected.get_or_insert_with(|| Box::new(Expected { names: BTreeSet::new(), until }));
        expected.names.append(&mut names);
        expected.until = until;
    }

    /// Whether some subscription has still to get retained messages.
    pub(in crate::broker) fn has_replays(&self) -> bool {
        self.replays.as_ref().is_some_and(|replays| !replays.is_empty())
    }

    /// A copy did not reach the client. It may have been the present message of a topic that is still to come, so
    /// none of those is left out as delivered.
    pub(super) fn on_loss(&mut self) {
        // Also while nothing is pending: a subscription may be waiting for its SUBACK.
        self.replays.get_or_insert_default().has_losses = true;
    }

    /// Gives the connection's new turn its whole allowance, and back the memory when no replay is left. The connection
    /// makes its subscriptions itself: none waits for its replay to be put here meanwhile.
    pub(in crate::broker) fn on_replay_turn(&mut self) {
        self.replays.take_if(|replays| replays.is_empty());
        self.replays.iter_mut().for_each(|replays| replays.allowance = WHOLE);
    }

    /// What has changed is written down, or is not to be. Keeps nothing that is as good as new.
    pub(super) fn rest_replays(&mut self) {
        self.replays.iter_mut().for_each(|replays| replays.touched.clear());
        self.replays.take_if(|replays| replays.is_as_new());
    }

    /// Whether the client is there and a member of the group.
    pub(in crate::broker) fn has_joined(&self, share: Option<&SubscriptionFilter>) -> bool {
        self.is_staying() && share.is_some_and(|share| self.session.has_subscription(share))
    }
}

/// Whether a message of this topic is kept from a client whose subscription is wider than its rights.
pub(in crate::broker) fn is_withheld(rights: Option<&Rights>, topic: TopicRef<'_>) -> bool {
    rights.is_some_and(|rights| rights.filters_messages() && !rights.to_receive(topic).is_allowed)
}
