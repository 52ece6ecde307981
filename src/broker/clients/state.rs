//! The state of one client that its lock protects.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use flockmq_auth::{Rights, Subject};
use flockmq_cluster::{MoveId, NodeId, Stamp, WillReplica};
use flockmq_mqtt::codec::{Qos, ReasonCode};
use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{
    Closing, Crowding, Farewell, Gate, Lazy, Outbox, QueueRoom, Room, Session, Snapshot, Will,
};
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::metrics::{Departure, Metrics};

use super::client::{Generation, WRITE_BYTES, Wire, write_all};
use super::client_events;
use super::member_load::MemberLoad;
use super::moving::{EXPECTED_MAX, Expected, Moving};
use super::persistence::Kept;
use super::queue_metrics::QueueMetrics;
use super::rare::Rare;
use super::readers;
use super::replays::{Replays, WHOLE};
use super::withholding::Screen;
use crate::events::is_of_worker;

/// The state behind a client's lock. Rarely used fields are boxed, since there may be a million clients.
pub(crate) struct ClientState {
    pub(crate) session: Session,
    /// The session's persistence state; `None` on a node without a data directory.
    pub(super) kept: Option<Kept>,
    pub(crate) generation: Generation,
    /// The session's contribution to the node's gauges.
    pub(crate) queue_metrics: QueueMetrics,
    /// The rights of the current or last connection; `None` means unrestricted.
    pub(crate) rights: Option<Arc<Rights>>,
    pub(crate) wire: Option<Arc<dyn Wire>>,
    pub(crate) outbox: Lazy<Outbox>,
    pub(super) output: Output,
    /// Already in some burst's list of clients to flush.
    pub(super) touched: bool,
    /// The connection is to be closed once the outbox is written.
    pub(crate) closing: bool,
    /// The reason for the first DISCONNECT of the connection: the node's code, or `Success` for the client's.
    pub(crate) goodbye: Option<ReasonCode>,
    /// The connection is being closed because the node has no lease.
    pub(crate) is_isolated: bool,
    /// The connection has missed messages and waits for its turn to be closed. It gets none until then.
    pub(crate) has_gap: bool,
    /// The socket may have taken only a part of a packet.
    pub(super) is_mid_packet: bool,
    /// Reading is paused by backpressure: see `Backpressure::must_wait`.
    pub(crate) is_waiting: bool,
    /// Time and node of the client's latest CONNECT; decides which node owns the session.
    pub(crate) epoch: Stamp,
    /// The time of the epoch with which a Clean Start began the session.
    pub(super) clean_since: Option<NonZeroU64>,
    /// The session began while a node was unreachable, and no older session has been merged into it since.
    pub(crate) may_lack_history: bool,
    /// The session was adopted, and its owner takes it back. No client may use it meanwhile.
    pub(crate) is_reserved: bool,
    /// Whether other members have got unsent messages of this session, which an older copy of it must not deliver.
    pub(crate) has_given_away: bool,
    /// Retained messages not yet sent to new subscriptions. `None` is equivalent to the default value.
    pub(crate) replays: Option<Box<Replays>>,
    /// The session has ended: its subscriptions are being removed and nothing may be added.
    pub(crate) ended: bool,
    pub(crate) rare: Lazy<Rare>,
}

/// A Will that is to be published unless its client returns.
pub(crate) struct PendingWill {
    pub(crate) will: Box<Will>,
    /// The end of the Will delay; `None` if it overflows the clock.
    pub(crate) at: Option<Instant>,
}

/// The work that is left when a connection has been detached.
pub(crate) struct Detached {
    /// The epoch of that connection.
    pub(crate) epoch: Stamp,
    /// Its Will, and the time at which that is due.
    pub(crate) will: Option<(Box<Will>, Instant)>,
    /// The end of the session; `None` if it is kept for ever.
    pub(crate) ends_at: Option<Instant>,
}

