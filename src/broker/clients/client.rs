//! A client as the broker knows it: its session, the bytes that wait for its socket, and who writes them.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};

use super::member_load::{LoadCell, MemberLoad};
use super::persistence::Kept;
use super::state::{ClientState, Output, is_withheld};
use crate::auth::Rights;
use crate::cluster::Stamp;
use crate::codec::Qos;
use crate::metrics::{Arrival as Came, DropReason, Metrics};
use crate::session::{
    Ahead, Backlog, ClientId, Contents, Copies, Delivery, Outbox, Outlook, Overview, Packets, Room, Session,
    Subscription,
};

/// So many bytes are written before others are gathered: a larger write is hardly cheaper, and its bytes are in no cache
/// any more.
pub(super) const WRITE_BYTES: usize = 64 << 10;

/// The connection has been closed or taken over: its owner must let go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;

/// The socket of a connected client, as far as the broker needs it.
pub trait Wire: Send + Sync + 'static {
    /// Writes without waiting.
    ///
    /// # Errors
    /// `WouldBlock` when the socket is full, anything else when the connection is broken.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;

    /// The same for bytes that lie in several pieces.
    ///
    /// # Errors
    /// The same.
    fn try_write_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        pieces.first().map_or(Ok(0), |first| self.try_write(first))
    }

    /// Counts what is being written.
    fn count(&self, _contents: Contents) {}

    /// Asks the owner of the connection to look at it again: output is blocked, or it is to be closed.
    fn wake(&self);

    /// Whether the owner of the connection knows [`Duty::TakeLastPackets`].
    fn takes_last_packets(&self) -> bool {
        false
    }

    /// How the client came, for people who ask; `None` when nobody has said it.
    fn arrival(&self) -> Option<Arrival> {
        None
    }
}

/// How a client came to its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// Where it is; behind a balancer, as that says.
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

/// One client: connected, or away with a session that is kept.
pub struct Client {
    id: ClientId,
    /// Whether the client has `replays`, for those who look without the lock. Written with the lock held.
    pub(in crate::broker) has_replays: AtomicBool,
    /// Something waits that this client could have, once it has room: see `Dispatcher::answer_call`.
    pub(in crate::broker) is_called: AtomicBool,
    /// Something waits for the disk before it may be said to the client: see [`Client::settle`].
    pub(in crate::broker) is_held: AtomicBool,
    /// Messages are being read for the client: see `Clients::send_read`.
    pub(in crate::broker) is_reading: AtomicBool,
    /// The checkpoint that covers what the client has published last to other nodes; 0 when there is none. See
    /// `Clients::last_publishes`.
    pub(super) covered_by: AtomicU64,
    /// Written with the lock held, whenever something has changed.
    pub(in crate::broker) load_cell: LoadCell,
    pub(in crate::broker) state: Mutex<ClientState>,
}

/// A client in numbers.
pub(in crate::broker) struct Survey {
    pub(in crate::broker) user: Option<Arc<str>>,
    pub(in crate::broker) overview: Overview,
    /// Whether it has a connection that is not about to be closed.
    pub(in crate::broker) is_connected: bool,
    pub(in crate::broker) arrival: Option<Arrival>,
    /// Since when the client is away, where that is known.
    pub(in crate::broker) away_since: Option<Instant>,
    /// When the session of a client that is away ends; `None` when it is kept for ever.
    pub(in crate::broker) ends_at: Option<Instant>,
    pub(in crate::broker) epoch: Stamp,
}

/// What became of an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::broker) enum Offered {
    /// The message can go to somebody else.
    Refused,
    /// The client has it.
    Taken {
        /// Whether the caller must see to it that the client is flushed.
        must_flush: bool,
    },
}

/// What would become of one more message.
#[derive(Clone, Copy, Debug)]
pub(in crate::broker) struct Prospect {
    pub(in crate::broker) outlook: Outlook,
    /// The same, as an offer would find it.
    pub(in crate::broker) room: Room,
    pub(in crate::broker) backlog: Backlog,
    pub(in crate::broker) is_connected: bool,
    pub(in crate::broker) is_persistent: bool,
    /// The socket has taken nothing for a while.
    pub(in crate::broker) is_blocked: bool,
    /// The session has ended.
    pub(in crate::broker) is_ended: bool,
}

