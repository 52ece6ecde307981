//! Drives one connection: splits the byte stream into frames, passes the CONNECT to [`connect`], and the packets
//! after it to the broker.

mod auth_waits;
mod connect;
mod entrance;
mod hold;
mod large_packets;
mod last_packets;
mod linger;
mod parked;
mod refusals;
mod turn;

use std::cell::OnceCell;
use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flockmq_broker::{Attached, Burst, Candidate, Duty, Wire as _};
use flockmq_mqtt::codec::{self, Packet, ProtocolVersion, Publish, ReasonCode, Run};
use flockmq_mqtt::session::{Negotiated, Settings};
use flockmq_mqtt::visible::quoted;
use flockmq_runtime::headroom::SMALL_BYTES_MAX;
use flockmq_runtime::info;
use flockmq_runtime::metrics::ReasonLabel;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::ReadCount;
use futures_util::FutureExt as _;
use tracing::field::display;

use self::connect::Pending;
pub(super) use self::entrance::Entrance;
pub(super) use self::hold::HoldBudget;
use self::large_packets::MemoryWait;
pub(super) use self::large_packets::scarce_uploads;
use self::linger::{linger, part};
pub(super) use self::parked::Parked;
use self::turn::BulkTurn;
pub(super) use self::turn::publish_turns;
use super::Shared;
use super::connection::{Connection, Input, Wants};
use super::throttle::{Limit, Throttle};
use super::transport::protocol_of;
use super::unfinished::TooMuch;

/// Bytes read at once. All connections of a thread share one such buffer.
const SCRATCH_BYTES: usize = 64 << 10;
/// Reads of one connection before others get their turn.
const READS_MAX: usize = 8;
/// Packets for which the store's lock is taken once. A commit waits for at most so many, and one run.
const PACKETS_PER_LOCK: usize = 32;
/// Size limit for packets from a client that is not yet admitted.
const CONNECT_BYTES_MAX: u32 = 64 << 10;

thread_local! {
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH_BYTES].into());
}

/// Why a conversation is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The peer closed, the network failed, or the node has nothing to send before closing.
    Network,
    /// This node closes the connection, after sending the reason where possible.
    Ours,
    /// The client sent DISCONNECT, and this node closes the connection.
    Goodbye,
}

impl End {
    /// The name used in logs.
    fn name(self) -> &'static str {
        match self {
            Self::Network => "connection_lost",
            Self::Ours => "closed_by_node",
            Self::Goodbye => "disconnect",
        }
    }
}

/// The state of a connection.
pub(super) enum Stage {
    /// Waiting for the transport's handshake and the CONNECT.
    New,
    /// Enhanced authentication is in progress, through AUTH packets [MQTT5-4.12].
    Proving(Box<Candidate>),
    /// The CONNECT waits for the node or the cluster. Reading is paused, and packets behind the CONNECT wait.
    Waiting(Box<Negotiated>, Box<Pending>),
    /// The client is attached to its session.
    Attached(Attached),
    /// The connect rate was exceeded. The refusal is delayed because the client's MQTT version cannot carry a
    /// retry hint.
    TurnedAway(Instant),
    /// The client was refused. This state is final.
    Refused,
}

/// One connection and its state. Dropping it tells the broker that the connection is gone.
pub(super) struct Conversation {
    shared: Arc<Shared>,
    /// The limits of the listener.
    settings: Arc<Settings>,
    connection: Arc<Connection>,
    /// Handshake state, dropped once the client is admitted.
    entrance: Option<Box<Entrance>>,
    stage: Stage,
    version: ProtocolVersion,
    /// Bytes read but not yet handled: an incomplete packet, or packets that have to wait.
    tail: Vec<u8>,
    /// Whether `tail` holds complete packets that are ready for the task's next turn.
    has_backlog: bool,
    /// Handle all received packets, ignoring backpressure.
    takes_all: bool,
    bulk_turn: BulkTurn,
    /// Whether more was read behind the packet that is being handled.
    has_more: bool,
    /// The client's rate limiter, once it has a session and if rates are limited.
    throttle: Option<Box<Throttle>>,
    memory_wait: Option<Box<MemoryWait>>,
    /// The time for which the client is not read, because it has exceeded its rate limit or its packet waits for memory.
    held: Option<Box<Range<Instant>>>,
    /// The number of reloads before the rates in `throttle`.
    reloads: u32,
    reads: ReadCount,
    has_published: bool,
}