/// A client's backlog, as the sweep for slow subscribers finds it.
pub(crate) struct BacklogLook {
    pub(crate) queued: usize,
    /// The most queued messages since the last look.
    pub(crate) longest: usize,
    /// Whether the client is connected, and messages wait in its queue or for its socket.
    pub(crate) is_behind: bool,
    /// Whether its queue has run empty since the last look, and its socket has room.
    pub(crate) has_caught_up: bool,
}

/// The offline period of a client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    since: Instant,
    /// `None` when the session is kept for ever.
    pub(super) ends_at: Option<Instant>,
}

/// The write state of the socket, which allows one writer at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Output {
    /// The next flush may write.
    Idle,
    /// A thread is writing and will also write any bytes appended meanwhile.
    Writing,
    /// The socket or the outbox was full; the connection task continues when the socket is writable.
    Blocked,
    /// A write failed; nothing more can be sent.
    Broken,
}

impl ClientState {
    pub(super) fn new(session: Session, kept: Option<Kept>, metrics: &Arc<Metrics>) -> Self {
        Self {
            queue_metrics: QueueMetrics::new(metrics, is_of_worker(session.client_id().as_str())),
            kept,
            generation: Generation::FIRST,
            rights: None,
            wire: None,
            outbox: Lazy::default(),
            rare: Lazy::default(),
            output: Output::Idle,
            touched: false,
            closing: false,
            goodbye: None,
            is_isolated: false,
            has_gap: false,
            is_mid_packet: false,
            is_waiting: false,
            epoch: Stamp { time: 0, node: NodeId::new(0) },
            clean_since: None,
            may_lack_history: false,
            is_reserved: false,
            has_given_away: false,
            replays: None,
            ended: false,
            session,
        }
    }

    /// Gives the session a new connection. The old one, if there is one, must have been detached.
    /// `epoch` is for the other nodes, if there are any.
    pub(crate) fn attach(&mut self, wire: Arc<dyn Wire>, epoch: Option<Stamp>) -> Generation {
        self.on_other_head();
        self.epoch = epoch.unwrap_or(self.epoch);
        self.generation = self.generation.next();
        self.wire = Some(wire);
        self.on_other_wire();
        if let Some(rare) = self.rare.if_used() {
            (rare.ends_at, rare.away, rare.moving, rare.exchange) = (None, None, None, None);
            rare.are_publishes_stopped = false;
        }
        self.outbox.clear();
        self.output = Output::Idle;
        (self.closing, self.is_isolated, self.is_mid_packet) = (false, false, false);
        self.is_waiting = false;
        self.has_gap = false;
        self.touched = false;
        // The last connection may have left the outbox closed.
        self.look_at_room();
        self.look_at_unacknowledged();
        self.generation
    }

    /// Detaches the connection. Returns the remaining work for the session, or `None` if there was no
    /// connection. A final DISCONNECT with `reason` is sent if the socket accepts it at once; if another
    /// thread is writing, that thread sends it.
    pub(crate) fn detach(
        &mut self,
        now: Instant,
        closing: Closing,
        reason: Option<ReasonCode>,
    ) -> Option<Detached> {
        self.wire.as_ref()?;
        drop(self.take_notice());
        let cause = match self.goodbye.take().or(reason) {
            None => "connection_lost",
            Some(ReasonCode::Success) => "disconnect",
            Some(code) => code.name(),
        };
        self.report_observed();
        let is_superseded = self.rare.if_used().is_some_and(|rare| std::mem::take(&mut rare.is_superseded));
        client_events::on_disconnected(self, cause, closing, is_superseded);
        let wire = self.wire.take()?;
        let journal = &self.queue_metrics.account().metrics().incidents.journal;
        journal.on_disconnected(now, self.session.client_id().as_str(), cause);
        let is_kept = seeded_bugs::has(Bug::ConnectionKept) && reason == Some(ReasonCode::SessionTakenOver);
        if let Some(reason) = reason.filter(|_| !is_kept) {
            if !self.is_isolated && wire.is_forbidden() {
                self.isolate();
            }
            wire.on_goodbye(reason);
            self.session.say_goodbye(reason, &mut self.outbox);
        }
        let farewell = self.session.on_closed(now, closing);
        let ends_at = farewell.as_ref().and_then(|farewell| farewell.ends_at);
        self.rare.away = Some(Absence { since: now, ends_at });
        self.replays.iter_mut().for_each(|replays| replays.on_gone());
        readers::on_gone(self, now);
        self.on_other_head();
        // Output that is held for the disk is discarded, with everything after it.
        let packets = self.take_free();
        if !self.outbox.is_held() {
            wire.count(self.outbox.take_contents());
        }
        let is_lost = self.output != Output::Idle && !packets.is_empty();
        if self.output == Output::Writing {
            self.discard_output();
            if reason.is_some() {
                self.leave_to_writer(packets);
            }
        } else {
            // An error changes nothing: the connection ends either way.
            let (written, _) = write_all(&*wire, &packets);
            self.session.discard_output_after(&packets, written, &mut self.outbox);
        }
        // Unwritten output is lost, including any retained messages in it.
        if is_lost {
            self.on_loss();
        }
        self.rare.exchange = None;
        self.generation = self.generation.next();
        self.shrink();
        if !is_kept {
            wire.wake();
        }
        farewell.map(|Farewell { will, ends_at }| Detached { epoch: self.epoch, will, ends_at })
    }

