//! The listeners of a running node. A reload adds, changes and removes them, and leaves the others alone.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flockmq_mqtt::session;
use flockmq_runtime::net::backoff::Backoff;
use flockmq_runtime::net::{self, clock};
use flockmq_runtime::tls::{Certificates, Loaded};
use flockmq_runtime::trace::Tracer;
use flockmq_runtime::{info, warn};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::acceptor::Acceptor;
use super::port::Port;
use super::settings::{Listener, RateLimitSettings, Settings};
use super::throttle::RateLimits;
use super::{BindError, GrantKeepers, Shared};

/// A handle to the running listeners.
#[derive(Clone)]
pub struct Listeners {
    shared: Arc<Shared>,
    /// In the order of the configuration.
    open: Arc<Mutex<Vec<OpenPort>>>,
    /// Cancelled when the node may take clients, as far as its configuration is concerned.
    configured: CancellationToken,
    closing: CancellationToken,
}

/// A port and the task that accepts on it.
struct OpenPort {
    /// Weak, because the task closes the port by dropping it.
    port: Weak<Port>,
    acceptor: Arc<ArcSwap<Acceptor>>,
    closing: CancellationToken,
}

/// Checked settings and certificates for every listener, not yet in force.
pub struct Prepared {
    listeners: Vec<(Listener, NewPort)>,
    session: Arc<session::Settings>,
}

/// The port of a prepared listener.
enum NewPort {
    /// That of a running listener, with new certificates.
    Kept(Option<Loaded>),
    Bound(Port, Option<Arc<Certificates>>),
}

impl Listeners {
    pub(super) fn new(
        shared: Arc<Shared>,
        configured: &CancellationToken,
        closing: &CancellationToken,
    ) -> Self {
        Self { shared, open: Arc::default(), configured: configured.clone(), closing: closing.clone() }
    }

    /// The open connections of each listener, in the order of the configuration.
    pub fn connections(&self) -> impl Iterator<Item = usize> {
        self.acceptors().into_iter().map(|it| it.connections())
    }

    /// The name of each listener, in the same order.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.acceptors().iter().map(|it| it.listener().name.clone()).collect()
    }

    /// The certificates of the listeners with TLS.
    #[must_use]
    pub fn certificates(&self) -> Vec<Arc<Certificates>> {
        self.acceptors().iter().filter_map(|it| it.certificates().cloned()).collect()
    }

    fn acceptors(&self) -> Vec<Acceptor> {
        self.open.lock().iter().map(OpenPort::acceptor).collect()
    }

    /// The tracer to which the connections report their packets.
    #[must_use]
    pub fn tracer(&self) -> Arc<Tracer> {
        Arc::clone(&self.shared.tracer)
    }

    /// The keepers of the connections' grants.
    #[must_use]
    pub fn grants(&self) -> GrantKeepers {
        self.shared.grants.clone()
    }

    /// Replaces the rates of single clients and users. They apply from each connection's next read on.
    pub fn set_rate_limits(&self, limits: &[RateLimitSettings]) {
        *self.shared.rate_limits.lock() = RateLimits::new(limits);
        self.shared.reloads.fetch_add(1, Ordering::Release);
    }

    /// Reads the certificates of settings that the running ones [can become](Settings::can_become). Blocks on the disk.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn prepare(settings: Settings, session: session::Settings) -> Result<Prepared, BindError> {
        let mut listeners = Vec::new();
        for (number, listener) in settings.listeners.into_iter().enumerate() {
            let loaded = super::read_certificates(number, &listener)?;
            listeners.push((listener, NewPort::Kept(loaded)));
        }
        Ok(Prepared { listeners, session: Arc::new(session) })
    }

    /// Like [`Listeners::prepare`], for any settings. It opens the new ports, which close again if the result is dropped.
    ///
    /// # Errors
    /// The first address or file that cannot be used.
    pub fn prepare_change(
        &self,
        settings: &Settings,
        session: session::Settings,
    ) -> Result<Prepared, BindError> {
        let open: Vec<_> =
            self.open.lock().iter().map(|it| (it.acceptor().listener(), it.port.upgrade())).collect();
        let is_closing = |old: &Listener| !settings.listeners.iter().any(|new| old.has_socket_for(new));
        let closing: Vec<_> =
            open.iter().filter(|(old, _)| is_closing(old)).filter_map(|it| it.1.clone()).collect();
        let mut listeners = Vec::new();
        for (number, listener) in settings.listeners.iter().enumerate() {
            let port = if open.iter().any(|(old, _)| old.has_socket_for(listener)) {
                NewPort::Kept(super::read_certificates(number, listener)?)
            } else {
                let (port, certificates) = super::bind(settings, number, &closing)?;
                NewPort::Bound(port, certificates)
            };
            listeners.push((listener.clone(), port));
        }
        Ok(Prepared { listeners, session: Arc::new(session) })
    }

    /// Puts new settings in force. Connected clients get the new rates at once, and keep the limits that their
    /// CONNACK announced. Those of a listener that is gone, or has another mountpoint, are disconnected.
    pub fn apply(&self, prepared: Prepared) {
        self.replace(prepared.listeners, &prepared.session, clock::now());
    }

    /// Starts to accept on the ports that the node has opened at `bound_at`.
    pub(super) fn start(
        &self,
        ports: Vec<(Port, Listener, Option<Arc<Certificates>>)>,
        session: &Arc<session::Settings>,
        bound_at: Instant,
    ) {
        let bound =
            ports.into_iter().map(|(port, it, certificates)| (it, NewPort::Bound(port, certificates)));
        self.replace(bound.collect(), session, bound_at);
    }

    fn replace(
        &self,
        listeners: Vec<(Listener, NewPort)>,
        session: &Arc<session::Settings>,
        bound_at: Instant,
    ) {
        let mut open = self.open.lock();
        let mut old = std::mem::take(&mut *open);
        let mut acceptors: Vec<Acceptor> = old.iter().map(OpenPort::acceptor).collect();
        let before: Vec<Arc<Listener>> = acceptors.iter().map(Acceptor::listener).collect();
        for (listener, port) in listeners {
            let create = |listener, certificates| {
                let acceptor = Acceptor::new(Arc::clone(&self.shared), listener, session);
                acceptor.with_certificates(certificates).grouped_with(&acceptors)
            };
            let kept = match port {
                NewPort::Bound(port, certificates) => {
                    self.listen(port, create(listener, certificates), bound_at)
                }
                NewPort::Kept(loaded) => {
                    let Some(at) =
                        old.iter().position(|it| it.acceptor().listener().has_socket_for(&listener))
                    else {
                        continue;
                    };
                    let kept = old.remove(at);
                    kept.renew(listener, session, loaded, create);
                    kept
                }
            };
            acceptors.push(kept.acceptor());
            open.push(kept);
        }
        old.iter().for_each(|it| it.closing.cancel());
        let after: Vec<Arc<Listener>> = open.iter().map(|it| it.acceptor().listener()).collect();
        drop(open);
        self.shared.limits.lock().retain(|name, _| after.iter().any(|it| *it.name == **name));
        self.shared.reloads.fetch_add(1, Ordering::Release);
        // Without their listener, its clients would fall under the rules of all others.
        let is_gone = |old: &&Arc<Listener>| {
            !after.iter().any(|it| it.name == old.name && it.mountpoint == old.mountpoint)
        };
        for gone in before.iter().filter(is_gone) {
            self.shared
                .broker
                .admin()
                .access_reload
                .disconnect_listener(self.shared.broker.clients(), &gone.name);
        }
    }

    fn listen(&self, port: Port, acceptor: Acceptor, bound_at: Instant) -> OpenPort {
        let (port, acceptor) = (Arc::new(port), Arc::new(ArcSwap::from_pointee(acceptor)));
        let open = OpenPort { port: Arc::downgrade(&port), acceptor, closing: self.closing.child_token() };
        let accepting =
            accept(self.clone(), port, Arc::clone(&open.acceptor), bound_at, open.closing.clone());
        let stopping = self.shared.tasks.stopping().clone();
        self.shared.tasks.spawn_essential("listener", async move {
            stopping.run_until_cancelled(accepting).await;
            stopping.cancelled().await;
        });
        open
    }
}