impl Conversation {
    pub(super) fn new(
        shared: Arc<Shared>,
        settings: Arc<Settings>,
        connection: Arc<Connection>,
        reloads: u32,
        entrance: Option<Box<Entrance>>,
    ) -> Self {
        Self {
            shared,
            settings,
            connection,
            entrance,
            stage: Stage::New,
            reloads,
            version: ProtocolVersion::V5,
            tail: Vec::new(),
            has_backlog: false,
            takes_all: false,
            bulk_turn: BulkTurn::Unneeded,
            has_more: false,
            throttle: None,
            memory_wait: None,
            held: None,
            reads: ReadCount::default(),
            has_published: false,
        }
    }

    /// Runs the connection until it is parked, or either side ends it.
    ///
    /// The future reserves space for everything held across any `await` here or in a
    /// callee. Rarely awaited futures are therefore boxed, and so is `self`, which would otherwise be stored
    /// twice.
    pub(super) fn run(self: Box<Self>) -> impl Future<Output = ()> + Send {
        // An `async fn` would store `self` twice.
        let mut this = self;
        async move {
            let Err(end) = this.talk().await else { return parked::park(&mut this) };
            this.tell_end(end);
            let is_closing = end != End::Network;
            if is_closing {
                Box::pin(part(&this.shared.broker, &this.connection, this.attached(), end)).await;
            }
            this.connection.tap().on_closed(end.name());
            let connection = Arc::clone(&this.connection);
            if this.attached().is_some() && this.shared.broker.is_fenced() {
                // The session may have moved, so its Will and its expiry wait until the node knows.
                connection.finish();
                Box::pin(this.shared.broker.thawed()).await;
            }
            drop(this); // The broker learns of the end now, not after the lingering.
            if is_closing {
                connection.finish();
                Box::pin(linger(&connection)).await;
            }
        }
    }

    /// Waits out a freeze. A fenced node ends an established connection. A node that is fenced or has no lease reads a
    /// new one in order to refuse it.
    async fn await_thaw(&mut self) -> Result<(), End> {
        let client = self.attached().map(|it| &*it.client);
        if client.is_none() && self.shared.broker.claims().lacks_lease() {
            return Ok(());
        }
        if self.shared.broker.await_thaw(client).await || client.is_none() { Ok(()) } else { Err(End::Ours) }
    }

    fn tell_end(&self, end: End) {
        if let Some(it) = self.attached().filter(|_| self.shared.metrics.incidents.tells_connections()) {
            let address = self.connection.arrival().map(|arrival| display(arrival.address));
            info!(client = it.client.id().as_str(), address, reason = end.name(), "client disconnected");
        }
    }

    fn trace(&self, packet: &Packet<'_>) {
        self.connection.tap().on_packet(packet, || {
            let address = self.entrance.as_ref().map(|entrance| format!(" address={}", entrance.address));
            let listener = self.settings.listener.as_ref().map(|name| format!(" listener={}", quoted(name)));
            address.into_iter().chain(listener).collect()
        });
    }