    /// Discards the output of a connection that is ending.
    pub(super) fn discard_output(&mut self) {
        self.session.discard_output(&mut self.outbox);
    }

    /// The session's part for code that appends packets under the lock.
    #[inline]
    pub(crate) fn session_and_outbox(&mut self) -> (&mut Session, &mut Outbox) {
        (&mut self.session, &mut self.outbox)
    }

    /// Borrows the replays, session and outbox together, for a retained replay.
    pub(crate) fn replaying(&mut self) -> (&mut Replays, &mut Session, &mut Outbox) {
        self.look_at_crowding();
        (self.replays.get_or_insert_default(), &mut self.session, &mut self.outbox)
    }

    /// Notes that output may have been appended. Returns true if the caller must flush.
    pub(super) fn touch(&mut self) -> bool {
        let must_flush = !self.touched && !self.outbox.is_empty();
        self.touched |= must_flush;
        must_flush
    }

    /// Whether so much output is pending that no more requests are read until the client catches up.
    pub(super) fn has_too_many_answers(&self) -> bool {
        let is_short = self.queue_metrics.are_outboxes_full() && WRITE_BYTES <= self.outbox.len();
        is_short || 2 * self.session.outbox_bytes_max() <= self.outbox.len()
    }

    /// Whether to write at once, and not at the end of the burst.
    #[inline]
    pub(super) fn has_enough_to_write(&self) -> bool {
        WRITE_BYTES <= self.outbox.len() && self.output == Output::Idle && !self.outbox.is_held()
    }

    #[inline]
    pub(crate) fn report_observed(&mut self) {
        if self.session.observations().is_some() {
            client_events::on_observed(self);
        }
    }

    /// Counts the copies delivered and dropped since the last call.
    pub(crate) fn count(&mut self) {
        self.report_observed();
        let steps = self.session.take_steps();
        self.queue_metrics.black_box().record_for_client(self.session.client_id().as_str(), &steps);
        let Some(outbox) = self.outbox.if_used() else { return };
        let mut tally = outbox.take_tally();
        let traffic = outbox.take_traffic();
        let publishes = outbox.take_publishes();
        self.queue_metrics.count_publishes(publishes);
        if tally == Default::default() && traffic == Default::default() {
            return;
        }
        // Copies of QoS 0 are done as they come.
        if (traffic.published != publishes[0] || traffic.done != publishes[0])
            && self.queue_metrics.may_time_delivery()
            && let Some(wire) = &self.wire
        {
            let acknowledged = traffic.done.saturating_sub(publishes[0]) + tally.expired;
            let connected_at = || wire.arrival().map(|it| it.at);
            self.queue_metrics.time_delivery(&self.session, (traffic.published, acknowledged), connected_at);
        }
        if tally.has_losses() {
            self.on_loss();
            if self.has_gap {
                // The client is not slow. It is treated as if it had been closed already.
                tally.offline += std::mem::take(&mut tally.outbox_full);
            }
        }
        self.queue_metrics.count(self.session.client_id(), &tally, &traffic);
    }

