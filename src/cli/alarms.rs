//! `flockmq alarms`: the problems of all nodes, each with its remedy.

use serde::Deserialize;

use super::api::{Target, Unreachable, get, parse};
use super::console::{Failure, say, say_json, visible};
use super::listing::span;
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq alarms                        the alarms of all nodes, critical ones first
  flockmq alarms --json | jq '.alarms[].name'

The exit code is 0 when every node has responded and there is no alarm.")]
pub(super) struct Arguments {
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// The displayed fields of GET /api/v1/alarms.
#[derive(Debug, Deserialize)]
struct Alarms {
    now_ms: u64,
    alarms: Vec<Alarm>,
    unreachable: Vec<Unreachable>,
}

#[derive(Debug, Deserialize)]
struct Alarm {
    name: String,
    severity: String,
    node: String,
    since_ms: u64,
    text: String,
    remedy: String,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    let value = runtime()?.block_on(get(&address, "/api/v1/alarms"))?;
    let Alarms { now_ms, alarms, unreachable } = parse(&address, value.clone())?;
    if arguments.json {
        say_json(&value)?;
    } else if alarms.is_empty() {
        say("no alarms")?;
    } else {
        for Alarm { name, severity, node, since_ms, text, remedy } in &alarms {
            let age = span(now_ms.saturating_sub(*since_ms) / 1_000);
            let head = visible(&format!("{severity}: {name} on {node}, for {age}"));
            say(format_args!("{head}\n  {}\n  {}", visible(text), visible(remedy)))?;
        }
    }
    let mut faults = Vec::new();
    match alarms.len() {
        0 => {}
        1 => faults.push("1 alarm".to_owned()),
        count => faults.push(format!("{count} alarms")),
    }
    if !unreachable.is_empty() {
        let silent: Vec<String> =
            unreachable.iter().map(|it| format!("{} ({})", it.name, it.reason)).collect();
        faults.push(format!("the list of alarms is incomplete: {}", visible(&silent.join(", "))));
    }
    if faults.is_empty() { Ok(()) } else { Err(Failure::new(faults.join("; "))) }
}
