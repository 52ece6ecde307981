//! `flockmq log`: shows and changes the log levels of all nodes.

use std::time::Duration;

use clap::Subcommand;
use flockmq_runtime::logs::levels::LEVELS;
use serde::Deserialize;
use serde_json::json;

use super::api::{Target, delete, get, parse, post};
use super::cluster::parse_seconds;
use super::console::{Failure, say_json, say_table};
use super::listing::{path, span};
use super::serve::runtime;

const PATH: &str = "/api/v1/log";

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq log
  flockmq log level debug --module cluster --for 10m
  flockmq log reset")]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Only this node; give its name, short id or id
    #[arg(long, value_name = "NODE", global = true, alias = "on")]
    only: Option<String>,
    /// Print JSON instead of a table
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the log level and the log file of each node
    #[command(after_help = "Examples:
  flockmq log show")]
    Show,
    /// Change the log level on all nodes
    #[command(after_help = "Examples:
  flockmq log level debug --module cluster --for 10m
  flockmq log level warn --only node2

The level overrides log.level until it expires, it is reset, or the node restarts. A reload does not affect it.")]
    Level {
        /// The new level
        #[arg(value_parser = LEVELS, ignore_case = true)]
        level: String,
        /// Only this module, such as cluster, cluster::raft, broker, server, storage or http
        #[arg(long, value_name = "MODULE")]
        module: Option<String>,
        /// Duration of the change: seconds, or a duration such as 10m; until a reset if omitted
        #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds)]
        time: Option<Duration>,
    },
    /// Return to log.level on all nodes
    #[command(after_help = "Examples:
  flockmq log reset
  flockmq log reset --module cluster")]
    Reset {
        /// Only this module
        #[arg(long, value_name = "MODULE")]
        module: Option<String>,
    },
}

#[derive(Deserialize)]
struct Levels {
    nodes: Vec<NodeLog>,
    unreachable: Vec<Silent>,
}

#[derive(Deserialize)]
struct NodeLog {
    node: String,
    configured: String,
    file: Option<String>,
    overrides: Vec<Override>,
}

#[derive(Deserialize)]
struct Override {
    module: Option<String>,
    level: String,
    seconds_left: Option<u64>,
}

/// A node that did not answer.
#[derive(Deserialize)]
pub(super) struct Silent {
    pub(super) name: String,
    pub(super) reason: String,
}

/// Rounds a duration up to whole seconds.
pub(super) fn whole_seconds(time: Duration) -> u64 {
    time.as_secs().saturating_add(u64::from(0 < time.subsec_nanos()))
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    let mut parameters: Vec<(&str, &str)> =
        arguments.only.iter().map(|node| ("node", node.as_str())).collect();
    let value = runtime()?.block_on(async {
        match &arguments.command {
            None | Some(Command::Show) => get(&address, &path(PATH, &parameters)).await,
            Some(Command::Level { level, module, time }) => {
                let change = json!({ "level": level, "module": module, "seconds": time.map(whole_seconds) });
                post(&address, &path(PATH, &parameters), &change).await
            }
            Some(Command::Reset { module }) => {
                parameters.extend(module.as_deref().map(|module| ("module", module)));
                delete(&address, &path(PATH, &parameters)).await
            }
        }
    })?;
    let Levels { nodes, unreachable } = parse(&address, value.clone())?;
    match arguments.json {
        true => say_json(&value)?,
        false => say_table(&["node", "log.level", "overrides", "file"], nodes.into_iter().map(row))?,
    }
    fail_for_silent(&unreachable)
}

/// Fails with the names of the nodes that did not answer, if there are any.
pub(super) fn fail_for_silent(unreachable: &[Silent]) -> Result<(), Failure> {
    let silent: Vec<String> = unreachable.iter().map(|it| format!("{} ({})", it.name, it.reason)).collect();
    if silent.is_empty() { Ok(()) } else { Err(Failure::new(format!("skipped: {}", silent.join(", ")))) }
}

fn row(log: NodeLog) -> Vec<String> {
    let describe = |it: &Override| {
        let module = it.module.as_deref().unwrap_or("all").trim_start_matches("flockmq::");
        let time = it.seconds_left.map(|left| format!(" for {}", span(left))).unwrap_or_default();
        format!("{module}={}{time}", it.level)
    };
    let overrides: Vec<String> = log.overrides.iter().map(describe).collect();
    let overrides = if overrides.is_empty() { "none".to_owned() } else { overrides.join(", ") };
    vec![log.node, log.configured, overrides, log.file.unwrap_or_else(|| "stdout".to_owned())]
}
