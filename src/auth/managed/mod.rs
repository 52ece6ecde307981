//! The users, access rules and API keys that operators manage through the API, beside those of the files.
//!
//! The cluster replicates each as a key, `KIND:NAME`, and a text. This module reads and writes those texts, and holds
//! the forms in which a node checks clients and requests against them.

mod emqx;
mod guard;
mod keys;
mod rule_set;
mod rule_table;
mod rules;
mod shadow;
mod table_rule;
#[cfg(test)]
mod table_tests;
#[cfg(test)]
mod tests;
mod users;

pub use emqx::{SHARED_RULES_COMMENT, add_emqx_topic, shared_rule};
pub use guard::{GUARD_KEY, GUARD_TEXT, needs_guard};
pub use keys::{API_KEYS_MAX, ApiKey, ApiKeys, KEY_PREFIX, check_key_name};
pub use rule_set::{ImportedRule, RuleSetId, RuleSetKind};
pub(crate) use rule_table::OwnRules;
pub use rule_table::{RuleSelection, RuleTable};
pub use rules::{ManagedRule, RuleAction, RuleId, RulePermission};
pub use shadow::{Shadow, Shadows};
pub use table_rule::{RuleOrder, RuleOrigin, TableRule};
pub use users::{MANAGED_USERS_MAX, ManagedHash, ManagedUsers, hash_password, hashes_of_file};

pub use super::password::Password;
pub use super::rules::RULES_MAX;
pub use super::user_name::UserName;
pub use super::verifier::Verifier;

/// The kind of an MQTT user, whose text is a [`ManagedHash`].
pub const USER: &str = "user";
/// The kind of an access rule, whose text is a [`ManagedRule`] in JSON.
pub const RULE: &str = "rule";
/// The kind of the imported rules of one user or client, whose name is a [`RuleSetId`] and whose text is a list of
/// [`ImportedRule`] in JSON.
pub const RULE_SET: &str = "acl";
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

/// The number of access rules in an entry.
#[must_use]
pub fn rules_in(key: &str, text: &str) -> usize {
    match split_key(key) {
        (RULE, _) => usize::from(text != GUARD_TEXT),
        (RULE_SET, _) => {
            serde_json::from_str::<Vec<serde::de::IgnoredAny>>(text).map_or(1, |rules| rules.len())
        }
        _ => 0,
    }
}
