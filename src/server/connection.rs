//! One client's socket: woken by the network or by the node, with no buffer and no timer of its own.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use atomic_waker::AtomicWaker;
use flockmq_broker::{Arrival, Duty, Wire};
use flockmq_mqtt::codec::{ProtocolVersion, ReasonCode};
use flockmq_mqtt::session::{ClientId, Contents, Negotiated, Slices};

use super::acceptor::Place;
use super::parking::Activity;
use super::socket::Socket;
use super::tap::{Slot, Tap};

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
    /// [`OVERDUE`] and [`PUT_OUT`].
    signals: AtomicU8,
    /// The last write may have ended inside a packet.
    is_cut: AtomicBool,
    admitted: OnceLock<Admitted>,
    tap: Slot,
    activity: Activity,
}

/// The slowest upload that counts as activity: 125 bytes a second, a tenth of the slowest mobile networks' rate.
const MS_PER_BYTE_MAX: u64 = 8;

/// The idle timeout has expired, or the server is stopping.
const OVERDUE: u8 = 1;
/// The connection was evicted from its handshake slot.
const PUT_OUT: u8 = 2;

/// An [`Arrival`] and its client, in as few bytes as possible: every connection has one.
struct Admitted {
    client: ClientId,
    address: Address,
    /// Nanoseconds since the start of the server.
    at_ns: u64,
    keep_alive: u16,
    clean_start: bool,
    version: ProtocolVersion,
}

enum Address {
    V4(SocketAddrV4),
    V6(Box<SocketAddrV6>),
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
    /// Only something to read.
    pub(super) const BYTES: Self = Self { bytes: true, room: false, turn: false };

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
            signals: AtomicU8::new(0),
            is_cut: AtomicBool::new(false),
            admitted: OnceLock::new(),
            tap: Slot::default(),
            activity: Activity::new(),
        }
    }

    /// Waits for the next wanted input. A wake-up is always reported.
    pub(super) fn next(&self, wants: Wants) -> impl Future<Output = Input> {
        poll_fn(move |context| self.poll_next(wants, context))
    }

    pub(super) fn poll_next(&self, wants: Wants, context: &mut Context<'_>) -> Poll<Input> {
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
    }

    pub(super) fn activity(&self) -> &Activity {
        &self.activity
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
        self.activity.on_traffic();
        self.place.on_read(read);
        Ok(read)
    }

    /// Reads without waiting, even if the runtime has not yet seen the socket become readable.
    pub(super) fn read_arrived(&self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.socket.read_arrived(into)?;
        self.place.on_read(read);
        Ok(read)
    }

    /// The socket, for the facts that its transport knows.
    pub(super) fn socket(&self) -> &dyn Socket {
        &*self.socket
    }

    /// Calls `write`, which gives `pieces` to the socket.
    #[inline]
    fn write(&self, pieces: &[IoSlice<'_>], write: impl FnOnce() -> io::Result<usize>) -> io::Result<usize> {
        let written = match self.place.tracer().round() {
            Some(_) => self.tap().write(pieces, self.is_cut.load(Ordering::Relaxed), write)?,
            None => write()?,
        };
        // A trace that starts later must know where a packet begins.
        let is_cut = Slices::MAX <= pieces.len() || written < pieces.iter().map(|piece| piece.len()).sum();
        self.is_cut.store(is_cut, Ordering::Relaxed);
        self.place.on_written(written);
        self.activity.on_traffic();
        if !self.activity.is_busy() && self.activity.is_parked() {
            self.place.parking().on_written(&self.activity);
        }
        // Any task may write, but only the owner waits for room for the bytes that a transport holds.
        if self.socket.has_unsent() {
            self.owner.wake();
        }
        Ok(written)
    }

    /// Records client activity, which restarts the idle timeout.
    pub(super) fn on_heard(&self, now_ms: u64) {
        self.heard_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Records the arrival of a part of a packet. Each byte postpones the idle timeout a little, so that an upload on a
    /// slow line goes on, and one that trickles below [`MS_PER_BYTE_MAX`] does not.
    pub(super) fn on_progress(&self, now_ms: u64, bytes: usize) {
        let heard_ms = self.heard_ms.load(Ordering::Relaxed) + MS_PER_BYTE_MAX * bytes as u64;
        self.heard_ms.fetch_max(heard_ms.min(now_ms), Ordering::Relaxed);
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
        self.signals.fetch_or(OVERDUE, Ordering::Release);
        self.wake();
    }

    /// Clears the timeout and returns true if the client has been active after all.
    pub(super) fn forgive(&self, now_ms: u64) -> bool {
        let is_heard = now_ms < self.overdue_at_ms(self.silence_max_ms());
        if is_heard {
            self.signals.fetch_and(!OVERDUE, Ordering::Release);
        }
        is_heard
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.signals.load(Ordering::Acquire) & OVERDUE != 0
    }

    /// Signals to the owning task that a newer connection has taken its handshake slot.
    pub(super) fn put_out(&self) {
        self.signals.fetch_or(PUT_OUT, Ordering::Release);
        self.wake();
    }

    pub(super) fn is_put_out(&self) -> bool {
        self.signals.load(Ordering::Acquire) & PUT_OUT != 0
    }

    /// Records how the admitted client connected. Only the first call has an effect.
    pub(super) fn set_admitted(&self, address: SocketAddr, at: Instant, negotiated: &Negotiated) {
        let address = match address {
            SocketAddr::V4(address) => Address::V4(address),
            SocketAddr::V6(address) => Address::V6(Box::new(address)),
        };
        let at_ns = at.saturating_duration_since(self.place.started()).as_nanos() as u64;
        let &Negotiated { keep_alive, clean_start, version, .. } = negotiated;
        let client = negotiated.client_id.clone();
        _ = self.admitted.set(Admitted { client, address, at_ns, keep_alive, clean_start, version });
    }

    /// The connection as traces see it.
    pub(super) fn tap(&self) -> Tap<'_> {
        let client = self.admitted.get().map(|it| (&it.client, it.version));
        Tap { tracer: self.place.tracer(), slot: &self.tap, client }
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
        self.write(&[IoSlice::new(bytes)], || self.socket.try_write(bytes))
    }

    fn try_write_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.write(pieces, || self.socket.try_write_pieces(pieces))
    }

    fn count(&self, contents: Contents) {
        self.place.metrics().packets_sent.inc_by(contents.packets.into());
        self.place.metrics().payload_bytes_sent.inc_by(contents.payload_bytes.into());
    }

    fn on_goodbye(&self, reason: ReasonCode) {
        self.tap().on_reason(|| format!("closed_by_node: {}", reason.name()));
    }

    fn wake(&self) {
        self.woken.store(true, Ordering::Release);
        self.owner.wake();
    }

    fn takes_last_packets(&self) -> bool {
        true
    }

    fn local_port(&self) -> u16 {
        self.place.port()
    }

    fn arrival(&self) -> Option<Arrival> {
        let &Admitted { ref address, at_ns, keep_alive, clean_start, .. } = self.admitted.get()?;
        let address = match address {
            Address::V4(address) => SocketAddr::V4(*address),
            Address::V6(address) => SocketAddr::V6(**address),
        };
        Some(Arrival {
            address,
            at: self.place.started() + Duration::from_nanos(at_ns),
            keep_alive,
            clean_start,
        })
    }
}
