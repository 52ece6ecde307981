//! The credentials with which a node proves itself to its peers, as a reload replaces them.

use tracing::info;

use crate::cluster::Keyring;
use crate::config::Config;

/// Puts the credentials of `config` in force. Adds to `applied` a secret whose file has a new content, which no
/// comparison of keys shows.
pub(super) fn apply(keyring: Option<&Keyring>, config: &Config, applied: &mut Vec<String>) {
    let Some((keyring, settings)) = keyring.zip(config.cluster.as_ref()) else { return };
    let changed = keyring.replace(settings).unwrap_or_default();
    if !changed.is_empty() {
        info!(keys = changed.join(" "), "cluster secrets replaced");
    }
    applied.extend(changed.into_iter().map(str::to_owned));
    applied.sort();
    applied.dedup();
}
