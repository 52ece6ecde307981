//! One client's socket: woken by the network or by the node, with no buffer and no timer of its own.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::task::Poll;

use atomic_waker::AtomicWaker;

use super::acceptor::Place;
use super::socket::Socket;
use super::tap::Tap;
use crate::broker::{Arrival, Duty, Wire};
use crate::codec::ReasonCode;
use crate::session::Contents;

/// A socket, with the state that other tasks need to signal its owning task.
pub(super) struct Connection {
    socket: Box<dyn Socket>,
    place: Place,
    owner: AtomicWaker,
    woken: AtomicBool,
    /// Time of the client's last activity, in milliseconds of the server's clock.
    heard_ms: AtomicU64,
    /// Idle timeout in milliseconds; 0 disables it.
    silence_max_ms: AtomicU32,
    /// Reading is paused, so the client does not count as idle.
    unread: AtomicBool,
    /// The idle timeout has expired, or the server is stopping.
    overdue: AtomicBool,
    /// The connection was evicted from its handshake slot.
    put_out: AtomicBool,
    /// Set when the client is admitted.
    arrival: OnceLock<Arrival>,
    pub(super) tap: Tap,
}

/// The event that woke the connection's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input {
    /// The socket has bytes or an EOF to read.
    Readable,
    /// The socket has room.
    Writable,
    /// Another task asked this one to check its state.
    Woken,
    /// No event is ready, and the task has pending work.
    Idle,
}

/// The events that a connection's task waits for, besides a wake-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wants {
    /// Something to read.
    pub(super) bytes: bool,
    /// Room in the socket.
    pub(super) room: bool,
    /// Return at once if no event is ready, because the task has pending work.
    pub(super) turn: bool,
}

impl Wants {
    /// `None` when the connection is to be closed.
    pub(super) fn of(duty: Duty, turn: bool) -> Option<Self> {
        let (bytes, room) = match duty {
            Duty::Close | Duty::Part { .. } => return None,
            Duty::Wait | Duty::TakeLastPackets => (true, false),
            Duty::AwaitRoom => (true, true),
            Duty::AwaitRoomOnly => (false, true),
            Duty::AwaitWakeUp => (false, false),
        };
        Some(Self { bytes, room, turn })
    }
}

impl Connection {
    pub(super) fn new(socket: Box<dyn Socket>, place: Place, now_ms: u64, silence_max_ms: u32) -> Self {
        Self {
            socket,
            place,
            owner: AtomicWaker::new(),
            woken: AtomicBool::new(false),
            heard_ms: AtomicU64::new(now_ms),
            silence_max_ms: AtomicU32::new(silence_max_ms),
            unread: AtomicBool::new(false),
            overdue: AtomicBool::new(false),
            put_out: AtomicBool::new(false),
            arrival: OnceLock::new(),
            tap: Tap::default(),
        }
    }

    /// Waits for the next wanted input. A wake-up is always reported.
    pub(super) fn next(&self, wants: Wants) -> impl Future<Output = Input> {
        poll_fn(move |context| {
            self.owner.register(context.waker());
            if self.woken.swap(false, Ordering::AcqRel) {
                return Poll::Ready(Input::Woken);
            }
            // Bytes that a transport holds are written whatever the task waits for.
            _ = self.socket.poll_flush(context);
            if wants.room && self.socket.poll_write_ready(context).is_ready() {
                return Poll::Ready(Input::Writable);
            }
            // A failed poll shows at the next read.
            if wants.bytes && self.socket.poll_read_ready(context).is_ready() {
                return Poll::Ready(Input::Readable);
            }
            if wants.turn { Poll::Ready(Input::Idle) } else { Poll::Pending }
        })
    }

    /// Waits for the connection's timeout, ignoring all other events.
    pub(super) async fn overdue(&self) {
        self.until(Self::is_overdue).await;
    }

    /// Waits until time is up or a newcomer has taken the connection's handshake slot.
    pub(super) async fn overdue_or_put_out(&self) {
        self.until(|this| this.is_overdue() || this.is_put_out()).await;
    }