impl OpenPort {
    fn acceptor(&self) -> Acceptor {
        Acceptor::clone(&self.acceptor.load())
    }

    fn renew(
        &self,
        listener: Listener,
        session: &session::Settings,
        loaded: Option<Loaded>,
        create: impl FnOnce(Listener, Option<Arc<Certificates>>) -> Acceptor,
    ) {
        let old = self.acceptor();
        if old.listener().can_become(&listener) {
            return old.renew(listener, session, loaded);
        }
        if let Err(error) = Port::renew(&listener) {
            warn!(%error, name = listener.name, "cannot change the permissions of the socket");
        }
        let certificates = loaded.map(|loaded| match old.certificates() {
            // A QUIC port holds them itself.
            Some(kept) => {
                kept.replace(loaded);
                Arc::clone(kept)
            }
            None => Certificates::new(&listener.name, loaded),
        });
        self.acceptor.store(Arc::new(create(listener, certificates)));
    }
}

/// Accepts as soon as the node may take clients, until `closing` is cancelled. Established connections then continue.
async fn accept(
    Listeners { shared, configured, .. }: Listeners,
    port: Arc<Port>,
    acceptor: Arc<ArcSwap<Acceptor>>,
    bound_at: Instant,
    closing: CancellationToken,
) {
    let may_begin = async {
        shared.broker.caught_up().await;
        configured.cancelled().await;
    };
    closing.run_until_cancelled(may_begin).await;
    let listener = acceptor.load().listener();
    let bind = listener.shown_bind();
    info!(%bind, name = %listener.name, transport = %listener.kind(), "listening for MQTT");
    // These connections have waited for the start, so their clients may be at another node by now.
    for _ in 0..if configured.is_cancelled() { net::BACKLOG } else { 0 } {
        let Some(Ok(accepted)) = tokio::task::unconstrained(port.accept()).now_or_never() else { break };
        shared.metrics.sockets.inc();
        if let Some((socket, address)) = accepted {
            acceptor.load().accept_waiting(socket, address, Some(bound_at));
        }
        tokio::task::coop::consume_budget().await;
    }
    let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1), 0);
    // Made once, so that a connection does not cost a registration.
    let mut closed = std::pin::pin!(closing.cancelled());
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut closed => break,
            accepted = port.accept() => accepted,
        };
        match accepted {
            Ok(accepted) => {
                backoff.reset();
                shared.metrics.sockets.inc();
                if let Some((socket, address)) = accepted {
                    acceptor.load().accept(socket, address);
                }
            }
            Err(error) => {
                // Out of descriptors or memory: existing connections continue, new ones wait.
                warn!(%error, "cannot accept a connection");
                shared.count_refused("accept_error");
                tokio::time::sleep(backoff.next_pause()).await;
            }
        }
    }
    drop(port);
    info!(%bind, "stopped listening");
}
