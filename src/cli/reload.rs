//! `flockmq reload`: a running node reads its configuration and the files that it names again.

use flockmq_mqtt::visible::visible;
use serde::Deserialize;
use serde_json::json;

use super::api::{Target, parse, post};
use super::configuration::changes::{NodeOutcome, conclude, names};
use super::console::{Failure, complain, say, say_json};
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq passwd /etc/flockmq/passwords fin && flockmq reload
  flockmq reload --config /etc/flockmq/node.toml
  flockmq reload --all

Listeners, users, rules, certificates, the log level, rewrites, automatic subscriptions and most limits take \
effect immediately; clients that are no longer allowed are disconnected. Changed keys that need a restart are \
listed. If the configuration is invalid, nothing changes. SIGHUP does the same.")]
pub(super) struct Arguments {
    /// Reload every node of the cluster, once all have validated their configurations
    #[arg(long)]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Deserialize)]
struct Answer {
    users: Option<u64>,
    applied: Vec<String>,
    needs_restart: Vec<String>,
    #[serde(default)]
    warnings: Vec<String>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    runtime()?.block_on(async {
        let address = arguments.target.address()?;
        if arguments.all {
            return reload_all(&address, arguments.json).await;
        }
        let value = post(&address, "/api/v1/reload", &json!({})).await?;
        if arguments.json {
            return say_json(&value);
        }
        let Answer { users, applied, needs_restart, warnings } = parse(&address, value)?;
        warnings.iter().for_each(|warning| complain(&format!("note: {warning}")));
        let users = match users {
            None => String::new(),
            Some(1) => ", 1 user".to_owned(),
            Some(users) => format!(", {users} users"),
        };
        say(format_args!("{address} reloaded its configuration{users}"))?;
        for (keys, meaning) in [(applied, "applied"), (needs_restart, "needs a restart")] {
            if !keys.is_empty() {
                say(format_args!("{meaning}: {}", visible(&keys.join(", "))))?;
            }
        }
        Ok(())
    })
}

#[derive(Deserialize)]
struct AllReloaded {
    reloaded: Vec<NodeOutcome>,
    failed: Vec<NodeOutcome>,
    absent: Vec<NodeOutcome>,
    applied: Vec<String>,
    warnings: Vec<String>,
}

async fn reload_all(address: &str, json: bool) -> Result<(), Failure> {
    let answer = post(address, "/api/v1/cluster/reload", &json!({})).await?;
    let AllReloaded { reloaded, failed, absent, applied, warnings } = parse(address, answer.clone())?;
    if json {
        say_json(&answer)?;
    } else {
        say(format_args!("reloaded: {}", names(&reloaded)))?;
        if !applied.is_empty() {
            say(format_args!("applied: {}", visible(&applied.join(", "))))?;
        }
    }
    conclude(&reloaded, &absent, &failed, &warnings)
}
