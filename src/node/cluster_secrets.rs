//! The cluster's part in a reload: new secrets take effect at once.

use tracing::info;

use crate::cluster::Keyring;
use crate::config::Config;

/// The configuration keys of the secrets.
const KEYS: [&str; 4] =
    ["cluster.accepted_secret", "cluster.accepted_secret_file", "cluster.secret", "cluster.secret_file"];

/// Puts the secrets of `config` in force and moves their keys from `waiting` to `applied`. A secret whose file
/// has a new content is named too. Cannot fail.
pub(super) fn apply(
    keyring: Option<&Keyring>,
    config: &Config,
    applied: &mut Vec<String>,
    waiting: &mut Vec<String>,
) {
    let both = keyring.zip(config.cluster.as_ref());
    let Some(changed) = both.and_then(|(keyring, settings)| keyring.replace(settings)) else { return };
    if !changed.is_empty() {
        info!(keys = changed.join(" "), "cluster secrets replaced");
    }
    applied.extend(waiting.extract_if(.., |key| KEYS.contains(&key.as_str())));
    applied.extend(changed.into_iter().map(str::to_owned));
    applied.sort();
    applied.dedup();
}
