//! The credentials with which a node proves itself to its peers: read at the start, replaced by a reload.

use flockmq_cluster::Keyring;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::info;
use flockmq_runtime::tls::Loaded;

use crate::config::{Config, ConfigError};

/// Reads and checks the files of `[cluster.tls]`, if the section is there.
pub(super) fn read(config: &Config) -> Result<Option<Loaded>, ConfigError> {
    let settings = config.cluster.as_ref().and_then(|cluster| cluster.tls.as_ref());
    settings
        .map(Loaded::read_for_node)
        .transpose()
        .map_err(|error| config.places.error("cluster.tls.cert", error))
}

/// Puts the credentials of `config` in force. Adds to `applied` a secret whose file has a new content, which no
/// comparison of keys shows.
pub(super) fn apply(
    keyring: Option<&Keyring>,
    config: &Config,
    files: Option<Loaded>,
    applied: &mut Vec<String>,
) {
    let Some((keyring, settings)) = keyring.zip(config.cluster.as_ref()) else { return };
    if let Some((certificates, loaded)) = keyring.certificates().zip(files) {
        certificates.replace(loaded);
    }
    let changed = keyring.replace(settings).unwrap_or_default();
    if !changed.is_empty() {
        info!(keys = changed.join(" "), "cluster secrets replaced");
    }
    applied.extend(changed.into_iter().map(str::to_owned));
    applied.sort_cold();
    applied.dedup();
}
