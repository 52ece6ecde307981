//! `flockmq bridges`: the state of the flock's bridges and web-hooks, and the orders for their workers.

mod failed;
mod probe;

use clap::Subcommand;
use flockmq_runtime::net::ask::encode_segment;
use serde::Deserialize;
use serde_json::json;

use super::api::{Target, Unreachable, get, parse, post};
use super::console::{Failure, complain, say, say_json, say_list, visible};
use super::listing::span;
use super::serve::runtime;

const PATH: &str = "/api/v1/bridges";

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bridges                       the workers of all bridges and webhooks
  flockmq bridges cloud --json
  flockmq bridges failed cloud          its dead letters, with their errors
  flockmq bridges pause cloud")]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Show only this bridge or webhook
    name: Option<String>,
    /// Print JSON instead of a table
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Test a bridge step by step, without sending a message
    Test(probe::Arguments),
    /// Stop a bridge's workers until it is resumed; their queues keep filling
    #[command(after_help = "Examples:\n  flockmq bridges pause cloud")]
    Pause(Named),
    /// Start the workers of a paused bridge
    #[command(after_help = "Examples:\n  flockmq bridges resume cloud")]
    Resume(Named),
    /// Drop the messages that are queued for a bridge, even for one that has been removed
    #[command(
        after_help = "Examples:\n  flockmq bridges purge cloud\n  flockmq bridges purge cloud --failed"
    )]
    Purge {
        #[command(flatten)]
        bridge: Named,
        /// Drop the dead letters instead of the queue
        #[arg(long)]
        failed: bool,
        /// Drop only the dead letter with this id
        #[arg(long, requires = "failed")]
        id: Option<String>,
    },
    /// List a bridge's dead letters, with their errors
    #[command(
        after_help = "Examples:\n  flockmq bridges failed cloud\n  flockmq bridges failed cloud --limit 1000 --json"
    )]
    Failed {
        #[command(flatten)]
        bridge: Named,
        /// The number of messages, beginning with the oldest
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
        limit: u16,
    },
    /// Retry a bridge's dead letters
    #[command(after_help = "Examples:\n  flockmq bridges retry cloud")]
    Retry {
        #[command(flatten)]
        bridge: Named,
        /// Retry only the message with this id
        #[arg(long)]
        id: Option<String>,
    },
    /// Dead-letter the messages that are failing now, so that those behind them are sent
    #[command(after_help = "Examples:\n  flockmq bridges skip cloud")]
    Skip(Named),
    /// Move a bridge's workers and their queues to another node
    #[command(after_help = "Examples:\n  flockmq bridges move cloud node2")]
    Move {
        #[command(flatten)]
        bridge: Named,
        /// The name or id of the node that should run the workers
        #[arg(value_name = "NODE")]
        to: String,
    },
    /// Let workers that were moved by hand be rebalanced again
    #[command(after_help = "Examples:\n  flockmq bridges unpin cloud")]
    Unpin(Named),
}

#[derive(Debug, clap::Args)]
struct Named {
    /// The name of the bridge or webhook
    name: String,
}

/// The displayed fields of GET /api/v1/bridges.
#[derive(Deserialize)]
struct Listing {
    bridges: Vec<Bridge>,
    unreachable: Vec<Unreachable>,
}

#[derive(Deserialize)]
struct Bridge {
    name: String,
    r#type: String,
    configured_workers: u16,
    differs: Vec<String>,
    workers: Vec<Worker>,
    #[serde(default)]
    failed: u64,
}

#[derive(Deserialize)]
struct Worker {
    number: u16,
    node: String,
    state: String,
    queued: u64,
    oldest_seconds: u64,
    last_error: Option<String>,
}

/// The answer to an order.
#[derive(Deserialize)]
struct Outcome {
    done: bool,
    purged: u64,
    #[serde(default)]
    retried: u64,
    unreachable: Vec<Unreachable>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    match &arguments.command {
        None => list(arguments),
        Some(Command::Test(test)) => probe::run(test, &arguments.target, arguments.json),
        Some(Command::Failed { bridge, limit }) => failed::list(arguments, &bridge.name, *limit),
        Some(Command::Pause(bridge)) => order(arguments, bridge, "pause", None, |_| "is paused".to_owned()),
        Some(Command::Resume(bridge)) => {
            order(arguments, bridge, "resume", None, |_| "is resumed".to_owned())
        }
        Some(Command::Purge { bridge, failed: false, .. }) => {
            order(arguments, bridge, "purge", None, |count| format!("is purged: {count} dropped"))
        }
        Some(Command::Purge { bridge, failed: true, id }) => {
            let detail = id.as_deref().map(|id| ("id", id));
            order(arguments, bridge, "purge_failed", detail, |count| {
                format!("has dropped {count} of its dead letters")
            })
        }
        Some(Command::Retry { bridge, id }) => {
            let detail = id.as_deref().map(|id| ("id", id));
            order(arguments, bridge, "retry", detail, |count| format!("retries {count} of its dead letters"))
        }
        Some(Command::Skip(bridge)) => order(arguments, bridge, "skip", None, |_| {
            "will dead-letter the messages that are failing".to_owned()
        }),
        Some(Command::Unpin(bridge)) => {
            order(arguments, bridge, "unpin", None, |_| "is rebalanced automatically".to_owned())
        }
        Some(Command::Move { bridge, to }) => {
            order(arguments, bridge, "move", Some(("node", to)), |_| format!("is on {to}"))
        }
    }
}