/// What the owner of a connection has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Wait for the client, or for a wake-up.
    Wait,
    /// Handle all packets that have arrived, without reading more than has: between [`Client::take_newcomers`] and
    /// [`Client::let_in`]. Another connection is to take the place of this one, or nothing can be said to the client any more.
    TakeLastPackets,
    /// Wait for room in the socket as well, then call [`Broker::on_writable`](crate::broker::Broker::on_writable).
    AwaitRoom,
    /// The same, and read nothing until then: the client sends without reading, so each of its packets would add
    /// an answer to those that wait already.
    AwaitRoomOnly,
    /// Wait for a wake-up, and read nothing until then: so much is to be said that has to wait for the disk, or the client's
    /// next message has to wait for room behind this node.
    AwaitWakeUp,
    /// The connection is to be closed, but what was said last is not written yet. Wait for a wake-up and, with
    /// `room`, for room in the socket as well, for as long as that client is worth; then close.
    Part {
        /// Whether the socket was full: then call [`Broker::on_writable`](crate::broker::Broker::on_writable).
        room: bool,
    },
    /// Close the connection: everything is written, or nothing can be.
    Close,
}

/// A connection that has its session.
pub struct Attached {
    /// The client.
    pub client: Arc<Client>,
    /// Which of its connections this is.
    pub generation: Generation,
}

