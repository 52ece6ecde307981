//! The entry that keeps a node of an earlier release from serving with only a part of the rules.
//!
//! Releases 0.2.0 and 0.3.0 confirm imported rules and ignore them, and drop single rules beyond about 64,000. They do
//! treat a denial that they cannot read as one of everything, and log it. The guard is such a denial.

/// The key of the entry.
pub const GUARD_KEY: &str = "rule:ffffffff";
/// Its text.
pub const GUARD_TEXT: &str = r#"{"priority":0,"permission":"deny","needs":"release 0.4.0, for the rules of single users and clients"}"#;

/// Most single rules that an earlier release is left to enforce. It compares each CONNECT with all of them.
const UNGUARDED_MAX: usize = 10_000;

/// Whether a table with these numbers of single rules and of rule sets needs the guard.
#[must_use]
pub fn needs_guard(rules: usize, sets: usize) -> bool {
    UNGUARDED_MAX < rules || 0 < sets
}
