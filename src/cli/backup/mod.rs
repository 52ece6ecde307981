//! `flockmq backup`: writes the contents of a running flock to a file, and restores them into an empty one.

mod contents;
mod create;
mod file;
mod head_start;
mod job;
mod placement;
mod restore;

use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use clap::Subcommand;
use contents::Summary;
use file::BackupReader;
use flockmq_broker::backup::{BackupRecord, NodeCapacity};
use placement::Placement;
use serde_json::json;

use super::api::Target;
use super::cluster::parse_seconds;
use super::console::{Failure, complain, say, say_json, visible};
use super::serve::runtime;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
    /// Maximum wait for a node that makes no progress: seconds, or a duration such as 5m
    #[arg(long, global = true, value_name = "TIME", default_value = "60", value_parser = parse_seconds)]
    timeout: Duration,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write the sessions, messages, users, rules, keys and bans of all nodes to a file, while they keep serving
    #[command(after_help = "Examples:
  flockmq backup create flock.backup
  flockmq backup create flock.backup --node node1:8080 --token-file token

The file contains everything that was acknowledged before the command began. It includes payloads and password \
hashes.")]
    Create {
        /// The file to write; an earlier backup there is replaced once the new one is complete
        file: PathBuf,
    },
    /// Restore a backup into a running, empty cluster of any size
    #[command(after_help = "Examples:
  flockmq backup restore flock.backup --node node1:8080

Start the nodes with --wait-for-restore, so that no client and no bridge runs before the restore. The whole file and \
the limits of the nodes are checked first.")]
    Restore {
        /// A file written by flockmq backup create
        file: PathBuf,
    },
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (Command::Create { file } | Command::Restore { file }) = &arguments.command;
    if file.as_os_str() == "-" {
        return Err(Failure::new("a backup cannot use stdin or stdout: give a file name instead of -"));
    }
    let (address, runtime) = (arguments.target.address()?, runtime()?);
    let (verb, summary) = match &arguments.command {
        Command::Create { file } => {
            ("backed up", runtime.block_on(create::run(&address, file, arguments.timeout)))
        }
        Command::Restore { file } => {
            ("restored", runtime.block_on(restore::run(&address, file, arguments.timeout)))
        }
    };
    show(&summary.map_err(Failure::new)?, file, verb, arguments.json)
}

/// Writes a backup with the default timeout, and returns its warnings.
pub(super) async fn write(address: &str, file: &Path) -> Result<Vec<String>, String> {
    create::run(address, file, Duration::from_secs(60)).await.map(|summary| summary.warnings)
}

/// Reads a backup as a restore into one node checks it, in a process with so much memory. For the fuzz target.
///
/// # Errors
/// The file is damaged, or has a record that is too large.
pub fn read_backup(file: &[u8], memory: u64) -> Result<Vec<BackupRecord>, String> {
    let mut file =
        BackupReader::new("backup".to_owned(), Cursor::new(file), file.len() as u64, Some(memory))?;
    let node = [NodeCapacity::default()];
    let mut placement = Placement::new(&node, &[]);
    std::iter::from_fn(|| restore::check_next(&mut file, &mut placement).transpose()).collect()
}

fn show(summary: &Summary, file: &Path, verb: &str, as_json: bool) -> Result<(), Failure> {
    /// The last time that RFC 3339 can express, in the year 9999.
    const TIME_MS_MAX: u64 = 253_402_300_799_000;
    let created = UNIX_EPOCH + Duration::from_millis(summary.created_ms.min(TIME_MS_MAX));
    let (file, created) =
        (file.display().to_string(), humantime::format_rfc3339_seconds(created).to_string());
    if as_json {
        let mut value = json!(summary);
        value["file"] = file.into();
        value["created"] = created.into();
        return say_json(&value);
    }
    summary.warnings.iter().for_each(|warning| complain(warning));
    say(visible(&format!("{verb} {}: {}", summary.nodes.join(", "), summary.contents)))?;
    if let Some(expired) = summary.expired.filter(|expired| !expired.is_empty()) {
        say(format_args!("expired since the backup, and skipped: {expired}"))?;
    }
    say(visible(&format!("{file}: {} bytes, as of {created}", summary.bytes)))
}
