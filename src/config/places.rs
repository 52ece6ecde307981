//! Source locations of paths and addresses, whose errors appear only when they are used.

use std::collections::BTreeMap;
use std::fmt;

use super::error::{ConfigError, Origin};
use super::section::Place;

/// Source locations of paths and addresses, by dotted key: `http.bind`, `listener.0.bind`.
#[derive(Clone)]
pub struct Places(BTreeMap<String, Origin>);

impl Places {
    pub(super) fn new<'a>(places: impl IntoIterator<Item = &'a Place>) -> Self {
        Self(places.into_iter().map(|place| (place.key.clone(), place.origin.clone())).collect())
    }

    /// Builds the error for a key whose value failed at run time.
    #[must_use]
    pub fn error(&self, key: &str, problem: impl fmt::Display) -> ConfigError {
        let origin = self.0.get(key).unwrap_or(&Origin::Default);
        ConfigError::new(origin, key, problem.to_string())
    }
}

/// Omits the locations, so that configurations with equal values print the same.
impl fmt::Debug for Places {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
