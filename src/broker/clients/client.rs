//! A client as the broker sees it: its session, its pending output and the right to write to its socket.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::time::Instant;

use flockmq_auth::Rights;
use flockmq_cluster::Stamp;
use flockmq_mqtt::codec::{Qos, ReasonCode};
use flockmq_mqtt::message::{Step, Steps};
use flockmq_mqtt::session::{
    Ahead, Backlog, ClientId, Contents, Copies, Delivery, Outbox, Outlook, Overview, Packets, Room, Session,
    Subscription,
};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::metrics::{Arrival as Came, DropReason};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::client_events;
use super::member_load::{LoadCell, MemberLoad};
use super::persistence::Kept;
use super::publish_holds::PublishHolds;
use super::readers;
use super::state::{ClientState, Output};
use super::{is_suspended, is_withheld};
use crate::events::{is_of_worker, stream_of};

/// Pending output that triggers a write before the burst ends. A larger write is hardly cheaper, and its
/// bytes would have left the CPU cache.
pub(super) const WRITE_BYTES: usize = 64 << 10;

/// The connection has been closed or taken over; its task must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;

/// The socket of a connected client, as far as the broker needs it.
pub trait Wire: Send + Sync + 'static {
    /// Whether the connection must be closed instead of written to, because the node has lost its lease.
    fn is_forbidden(&self) -> bool {
        false
    }

    /// Writes without waiting.
    ///
    /// # Errors
    /// `WouldBlock` when the socket is full, anything else when the connection is broken.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Vectored write; does not block.
    ///
    /// # Errors
    /// `WouldBlock` when the socket is full, anything else when the connection is broken.
    fn try_write_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        pieces.first().map_or(Ok(0), |first| self.try_write(first))
    }

    /// Counts the packets being written.
    fn count(&self, _contents: Contents) {}

    /// Notes the reason for which the broker ends the connection. Called under the client's lock.
    fn on_goodbye(&self, _reason: ReasonCode) {}

    /// Wakes the connection task, because output is blocked or the connection must close.
    fn wake(&self);

    /// The signal of [`Wire::wake`], if further tasks can wait for it.
    #[doc(hidden)]
    fn wake_ups(&self) -> Option<&Notify> {
        None
    }

    /// Whether the connection task supports [`Duty::TakeLastPackets`].
    fn takes_last_packets(&self) -> bool {
        false
    }

    /// Returns the connection's details for admin queries, if they were recorded.
    fn arrival(&self) -> Option<Arrival> {
        None
    }

    /// The port of the connection's listener, or 0.
    #[doc(hidden)]
    fn local_port(&self) -> u16 {
        0
    }
}

/// Details of a client's connection, recorded at CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The client's address; behind a load balancer, the one that the balancer reports.
    pub address: SocketAddr,
    /// When its CONNECT was accepted.
    pub at: Instant,
    /// Seconds of the keep alive in force; 0 is off.
    pub keep_alive: u16,
    /// Clean Start of its CONNECT.
    pub clean_start: bool,
}

/// Distinguishes the connections that one client has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(u32);

impl Generation {
    pub(super) const FIRST: Self = Self(0);

    pub(super) fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }
}

/// One client: connected, or offline with a persistent session.
pub struct Client {
    id: ClientId,
    /// The number of clients that this process has created before this one.
    #[cfg(feature = "simulation")]
    pub(crate) serial: usize,
    /// Whether the client has `replays`. Read without the lock, written with it.
    pub(crate) has_replays: AtomicBool,
    /// Shared subscription messages are waiting for this client to have room: see `Dispatcher::answer_call`.
    pub(crate) is_called: AtomicBool,
    /// Some output is held until a commit is on disk: see [`Client::settle`].
    pub(crate) is_held: AtomicBool,
    /// Spilled messages are being read from disk for the client: see `Clients::send_read`.
    pub(crate) is_reading: AtomicBool,
    pub(super) publish_holds: PublishHolds,
    /// The time of the client's latest publish, in a cluster; 0 if there is none. See `ContinuityDriver::note_publish`.
    pub(crate) published_at: AtomicU16,
    /// The checkpoint that covers the client's latest publish to other nodes; 0 if there is none. See
    /// `Clients::last_publishes`.
    pub(super) covered_by: AtomicU64,
    /// The client's load as a shared subscription member. Updated under the lock after every change.
    pub(crate) load_cell: LoadCell,
    pub(crate) state: Mutex<ClientState>,
}

