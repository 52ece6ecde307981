//! Counts with their nouns, for messages to people.

use std::fmt::Display;

/// Returns `1 message` or `2 messages`. The noun must have a regular plural.
#[must_use]
pub fn counted<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    format!("{count} {noun}{}", if count == N::from(1) { "" } else { "s" })
}
