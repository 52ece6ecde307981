//! `flockmq store`: checks, exports and imports a stopped node's store, which may be damaged.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::console::{Failure, complain, say, say_json};
use super::serve::environment;
use crate::config::{self, Overrides};
use crate::node::StoppedStore;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Report the contents of a data directory and any damage
    Check(CheckArguments),
    /// Write everything that can be read to a file, one line of JSON for each entry
    Export(ExportArguments),
    /// Create a data directory's store from an exported file
    Import(ImportArguments),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq store check /var/lib/flockmq
  flockmq store check /var/lib/flockmq --json

The node must be stopped. Nothing is changed: the command reads a temporary copy, which needs up to 64 MiB in \
the same directory. The exit code is 0 only when nothing is damaged.")]
struct CheckArguments {
    /// The data directory of a stopped node, or its configuration file (*.toml), which may refer to Redis
    #[arg(value_name = "DIRECTORY")]
    data_dir: PathBuf,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq store export /var/lib/flockmq node1.jsonl
  flockmq store export /var/lib/flockmq - | zstd > node1.jsonl.zst

The node must be stopped; nothing is changed. Damaged entries are skipped and reported on stderr; the exit \
code is 0 when the rest was written. The file contains the payloads of all messages, so it is readable by its \
owner only.")]
struct ExportArguments {
    /// The data directory of a stopped node, or its configuration file (*.toml), which may refer to Redis
    #[arg(value_name = "DIRECTORY")]
    data_dir: PathBuf,
    /// A new file, or - for stdout
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq store import /var/lib/flockmq node1.jsonl
  zstd -dc node1.jsonl.zst | flockmq store import /var/lib/flockmq -

The data directory must not contain a store, and is created if it is missing. A node that starts with it has \
the node ID of the exported one, so never run both.")]
struct ImportArguments {
    /// A data directory without a store, or a configuration file (*.toml) that refers to one or to Redis
    #[arg(value_name = "DIRECTORY")]
    data_dir: PathBuf,
    /// The exported file, or - for stdin
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    // Damage can make the storage engine panic. Those panics are caught and reported as errors, so silence
    // the hook.
    std::panic::set_hook(Box::new(|_| {}));
    let done = match &arguments.command {
        Command::Check(arguments) => check(arguments),
        Command::Export(arguments) => export(&arguments.data_dir, &arguments.file),
        Command::Import(arguments) => import(&arguments.data_dir, &arguments.file),
    };
    _ = std::panic::take_hook();
    done
}

/// The store in a directory, or the one that a configuration file names.
fn locate(path: &Path) -> Result<StoppedStore, Failure> {
    if path.starts_with("redis:") || path.starts_with("rediss:") {
        return Err(Failure::new(
            "give the node's configuration file instead of a URL: it has [store] and node.name",
        ));
    }
    if path.is_dir() || path.extension().is_none_or(|extension| extension != "toml") {
        return Ok(StoppedStore::Directory(path.to_owned()));
    }
    let config = config::load(Some(path), environment(), &Overrides::default()).map_err(failed)?;
    StoppedStore::of(config)
        .ok_or_else(|| Failure::new(format!("{} has neither data_dir nor [store]", path.display())))
}

fn check(arguments: &CheckArguments) -> Result<(), Failure> {
    let data_dir = arguments.data_dir.display();
    let store = locate(&arguments.data_dir)?;
    let found = store.check().map_err(failed)?;
    if arguments.json {
        say_json(&json!({ "sound": found.is_sound(), "found": found }))?;
    } else {
        say(format_args!(
            "{data_dir}: {} sessions with {} subscriptions and {} messages, {} retained and {} delayed messages, \
             {} for other nodes",
            found.sessions, found.subscriptions, found.waiting, found.retained, found.delayed, found.spooled
        ))?;
        for problem in &found.problems {
            say(format_args!("damaged: {problem}"))?;
        }
        if 0 < found.more_problems {
            say(format_args!("damaged: {} more", found.more_problems))?;
        }
    }
    if found.is_sound() {
        return if arguments.json { Ok(()) } else { say("nothing is damaged") };
    }
    let clear = match store {
        StoppedStore::Directory(_) => "move its store and last-commit away",
        StoppedStore::Remote(..) => "choose another store.prefix",
    };
    Err(Failure::new(format!(
        "{data_dir} is damaged. Restore it from a copy, or salvage what is left with `flockmq store export \
         {data_dir} FILE`, {clear}, and start again from `flockmq store import {data_dir} FILE`"
    )))
}

fn export(data_dir: &Path, file: &Path) -> Result<(), Failure> {
    let store = locate(data_dir)?;
    let found = if file == Path::new("-") {
        store.export(&mut BufWriter::new(io::stdout().lock())).map_err(failed)?
    } else {
        let made = File::options().write(true).create_new(true).mode(0o600).open(file);
        let made = made.map_err(|error| cannot("create", file, &error))?;
        let mut out = BufWriter::new(made);
        let found = store.export(&mut out).map_err(failed);
        let kept = found.and_then(|found| {
            let synced = out.flush().and_then(|()| out.get_ref().sync_all());
            synced.map(|()| found).map_err(|error| cannot("write", file, &error))
        });
        if kept.is_err() {
            _ = std::fs::remove_file(file);
        }
        kept?
    };
    for problem in &found.problems {
        complain(&format!("damaged: {problem}"));
    }
    if 0 < found.more_problems {
        complain(&format!("damaged: {} more", found.more_problems));
    }
    complain(&format!("{} entries exported", found.entries));
    Ok(())
}

fn import(data_dir: &Path, file: &Path) -> Result<(), Failure> {
    let store = locate(data_dir)?;
    let entries = if file == Path::new("-") {
        store.import(&mut io::stdin().lock())
    } else {
        let opened = File::open(file).map_err(|error| cannot("read", file, &error))?;
        store.import(&mut BufReader::new(opened))
    };
    say(format_args!("{} entries imported to {}", entries.map_err(failed)?, data_dir.display()))
}

fn failed(error: impl std::error::Error) -> Failure {
    Failure::new(error.to_string())
}

fn cannot(verb: &str, file: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot {verb} {}: {error}", file.display()))
}