/// A summary of a client, for admin queries.
pub(crate) struct Survey {
    pub(crate) user: Option<Arc<str>>,
    pub(crate) overview: Overview,
    /// Whether it has a connection that is not about to be closed.
    pub(crate) is_connected: bool,
    pub(crate) arrival: Option<Arrival>,
    /// The disconnect time, if known.
    pub(crate) away_since: Option<Instant>,
    /// The session expiry time of an offline client; `None` if the session never expires.
    pub(crate) ends_at: Option<Instant>,
    pub(crate) epoch: Stamp,
}

/// The result of offering a message to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Offered {
    /// The client did not take the message; another member may.
    Refused,
    /// The client took the message.
    Taken {
        /// Whether the caller must flush the client.
        must_flush: bool,
    },
}

/// The predicted outcome of delivering one more message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prospect {
    pub(crate) outlook: Outlook,
    /// The room that an offer would find.
    pub(crate) room: Room,
    pub(crate) backlog: Backlog,
    pub(crate) is_connected: bool,
    pub(crate) is_persistent: bool,
    /// The socket has taken nothing for a while.
    pub(crate) is_blocked: bool,
    /// The session has ended.
    pub(crate) is_ended: bool,
}

/// The next action of a connection task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Wait for the client, or for a wake-up.
    Wait,
    /// Process the packets that have already arrived, and no more, between [`Client::take_newcomers`] and
    /// [`Client::let_in`]. Either another connection is taking over, or the socket can no longer be written.
    TakeLastPackets,
    /// Wait for room in the socket as well, then call [`Broker::on_writable`](crate::Broker::on_writable).
    AwaitRoom,
    /// Wait for room in the socket and read nothing until then. The client sends without reading, so each
    /// packet would add another response to the backlog.
    AwaitRoomOnly,
    /// Wait for a wake-up and read nothing until then: too much output is held for the disk, or the client is
    /// paused by backpressure.
    AwaitWakeUp,
    /// The connection is closing but still has unwritten output. Wait a limited time for a wake-up and, with
    /// `room`, for room in the socket; then close.
    Part {
        /// Whether the socket was full: then call [`Broker::on_writable`](crate::Broker::on_writable).
        room: bool,
    },
    /// Close the connection: everything is written, or nothing can be.
    Close,
}

/// A connection that has its session.
#[derive(Clone)]
pub struct Attached {
    /// The client.
    pub client: Arc<Client>,
    /// Which of its connections this is.
    pub generation: Generation,
}

