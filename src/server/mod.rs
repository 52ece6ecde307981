//! Listeners and connections: sockets in front of the broker.
//!
//! Each client has one task with a socket and little else. It reads into a buffer that its thread's
//! connections share, hands packets to the broker, and writes only what the socket takes at once.

mod bucket;
mod connect_queue;
mod connection;
mod conversation;
mod gate;
mod login_backoff;
mod logins;
mod newcomers;
mod password_checks;
mod proxied;
mod settings;
mod socket;
#[cfg(test)]
mod tests;
mod throttle;
mod unfinished;
mod wheel;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use settings::{Listener, Settings};
pub use socket::Socket;

use crate::broker::Broker;
use crate::metrics::Metrics;
use crate::net::backoff::Backoff;
use crate::net::places::{self, Places};
use crate::net::{self, TcpListener, clock};
use crate::session;
use crate::tasks::Tasks;
use connect_queue::ConnectQueue;
use connection::Connection;
use conversation::{Conversation, Entrance, Stage};
use gate::{Gate, Turn};
use newcomers::Newcomers;
use password_checks::PasswordChecks;
use unfinished::Unfinished;
use wheel::{TICK, Wheel};

/// A listener could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {bind}: {error}")]
pub struct BindError {
    /// The configured address.
    pub bind: SocketAddr,
    /// The operating system's error.
    #[source]
    pub error: io::Error,
}

/// Open listeners that do not accept yet.
pub struct Server {
    listeners: Vec<(TcpListener, Listener)>,
    session: Arc<session::Settings>,
}

/// State shared by all connections.
pub struct Shared {
    broker: Arc<Broker>,
    metrics: Arc<Metrics>,
    tasks: Tasks,
    password_checks: Arc<PasswordChecks>,
    /// Total bytes of incomplete or unhandled CONNECTs.
    unfinished: Arc<AtomicUsize>,
    connect_queue: Arc<ConnectQueue>,
    newcomers: Arc<Newcomers>,
    started: Instant,
    /// Timer wheel for connect and Keep Alive timeouts.
    silent: Mutex<Wheel<Watch>>,
    /// Connections of all listeners, and how many the system allows.
    open: Arc<AtomicUsize>,
    open_max: usize,
}

/// A scheduled timeout check. Ignored if the connection's timeout has changed since, because a newer entry
/// then exists.
struct Watch {
    connection: Weak<Connection>,
    silence_max_ms: u32,
}

impl Server {
    /// Opens all listeners. `session` are the limits of sessions where a listener has none of its own.
    ///
    /// # Errors
    /// The first address that cannot be opened.
    pub fn bind(settings: Settings, session: session::Settings) -> Result<Self, BindError> {
        let binds: Vec<SocketAddr> = settings.listeners.iter().map(|listener| listener.bind).collect();
        let mut listeners = Vec::with_capacity(settings.listeners.len());
        for listener in settings.listeners {
            let bind = listener.bind;
            // If both the IPv4 and the IPv6 wildcard are configured on a port, each serves only its own
            // address family.
            let is_split = bind.ip().is_unspecified()
                && binds
                    .iter()
                    .any(|it| it.is_ipv4() && it.ip().is_unspecified() && it.port() == bind.port());
            let socket = net::listen_in(bind, is_split).map_err(|error| BindError { bind, error })?;
            listeners.push((socket, listener));
        }
        Ok(Self { listeners, session: Arc::new(session) })
    }

    /// The addresses that clients can connect to, with the ports that the system chose.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().filter_map(|(socket, _)| socket.local_addr().ok()).collect()
    }

    /// Starts to accept as soon as the broker has [caught up](Broker::caught_up), until `closing` is cancelled or `tasks` are
    /// asked to stop; connections end when the broker closes them.
    pub fn start(
        self,
        broker: Arc<Broker>,
        metrics: Arc<Metrics>,
        tasks: &Tasks,
        closing: &CancellationToken,
    ) {
        let shared = Shared::start(broker, metrics, tasks);
        for (socket, listener) in self.listeners {
            let acceptor = Acceptor::new(Arc::clone(&shared), listener, &self.session);
            tasks.spawn_essential("listener", listen(socket, acceptor, closing.clone()));
        }
    }
}

