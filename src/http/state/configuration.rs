//! The configuration that is in effect, as the API shows it.

use std::sync::Arc;

use arc_swap::ArcSwap;
use flockmq_api::config::{Fingerprints, Setting};
use flockmq_runtime::secret::Secret;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// The configuration in force, as the API shows it. Clones share it, so a renewal reaches all.
#[derive(Clone, Debug, Default)]
pub struct Configuration(Arc<ArcSwap<(Vec<Setting>, Vec<String>)>>, Arc<ArcSwap<HiddenValues>>);

impl Configuration {
    /// Replaces the settings, and the list of changed keys that wait for a restart.
    pub fn renew(&self, settings: Vec<Setting>, needs_restart: Vec<String>) {
        self.0.store(Arc::new((settings, needs_restart)));
    }

    /// Replaces the values that the settings do not show.
    pub fn renew_hidden(&self, hidden: HiddenValues) {
        self.1.store(Arc::new(hidden));
    }

    pub(crate) fn settings(&self) -> Vec<Setting> {
        self.0.load().0.clone()
    }

    pub(crate) fn hidden(&self) -> Arc<HiddenValues> {
        self.1.load_full()
    }

    /// The changed keys that wait for a restart.
    pub(crate) fn needs_restart(&self) -> Vec<String> {
        self.0.load().1.clone()
    }
}

/// The values that a node does not display.
#[derive(Debug)]
pub struct HiddenValues {
    /// The keys on which all nodes should agree, with their values or the contents of their files.
    pub values: Vec<(String, Secret)>,
    /// Returns the value of a key as it may be displayed, if that differs.
    pub mask: fn(&str, &str) -> Option<String>,
}

impl Default for HiddenValues {
    fn default() -> Self {
        Self { values: Vec::new(), mask: |_, _| None }
    }
}

impl HiddenValues {
    pub(crate) fn fingerprints(&self, hmac_key: &str) -> Fingerprints {
        let fingerprint = |(key, value): &(String, Secret)| {
            let hmac = Hmac::<Sha256>::new_from_slice(hmac_key.as_bytes()).ok()?;
            let hmac = hmac.chain_update(key).chain_update([0]).chain_update(value.expose());
            let digits = hmac.finalize().into_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
            Some((key.clone(), digits))
        };
        Fingerprints(self.values.iter().filter_map(fingerprint).collect())
    }
}
