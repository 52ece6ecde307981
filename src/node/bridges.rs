//! Opens the configured bridges and web-hooks.

use bytes::Bytes;
use flockmq_bridges::OpenedBridge;
use flockmq_bridges::probe::{self, ProbeReport};

use crate::config::{Config, ConfigError, ConfiguredBridge};

/// Reads the files of the enabled bridges, so it blocks.
pub(super) fn open(config: &Config) -> Result<Vec<OpenedBridge>, ConfigError> {
    config
        .bridges
        .iter()
        .filter(|bridge| bridge.settings.is_enabled)
        .map(|bridge| open_one(config, bridge))
        .collect()
}

/// Tries the way to the targets of one bridge, and renders a sample of a topic and a payload without sending it.
///
/// # Errors
/// The bridge would not start.
pub async fn probe_bridge(
    config: &Config,
    bridge: &ConfiguredBridge,
    sample: Option<(String, Bytes)>,
) -> Result<ProbeReport, ConfigError> {
    Ok(probe::run(&open_one(config, bridge)?, sample).await)
}

pub(super) fn open_one(config: &Config, bridge: &ConfiguredBridge) -> Result<OpenedBridge, ConfigError> {
    let wrong = |key: &str, problem: &str| config.places.error(&format!("{}{key}", bridge.prefix), problem);
    // A reload cannot change `cluster.sessions`, so this is checked against the configuration in force.
    if config.cluster.as_ref().is_some_and(|cluster| !cluster.sessions) {
        return Err(wrong(
            "name",
            "a bridge in a cluster needs cluster.sessions = true, or every node would run it",
        ));
    }
    OpenedBridge::open(bridge.settings.clone()).map_err(|error| wrong(error.key, &error.problem))
}
