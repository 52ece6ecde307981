//! The listeners of a running node, and their part of a reload.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use flockmq_mqtt::session;
use flockmq_runtime::tls::Loaded;
use flockmq_runtime::trace::Tracer;

use super::acceptor::Acceptor;
use super::settings::{Listener, Settings};
use super::{BindError, GrantKeepers, Shared};

/// A handle to the running listeners.
#[derive(Clone)]
pub struct Listeners {
    pub(super) shared: Arc<Shared>,
    pub(super) acceptors: Vec<Acceptor>,
}

/// Checked settings and certificates for every listener, not yet in force.
pub struct Prepared {
    listeners: Vec<(Listener, Option<Loaded>)>,
    session: Arc<session::Settings>,
}

impl Listeners {
    /// The open connections of each listener, in the order of the configuration.
    pub fn connections(&self) -> impl Iterator<Item = usize> {
        self.acceptors.iter().map(Acceptor::connections)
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

    /// Reads the certificates of settings that the running ones [can become](Settings::can_become). Blocks on the disk.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn prepare(settings: Settings, session: session::Settings) -> Result<Prepared, BindError> {
        let mut listeners = Vec::new();
        for (number, listener) in settings.listeners.into_iter().enumerate() {
            let loaded = super::read_certificates(number, &listener)?;
            listeners.push((listener, loaded));
        }
        Ok(Prepared { listeners, session: Arc::new(session) })
    }

    /// Puts new settings in force. Connected clients get the new rates at once, and keep the limits that their
    /// CONNACK announced.
    pub fn apply(&self, prepared: Prepared) {
        for (acceptor, (listener, loaded)) in self.acceptors.iter().zip(prepared.listeners) {
            acceptor.renew(listener, &prepared.session, loaded);
        }
        self.shared.reloads.fetch_add(1, Ordering::Release);
    }
}