    async fn until(&self, condition: impl Fn(&Self) -> bool) {
        poll_fn(|context| {
            self.owner.register(context.waker());
            if condition(self) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Waits until the peer has closed or the connection is broken, even if unread bytes remain.
    pub(super) async fn hung_up(&self) {
        self.socket.hung_up().await;
    }

    /// Peeks at unread bytes and returns how many were copied.
    pub(super) fn look_at_bytes(&self, into: &mut [u8]) -> usize {
        self.socket.look_at_bytes(into)
    }

    /// Whether the socket has unread bytes.
    pub(super) fn has_bytes(&self) -> bool {
        self.socket.has_bytes()
    }

    /// Reads without waiting.
    pub(super) fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.socket.try_read(into)?;
        self.place.metrics().bytes_received.inc_by(read as u64);
        Ok(read)
    }

    /// Reads without waiting, even if the runtime has not yet seen the socket become readable.
    pub(super) fn read_arrived(&self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.socket.read_arrived(into)?;
        self.place.metrics().bytes_received.inc_by(read as u64);
        Ok(read)
    }

    /// The socket, for the facts that its transport knows.
    pub(super) fn socket(&self) -> &dyn Socket {
        &*self.socket
    }

    /// Any task may write, but only the owner waits for room for the bytes that a transport holds.
    fn on_written(&self, written: usize) {
        self.place.metrics().bytes_sent.inc_by(written as u64);
        if self.socket.has_unsent() {
            self.owner.wake();
        }
    }

    /// Records client activity, which restarts the idle timeout.
    pub(super) fn on_heard(&self, now_ms: u64) {
        self.heard_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Sets whether reading is paused. Returns true if it is or was paused; the client then counts as active.
    pub(super) fn set_unread(&self, is_unread: bool) -> bool {
        self.unread.swap(is_unread, Ordering::Relaxed) || is_unread
    }

    /// Whether reading is paused, in which case the client's activity is unknown.
    pub(super) fn is_unread(&self) -> bool {
        self.unread.load(Ordering::Relaxed)
    }

    /// Sets the idle timeout; 0 disables it.
    pub(super) fn set_silence_max(&self, milliseconds: u32) {
        self.silence_max_ms.store(milliseconds, Ordering::Relaxed);
    }

    /// The idle timeout; 0 if disabled.
    pub(super) fn silence_max_ms(&self) -> u32 {
        self.silence_max_ms.load(Ordering::Relaxed)
    }

    /// The time at which the current idle period reaches `silence_max_ms`.
    pub(super) fn overdue_at_ms(&self, silence_max_ms: u32) -> u64 {
        self.heard_ms.load(Ordering::Relaxed) + u64::from(silence_max_ms)
    }

    /// Signals the timeout to the owning task.
    pub(super) fn set_overdue(&self) {
        self.overdue.store(true, Ordering::Release);
        self.wake();
    }

    /// Clears the timeout and returns true if the client has been active after all.
    pub(super) fn forgive(&self, now_ms: u64) -> bool {
        let is_heard = now_ms < self.overdue_at_ms(self.silence_max_ms());
        if is_heard {
            self.overdue.store(false, Ordering::Release);
        }
        is_heard
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.overdue.load(Ordering::Acquire)
    }

    /// Signals to the owning task that a newer connection has taken its handshake slot.
    pub(super) fn put_out(&self) {
        self.put_out.store(true, Ordering::Release);
        self.wake();
    }

    pub(super) fn is_put_out(&self) -> bool {
        self.put_out.load(Ordering::Acquire)
    }

    /// Records how the admitted client connected. Only the first call has an effect.
    pub(super) fn set_arrival(&self, arrival: Arrival) {
        _ = self.arrival.set(arrival);
    }

    /// Enables TCP keepalive, to detect the loss of a client that has no MQTT Keep Alive.
    pub(super) fn probe(&self) {
        self.socket.keep_alive();
    }

    /// Shuts down the write side, so that the peer reads all written bytes and then EOF.
    pub(super) fn finish(&self) {
        self.socket.finish();
    }
}

impl Wire for Connection {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let written =
            self.tap.write(self.place.tracer(), &[IoSlice::new(bytes)], || self.socket.try_write(bytes));
        written.inspect(|written| self.on_written(*written))
    }

    fn try_write_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let written = self.tap.write(self.place.tracer(), pieces, || self.socket.try_write_pieces(pieces));
        written.inspect(|written| self.on_written(*written))
    }

    fn count(&self, contents: Contents) {
        self.place.metrics().packets_sent.inc_by(contents.packets.into());
        self.place.metrics().payload_bytes_sent.inc_by(contents.payload_bytes.into());
    }

    fn on_goodbye(&self, reason: ReasonCode) {
        self.tap.on_reason(self.place.tracer(), || format!("closed_by_node: {}", reason.name()));
    }

    fn wake(&self) {
        self.woken.store(true, Ordering::Release);
        self.owner.wake();
    }

    fn takes_last_packets(&self) -> bool {
        true
    }

    fn arrival(&self) -> Option<Arrival> {
        self.arrival.get().copied()
    }
}
