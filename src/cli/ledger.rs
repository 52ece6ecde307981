//! `flockmq ledger`: whether every message copy of a node is accounted for.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::api::{Target, get, parse};
use super::console::{Failure, say, say_json, say_table, visible};
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq ledger                        the message accounting of the local node
  flockmq ledger --node 10.0.0.5:8080   the ledger of another node

The exit code is 0 when the ledger balances.")]
pub(super) struct Arguments {
    /// Print JSON instead of tables
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// The displayed fields of GET /api/v1/ledger.
#[derive(Debug, Deserialize)]
struct Ledger {
    name: String,
    difference: u64,
    dropped: BTreeMap<String, u64>,
    places: Vec<Page>,
}

#[derive(Debug, Deserialize)]
struct Page {
    place: String,
    came: BTreeMap<String, u64>,
    left: BTreeMap<String, u64>,
    held: i64,
    difference: u64,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    runtime()?.block_on(async {
        let value = get(&address, "/api/v1/ledger").await?;
        let ledger: Ledger = parse(&address, value.clone())?;
        if arguments.json {
            say_json(&value)?;
        } else {
            show(&ledger)?;
        }
        if ledger.difference == 0 {
            return Ok(());
        }
        let (name, copies) = (visible(&ledger.name), ledger.difference);
        Err(Failure::new(format!("the ledger of {name} is off by {copies} messages: please report it")))
    })
}

fn show(ledger: &Ledger) -> Result<(), Failure> {
    let header = ["place", "in", "out", "held", "difference"];
    let row = |page: &Page| {
        let (came, left) = (counts(&page.came), counts(&page.left));
        vec![page.place.clone(), came, left, page.held.to_string(), page.difference.to_string()]
    };
    say_table(&header, ledger.places.iter().map(row))?;
    say(format_args!("\ndropped: {}", visible(&counts(&ledger.dropped))))
}

/// Formats the non-zero counts.
fn counts(counts: &BTreeMap<String, u64>) -> String {
    let counted = counts.iter().filter(|(_, count)| 0 < **count);
    let counted: Vec<String> = counted.map(|(name, count)| format!("{count} {name}")).collect();
    if counted.is_empty() { "0".to_owned() } else { counted.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_non_zero_counts_are_shown() {
        let check = |given: &[(&str, u64)], expected: &str| {
            assert_eq!(
                counts(&given.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect()),
                expected
            );
        };
        check(&[], "0");
        check(&[("moved", 0)], "0");
        check(&[("published", 12), ("moved", 0), ("recovered", 3)], "12 published, 3 recovered");
    }
}
