//! The users, access rules and API keys that operators manage through the API, beside those of the files.
//!
//! The cluster replicates each as a key, `KIND:NAME`, and a text. This module reads and writes those texts, and holds
//! the forms in which a node checks clients and requests against them.

mod keys;
mod rules;
#[cfg(test)]
mod tests;
mod users;

pub use keys::{API_KEYS_MAX, ApiKey, ApiKeys, KEY_PREFIX, check_key_name};
pub use rules::{ManagedRule, RuleAction, RuleId, RulePermission};
pub use users::{MANAGED_USERS_MAX, ManagedUsers, hash_password, hashes_of_file};

pub use super::password::Password;
pub use super::rules::RULES_MAX;
pub use super::user_name::UserName;
pub use super::verifier::Verifier;

/// The kind of an MQTT user, whose text is the verifier of the password.
pub const USER: &str = "user";
/// The kind of an access rule, whose text is a [`ManagedRule`] in JSON.
pub const RULE: &str = "rule";
/// The kind of an API key, whose text is an [`ApiKey`] in JSON.
pub const KEY: &str = "key";
/// The entry with the random text from which the decoy salts of unknown users are derived.
pub const DECOY_SEED: &str = "seed:unknown-users";

/// The key of an entry.
#[must_use]
pub fn entry_key(kind: &str, name: &str) -> String {
    format!("{kind}:{name}")
}

/// The kind and the name in the key of an entry.
#[must_use]
pub fn split_key(key: &str) -> (&str, &str) {
    key.split_once(':').unwrap_or((key, ""))
}
