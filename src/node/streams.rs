//! Checks the configured streams against the rest of the configuration.

use crate::config::{Config, ConfigError};

/// A reload cannot change `cluster.sessions`, so it passes the configuration that will be in force.
pub(super) fn check(config: &Config) -> Result<(), ConfigError> {
    if !config.streams.is_empty() && config.cluster.as_ref().is_some_and(|cluster| !cluster.sessions) {
        let problem = "a stream in a cluster needs cluster.sessions = true, or every node would keep its own";
        return Err(config.places.error("stream.0.name", problem));
    }
    Ok(())
}