impl Shared {
    /// Starts the task that enforces idle timeouts, which runs until `tasks` are asked to stop.
    #[must_use]
    pub fn start(broker: Arc<Broker>, metrics: Arc<Metrics>, tasks: &Tasks) -> Arc<Self> {
        let shared = Arc::new(Self {
            broker,
            metrics,
            tasks: tasks.clone(),
            password_checks: PasswordChecks::new(tasks.clone()),
            unfinished: Arc::default(),
            connect_queue: Arc::default(),
            newcomers: Arc::default(),
            started: clock::now(),
            silent: Mutex::new(Wheel::new()),
            open: Arc::default(),
            open_max: net::descriptors::for_clients(),
        });
        tasks.spawn_essential("silence", watch_silence(Arc::clone(&shared)));
        shared
    }

    /// Milliseconds of the server's clock.
    fn ms(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started).as_millis() as u64
    }

    /// Schedules a check for the time when the connection's idle timeout would expire.
    fn watch(&self, connection: &Arc<Connection>) {
        let silence_max_ms = connection.silence_max_ms();
        if silence_max_ms != 0 {
            let watch = Watch { connection: Arc::downgrade(connection), silence_max_ms };
            let mut silent = self.silent.lock();
            silent.sweep(|watch| watch.connection.strong_count() > 0);
            silent.add(connection.overdue_at_ms(silence_max_ms), watch);
        }
    }
}

async fn listen(socket: TcpListener, acceptor: Acceptor, closing: CancellationToken) {
    let stopping = acceptor.shared.tasks.stopping().clone();
    tokio::select! {
        () = acceptor.shared.broker.caught_up() => {}
        () = stopping.cancelled() => return,
        () = closing.cancelled() => {}
    }
    info!(bind = %acceptor.settings.bind, "listening for MQTT");
    let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1), 0);
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            () = stopping.cancelled() => return,
            () = closing.cancelled() => break,
        };
        match accepted {
            Ok((stream, address)) => {
                backoff.reset();
                acceptor.shared.metrics.sockets.inc();
                // Writes are already batched, so Nagle's algorithm would only delay them. This fails if the
                // connection was reset before it was accepted.
                if stream.set_nodelay(true).is_ok() {
                    acceptor.accept(Box::new(stream), address);
                }
            }
            Err(error) => {
                // Out of descriptors or memory: existing connections continue, new ones wait.
                warn!(%error, "cannot accept a connection");
                acceptor.shared.count_refused("accept_error");
                tokio::time::sleep(backoff.next_pause()).await;
            }
        }
    }
    // Close the port; established connections continue.
    drop(socket);
    info!(bind = %acceptor.settings.bind, "not listening any more");
    stopping.cancelled().await;
}

/// Admits the connections of one listener, on any transport, and enforces the listener's limits.
#[derive(Clone)]
pub struct Acceptor {
    shared: Arc<Shared>,
    settings: Arc<Listener>,
    session: Arc<session::Settings>,
    /// Connections that are open.
    open: Arc<AtomicUsize>,
    handshakes: Arc<Places<Weak<Connection>>>,
    /// `None` if the connect rate is unlimited.
    gate: Option<Arc<Mutex<Gate>>>,
}

impl Acceptor {
    /// Creates an acceptor with no connections. `session` holds the session limits to use if the listener has
    /// none of its own.
    #[must_use]
    pub fn new(shared: Arc<Shared>, mut settings: Listener, session: &Arc<session::Settings>) -> Self {
        let session = settings.session.take().map_or_else(|| Arc::clone(session), Arc::new);
        let handshakes = Places::new(settings.handshakes_max);
        let gate = settings.connect_rate_max.map(|rate| Gate::new(rate, settings.connect_wait_max));
        let gate = gate.map(|gate| Arc::new(Mutex::new(gate)));
        Self { shared, settings: Arc::new(settings), session, open: Arc::default(), handshakes, gate }
    }

