//! Listeners and connections: sockets in front of the broker.
//!
//! A busy client has one task with a socket and little else, and an idle one has no task. A task reads into a buffer
//! that its thread's connections share, hands packets to the broker, and writes only what the socket takes at once.

mod acceptor;
mod bucket;
#[doc(hidden)]
pub mod compat;
mod connect_queue;
mod connection;
mod conversation;
mod counters;
mod event_budget;
mod gate;
mod grants;
mod listeners;
mod login_backoff;
mod logins;
mod newcomers;
mod parking;
mod password_checks;
mod port;
mod settings;
mod socket;
mod tap;
#[cfg(test)]
mod tests;
mod throttle;
mod transport;
mod unfinished;
mod wheel;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Instant;

pub use acceptor::Acceptor;
use connect_queue::ConnectQueue;
use connection::Connection;
pub use counters::ServerMetrics;
use event_budget::EventBudget;
use flockmq_broker::Broker;
use flockmq_mqtt::session;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::{self, clock};
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::tls::{Certificates, Loaded};
use flockmq_runtime::trace::Tracer;
pub use grants::{AccessTrial, GrantKeepers, GrantsRenewed, LoginTrial};
pub use listeners::{Listeners, Prepared};
use newcomers::Newcomers;
use parking::{PERIOD_TICKS, Parking, Resumer};
use parking_lot::Mutex;
use password_checks::PasswordChecks;
use port::Port;
pub use settings::{
    Carrier, ForwardedHeader, ForwardedSettings, Limited, Listener, ProxyRequirement, RateLimitSettings,
    Settings, WebSocketSettings,
};
pub use socket::Socket;
use tokio_util::sync::CancellationToken;
pub use transport::{Security, wrap};
use wheel::{TICK, Wheel};

/// A listener's address or certificates cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{problem}")]
pub struct BindError {
    /// The key of the configuration, such as `listener.0.bind`.
    pub key: String,
    /// The fault.
    pub problem: String,
}

/// Open listeners that do not accept yet.
pub struct Server {
    listeners: Vec<(Port, Listener, Option<Arc<Certificates>>)>,
    session: Arc<session::Settings>,
    bound_at: Instant,
}

/// State shared by all connections.
pub struct Shared {
    broker: Arc<Broker>,
    metrics: Arc<Metrics>,
    counters: ServerMetrics,
    tracer: Arc<Tracer>,
    tasks: Tasks,
    password_checks: Arc<PasswordChecks>,
    grants: GrantKeepers,
    /// The one permit to subscribe or unsubscribe in bulk, or to publish a huge message.
    bulk_turn: tokio::sync::Semaphore,
    publish_turns: Arc<tokio::sync::Semaphore>,
    /// Paces the events of connections that have a task, except those that need a publish turn.
    event_budget: EventBudget,
    /// Total bytes of incomplete or unhandled CONNECTs.
    unfinished: Arc<AtomicUsize>,
    held: conversation::HoldBudget,
    scarce_uploads: Arc<tokio::sync::Semaphore>,
    connect_queue: Arc<ConnectQueue>,
    newcomers: Arc<Newcomers>,
    parking: Arc<Parking>,
    started: Instant,
    /// Timer wheel for connect and Keep Alive timeouts.
    silent: Mutex<Wheel<Watch>>,
    /// Connections of all listeners, and how many the system allows.
    open: Arc<AtomicUsize>,
    open_max: usize,
    /// The session limits in force, by the name of the listener, and the number of reloads that replaced them.
    limits: Mutex<BTreeMap<Arc<str>, Arc<session::Settings>>>,
    reloads: AtomicU32,
    rate_limits: Mutex<throttle::RateLimits>,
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
    /// The first address or certificate that cannot be used.
    pub fn bind(settings: Settings, session: session::Settings) -> Result<Self, BindError> {
        let mut listeners = Vec::with_capacity(settings.listeners.len());
        for (number, listener) in settings.listeners.iter().enumerate() {
            let (port, certificates) = bind(&settings, number, &[])?;
            listeners.push((port, listener.clone(), certificates));
        }
        Ok(Self { listeners, session: Arc::new(session), bound_at: clock::now() })
    }

