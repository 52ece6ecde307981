//! `flockmq cluster seeds`: the addresses that a node's seeds stand for.

use std::time::Duration;

use serde::Deserialize;

use super::api::{get, parse};
use super::console::{Failure, say_json, say_list};

#[derive(Deserialize)]
struct Seeds {
    seeds: Vec<Seed>,
}

#[derive(Deserialize)]
struct Seed {
    seed: String,
    addresses: Vec<String>,
    age_ms: Option<u64>,
    error: Option<String>,
}

pub(super) async fn run(address: &str, as_json: bool) -> Result<(), Failure> {
    let answer = get(address, "/api/v1/cluster/seeds").await?;
    if as_json {
        return say_json(&answer);
    }
    let Seeds { seeds } = parse(address, answer)?;
    let rows = seeds.into_iter().map(row).collect();
    say_list(&["seed", "addresses", "age", "error"], rows, "no seeds: cluster.node_address is empty")
}

fn row(Seed { seed, addresses, age_ms, error }: Seed) -> Vec<String> {
    let age = age_ms.map(|ms| humantime::format_duration(Duration::from_secs(ms / 1_000)).to_string());
    vec![
        seed,
        addresses.join(" "),
        age.unwrap_or_else(|| "no response yet".to_owned()),
        error.unwrap_or_default(),
    ]
}
