//! Admits new connections within the limits of their listener.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use flockmq_mqtt::session;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use flockmq_runtime::net::places::{self, Places};
use flockmq_runtime::tls::{Certificates, Loaded};
use flockmq_runtime::trace::Tracer;
use parking_lot::Mutex;

use super::connection::Connection;
use super::conversation::{Conversation, Entrance};
use super::counters::ListenerMetrics;
use super::gate::{Gate, Turn};
use super::parking::Parking;
use super::settings::{Carrier, Listener};
use super::socket::Socket;
use super::unfinished::Unfinished;
use super::{Shared, transport};

/// Admits the connections of one listener, on any transport, and enforces the listener's limits.
#[derive(Clone)]
pub struct Acceptor {
    shared: Arc<Shared>,
    in_force: Arc<ArcSwap<InForce>>,
    certificates: Option<Arc<Certificates>>,
    counters: Arc<Counters>,
    handshakes: Arc<Places<Weak<Connection>>>,
}

/// The part of a listener that a reload replaces.
struct InForce {
    settings: Arc<Listener>,
    session: Arc<session::Settings>,
    /// `None` if the connect rate is unlimited.
    gate: Option<Mutex<Gate>>,
}

/// The settings in force, with the number of reloads at the time before they were read.
struct Current {
    reloads: u32,
    in_force: Guard<Arc<InForce>>,
}

impl InForce {
    fn new(shared: &Shared, settings: Listener, session: &session::Settings) -> Self {
        let name = Arc::<str>::from(settings.name.as_str());
        let session = Arc::new(session::Settings {
            listener: Some(Arc::clone(&name)),
            mountpoint: settings.mountpoint.clone(),
            ..settings.session.as_ref().unwrap_or(session).clone()
        });
        shared.limits.lock().insert(name, Arc::clone(&session));
        let gate =
            settings.connect_rate_max.map(|rate| Mutex::new(Gate::new(rate, settings.connect_wait_max)));
        Self { settings: Arc::new(settings), session, gate }
    }
}

impl Acceptor {
    /// Creates an acceptor with no connections. `session` holds the session limits to use if the listener has
    /// none of its own.
    #[must_use]
    pub fn new(shared: Arc<Shared>, settings: Listener, session: &Arc<session::Settings>) -> Self {
        let handshakes = Places::new(settings.handshakes_max);
        let listener = shared.counters.of_listener(&settings.name);
        let port = settings.bind.port();
        let in_force = Arc::new(ArcSwap::from_pointee(InForce::new(&shared, settings, session)));
        let (all, metrics) = (Arc::clone(&shared.open), Arc::clone(&shared.metrics));
        let counters = Arc::new(Counters {
            own: Arc::default(),
            listener,
            all,
            metrics,
            tracer: Arc::clone(&shared.tracer),
            parking: Arc::clone(&shared.parking),
            started: shared.started,
            port,
        });
        Self { shared, in_force, certificates: None, counters, handshakes }
    }

    /// Sets the certificates of a listener with TLS.
    #[must_use]
    pub fn with_certificates(self, certificates: Option<Arc<Certificates>>) -> Self {
        Self { certificates, ..self }
    }

    /// Counts the connections together with those of the other listeners of its `connection_group`, or else with
    /// those of its predecessor.
    pub(super) fn grouped_with(mut self, others: &[Self]) -> Self {
        let own = self.listener();
        let is_with = |it: &Listener| {
            it.connection_group == own.connection_group
                && (own.connection_group.is_some() || it.name == own.name)
        };
        match others.iter().find(|it| is_with(&it.listener())) {
            Some(other) => {
                // No connection shares the counters yet.
                if let Some(counters) = Arc::get_mut(&mut self.counters) {
                    counters.own = Arc::clone(&other.counters.own);
                }
                self
            }
            None => self,
        }
    }

    pub(super) fn connections(&self) -> usize {
        self.counters.own.load(Ordering::Relaxed)
    }

    pub(super) fn certificates(&self) -> Option<&Arc<Certificates>> {
        self.certificates.as_ref()
    }

    pub(super) fn listener(&self) -> Arc<Listener> {
        Arc::clone(&self.in_force.load().settings)
    }

    /// Replaces the settings and certificates for new connections.
    pub(super) fn renew(&self, settings: Listener, session: &session::Settings, loaded: Option<Loaded>) {
        if let Some((certificates, loaded)) = self.certificates.as_ref().zip(loaded) {
            certificates.replace(loaded);
        }
        self.in_force.store(Arc::new(InForce::new(&self.shared, settings, session)));
    }

    /// Spawns the task for a new connection as soon as the connect rate allows. Closes the connection if a
    /// limit is reached or `address` may not connect to this listener.
    pub fn accept(&self, socket: Box<dyn Socket>, address: SocketAddr) {
        self.accept_waiting(socket, address, None);
    }