    /// Reconciles the counters with the session's actual contents.
    pub(crate) fn settle(&mut self) {
        // An ended session may still hold copies that are being redispatched.
        let has_copies = !self.ended || self.rare.is_redispatching;
        self.queue_metrics.set(has_copies.then_some(&self.session));
        self.count_outbox();
    }

    /// Adds a grown queue to the node's totals, and applies their limits again.
    pub(super) fn count_queue(&mut self) {
        self.queue_metrics.set_queue(Some(&self.session));
        self.look_at_room();
    }

    /// Counts pending output bytes. Unless the socket is blocked the count is rounded down, since a reading
    /// client's backlog is small and brief.
    pub(super) fn count_outbox(&mut self) {
        let bytes = match self.output {
            Output::Blocked => self.outbox.len(),
            Output::Idle | Output::Writing | Output::Broken => self.outbox.len() / WRITE_BYTES * WRITE_BYTES,
        };
        self.queue_metrics.set_outbox(bytes);
        self.queue_metrics.report_change(self.session.client_id());
    }

    /// Reads the backlog, and begins the next period of its observation.
    pub(crate) fn look_at_backlog(&mut self) -> BacklogLook {
        let (queued, longest, has_emptied) = self.queue_metrics.take_queue();
        let is_blocked = self.output == Output::Blocked;
        // The backlog of a worker has alarms of its own.
        let is_client = !is_of_worker(self.session.client_id().as_str());
        let is_behind = is_client && self.is_staying() && (0 < queued || is_blocked);
        BacklogLook { queued, longest, is_behind, has_caught_up: has_emptied && !is_blocked }
    }

    /// Applies the node-wide memory limits to the session. A blocked client gets no more output while the
    /// limit for all outboxes is exceeded.
    #[inline(always)]
    pub(crate) fn look_at_room(&mut self) {
        let is_closed =
            self.has_gap || self.output == Output::Blocked && self.queue_metrics.are_outboxes_full();
        let room = self.queue_metrics.queue_room();
        let is_overflow_full = self.queue_metrics.is_overflow_full();
        if let Some(outbox) =
            self.outbox.if_needed(is_closed || is_overflow_full || room != QueueRoom::Plenty)
        {
            outbox.set_overflow_full(is_overflow_full);
            outbox.set_closed(is_closed);
            outbox.set_queue_room(room);
        }
        // Apart from replays, only the QoS 0 queue of an offline client depends on it.
        if self.wire.is_none() && self.session.settings().queue_qos0 {
            self.look_at_crowding();
        }
    }

    #[inline(never)]
    fn look_at_crowding(&mut self) {
        let crowding = self.queue_metrics.crowding();
        if let Some(outbox) = self.outbox.if_needed(crowding != Crowding::default()) {
            outbox.set_crowding(crowding);
        }
    }

    /// Frees the parts that hold nothing.
    pub(super) fn shrink(&mut self) {
        self.session.shrink();
        self.outbox.free_if(Outbox::is_blank);
        self.rare.free_if(Rare::is_blank);
        if let Some(kept) = self.kept.as_mut().filter(|_| !self.outbox.is_held()) {
            kept.shrink();
        }
    }

    /// Wakes the connection task, if there is one.
    pub(crate) fn wake(&self) {
        if let Some(wire) = &self.wire {
            wire.wake();
        }
    }

    pub(crate) fn member_load(&self) -> MemberLoad {
        let room = |qos| self.session.room(qos, 0, &self.outbox).min(self.room_max(qos));
        MemberLoad {
            unacknowledged: room(Qos::AtMostOnce),
            acknowledged: room(Qos::AtLeastOnce),
            is_connected: self.is_staying(),
            load: u32::try_from(self.session.load()).unwrap_or(u32::MAX),
        }
    }