    /// Handles events until the connection is idle, or has ended.
    async fn talk(&mut self) -> Result<(), End> {
        // The event that resumes a parked connection waits out a freeze, like every other.
        if self.attached().is_some() && self.shared.broker.is_frozen() {
            Box::pin(self.await_thaw()).await?;
        }
        loop {
            while self.is_waiting() {
                Box::pin(connect::resume(self)).await?;
            }
            if self.may_have_questions() {
                Box::pin(self.ask_about_packet()).await;
            }
            let broker = &self.shared.broker;
            let turn = self.attached().is_some_and(|it| {
                broker.needs_turn(&it.client) && broker.on_turn(clock::now(), &it.client, it.generation)
            });
            self.attached().inspect(|it| it.client.settle(it.generation));
            let duty = self.attached().map_or(Duty::Wait, |it| it.client.duty(it.generation));
            if duty == Duty::TakeLastPackets {
                Box::pin(self.take_last_packets()).await?;
                continue;
            }
            let Some(wants) = Wants::of(duty, turn) else { return Err(End::Ours) };
            let is_reading = wants.bytes;
            if self.connection.set_unread(duty == Duty::AwaitWakeUp) {
                self.connection.on_heard(self.shared.ms(clock::now()));
            }
            if let Some(until) = self.held_until() {
                Box::pin(self.wait_held(until, wants)).await?;
                continue;
            }
            // Handle the backlog before reading more. Neither happens until a client with too much pending
            // output has read it.
            let is_working = self.has_backlog && is_reading;
            let wants = if is_working { Wants { bytes: false, turn: true, ..wants } } else { wants };
            let input = if duty == Duty::AwaitWakeUp && self.may_be_stale() {
                Box::pin(self.next_or_hang_up(wants)).await?
            } else if parked::may_park(self, wants) {
                let Some(input) = self.connection.next(wants).now_or_never() else { return Ok(()) };
                input
            } else {
                let input = self.connection.next(wants).await;
                if turn::exceeds_budget(self, &input) {
                    Box::pin(self.shared.event_budget.wait()).await;
                }
                input
            };
            let mut permit = None;
            if turn::needs_publish_turn(self, &input, is_working) {
                permit = Arc::clone(&self.shared.publish_turns).try_acquire_owned().ok();
                if permit.is_none() && !self.shared.broker.is_frozen_at(clock::now()) {
                    let Some(it) = Box::pin(turn::await_publish_turn(self)).await else { continue };
                    permit = Some(it);
                }
            }
            let mut now = clock::now();
            if self.shared.broker.is_frozen_at(now) {
                drop(permit.take());
                Box::pin(self.await_thaw()).await?;
                // The node may have learned meanwhile that this connection must not be read.
                let is_paused =
                    |attached: &Attached| attached.client.duty(attached.generation) == Duty::AwaitWakeUp;
                if matches!(input, Input::Readable) && self.attached().is_some_and(is_paused) {
                    continue;
                }
                now = clock::now();
            }
            match input {
                Input::Readable => {
                    let (mut burst, read, must_wait) = turn::read_burst(self, now);
                    if must_wait {
                        tokio::task::yield_now().await;
                    }
                    self.flush(&mut burst);
                    read?;
                }
                Input::Writable => self.on_writable(is_reading),
                Input::Woken if self.connection.is_overdue() => {
                    Box::pin(self.on_silence()).await?;
                }
                // An evicted connection gets no reply, so there is no need to linger.
                Input::Woken if self.entrance.is_some() && self.connection.is_put_out() => {
                    return Err(End::Network);
                }
                Input::Woken => {}
                Input::Idle if is_working && self.bulk_turn == BulkTurn::Wanted => {
                    Box::pin(turn::take_turn(self)).await?;
                }
                Input::Idle => {
                    if is_working {
                        self.in_burst(Self::on_backlog)?;
                    }
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    /// Waits until a throttled client may continue, then handles its backlog. Writes to the client continue
    /// meanwhile.
    async fn wait_held(&mut self, until: Instant, wants: Wants) -> Result<(), End> {
        let is_reading = wants.bytes;
        let input = tokio::select! {
            input = self.connection.next(Wants { bytes: false, ..wants }) => input,
            () = self.connection.hung_up() => return Err(self.on_hung_up().await),
            () = tokio::time::sleep_until(until.into()) => {
                self.await_thaw().await?;
                return self.in_burst(Self::release);
            }
        };
        match input {
            Input::Writable => self.on_writable(is_reading),
            Input::Woken if self.connection.is_overdue() => return Err(self.on_overdue()),
            Input::Idle => tokio::task::yield_now().await,
            Input::Woken | Input::Readable => {}
        }
        Ok(())
    }

    /// The client's socket has room.
    fn on_writable(&self, is_reading: bool) {
        if !is_reading {
            // Reading is paused, but the client is consuming its output, which counts as activity.
            self.connection.on_heard(self.shared.ms(clock::now()));
        }
        if let Some(it) = self.attached() {
            self.shared.broker.on_writable(clock::now(), &it.client, it.generation);
        }
    }

    /// Whether packet handling is suspended until a step of the handshake completes.
    fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting(..) | Stage::TurnedAway(_)) || self.is_behind()
    }

    /// Whether this CONNECT is currently waiting for that of an older connection.
    fn is_behind(&self) -> bool {
        self.entrance.as_ref().is_some_and(|entrance| entrance.is_behind)
    }

    /// The delay after which the client may retry, if the node is too busy for it.
    fn busy(&self) -> Option<Duration> {
        self.entrance.as_ref().and_then(|entrance| entrance.busy)
    }

    /// Tells concurrent new connections that this one is being read. Has no effect once its CONNECT is
    /// handled.
    fn set_being_read(&self, is_being_read: bool) {
        let newcomer = self.entrance.as_ref().and_then(|entrance| entrance.newcomer.as_ref());
        newcomer.inspect(|newcomer| newcomer.set_being_read(is_being_read));
    }

    fn attached(&self) -> Option<&Attached> {
        match &self.stage {
            Stage::Attached(attached) => Some(attached),
            Stage::New | Stage::Proving(_) | Stage::Waiting(..) | Stage::TurnedAway(_) | Stage::Refused => {
                None
            }
        }
    }

    /// Handles packets, then flushes every client and link that they touched.
    fn in_burst<T>(
        &mut self,
        act: impl FnOnce(&mut Self, Instant, &mut Burst) -> Result<T, End>,
    ) -> Result<T, End> {
        let mut burst = Burst::default();
        let result = act(self, clock::now(), &mut burst);
        self.flush(&mut burst);
        result
    }

    /// Flushes every client and link that the burst touched, and this client.
    fn flush(&self, burst: &mut Burst) {
        self.shared.broker.flush(burst);
        if let Some(it) = self.attached() {
            it.client.flush();
        }
    }

    /// Takes the new rates after a reload. Fails if the listener is gone.
    fn follow_reload(&mut self) -> Result<(), End> {
        let reloads = self.shared.reloads.load(Ordering::Acquire);
        let Some(attached) =
            self.attached().filter(|_| reloads != self.reloads && self.held_until().is_none())
        else {
            return Ok(());
        };
        let limits = self.listener_limits()?;
        let user = attached.client.user();
        let throttle = self.shared.rate_limits.lock().throttle(
            clock::now(),
            &limits,
            attached.client.id().as_str(),
            user.as_deref(),
        );
        self.reloads = reloads;
        self.throttle = throttle.map(Box::new);
        Ok(())
    }

    /// The limits that the listener has now. Fails if it is gone, or serves another mountpoint.
    fn listener_limits(&self) -> Result<Arc<Settings>, End> {
        let Some(name) = &self.settings.listener else { return Ok(Arc::clone(&self.settings)) };
        let limits = self.shared.limits.lock().get(name).cloned();
        limits.filter(|limits| limits.mountpoint == self.settings.mountpoint).ok_or(End::Network)
    }

    /// The end of the current pause, if there is one.
    fn held_until(&self) -> Option<Instant> {
        self.held.as_ref().map(|held| held.end)
    }

    /// Pauses the client's input until its rate limit allows more.
    fn hold(&mut self, now: Instant, limit: Limit) {
        if let Some(throttle) = &mut self.throttle {
            let pause = throttle.pause(now, limit);
            self.shared.metrics.throttled.get_or_create(&ReasonLabel { reason: limit.name() }).inc();
            self.hold_for(now, pause);
        }
    }

    /// Pauses the client's input. The client is not read meanwhile, so that time does not count as idle.
    fn hold_for(&mut self, now: Instant, pause: Duration) {
        self.held = Some(Box::new(now..now + pause));
        self.connection.on_heard(self.shared.ms(now));
    }

    /// Resumes a throttled client.
    fn release(&mut self, now: Instant, burst: &mut Burst) -> Result<(), End> {
        self.end_hold(now);
        self.on_backlog(now, burst)
    }

    fn end_hold(&mut self, now: Instant) {
        if let Some(held) = self.held.take() {
            let pause = now.saturating_duration_since(held.start);
            self.shared.metrics.throttled_seconds.inc_by(pause.as_secs_f64());
            self.connection.on_heard(self.shared.ms(now));
        }
    }

    /// Handles the bytes buffered from earlier reads.
    fn on_backlog(&mut self, now: Instant, burst: &mut Burst) -> Result<(), End> {
        let bytes = std::mem::take(&mut self.tail);
        self.on_all_bytes(now, bytes, burst)
    }

    /// Whether backpressure holds up this PUBLISH, and the client with it.
    fn must_wait(&self, now: Instant, publish: &Publish<'_>) -> bool {
        let it = self.attached().filter(|_| !self.takes_all);
        it.is_some_and(|it| {
            self.shared.broker.backpressure().must_wait(now, &it.client, it.generation, publish)
        })
    }

    /// Whether this packet has to wait for a source's answer, and the client with it.
    fn must_ask(&self, now: Instant, packet: &Packet<'_>) -> bool {
        let grants = self.shared.broker.grants();
        grants.may_ask() && self.attached().is_some_and(|it| grants.must_wait(now, it, packet))
    }

    /// Whether the next packet may be waiting for a source.
    fn may_have_questions(&self) -> bool {
        self.has_backlog && self.shared.broker.grants().may_ask()
    }

    async fn ask_about_packet(&mut self) {
        if let Stage::Attached(attached) = &self.stage {
            auth_waits::ask_about_packet(&self.shared.broker, &self.connection, attached).await;
        }
    }

    /// Whether a PUBLISH is within the client's rate. If not, it waits.
    fn may_publish(&mut self, now: Instant) -> bool {
        let may = self.throttle.as_mut().is_none_or(|throttle| throttle.take_message(now));
        if !may {
            self.hold(now, Limit::Messages);
        }
        may
    }

    fn read_all(&mut self, now: Instant, scratch: &mut [u8], burst: &mut Burst) -> Result<(), End> {
        for _ in 0..READS_MAX {
            let must_wait = self.is_waiting() || self.held_until().is_some();
            if must_wait || self.has_backlog || burst.is_spent() {
                return Ok(());
            }
            let room = self.throttle.as_mut().map_or(usize::MAX, |throttle| throttle.readable(now));
            if room == 0 {
                self.hold(now, Limit::Bytes);
                return Ok(());
            }
            let room = room.min(scratch.len());
            let read = self.connection.try_read(&mut scratch[..room]);
            if let Some(entrance) = &mut self.entrance {
                entrance.address = self.connection.socket().client_address().unwrap_or(entrance.address);
            }
            let has_framing = self.charge_framing(now);
            let read = match read {
                Ok(0) => return Err(End::Network),
                Ok(read) => read,
                // Pings alone can use up the rate, and the next round then pauses the client.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && has_framing => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.note_progress(now, self.connection.socket().take_held_growth());
                    return self.note_unfinished();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(self.on_transport_error(&error)),
            };
            if let Some(throttle) = &mut self.throttle {
                throttle.on_read(now, read);
            }
            self.on_read(now, &scratch[..read], burst)?;
        }
        Ok(())
    }

    /// Charges the last read's WebSocket framing to the client's rate, and returns whether any was charged.
    fn charge_framing(&mut self, now: Instant) -> bool {
        let Some(throttle) = &mut self.throttle else { return false };
        let bytes = self.connection.socket().framing_bytes();
        throttle.on_read(now, bytes);
        0 < bytes
    }

    /// Handles newly read bytes, appended to the remainder of earlier reads.
    fn on_read(&mut self, now: Instant, read: &[u8], burst: &mut Burst) -> Result<(), End> {
        if self.tail.is_empty() {
            let used = self.on_bytes(now, read, burst)?;
            self.tail.extend_from_slice(&read[used..]);
        } else {
            // The buffer grows with the bytes received, never with an announced length.
            let mut bytes = std::mem::take(&mut self.tail);
            bytes.extend_from_slice(read);
            self.on_all_bytes(now, bytes, burst)?;
        }
        if !self.tail.is_empty() {
            self.note_progress(now, read.len());
        }
        self.note_unfinished()
    }

    /// Counts the bytes of an unfinished packet or TLS record as activity, once the client is admitted.
    fn note_progress(&self, now: Instant, bytes: usize) {
        if 0 < bytes && self.attached().is_some() {
            self.connection.on_progress(self.shared.ms(now), bytes);
        }
    }

    /// Charges the buffered bytes of a client that is not yet admitted to the shared budget. Refuses the
    /// client if the budget is exceeded.
    fn note_unfinished(&mut self) -> Result<(), End> {
        let Some(entrance) = &mut self.entrance else { return Ok(()) };
        entrance.unfinished.set(self.tail.len() + self.connection.socket().held_bytes()).map_err(|TooMuch| {
            self.shared.refuse_unknown(entrance.address, "unfinished_bytes");
            End::Network
        })
    }

    /// Handles all complete packets and keeps the rest.
    fn on_all_bytes(&mut self, now: Instant, mut bytes: Vec<u8>, burst: &mut Burst) -> Result<(), End> {
        let used = self.on_bytes(now, &bytes, burst)?;
        if used < bytes.len() {
            bytes.drain(..used);
            self.tail = bytes;
        }
        Ok(())
    }

    /// Handles complete packets until one has to wait or the burst is spent. Returns the number of bytes
    /// consumed.
    fn on_bytes(&mut self, now: Instant, bytes: &[u8], burst: &mut Burst) -> Result<usize, End> {
        let mut packets = 0;
        let used = self.on_frames(now, bytes, burst, &mut packets);
        self.shared.metrics.packets_received.inc_by(packets as u64);
        used
    }

    fn on_frames(
        &mut self,
        mut now: Instant,
        bytes: &[u8],
        burst: &mut Burst,
        packets: &mut usize,
    ) -> Result<usize, End> {
        let (mut used, mut filter_bytes) = (0, 0);
        self.has_backlog = false;
        // A PROXY header of version 1 begins like a PUBREC of 82 bytes, for whose rest the node would wait.
        if matches!(self.stage, Stage::New) && protocol_of(bytes) == Some("proxy") {
            self.refuse_silently("proxy");
            return Err(End::Ours);
        }
        let broker = OnceCell::new();
        let (mut open_batch, mut packets_left) = (None, 0_usize);
        loop {
            let size_max = match self.attached() {
                _ if self.is_waiting() => return Ok(used),
                Some(_) => self.settings.packet_size_max,
                None => self.settings.packet_size_max.min(CONNECT_BYTES_MAX),
            };
            let header = match codec::peek_in(self.version, &bytes[used..], size_max) {
                Ok(Some(header)) if used + header.total_len <= bytes.len() && !burst.is_spent() => header,
                Ok(header) => {
                    self.has_backlog = header.is_some_and(|header| used + header.total_len <= bytes.len());
                    // Only a complete packet restarts the timeout, and nothing does before the client is admitted.
                    if used > 0 && self.attached().is_some() {
                        self.connection.on_heard(self.shared.ms(now));
                    }
                    if let Some(unfinished) = header.filter(|_| !self.has_backlog)
                        && SMALL_BYTES_MAX < unfinished.total_len
                    {
                        large_packets::must_wait(self, now, unfinished.total_len, bytes.len() - used)?;
                    }
                    return Ok(used);
                }
                Err(error) => return Err(self.on_malformed(&bytes[used..], &error)),
            };
            burst.on_taken(header.total_len);
            let frame = &bytes[used..used + header.total_len];
            if turn::needs_bulk_turn(self, frame, &mut filter_bytes) {
                return Ok(used);
            }
            if SMALL_BYTES_MAX < header.total_len
                && large_packets::must_wait(self, now, header.total_len, header.total_len)?
            {
                return Ok(used);
            }
            match &codec::decode_peeked(self.version, header, frame) {
                Ok(Packet::Publish(publish)) if self.must_wait(now, publish) => {
                    self.has_backlog = true;
                    return Ok(used);
                }
                Ok(Packet::Publish(publish)) if self.takes_all && self.discards(publish) => *packets += 1,
                Ok(packet) if self.must_ask(now, packet) => {
                    self.has_backlog = true;
                    return Ok(used);
                }
                Ok(Packet::Publish(_)) if !self.may_publish(now) => return Ok(used),
                Ok(Packet::Connect(packet))
                    if connect::follows_older(self, packet.client_id, frame.len()) =>
                {
                    return Ok(used);
                }
                Ok(packet) => {
                    *packets += 1;
                    self.has_more = used + header.total_len < bytes.len();
                    if packets_left == 0 {
                        packets_left = PACKETS_PER_LOCK;
                        drop(open_batch.take());
                        if self.has_more && self.attached().is_some() {
                            open_batch =
                                broker.get_or_init(|| Arc::clone(&self.shared.broker)).keep_batch_open();
                        }
                    }
                    if self.shared.tracer.round().is_some() {
                        self.trace(packet);
                        // The steps of a message get this time, which must not precede that of its packet.
                        now = clock::now();
                    }
                    let rest = if self.takes_runs() { &bytes[used + header.total_len..] } else { &[] };
                    let mut run = Run::new(self.version, size_max, frame, rest);
                    self.on_packet(now, packet, &mut run, burst)?;
                    let (more, more_bytes) = run.taken();
                    *packets += more;
                    (used, packets_left) = (used + more_bytes, packets_left.saturating_sub(1 + more));
                }
                Err(error) => return Err(self.on_malformed(frame, error)),
            }
            used += header.total_len;
        }
    }

    /// Whether packets may be handled together: no rate limit, trace or source has to see each of them.
    fn takes_runs(&self) -> bool {
        self.throttle.is_none()
            && self.shared.tracer.round().is_none()
            && !self.shared.broker.grants().may_ask()
    }

    fn on_packet(
        &mut self,
        now: Instant,
        packet: &Packet<'_>,
        run: &mut Run<'_>,
        burst: &mut Burst,
    ) -> Result<(), End> {
        if let Stage::Attached(it) = &self.stage {
            let end = if matches!(packet, Packet::Disconnect(_)) { End::Goodbye } else { End::Ours };
            return self
                .shared
                .broker
                .on_run(now, &it.client, it.generation, packet, run, burst)
                .map_err(|_| end);
        }
        match (std::mem::replace(&mut self.stage, Stage::Refused), packet) {
            (Stage::New, Packet::Connect(packet)) => connect::on_connect(self, now, packet, burst),
            // The first packet must be a CONNECT [MQTT5-3.1.0-1]; without one there is nobody to answer.
            (Stage::New, _) => {
                self.refuse_silently("not_connect");
                Err(End::Ours)
            }
            (Stage::Proving(candidate), Packet::Auth(packet)) => {
                connect::on_auth(self, now, candidate, packet, burst)
            }
            (Stage::Proving(_), Packet::Disconnect(_)) => {
                self.shared.count_refused("gave_up");
                Err(End::Ours)
            }
            // [MQTT5-3.1.2-30]
            (Stage::Proving(_), _) => Err(self.refuse_connect(ReasonCode::ProtocolError, "")),
            // No packet is handled in these stages.
            (Stage::Waiting(..) | Stage::Attached(_) | Stage::TurnedAway(_) | Stage::Refused, _) => {
                Err(End::Ours)
            }
        }
    }

    fn on_overdue(&self) -> End {
        let has_connect = self.is_behind() || self.entrance.as_ref().is_some_and(|it| it.names.is_some());
        match &self.stage {
            Stage::Attached(it) => {
                self.shared.broker.clients().refuse(&it.client, it.generation, ReasonCode::KeepAliveTimeout);
                End::Ours
            }
            Stage::Proving(_) => self.on_timeout("exchange_timeout"),
            Stage::TurnedAway(_) => self.on_timeout(ReasonCode::ServerBusy.name()),
            _ if has_connect => self.on_timeout("session_timeout"),
            _ => self.on_timeout("connect_timeout"),
        }
    }
}

impl Drop for Conversation {
    fn drop(&mut self) {
        if let Some(it) = self.attached() {
            self.shared.broker.lifecycle().on_closed(clock::now(), &it.client, it.generation);
            self.shared.grants.on_closed(it);
        }
    }
}