    /// Spawns the task for a new connection as soon as the connect rate allows. Closes the connection if a
    /// limit is reached or `address` may not connect to this listener.
    pub fn accept(&self, socket: Box<dyn Socket>, address: SocketAddr) {
        let Self { shared, settings, gate, .. } = self;
        let is_behind_proxy = !settings.proxies.is_empty();
        if is_behind_proxy && !proxied::is_in(&settings.proxies, address.ip()) {
            shared.refuse_unknown(address, "proxy_source");
            return;
        }
        let came = clock::now();
        let turn = gate.as_ref().map_or(Turn::Now, |gate| gate.lock().arrive(came, rand::random()));
        match turn {
            Turn::Now => self.enter(socket, address, came, None),
            Turn::Busy(away) => self.enter(socket, address, came, Some(away)),
            Turn::At(at) => {
                shared.metrics.connections_delayed.inc();
                let (acceptor, stopping) = (self.clone(), shared.tasks.stopping().clone());
                shared.tasks.spawn("turn", async move {
                    tokio::select! {
                        () = tokio::time::sleep_until(at.into()) => acceptor.enter(socket, address, came, None),
                        () = stopping.cancelled() => {}
                    }
                });
            }
        }
    }

    /// Starts the handshake. If `busy` is set, the client will be refused with that retry delay.
    fn enter(&self, socket: Box<dyn Socket>, address: SocketAddr, came: Instant, busy: Option<Duration>) {
        let Self { shared, settings, session, open, handshakes, .. } = self;
        let is_behind_proxy = !settings.proxies.is_empty();
        let now = clock::now();
        let silence_max = u32::try_from(settings.connect_timeout.as_millis()).unwrap_or(u32::MAX);
        // At the connection limit, too, a new connection may evict a silent handshake.
        let is_full = settings.connections_max <= open.load(Ordering::Relaxed)
            || shared.open_max <= shared.open.load(Ordering::Relaxed);
        let places = [open, &shared.open].map(Place::take);
        let metrics = Arc::clone(&shared.metrics);
        let connection = Arc::new(Connection::new(socket, places, metrics, shared.ms(now), silence_max));
        let stage = if is_behind_proxy { Stage::AwaitingProxyHeader } else { Stage::New };
        let newcomer = places::Newcomer { must_replace: is_full, ..places::Newcomer::from(address.ip()) };
        let Some((handshake, displaced)) = handshakes.take(now, newcomer, Arc::downgrade(&connection)) else {
            shared.refuse_unknown(address, if is_full { "connections_max" } else { "handshakes_max" });
            return;
        };
        if let Some(displaced) = displaced {
            shared.count_refused("handshake_put_out");
            // If the upgrade fails, the connection is already closing.
            if let Some(connection) = displaced.upgrade() {
                connection.put_out();
            }
        }
        shared.watch(&connection);
        let newcomer = Some(shared.newcomers.add(&connection));
        let conversation = Box::new(Conversation::new(
            Arc::clone(shared),
            Arc::clone(session),
            connection,
            stage,
            Entrance {
                address,
                busy,
                handshake,
                newcomer,
                is_behind: false,
                came,
                has_end: None,
                names: None,
                unfinished: Unfinished::of(&shared.unfinished),
                place: None,
            },
        ));
        shared.tasks.spawn("connection", conversation.run());
    }
}

/// A slot in a connection count, released on drop.
struct Place(Arc<AtomicUsize>);

impl Place {
    fn take(open: &Arc<AtomicUsize>) -> Self {
        open.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(open))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Closes connections whose idle timeout has expired and, at shutdown, those still in the handshake.
async fn watch_silence(shared: Arc<Shared>) {
    let stopping = shared.tasks.stopping().clone();
    loop {
        tokio::select! {
            () = tokio::time::sleep(TICK) => {}
            () = stopping.cancelled() => break,
        }
        let now_ms = shared.ms(clock::now());
        let due = shared.silent.lock().advance(now_ms);
        for watch in due {
            let Some(connection) = watch.connection.upgrade() else { continue };
            if connection.silence_max_ms() != watch.silence_max_ms {
                continue;
            }
            if connection.is_unread() {
                connection.on_heard(now_ms);
            }
            if connection.overdue_at_ms(watch.silence_max_ms) <= now_ms {
                connection.set_overdue();
            } else {
                shared.watch(&connection);
            }
        }
    }
    let left: Vec<Watch> = shared.silent.lock().drain().collect();
    left.iter()
        .filter_map(|watch| watch.connection.upgrade())
        .for_each(|connection| connection.set_overdue());
}