impl Client {
    pub(in crate::broker) fn new(session: Session, kept: Option<Kept>, metrics: &Arc<Metrics>) -> Self {
        let state = ClientState::new(session, kept, metrics);
        let id = state.session.client_id().clone();
        Self {
            id,
            has_replays: AtomicBool::new(false),
            is_called: AtomicBool::new(false),
            is_held: AtomicBool::new(false),
            is_reading: AtomicBool::new(false),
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

    /// Runs `act` on the session if `generation` is still its connection; appended bytes wait for a flush.
    pub(in crate::broker) fn with_connection<T>(
        &self,
        generation: Generation,
        act: impl FnOnce(&mut Session, &mut Outbox) -> T,
    ) -> Option<T> {
        self.with_connected(generation, |state| {
            let (session, outbox) = state.session_and_outbox();
            act(session, outbox)
        })
    }

    /// Like [`Client::with_connection`], for what is not the session's.
    pub(in crate::broker) fn with_connected<T>(
        &self,
        generation: Generation,
        act: impl FnOnce(&mut ClientState) -> T,
    ) -> Option<T> {
        let mut state = self.state.lock();
        if state.generation != generation || state.wire.is_none() || state.closing {
            return None;
        }
        state.look_at_room();
        let result = act(&mut state);
        self.keep(&mut state);
        self.note(&state);
        Some(result)
    }

    /// Which of its connections the client has, or had last.
    pub(in crate::broker) fn generation(&self) -> Generation {
        self.state.lock().generation
    }

    /// Runs `act` on everything.
    pub(in crate::broker) fn with_state<T>(&self, act: impl FnOnce(&mut ClientState) -> T) -> T {
        let mut state = self.state.lock();
        state.look_at_room();
        let result = act(&mut state);
        self.keep(&mut state);
        self.note(&state);
        result
    }

    /// What the client may do; `None` where everybody may do everything.
    pub(in crate::broker) fn rights(&self) -> Option<Arc<Rights>> {
        self.state.lock().rights.clone()
    }

    /// Notes where a message would go, if anybody asks for that.
    pub(in crate::broker) fn note(&self, state: &ClientState) {
        if self.load_cell.is_watched() {
            self.load_cell.set(state.member_load());
        }
    }

    /// Takes a copy of a message. True when the caller must see to it that the client is flushed.
    pub(in crate::broker) fn deliver(
        &self,
        now: Instant,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
    ) -> bool {
        let mut state = self.state.lock();
        if state.takes_expected(now, copies.id()) || state.has_gone() {
            return false;
        }
        if delivery.share.is_none() && is_withheld(state.rights.as_deref(), copies.publication().topic) {
            return false;
        }
        if state.ended {
            state.queue_metrics.account().add(Came::Published, 1);
            state.queue_metrics.on_dropped(DropReason::SessionEnded, 1);
            return false;
        }
        state.look_at_room();
        let ClientState { session, outbox, .. } = &mut *state;
        let enqueued = session.enqueued();
        session.deliver(now, copies, delivery, outbox);
        let has_queued = session.enqueued() != enqueued;
        if has_queued {
            state.note_queued();
        }
        self.on_copy(state, has_queued)
    }

    /// A copy was taken. True when the caller must see to it that the client is flushed.
    fn on_copy(&self, mut state: MutexGuard<'_, ClientState>, has_queued: bool) -> bool {
        let must_flush = state.touch();
        // A copy that was sent at once and leaves nothing to write down is counted by the flush, with all of its burst.
        let is_counted_later =
            state.touched && !has_queued && state.kept.is_none() && state.outbox.has_sent_all();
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

    /// Takes a copy of a message if its place is `least` or better.
    pub(in crate::broker) fn offer(
        &self,
        now: Instant,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
        least: Room,
    ) -> Offered {
        let mut state = self.state.lock();
        state.look_at_room();
        let is_possible = state.room_max(copies.publication().qos.min(delivery.qos_max)) >= least;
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

    /// What [`Client::deliver`] would do with one more message that costs `bytes` in a queue. Changes nothing.
    pub(in crate::broker) fn prospect(&self, qos: Qos, bytes: usize, ahead: &Ahead) -> Prospect {
        let mut state = self.state.lock();
        state.look_at_room();
        let ClientState { session, outbox, .. } = &*state;
        let outlook = session.outlook(qos, bytes, ahead, outbox);
        Prospect {
            outlook,
            room: outlook.room().min(state.room_max(qos)),
            backlog: session.backlog(outbox),
            is_connected: state.is_staying(),
            is_persistent: session.is_persistent(),
            is_blocked: state.output == Output::Blocked,
            is_ended: state.ended,
        }
    }

    /// The client in numbers; `None` once its session has ended.
    pub(in crate::broker) fn survey(&self) -> Option<Survey> {
        let state = self.state.lock();
        (!state.ended).then(|| Survey {
            user: state.session.user().cloned(),
            overview: state.session.overview(&state.outbox),
            is_connected: state.is_staying(),
            arrival: state.wire.as_ref().and_then(|wire| wire.arrival()),
            away_since: state.away_since(),
            ends_at: state.away.as_ref().map_or(state.ends_at, |away| away.ends_at),
            epoch: state.epoch,
        })
    }

    /// The client's subscriptions; none once its session has ended.
    pub(in crate::broker) fn subscriptions(&self) -> Vec<Subscription> {
        let state = self.state.lock();
        if state.ended { Vec::new() } else { state.session.subscriptions().collect() }
    }

    /// Writes what waits, unless somebody else is at it or the socket is full. Never waits.
    pub fn flush(&self) {
        loop {
            let (packets, wire, generation) = {
                let mut state = self.state.lock();
                if std::mem::take(&mut state.touched) && state.kept.is_none() {
                    self.keep(&mut state);
                }
                if state.output != Output::Idle || state.outbox.is_empty() {
                    return;
                }
                let Some(wire) = state.wire.clone() else {
                    state.outbox.clear();
                    return;
                };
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
            let must_wake = match outcome {
                Ok(()) => {
                    // The owner of a connection that closes may have looked while the last bytes were being
                    // written.
                    let was_last = state.closing && state.outbox.is_empty();
                    // The outbox was full, so messages may wait for room in it, and perhaps for no
                    // acknowledgement: the owner goes on with them as after a full socket.
                    let was_full = !state.closing && state.session.outbox_bytes_max() <= state.outbox.len();
                    state.outbox.on_written();
                    state.output = if was_full { Output::Blocked } else { Output::Idle };
                    was_last || was_full
                }
                Err(error) => {
                    if error.kind() == io::ErrorKind::WouldBlock {
                        state.output = Output::Blocked;
                        state.outbox.restore(packets, written);
                    } else {
                        state.output = Output::Broken;
                        // What has come of the client is handled where its owner sees to that.
                        state.closing |= !wire.takes_last_packets();
                        state.outbox.clear();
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
    pub(in crate::broker) fn on_writable(&self, generation: Generation, now: Instant) {
        {
            let mut state = self.state.lock();
            if state.generation != generation || state.output != Output::Blocked {
                return;
            }
            state.output = Output::Idle;
            self.note(&state);
        }
        self.flush();
        // What waited in the session for room in the outbox follows.
        self.with_connection(generation, |session, outbox| session.on_drained(now, outbox));
        self.flush();
    }

    /// What the connection's owner has to do next.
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
            // Deliveries stop at the limit; answers alone go beyond it.
            (false, Output::Blocked, _) if state.has_too_many_answers() => Duty::AwaitRoomOnly,
            (false, Output::Blocked, _) => Duty::AwaitRoom,
            (false, Output::Idle, _) if state.outbox.is_held() && state.has_too_many_answers() => {
                Duty::AwaitWakeUp
            }
            _ => Duty::Wait,
        }
    }

    /// The client is about to be in a shared subscription, whose members are chosen by their standing.
    pub(in crate::broker) fn be_watched(&self) {
        self.with_state(|_| self.load_cell.watch());
    }

    /// Where a message would go as far as is known without the lock. Only of clients that are in a shared subscription.
    pub(in crate::broker) fn member_load(&self) -> MemberLoad {
        self.load_cell.get()
    }
}

pub(super) fn write_all(wire: &dyn Wire, packets: &Packets) -> (usize, io::Result<()>) {
    let mut written = 0;
    while written < packets.len() {
        let outcome = match packets.next_slices(written).as_slice() {
            [bytes] => wire.try_write(bytes),
            pieces => wire.try_write_pieces(pieces),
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