impl Client {
    pub(crate) fn new(session: Session, kept: Option<Kept>, metrics: &Arc<Metrics>) -> Self {
        let mut state = ClientState::new(session, kept, metrics);
        client_events::align_observation(&mut state);
        let id = state.session.client_id().clone();
        Self {
            id,
            #[cfg(feature = "simulation")]
            serial: {
                static CREATED: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);
                CREATED.fetch_add(1, Ordering::Relaxed)
            },
            has_replays: AtomicBool::new(false),
            is_called: AtomicBool::new(false),
            is_held: AtomicBool::new(false),
            is_reading: AtomicBool::new(false),
            publish_holds: PublishHolds::default(),
            published_at: AtomicU16::new(0),
            covered_by: AtomicU64::new(0),
            load_cell: LoadCell::default(),
            state: Mutex::new(state),
        }
    }

    /// The Client Identifier.
    #[must_use]
    pub fn id(&self) -> &ClientId {
        &self.id
    }

    /// The authenticated user.
    #[must_use]
    pub fn user(&self) -> Option<Arc<str>> {
        self.state.lock().session.user().cloned()
    }

    /// Whether this is the worker of a bridge.
    pub(crate) fn is_worker(&self) -> bool {
        is_of_worker(self.id.as_str())
    }

    /// Whether this is the worker that stores a stream.
    pub(crate) fn is_stream(&self) -> bool {
        stream_of(self.id.as_str()).is_some()
    }

    /// Runs `act` on the session if `generation` is still its connection; appended bytes wait for a flush.
    pub(crate) fn with_connection<T>(
        &self,
        generation: Generation,
        act: impl FnOnce(&mut Session, &mut Outbox) -> T,
    ) -> Option<T> {
        self.with_connected(generation, |state| {
            let (session, outbox) = state.session_and_outbox();
            act(session, outbox)
        })
    }

    /// Like [`Client::with_connection`], but passes the whole client state.
    pub(crate) fn with_connected<T>(
        &self,
        generation: Generation,
        act: impl FnOnce(&mut ClientState) -> T,
    ) -> Option<T> {
        let mut state = self.lock_connected(generation)?;
        state.look_at_room();
        let result = act(&mut state);
        self.keep(&mut state);
        self.note(&state);
        Some(result)
    }

    /// Locks the state if `generation` is still its connection. The caller does the bookkeeping for its changes.
    #[inline]
    pub(crate) fn lock_connected(&self, generation: Generation) -> Option<MutexGuard<'_, ClientState>> {
        let state = self.state.lock();
        (state.generation == generation && state.wire.is_some() && !state.closing).then_some(state)
    }

    /// Does the bookkeeping after the client's publishes were taken or answered, which moves none of its own copies.
    pub(crate) fn keep_inbound(&self, state: &mut ClientState) {
        if state.is_kept() {
            self.keep(state);
        } else if state.output == Output::Blocked || WRITE_BYTES <= state.outbox.len() {
            state.count_outbox();
        }
        self.note(state);
    }

    /// Returns the generation of the current or last connection.
    pub(crate) fn generation(&self) -> Generation {
        self.state.lock().generation
    }

    /// Runs `act` on the client's state, under the lock.
    pub(crate) fn with_state<T>(&self, act: impl FnOnce(&mut ClientState) -> T) -> T {
        let mut state = self.state.lock();
        state.look_at_room();
        let result = act(&mut state);
        self.keep(&mut state);
        self.note(&state);
        result
    }

    /// Returns the client's rights; `None` means unrestricted.
    pub(crate) fn rights(&self) -> Option<Arc<Rights>> {
        self.state.lock().rights.clone()
    }

    /// Updates the client's member load, if a shared subscription watches it.
    #[inline]
    pub(crate) fn note(&self, state: &ClientState) {
        if self.load_cell.is_watched() {
            self.load_cell.set(state.member_load());
        }
    }

    /// Delivers a copy of a message. Returns true if the caller must flush the client.
    pub(crate) fn deliver(&self, now: Instant, copies: &mut Copies<'_>, delivery: &Delivery<'_>) -> bool {
        self.deliver_all(now, std::slice::from_mut(copies), delivery)
    }

    /// Delivers a copy of each message of a run. Returns true if the caller must flush the client.
    pub(crate) fn deliver_all(&self, now: Instant, run: &mut [Copies<'_>], delivery: &Delivery<'_>) -> bool {
        let (mut rest, mut must_flush) = (run.iter_mut(), false);
        while 0 < rest.len() {
            let mut state = self.state.lock();
            state.look_at_room();
            let (mut has_taken, mut has_queued) = (false, false);
            for copies in &mut rest {
                let Some(is_queued) = self.take_copy(&mut state, now, copies, delivery) else { continue };
                has_taken = true;
                if is_queued {
                    // The limits of all queues together hold for each message.
                    has_queued = true;
                    state.count_queue();
                }
                if state.has_enough_to_write() {
                    break;
                }
            }
            must_flush |= has_taken && self.on_copy(state, has_queued);
        }
        must_flush
    }

    /// Gives a copy to the session. Returns whether it was queued; `None` if it has not reached the session.
    #[inline]
    fn take_copy(
        &self,
        state: &mut ClientState,
        now: Instant,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
    ) -> Option<bool> {
        if state.takes_expected(now, copies.id()) || state.has_gone() {
            return None;
        }
        let record = |state: &ClientState, step| {
            let steps = Steps::from_iter([(copies.publication().tag, step)]);
            state.queue_metrics.black_box().record_for_client(self.id.as_str(), &steps);
        };
        if is_withheld(state.rights.as_deref(), copies.publication().topic) {
            if !is_suspended(state.rights.as_deref(), copies.publication().topic) {
                if delivery.share.is_some() {
                    // No other member has taken the group's copy.
                    state.queue_metrics.account().add(Came::Published, 1);
                    state.queue_metrics.on_dropped(DropReason::NotAuthorized, 1);
                }
                record(state, Step::NotAuthorized);
                return None;
            }
            state.close_gate();
        }
        if state.ended {
            state.queue_metrics.account().add(Came::Published, 1);
            state.queue_metrics.on_dropped(DropReason::SessionEnded, 1);
            record(state, Step::SessionEnded);
            return None;
        }
        let has_readers = state.replays.as_ref().is_some_and(|replays| !replays.readers.is_empty());
        if has_readers && readers::intercepts(state, now, copies, delivery) {
            return None;
        }
        let ClientState { session, outbox, .. } = &mut *state;
        let enqueued = session.enqueued();
        session.deliver(now, copies, delivery, outbox);
        let has_queued = session.enqueued() != enqueued;
        if has_queued {
            state.note_queued();
        }
        if has_queued && self.is_stream() {
            state.wake();
        } else if copies.publication().qos == Qos::ExactlyOnce && self.is_worker() {
            self.hold_until_confirmed(state);
        }
        Some(has_queued)
    }

    /// Does the bookkeeping for an accepted copy. Returns true if the caller must flush the client.
    fn on_copy(&self, mut state: MutexGuard<'_, ClientState>, has_queued: bool) -> bool {
        let must_flush = state.touch();
        // A copy that was sent at once and needs no persistence is counted by the flush, with the rest of its
        // burst.
        let is_counted_later =
            state.touched && !has_queued && !state.is_kept() && state.outbox.has_sent_all();
        if !is_counted_later {
            self.keep(&mut state);
        }
        self.note(&state);
        if state.has_enough_to_write() {
            drop(state);
            self.flush();
        }
        must_flush
    }

    /// Delivers a copy of a message only if the client's room is `least` or better.
    pub(crate) fn offer(
        &self,
        now: Instant,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
        least: Room,
    ) -> Offered {
        let mut state = self.state.lock();
        state.look_at_room();
        let is_possible = state.room_max(copies.publication().qos.min(delivery.qos_max)) >= least
            && !is_withheld(state.rights.as_deref(), copies.publication().topic);
        let ClientState { session, outbox, .. } = &mut *state;
        let enqueued = session.enqueued();
        if !is_possible || !session.offer(now, copies, delivery, least, outbox) {
            return Offered::Refused;
        }
        let has_queued = session.enqueued() != enqueued;
        if has_queued {
            state.note_queued();
        }
        Offered::Taken { must_flush: self.on_copy(state, has_queued) }
    }

    /// Predicts the outcome of [`Client::deliver`] for a message that takes `bytes` in a queue. Changes
    /// nothing.
    pub(crate) fn prospect(&self, qos: Qos, bytes: usize, ahead: &Ahead) -> Prospect {
        let mut state = self.state.lock();
        state.look_at_room();
        let ClientState { session, outbox, .. } = &*state;
        let outlook = session.outlook(qos, bytes, ahead, outbox);
        let needs_reserve =
            matches!(outlook, Outlook::Waits { .. }) && state.queue_metrics.is_refusing(session);
        Prospect {
            outlook,
            room: if needs_reserve { Room::Full } else { outlook.room().min(state.room_max(qos)) },
            backlog: session.backlog(outbox),
            is_connected: state.is_staying(),
            is_persistent: session.is_persistent(),
            is_blocked: state.output == Output::Blocked,
            is_ended: state.ended,
        }
    }

    /// Returns a summary of the client; `None` once its session has ended.
    pub(crate) fn survey(&self) -> Option<Survey> {
        let state = self.state.lock();
        (!state.ended).then(|| Survey {
            user: state.session.user().cloned(),
            overview: state.session.overview(&state.outbox),
            is_connected: state.is_staying(),
            arrival: state.wire.as_ref().and_then(|wire| wire.arrival()),
            away_since: state.away_since(),
            ends_at: state.rare.away.as_ref().map_or(state.rare.ends_at, |away| away.ends_at),
            epoch: state.epoch,
        })
    }

    /// The client's subscriptions; none once its session has ended.
    pub(crate) fn subscriptions(&self) -> Vec<Subscription> {
        let state = self.state.lock();
        if state.ended { Vec::new() } else { state.session.subscriptions().collect() }
    }

    /// Writes pending output, unless another thread is writing or the socket is full. Never blocks.
    pub fn flush(&self) {
        loop {
            let (packets, wire, generation) = {
                let mut state = self.state.lock();
                if std::mem::take(&mut state.touched) && !state.is_kept() {
                    self.keep(&mut state);
                }
                if state.output != Output::Idle || state.outbox.is_empty() {
                    return;
                }
                let Some(wire) = state.wire.clone() else {
                    state.outbox.clear();
                    return;
                };
                if !state.is_isolated && wire.is_forbidden() {
                    drop(state);
                    return self.close_isolated();
                }
                let packets = state.take_free();
                if !state.outbox.is_held() {
                    self.is_held.store(false, Ordering::Relaxed);
                }
                if packets.is_empty() {
                    return;
                }
                state.output = Output::Writing;
                if !state.outbox.is_held() {
                    wire.count(state.outbox.take_contents());
                }
                (packets, wire, state.generation)
            };
            let (written, outcome) = write_all(&*wire, &packets);
            let mut state = self.state.lock();
            if state.generation != generation {
                drop(state);
                // Another connection has taken over; these bytes were the old one's.
                self.write_parting(&*wire, generation, outcome.is_ok());
                return;
            }
            state.is_mid_packet = outcome.is_err() && (state.is_mid_packet || 0 < written);
            let must_wake = match outcome {
                Ok(()) => {
                    // The task of a closing connection may have checked while the last bytes were being
                    // written, so wake it.
                    let was_last = state.closing && state.outbox.is_empty();
                    // The outbox was full, so messages may be queued with no acknowledgement due to trigger
                    // them. The connection task sends them, as it does after a full socket.
                    let was_full = !state.closing && state.is_outbox_full();
                    state.outbox.on_written();
                    state.output = if was_full { Output::Blocked } else { Output::Idle };
                    was_last || was_full
                }
                Err(error) => {
                    // A node without a lease does not wait for room to write the rest.
                    if error.kind() == io::ErrorKind::WouldBlock && !state.is_isolated {
                        state.output = Output::Blocked;
                        state.outbox.restore(packets, written);
                    } else {
                        state.output = Output::Broken;
                        // Stay open if the connection task can still process the packets that have arrived.
                        state.closing |= !wire.takes_last_packets();
                        let (session, outbox) = state.session_and_outbox();
                        session.discard_output_after(&packets, written, outbox);
                        state.on_loss();
                    }
                    true
                }
            };
            state.count_outbox();
            self.note(&state);
            drop(state);
            if must_wake {
                wire.wake();
                return;
            }
        }
    }

    /// The socket has room again.
    pub(crate) fn on_writable(&self, generation: Generation, now: Instant) {
        {
            let mut state = self.state.lock();
            if state.generation != generation || state.output != Output::Blocked {
                return;
            }
            state.output = Output::Idle;
            self.note(&state);
        }
        self.flush();
        // Send the queued messages that waited for room in the outbox.
        self.with_connection(generation, |session, outbox| session.on_drained(now, outbox));
        self.flush();
    }

    /// Returns the next action of the connection task.
    #[must_use]
    pub fn duty(&self, generation: Generation) -> Duty {
        let mut state = self.state.lock();
        if state.parting(generation).is_some() {
            return Duty::Part { room: false };
        }
        if state.generation != generation || state.wire.is_none() {
            return Duty::Close;
        }
        if !state.closing && (state.awaits_last_packets() || state.output == Output::Broken) {
            return Duty::TakeLastPackets;
        }
        match (state.closing, state.output, state.outbox.is_empty()) {
            (true, Output::Idle | Output::Blocked, true) | (true, Output::Broken, _) => Duty::Close,
            (true, output, _) => Duty::Part { room: output == Output::Blocked },
            (false, Output::Blocked, _) if state.is_waiting => Duty::AwaitRoomOnly,
            (false, ..) if state.is_waiting => Duty::AwaitWakeUp,
            // Deliveries stop at the outbox limit; only responses exceed it.
            (false, Output::Blocked, _) if state.has_too_many_answers() => Duty::AwaitRoomOnly,
            (false, Output::Blocked, _) => Duty::AwaitRoom,
            (false, Output::Idle, _) if state.outbox.is_held() && state.has_too_many_answers() => {
                Duty::AwaitWakeUp
            }
            _ => Duty::Wait,
        }
    }

    /// Whether messages wait for room in the client's window.
    #[doc(hidden)]
    #[must_use]
    pub fn has_queued(&self) -> bool {
        self.has_replays.load(Ordering::Relaxed) || 0 < self.state.lock().session.queued().0
    }

    /// Whether some output waits for a commit or a peer.
    #[doc(hidden)]
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.is_held.load(Ordering::Relaxed)
    }

    /// Frees the memory that only a busy client needs.
    pub fn shrink(&self) {
        self.state.lock().shrink();
    }

    /// Starts tracking the client's load, before it joins a shared subscription.
    pub(crate) fn be_watched(&self) {
        self.with_state(|_| self.load_cell.watch());
    }

    /// Returns the client's last recorded load without locking. Valid only for members of a shared
    /// subscription.
    pub(crate) fn member_load(&self) -> MemberLoad {
        self.load_cell.get()
    }
}

pub(super) fn write_all(wire: &dyn Wire, packets: &Packets) -> (usize, io::Result<()>) {
    let mut written = 0;
    while written < packets.len() {
        // The array of slices takes a kilobyte, and the usual write needs none.
        let outcome = match packets.as_one_chunk() {
            Some(bytes) => wire.try_write(&bytes[written..]),
            None => match packets.next_slices(written).as_slice() {
                [bytes] => wire.try_write(bytes),
                pieces => wire.try_write_pieces(pieces),
            },
        };
        match outcome {
            Ok(0) => return (written, Err(io::ErrorKind::WriteZero.into())),
            Ok(n) => written += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (written, Err(error)),
        }
    }
    (written, Ok(()))
}