    /// The addresses that clients can connect to, with the ports that the system chose. Unix sockets have none.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().filter_map(|(port, ..)| port.address()).collect()
    }

    /// The certificates of the listeners with TLS.
    pub fn certificates(&self) -> impl Iterator<Item = &Arc<Certificates>> {
        self.listeners.iter().filter_map(|(.., certificates)| certificates.as_ref())
    }

    /// Starts to accept as soon as the broker has [caught up](Broker::caught_up), until `closing` is cancelled or `tasks` are
    /// asked to stop; connections end when the broker closes them.
    pub fn start(
        self,
        broker: Arc<Broker>,
        metrics: Arc<Metrics>,
        tasks: &Tasks,
        closing: &CancellationToken,
    ) -> Listeners {
        let configured = CancellationToken::new();
        configured.cancel();
        self.start_after(&configured, broker, metrics, tasks, closing)
    }

    /// Like [`Server::start`], but also waits until `configured` is cancelled.
    pub fn start_after(
        self,
        configured: &CancellationToken,
        broker: Arc<Broker>,
        metrics: Arc<Metrics>,
        tasks: &Tasks,
        closing: &CancellationToken,
    ) -> Listeners {
        let listeners = Listeners::new(Shared::start(broker, metrics, tasks), configured, closing);
        listeners.start(self.listeners, &self.session, self.bound_at);
        listeners
    }
}

/// Opens the port of the listener with this number, whose address may overlap those of `closing`.
fn bind(
    settings: &Settings,
    number: usize,
    closing: &[Arc<Port>],
) -> Result<(Port, Option<Arc<Certificates>>), BindError> {
    let listener = &settings.listeners[number];
    let certificates = read_certificates(number, listener)?.map(|it| Certificates::new(&listener.name, it));
    let port = Port::bind(listener, settings.is_split(listener.bind), certificates.as_ref(), closing);
    let port = port.map_err(|error| BindError {
        key: format!("listener.{number}.bind"),
        problem: format!("cannot listen on {}: {error}", listener.shown_bind()),
    })?;
    Ok((port, certificates))
}

/// Reads the TLS files of the listener with this number, if it has any.
///
/// # Errors
/// The first file that cannot be used.
pub fn read_certificates(number: usize, listener: &Listener) -> Result<Option<Loaded>, BindError> {
    // QUIC requires an application protocol. Over TCP, clients send the names of other vendors, which are ignored.
    let alpn: &[&str] = if listener.carrier == Carrier::Quic { &["mqtt"] } else { &[] };
    let loaded = listener.tls.as_ref().map(|settings| Loaded::read(settings, alpn)).transpose();
    loaded.map_err(|error| BindError { key: format!("listener.{number}.tls"), problem: error.to_string() })
}

impl Shared {
    /// Starts the tasks that enforce idle timeouts and resume parked connections. They run until `tasks` are asked to stop.
    #[must_use]
    pub fn start(broker: Arc<Broker>, metrics: Arc<Metrics>, tasks: &Tasks) -> Arc<Self> {
        let password_checks = PasswordChecks::new(tasks.clone());
        let workers = tokio::runtime::Handle::try_current().map_or(1, |it| it.metrics().num_workers());
        let shared = Arc::new(Self {
            bulk_turn: tokio::sync::Semaphore::new(1),
            publish_turns: conversation::publish_turns(workers),
            event_budget: EventBudget::new(workers),
            scarce_uploads: conversation::scarce_uploads(),
            grants: GrantKeepers::new(&broker, tasks, &password_checks),
            broker,
            tracer: Tracer::new(metrics.black_box.clone()),
            counters: ServerMetrics::new(&metrics),
            metrics,
            tasks: tasks.clone(),
            password_checks,
            unfinished: Arc::default(),
            held: conversation::HoldBudget::default(),
            connect_queue: Arc::default(),
            newcomers: Arc::default(),
            parking: Arc::default(),
            started: clock::now(),
            silent: Mutex::new(Wheel::new()),
            open: Arc::default(),
            open_max: net::descriptors::for_clients(),
            limits: Mutex::default(),
            reloads: AtomicU32::new(0),
            rate_limits: Mutex::default(),
        });
        tasks.spawn_essential("silence", watch_silence(Arc::clone(&shared)));
        let this = Arc::clone(&shared);
        tasks.spawn_essential(
            "event-budget",
            async move { this.event_budget.run(this.tasks.stopping()).await },
        );
        tasks.spawn_essential("parking", Resumer(Arc::clone(&shared)).run());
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

/// Closes connections whose idle timeout has expired and, at shutdown, those still in the handshake.
async fn watch_silence(shared: Arc<Shared>) {
    let stopping = shared.tasks.stopping().clone();
    for tick in 1_u64.. {
        tokio::select! {
            () = tokio::time::sleep(clock::until_multiple(TICK)) => {}
            () = stopping.cancelled() => break,
        }
        let now_ms = shared.ms(clock::now());
        shared.counters.batching.set(shared.tasks.batching().is_on(clock::now()).into());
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
        if tick % PERIOD_TICKS == 0 {
            shared.parking.end_period().await;
        }
    }
    let left: Vec<Watch> = shared.silent.lock().drain().collect();
    left.iter()
        .filter_map(|watch| watch.connection.upgrade())
        .for_each(|connection| connection.set_overdue());
}