    /// Like [`Acceptor::accept`], for a connection that may have waited in the port's backlog `since` then.
    pub(super) fn accept_waiting(
        &self,
        socket: Box<dyn Socket>,
        address: SocketAddr,
        since: Option<Instant>,
    ) {
        let (shared, current) = (&self.shared, self.current());
        let InForce { settings, gate, .. } = &**current.in_force;
        if !settings.proxies.is_empty() && !transport::is_in(&settings.proxies, address.ip()) {
            shared.refuse_unknown(address, "proxy_source");
            return;
        }
        // QUIC brings its own TLS.
        let certificates = self.certificates.as_deref().filter(|_| settings.carrier != Carrier::Quic);
        let socket = transport::wrap_from(socket, Some(address.ip()), settings, certificates);
        let now = clock::now();
        let came = since.unwrap_or(now);
        let turn = gate.as_ref().map_or(Turn::Now, |gate| gate.lock().arrive(now, rand::random()));
        match turn {
            Turn::Now => self.enter(&current, socket, address, came, None),
            Turn::Busy(away) => self.enter(&current, socket, address, came, Some(away)),
            Turn::At(at) => {
                shared.counters.connections_delayed.inc();
                let (acceptor, stopping) = (self.clone(), shared.tasks.stopping().clone());
                shared.tasks.spawn("turn", async move {
                    tokio::select! {
                        () = tokio::time::sleep_until(at.into()) => {
                            // A reload may have come during the wait.
                            acceptor.enter(&acceptor.current(), socket, address, came, None);
                        }
                        () = stopping.cancelled() => {}
                    }
                });
            }
        }
    }

    fn current(&self) -> Current {
        // Read before the settings, so that a reload in between is noticed later.
        let reloads = self.shared.reloads.load(Ordering::Acquire);
        Current { reloads, in_force: self.in_force.load() }
    }

    /// Starts the handshake. If `busy` is set, the client will be refused with that retry delay.
    fn enter(
        &self,
        current: &Current,
        socket: Box<dyn Socket>,
        address: SocketAddr,
        came: Instant,
        busy: Option<Duration>,
    ) {
        let Self { shared, counters, handshakes, .. } = self;
        let InForce { settings, session, .. } = &**current.in_force;
        let now = clock::now();
        let silence_max = u32::try_from(settings.connect_timeout.as_millis()).unwrap_or(u32::MAX);
        let is_node_full = !shared.broker.clients().has_room_beside(shared.open.load(Ordering::Relaxed));
        // At the connection limit, too, a new connection may evict a silent handshake.
        let is_full = is_node_full
            || settings.connections_max <= counters.own.load(Ordering::Relaxed)
            || shared.open_max <= shared.open.load(Ordering::Relaxed);
        let connection =
            Arc::new(Connection::new(socket, Place::take(counters), shared.ms(now), silence_max));
        let newcomer = places::Newcomer { must_replace: is_full, ..places::Newcomer::from(address.ip()) };
        let Some((handshake, displaced)) = handshakes.take(now, newcomer, Arc::downgrade(&connection)) else {
            let limit = if is_node_full { "node_connections_max" } else { "connections_max" };
            shared.refuse_unknown(address, if is_full { limit } else { "handshakes_max" });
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
            current.reloads,
            Some(Box::new(Entrance {
                address,
                busy,
                handshake,
                newcomer,
                is_behind: false,
                came,
                has_end: None,
                names: None,
                security: None,
                packet_size_max: u32::MAX,
                unfinished: Unfinished::of(&shared.unfinished),
                place: None,
                connect_bytes: 0,
                hold: None,
            })),
        ));
        shared.tasks.spawn_unboxed("connection", conversation.run());
    }
}

/// The counters that all connections of a listener share, behind one pointer to keep each connection small.
struct Counters {
    /// Open connections of the listener, and of all listeners.
    own: Arc<AtomicUsize>,
    all: Arc<AtomicUsize>,
    listener: ListenerMetrics,
    metrics: Arc<Metrics>,
    tracer: Arc<Tracer>,
    parking: Arc<Parking>,
    /// The start of the server.
    started: Instant,
    /// The configured port, or 0.
    port: u16,
}

/// A slot in the listener's and the node's connection limits, released on drop.
pub(super) struct Place(Arc<Counters>);

impl Place {
    fn take(counters: &Arc<Counters>) -> Self {
        counters.own.fetch_add(1, Ordering::Relaxed);
        counters.all.fetch_add(1, Ordering::Relaxed);
        counters.listener.connections.inc();
        counters.listener.accepted.inc();
        Self(Arc::clone(counters))
    }

    pub(super) fn port(&self) -> u16 {
        self.0.port
    }

    pub(super) fn on_read(&self, bytes: usize) {
        self.0.metrics.bytes_received.inc_by(bytes as u64);
        self.0.listener.bytes_received.inc_by(bytes as u64);
    }

    pub(super) fn on_written(&self, bytes: usize) {
        self.0.metrics.bytes_sent.inc_by(bytes as u64);
        self.0.listener.bytes_sent.inc_by(bytes as u64);
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    pub(super) fn started(&self) -> Instant {
        self.0.started
    }

    pub(super) fn parking(&self) -> &Parking {
        &self.0.parking
    }

    pub(super) fn tracer(&self) -> &Tracer {
        &self.0.tracer
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.listener.connections.dec();
        self.0.own.fetch_sub(1, Ordering::Relaxed);
        self.0.all.fetch_sub(1, Ordering::Relaxed);
    }
}