    /// Upper bound on the room for a message, given the state of the connection.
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

    pub(crate) fn is_connected(&self) -> bool {
        self.wire.is_some()
    }

    /// Lets a broken connection close, now that its last packets have been processed.
    pub(super) fn end_if_broken(&mut self) {
        self.closing |= self.output == Output::Broken;
    }

    /// Whether the client has a connection that is not about to end.
    pub(crate) fn is_staying(&self) -> bool {
        self.wire.is_some() && !self.is_parting()
    }

    /// Whether the present connection is about to end.
    fn is_parting(&self) -> bool {
        self.closing || self.output == Output::Broken
    }

    /// Whether the client has ever had a connection here.
    pub(crate) fn has_been_connected(&self) -> bool {
        self.wire.is_some() || self.rare.away.is_some()
    }

    /// Returns the disconnect time; `None` if the client is connected or has never connected to this node.
    pub(crate) fn away_since(&self) -> Option<Instant> {
        self.rare.away.as_ref().map(|away| away.since)
    }

    /// The facts on which the rights of the current or last connection depend.
    pub(crate) fn subject(&self) -> Subject<'_> {
        Subject {
            client_id: self.session.client_id(),
            user: self.session.user(),
            address: self.address().map(|address| address.ip()),
            listener: self.session.settings().listener.as_deref(),
            grant: self.rights.as_ref().and_then(|rights| rights.grant()),
        }
    }

    /// Sets the rights of a new connection and drops the queued messages that they do not allow.
    pub(crate) fn withhold(&mut self, rights: Option<Arc<Rights>>) {
        // Equal rights stay, because they know whether the subscriptions need filtering.
        if self.rights != rights {
            self.set_rights(rights);
            self.drop_forbidden();
        }
    }

    /// A gate stays until [`ClientState::drop_forbidden`] has judged the messages behind it.
    pub(crate) fn set_rights(&mut self, rights: Option<Arc<Rights>>) {
        self.replays.iter_mut().for_each(|replays| replays.set_rights(rights.clone()));
        self.rights = rights;
        if self.session.has_gate() || self.rights.as_ref().is_some_and(|rights| rights.is_in_doubt()) {
            self.renew_gate();
        }
    }

    /// Drops the queued messages that the client's rights deny.
    pub(crate) fn drop_forbidden(&mut self) {
        if self.rights.is_none() {
            return;
        }
        let screen = Screen::new(self.rights.clone());
        self.session.withhold(|message| screen.keeps(message), &mut self.outbox);
        if let Some(kept) = &mut self.kept {
            kept.holdings.withheld_through = self.session.spilled_through();
        }
        if screen.needs_gate() { self.close_gate() } else { self.session.set_gate(None) }
    }

    /// Must follow the use of a screen, before any of its messages can be sent.
    pub(crate) fn close_gate_for(&mut self, screen: &Screen) {
        if screen.needs_gate() {
            self.close_gate();
        }
    }

    pub(super) fn close_gate(&mut self) {
        if !self.session.has_gate() {
            self.renew_gate();
        }
    }

    /// The gate stops denied messages too, since an answer changes before the queue is judged again.
    fn renew_gate(&mut self) {
        let gate =
            self.rights.clone().map(|rights| Gate::new(move |topic| !rights.to_receive(topic).is_allowed));
        self.session.set_gate(gate);
    }

    /// Returns the Will that peers must publish if this node dies now.
    pub(crate) fn will_replica(&self, now: Instant) -> Option<WillReplica> {
        if self.ended || seeded_bugs::has(Bug::WillUntold) {
            return None;
        }
        let pending =
            self.rare.pending_will.as_deref().and_then(|PendingWill { will, at }| Some((will, (*at)?)));
        let pending = pending.map(|(will, at)| (&**will, at.saturating_duration_since(now), true));
        let (will, wait, is_away): (&Will, _, _) =
            pending.or_else(|| self.session.armed_will().map(|(will, wait)| (will, wait, false)))?;
        Some(WillReplica { epoch: self.epoch, wait, is_away, bytes: Snapshot::encode_will(now, will) })
    }

    /// Whether the session is to be treated as one of this node's.
    pub(crate) fn is_at_rest(&self) -> bool {
        match self.rare.moving.as_deref() {
            None | Some(Moving::Leaving { is_off: true, .. }) => true,
            Some(
                Moving::Leaving { is_off: false, .. }
                | Moving::Withdrawn { .. }
                | Moving::Arriving { .. }
                | Moving::Gone,
            ) => false,
        }
    }

    /// Whether this is the client's current session on this node, even if it is arriving or leaving.
    pub(crate) fn is_here(&self) -> bool {
        !self.ended && !matches!(self.rare.moving.as_deref(), Some(Moving::Withdrawn { .. }))
    }

    pub(crate) fn set_clean_since(&mut self, epoch: Option<Stamp>) {
        self.clean_since = epoch.and_then(|epoch| NonZeroU64::new(epoch.time));
    }

    /// Whether a Clean Start has ended the session of this epoch. Only the times are compared, because an adopted
    /// copy of this very session is a little below its epoch.
    pub(crate) fn has_ended_before(&self, epoch: Stamp) -> bool {
        self.clean_since.is_some_and(|since| epoch.time < since.get())
    }

    /// Whether this message is in the session already, because it came with the tail.
    #[inline]
    pub(super) fn takes_expected(&mut self, now: Instant, name: Option<MessageId>) -> bool {
        let Some(expected) = self.rare.if_used().and_then(|rare| rare.expected.as_mut()) else {
            return false;
        };
        let is_known = name.is_some_and(|name| expected.names.remove(&name));
        if expected.names.is_empty() || expected.until <= now {
            self.rare.expected = None;
        }
        is_known
    }

    /// Whether no part of the session is in transit: there is no move, or the move was aborted.
    pub(crate) fn is_whole(&self) -> bool {
        matches!(self.rare.moving.as_deref(), None | Some(Moving::Leaving { is_off: true, .. }))
    }

    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self.rare.moving.as_deref(), Some(Moving::Leaving { is_off: false, .. }))
    }

    /// Whether the move is complete, so that messages arriving here have also reached the new node.
    #[inline]
    pub(super) fn has_gone(&self) -> bool {
        matches!(self.rare.moving.as_deref(), Some(Moving::Gone))
    }

    /// Returns the due time of the pending Will, if any.
    pub(crate) fn will_at(&self) -> Option<Instant> {
        self.rare.pending_will.as_ref()?.at
    }

    /// A message was put into the session's queue.
    pub(super) fn note_queued(&mut self) {
        match self.rare.if_used().and_then(|rare| rare.moving.as_deref_mut()) {
            None | Some(Moving::Gone) => {}
            // The count exceeds the queue length if messages were dropped to make room; then all queued
            // messages are new.
            Some(
                Moving::Leaving { since: new, .. }
                | Moving::Withdrawn { since: new, .. }
                | Moving::Arriving { direct: new },
            ) => *new += 1,
        }
    }

    /// Starts a move and returns the snapshot. Repeated calls for one move return the same snapshot; messages
    /// queued since it began follow as the tail. `may_be_merged` if the client may have another session, and
    /// `elsewhere_since` is the time at which it connected to that one, if known.
    pub(crate) fn leave(
        &mut self,
        now: Instant,
        id: MoveId,
        may_be_merged: bool,
        elsewhere_since: Option<Instant>,
    ) -> Snapshot {
        let (since, is_outdated) = match self.rare.moving.as_deref() {
            Some(Moving::Leaving { id: known, since, is_outdated, .. }) if *known == id => {
                (*since, *is_outdated)
            }
            _ => (0, false),
        };
        self.session.collect();
        let mut snapshot = match may_be_merged {
            true => self.session.snapshot_to_join(elsewhere_since),
            false => self.session.snapshot(),
        };
        let left = |at: Instant| at.saturating_duration_since(now);
        snapshot.will = self.rare.pending_will.as_ref().and_then(|it| Some((it.will.clone(), left(it.at?))));
        snapshot.outstanding = self.replays.as_ref().map_or_else(Vec::new, |replays| replays.outstanding());
        snapshot.ends_in = self.rare.ends_at.map(left);
        snapshot.leave_out_newest(since);
        snapshot.set_stored_as(self.stored().map_or(0, |(_, number)| number));
        self.rare.moving = Some(Box::new(Moving::Leaving { id, since, is_off: false, is_outdated }));
        snapshot
    }

    /// Removes the messages that another node now has: all but the newest `count` of the queue.
    pub(crate) fn hand_over(&mut self, count: usize) {
        let moved = self.session.hand_over(count);
        self.queue_metrics.account().remove(Departure::Moved, moved);
    }

    /// Marks the snapshot of a leaving session as outdated.
    pub(crate) fn outdate_departure(&mut self) {
        if let Some(Moving::Leaving { is_outdated, .. }) = self.rare.moving.as_deref_mut() {
            *is_outdated = true;
        }
    }

    pub(crate) fn is_outdated(&self) -> bool {
        matches!(self.rare.moving.as_deref(), Some(Moving::Leaving { is_outdated: true, .. }))
    }

    /// Keeps a leaving session here. The other node's copy merges with it later.
    pub(crate) fn abort_departure(&mut self) {
        if self.rare.moving.take_if(|moving| matches!(**moving, Moving::Leaving { .. })).is_some() {
            self.session.stay();
        }
    }

    pub(crate) fn is_leaving_by(&self, id: MoveId) -> bool {
        matches!(self.rare.moving.as_deref(), Some(Moving::Leaving { id: known, .. }) if *known == id)
    }

    /// Records message ids whose duplicates may still arrive and must be dropped.
    pub(crate) fn expect(&mut self, now: Instant, mut names: BTreeSet<MessageId>) {
        if names.is_empty() {
            return;
        }
        let until = now + EXPECTED_MAX;
        let expected =
            self.rare.expected.get_or_insert_with(|| Box::new(Expected { names: BTreeSet::new(), until }));
        expected.names.append(&mut names);
        expected.until = until;
    }

    /// Whether some subscription has still to get retained messages.
    pub(crate) fn has_replays(&self) -> bool {
        self.replays.as_ref().is_some_and(|replays| !replays.is_empty())
    }

    /// Whether the outbox, with the bytes that are being written, has no room for what waits to be sent.
    #[inline]
    pub(super) fn is_outbox_full(&self) -> bool {
        let len = self.outbox.len();
        // The node may have been crowded when the replay stopped, so the lower limit counts.
        self.session.outbox_bytes_max() <= len
            || self.has_replays() && self.session.settings().replay_bytes_max(true) <= len
    }

    /// Records that a copy did not reach the client. The copy may have been the retained message of a topic
    /// not yet replayed, so such topics are no longer skipped as delivered live.
    pub(super) fn on_loss(&mut self) {
        // Also while nothing is pending: a subscription may be waiting for its SUBACK.
        self.replays.get_or_insert_default().has_losses = true;
    }

    /// Resets the budget for a new turn, and frees the state if no replay is left. This is safe because the
    /// connection task itself adds subscriptions, so none is about to add its replay.
    pub(crate) fn on_replay_turn(&mut self) {
        self.replays.take_if(|replays| replays.is_empty());
        self.replays.iter_mut().for_each(|replays| replays.allowance = WHOLE);
    }

    /// Clears the change list, which has been persisted or is not needed, and frees the state if it equals
    /// the default.
    pub(super) fn rest_replays(&mut self) {
        self.replays.iter_mut().for_each(|replays| replays.forget_changes());
        self.replays.take_if(|replays| replays.is_as_new());
    }

    /// Whether the client is connected and a member of the group.
    pub(crate) fn has_joined(&self, share: Option<&SubscriptionFilter>) -> bool {
        self.is_staying() && share.is_some_and(|share| self.session.has_subscription(share))
    }
}