fn list(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    let path = arguments
        .name
        .as_ref()
        .map_or_else(|| PATH.to_owned(), |it| format!("{PATH}/{}", encode_segment(it)));
    let value = runtime()?.block_on(get(&address, &path))?;
    if arguments.json {
        return say_json(&value);
    }
    let Listing { bridges, unreachable } = parse(&address, value)?;
    let header = ["bridge", "type", "worker", "node", "state", "queued", "oldest", "last error"];
    say_list(&header, bridges.iter().flat_map(rows).collect(), "there are no bridges")?;
    for Bridge { name, differs, .. } in bridges.iter().filter(|it| !it.differs.is_empty()) {
        say(visible(&format!("{name} is missing or configured differently on {}", differs.join(", "))))?;
    }
    for Bridge { name, failed, .. } in bridges.iter().filter(|it| 0 < it.failed) {
        say(visible(&format!("{name} has dead letters ({failed}): see flockmq bridges failed {name}")))?;
    }
    unreachable.iter().try_for_each(|it| say(no_answer(it)))
}

/// Makes one row for each worker, also for those that no node has reported.
fn rows(bridge: &Bridge) -> Vec<Vec<String>> {
    let row = |number: u16, rest: [String; 5]| -> Vec<String> {
        [bridge.name.clone(), bridge.r#type.clone(), number.to_string()].into_iter().chain(rest).collect()
    };
    let known = bridge.workers.iter().map(|it| {
        let oldest = if it.queued == 0 { String::new() } else { span(it.oldest_seconds) };
        row(
            it.number,
            [
                it.node.clone(),
                it.state.clone(),
                it.queued.to_string(),
                oldest,
                it.last_error.clone().unwrap_or_default(),
            ],
        )
    });
    let missing =
        (0..bridge.configured_workers).filter(|number| bridge.workers.iter().all(|it| it.number != *number));
    known.chain(missing.map(|number| row(number, ["", "unknown", "", "", ""].map(str::to_owned)))).collect()
}

/// Gives an order. `result` words its success from the number of purged or retried messages.
fn order(
    arguments: &Arguments,
    Named { name }: &Named,
    action: &str,
    detail: Option<(&str, &str)>,
    result: impl FnOnce(u64) -> String,
) -> Result<(), Failure> {
    let (address, path) = (arguments.target.address()?, format!("{PATH}/{}/{action}", encode_segment(name)));
    let value = runtime()?.block_on(post(
        &address,
        &path,
        &detail.map_or_else(|| json!({}), |(key, value)| json!({ key: value })),
    ))?;
    if arguments.json {
        say_json(&value)?;
    }
    let Outcome { done, purged, retried, unreachable } = parse(&address, value)?;
    if !done {
        let causes: Vec<String> = unreachable.iter().map(no_answer).collect();
        let cause = match action {
            _ if !causes.is_empty() => causes.join("; "),
            "retry" => format!(
                "{retried} are retried, but a queue is nearly full, is moving between nodes, or is not configured"
            ),
            _ => "a queue is still moving between nodes".to_owned(),
        };
        return Err(Failure::new(format!("the command did not complete: {cause}; see flockmq bridges")));
    }
    if action == "retry" {
        // The other side of a partition has a worker and dead letters of its own.
        for node in &unreachable {
            complain(&format!("{}; it may have more dead letters", no_answer(node)));
        }
    }
    if let Some(("id", id)) = detail.filter(|_| purged + retried == 0) {
        return Err(Failure::new(visible(&format!(
            "{name} has no dead letter {id} that it can {}; see flockmq bridges failed {name}",
            action.trim_end_matches("_failed")
        ))));
    }
    if arguments.json { Ok(()) } else { say(visible(&format!("{name} {}", result(purged + retried)))) }
}

pub(super) fn no_answer(node: &Unreachable) -> String {
    visible(&format!("no response from {} ({})", node.name, node.reason))
}
