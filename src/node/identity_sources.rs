//! The `[[auth.source]]` that are in force.

use std::sync::Arc;

use flockmq_auth::Authenticator;
use flockmq_broker::Broker;
use flockmq_identity::{Chain, IdentityMetrics, OpenedSources};
use flockmq_runtime::metrics::Metrics;
use parking_lot::Mutex;

use crate::config::{Config, ConfigError};

/// Reads the files that the sources name.
pub(super) fn open(config: &Config) -> Result<OpenedSources, ConfigError> {
    let opened = OpenedSources::open(&config.identity);
    opened.map_err(|(index, error)| config.places.error(&format!("auth.source.{index}"), error))
}

/// The node's current chain. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ChainInForce(Arc<Mutex<Arc<Chain>>>);

impl ChainInForce {
    /// Replaces the chain, and gives the new one to the authenticator that is about to be used.
    pub(super) fn replace(
        &self,
        opened: OpenedSources,
        metrics: &Metrics,
        authenticator: &mut Authenticator,
    ) {
        let chain = Arc::new(self.get().successor(opened, &IdentityMetrics::new(metrics)));
        *self.0.lock() = Arc::clone(&chain);
        if !chain.is_empty() {
            authenticator.set_chain(chain);
        }
    }

    /// Drops the sources of a stopped node, which closes their connections. A cluster's broker is never dropped.
    pub(super) fn close(&self, broker: &Broker) {
        broker.admin().access_reload.drop_credentials();
        *self.0.lock() = Arc::default();
    }

    pub(super) fn get(&self) -> Arc<Chain> {
        Arc::clone(&self.0.lock())
    }
}
