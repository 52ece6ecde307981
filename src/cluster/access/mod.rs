//! The users, access rules and API keys that operators manage through the API, as replicated between nodes.
//!
//! The cluster sees only keys and texts; `auth::managed` gives them their meaning. For each key, the entry of the
//! highest rank wins on every node. A removal leaves a tombstone, which is never forgotten.

pub mod driver;
pub mod frame;
mod peer;
mod table;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::table::TableFull;
use super::stamp::Stamp;

/// Longest key, in bytes.
const KEY_BYTES_MAX: usize = 512;
/// Longest value, in bytes.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// The latest state of one user, rule or API key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessEntry {
    /// The kind, a colon and the name, such as `user:fin`. A later release may send kinds that this one only
    /// stores and passes on.
    pub key: String,
    /// The time at which the entry was added or removed. A change of the value keeps it.
    pub since: Stamp,
    /// The time of the latest write.
    pub stamp: Stamp,
    /// The value; `None` for a tombstone.
    pub value: Option<String>,
}

impl AccessEntry {
    /// The order of the entries of one key. `since` counts first, so a removal wins over a change of the value that
    /// another node made without knowing of it, however late.
    fn rank(&self) -> (Stamp, Stamp, bool, Option<&str>) {
        (self.since, self.stamp, self.value.is_none(), self.value.as_deref())
    }

    /// The part of the key before its first colon.
    fn kind(&self) -> &str {
        self.key.split_once(':').map_or(&self.key, |(kind, _)| kind)
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, String::len)
    }

    fn is_within_limits(&self) -> bool {
        Self::fits(&self.key, self.value.as_deref().unwrap_or_default()) && self.since <= self.stamp
    }

    /// Whether a key and its value are short enough for an entry.
    #[must_use]
    pub fn fits(key: &str, value: &str) -> bool {
        key.len() <= KEY_BYTES_MAX && value.len() <= VALUE_BYTES_MAX
    }

    /// Encodes entries one behind the other, as the data directory keeps them.
    ///
    /// # Errors
    /// An entry cannot be encoded.
    pub fn encode_all<'a>(entries: impl IntoIterator<Item = &'a Self>) -> Result<Vec<u8>, postcard::Error> {
        entries.into_iter().try_fold(Vec::new(), |bytes, entry| postcard::to_extend(entry, bytes))
    }

    /// Reads the output of [`AccessEntry::encode_all`]; `None` if it is malformed.
    #[must_use]
    pub fn decode_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let (entry, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
            entries.push(Some(entry).filter(Self::is_within_limits)?);
            bytes = rest;
        }
        Some(entries)
    }
}
