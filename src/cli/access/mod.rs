//! `flockmq users`, `flockmq rules` and `flockmq keys`: changes that one node passes on to all.

mod import;
pub(super) mod keys;
pub(super) mod rules;
pub(super) mod users;

pub(super) use self::import::read_upload;
use std::time::{Duration, UNIX_EPOCH};

use serde::Deserialize;
use serde_json::Value;

use super::api::parse;
use super::console::{Failure, complain, say, say_json, visible};

/// The part of a node's answer that tells how far a change has come.
#[derive(Deserialize)]
struct Spread {
    applied: Vec<Node>,
    pending: Vec<Node>,
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    #[serde(default)]
    reason: String,
}

impl Spread {
    /// The line that reports a change: `done`, and the nodes that have it.
    fn line(&self, done: &str) -> String {
        let names: Vec<&str> = self.applied.iter().map(|node| node.name.as_str()).collect();
        let names = if names.is_empty() { "no node yet".to_owned() } else { names.join(", ") };
        visible(&format!("{done} on {names}"))
    }

    /// Prints the nodes that lack the change, and the warnings, on stderr.
    fn complain(&self) {
        for Node { name, reason } in &self.pending {
            complain(&format!("not on {name}: {reason}"));
        }
        self.warnings.iter().for_each(|warning| complain(&format!("note: {warning}")));
    }
}

/// Prints the answer to a change. A node that lacks the change is no failure, because the change is made.
fn report(address: &str, answer: Value, done: &str, is_json: bool) -> Result<(), Failure> {
    if is_json {
        return say_json(&answer);
    }
    let spread: Spread = parse(address, answer)?;
    say(spread.line(done))?;
    spread.complain();
    Ok(())
}

/// A time in milliseconds since 1970, as a date and a time in UTC.
fn date(unix_ms: u64) -> String {
    // The format ends with the year 9999.
    let seconds = (unix_ms / 1_000).min(253_402_300_799);
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
}
