//! `flockmq config apply`, `set`, `unset`, `export`, `history` and `rollback`.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use serde::Deserialize;
use serde_json::{Value, json};

use crate::cli::api::{get, parse, post};
use crate::cli::console::{Failure, complain, say, say_json, visible};
use crate::config;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Set the bridges, webhooks, streams, auth sources, rewrites and limits of a file on all nodes
    #[command(after_help = "Examples:
  flockmq config apply kafka.toml --dry-run
  flockmq config apply kafka.toml
  flockmq config apply everything.toml --prune

The file has the syntax of a node's configuration. Every running node validates the change before any applies \
it. A named section replaces the one with the same name.")]
    Apply {
        /// The file, or /dev/stdin
        file: PathBuf,
        /// Also remove the entries that the file does not have
        #[arg(long)]
        prune: bool,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Set one key, or one named section, on all nodes
    #[command(after_help = "Examples:
  flockmq config set mqtt.max_message_rate 100
  flockmq config set bridge.kafka.timeout 30s
  flockmq config set rate_limit.noisy '{ client_id = \"sensor-7\", max_message_rate = 10 }'")]
    Set {
        /// The key
        key: String,
        /// A TOML value; a string needs no quotes
        #[arg(allow_hyphen_values = true)]
        value: String,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Remove one key, or one named section, on all nodes
    #[command(after_help = "Examples:
  flockmq config unset mqtt.max_message_rate
  flockmq config unset bridge.kafka")]
    Unset {
        /// The key
        key: String,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Print the cluster-wide configuration as a file
    #[command(after_help = "Examples:
  flockmq config export > cluster.toml

Secrets are hidden. `flockmq config apply` keeps a hidden value, unless the entry's address changes.")]
    Export,
    /// List the latest changes of the cluster-wide configuration
    #[command(after_help = "Examples:
  flockmq config history")]
    History,
    /// Return to an earlier revision of the cluster-wide configuration
    #[command(after_help = "Examples:
  flockmq config rollback
  flockmq config rollback 7 --dry-run

A rollback is a new revision, so a second one without a number undoes the first.")]
    Rollback {
        /// The revision, or 0 for an empty configuration; by default the one before the newest
        revision: Option<u64>,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct DryRun {
    /// Print the diff and have the nodes validate it, but change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Deserialize)]
struct Outcome {
    revision: Option<u64>,
    changes: Vec<Difference>,
    applied: Vec<NodeOutcome>,
    failed: Vec<NodeOutcome>,
    absent: Vec<NodeOutcome>,
    warnings: Vec<String>,
}

/// The part that one node has in an operation.
#[derive(Deserialize)]
pub(in crate::cli) struct NodeOutcome {
    name: String,
    reason: String,
    needs_restart: Vec<String>,
}

#[derive(Deserialize)]
struct Difference {
    key: String,
    before: Option<String>,
    after: Option<String>,
}

#[derive(Deserialize)]
struct Revision {
    revision: u64,
    at_ms: u64,
    node: String,
    user: String,
    action: String,
    changes: Vec<Difference>,
}

pub(super) async fn run(address: &str, command: &Command, json: bool) -> Result<(), Failure> {
    let (verb, mut order, DryRun { dry_run }) = match command {
        Command::Export => return export(address, json).await,
        Command::History => return history(address, json).await,
        Command::Apply { file, prune, dry_run } => {
            let toml = config::read_text(file).map_err(|error| Failure::new(error.to_string()))?;
            ("apply", json!({ "toml": toml, "file": file.display().to_string(), "prune": prune }), dry_run)
        }
        Command::Set { key, value, dry_run } => ("set", json!({ "key": key, "value": value }), dry_run),
        Command::Unset { key, dry_run } => ("unset", json!({ "key": key }), dry_run),
        Command::Rollback { revision, dry_run } => ("rollback", json!({ "revision": revision }), dry_run),
    };
    order["dry_run"] = json!(dry_run);
    let answer = post(address, &format!("/api/v1/config/{verb}"), &order).await?;
    let Outcome { revision, changes, applied, failed, absent, warnings } = parse(address, answer.clone())?;
    if json {
        say_json(&answer)?;
    } else {
        show_changes(&changes, "")?;
        let nodes = names(&applied);
        say(match (revision, changes.is_empty()) {
            (None, true) => "nothing would change".to_owned(),
            (None, false) => format!("the change is valid on {nodes}; nothing has changed"),
            (Some(revision), true) => {
                format!("nothing has changed: revision {revision} is in effect on {nodes}")
            }
            (Some(revision), false) => format!("revision {revision} is in effect on {nodes}"),
        })?;
    }
    conclude(&applied, &absent, &failed, &warnings)
}

pub(in crate::cli) fn names(nodes: &[NodeOutcome]) -> String {
    let names: std::collections::BTreeSet<&str> = nodes.iter().map(|it| it.name.as_str()).collect();
    if names.is_empty() { "no node".to_owned() } else { visible(&Vec::from_iter(names).join(", ")) }
}

/// Prints the notes of an operation on all nodes, and fails if a running node has not done it.
pub(in crate::cli) fn conclude(
    done: &[NodeOutcome],
    absent: &[NodeOutcome],
    failed: &[NodeOutcome],
    warnings: &[String],
) -> Result<(), Failure> {
    warnings.iter().for_each(|warning| complain(&format!("note: {warning}")));
    for NodeOutcome { name, needs_restart, .. } in done.iter().filter(|it| !it.needs_restart.is_empty()) {
        complain(&format!("note: {name} needs a restart for {}", needs_restart.join(", ")));
    }
    absent.iter().for_each(|it| complain(&format!("note: {}: {}", it.name, it.reason)));
    let failed: Vec<String> = failed.iter().map(|it| format!("{}: {}", it.name, it.reason)).collect();
    if failed.is_empty() { Ok(()) } else { Err(Failure::new(visible(&failed.join("; ")))) }
}

fn show_changes(changes: &[Difference], indent: &str) -> Result<(), Failure> {
    for Difference { key, before, after } in changes {
        for (sign, value) in [('-', before), ('+', after)] {
            value.iter().try_for_each(|value| say(visible(&format!("{indent}{sign} {key} = {value}"))))?;
        }
    }
    Ok(())
}

async fn export(address: &str, json: bool) -> Result<(), Failure> {
    let answer = get(address, "/api/v1/config/export").await?;
    if json {
        return say_json(&answer);
    }
    let toml: String = parse(address, answer["toml"].clone())?;
    say(format!("# Revision {} of the cluster-wide configuration.\n{toml}", answer["revision"]).trim_end())
}

async fn history(address: &str, json: bool) -> Result<(), Failure> {
    let answer: Value = get(address, "/api/v1/config/history").await?;
    if json {
        return say_json(&answer);
    }
    let revisions: Vec<Revision> = parse(address, answer["revisions"].clone())?;
    if revisions.is_empty() {
        return say("the cluster-wide configuration has never been changed");
    }
    for Revision { revision, at_ms, node, user, action, changes } in revisions {
        // The formatter cannot write a year after 9999.
        let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms.min(1 << 47)));
        say(visible(&format!("revision {revision}  {at}  {user} at {node}  {action}")))?;
        show_changes(&changes, "  ")?;
    }
    Ok(())
}
