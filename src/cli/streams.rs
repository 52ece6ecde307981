//! `flockmq streams`: the state of the flock's streams, and purging one.

use clap::Subcommand;
use flockmq_runtime::net::ask::encode_segment;
use serde::Deserialize;
use serde_json::json;

use super::api::{Target, Unreachable, get, parse, post};
use super::bridges::no_answer;
use super::console::{Failure, say, say_json, say_list, visible};
use super::listing::span;
use super::serve::runtime;

const PATH: &str = "/api/v1/streams";

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq streams                       all streams, with their sizes and readers
  flockmq streams climate --json
  flockmq streams purge climate

To read a stream: flockmq sub -t '$stream/climate' --since 15m")]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Show only this stream
    name: Option<String>,
    /// Print JSON instead of a table
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Drop all messages of a stream, even of one that has been removed from the configuration
    #[command(after_help = "Examples:\n  flockmq streams purge climate")]
    Purge {
        /// The name of the stream
        name: String,
    },
}

/// The displayed fields of GET /api/v1/streams.
#[derive(Deserialize)]
struct Listing {
    streams: Vec<Stream>,
    unreachable: Vec<Unreachable>,
}

#[derive(Deserialize)]
struct Stream {
    name: String,
    source: Option<String>,
    node: Option<String>,
    ready: bool,
    messages: u64,
    bytes: u64,
    max_bytes: u64,
    oldest_seconds: u64,
    readers: u64,
    differs: Vec<String>,
}

/// The answer to a purge.
#[derive(Deserialize)]
struct Purged {
    done: bool,
    purged: u64,
    unreachable: Vec<Unreachable>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    match &arguments.command {
        None => list(arguments, &address),
        Some(Command::Purge { name }) => purge(arguments, &address, name),
    }
}

fn list(arguments: &Arguments, address: &str) -> Result<(), Failure> {
    let path = arguments.name.as_deref().map_or_else(|| PATH.to_owned(), path_of);
    let value = runtime()?.block_on(get(address, &path))?;
    if arguments.json {
        return say_json(&value);
    }
    let Listing { streams, unreachable } = parse(address, value)?;
    let header = ["stream", "source", "node", "state", "messages", "size", "limit", "oldest", "readers"];
    say_list(&header, streams.iter().map(row).collect(), "there are no streams")?;
    for Stream { name, differs, .. } in streams.iter().filter(|it| !it.differs.is_empty()) {
        say(visible(&format!("{name} is missing or configured differently on {}", differs.join(", "))))?;
    }
    unreachable.iter().try_for_each(|it| say(no_answer(it)))
}

fn row(stream: &Stream) -> Vec<String> {
    let state = match (&stream.source, &stream.node, stream.ready) {
        (None, _, _) => "removed",
        (_, None, _) => "unknown",
        (_, _, false) => "loading",
        (_, _, true) => "ready",
    };
    let known = |is_known: bool, text: String| if is_known { text } else { String::new() };
    vec![
        stream.name.clone(),
        stream.source.clone().unwrap_or_default(),
        stream.node.clone().unwrap_or_default(),
        state.to_owned(),
        known(stream.ready, stream.messages.to_string()),
        known(stream.node.is_some(), size(stream.bytes)),
        known(stream.source.is_some(), size(stream.max_bytes)),
        known(0 < stream.messages, span(stream.oldest_seconds)),
        stream.readers.to_string(),
    ]
}

fn size(bytes: u64) -> String {
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(bits, _)| 0 < bytes >> bits);
    unit.map_or_else(
        || format!("{bytes}B"),
        |(bits, name)| format!("{:.1}{name}", bytes as f64 / 2_f64.powi(bits)),
    )
}

fn purge(arguments: &Arguments, address: &str, name: &str) -> Result<(), Failure> {
    let value = runtime()?.block_on(post(address, &format!("{}/purge", path_of(name)), &json!({})))?;
    if arguments.json {
        say_json(&value)?;
    }
    let Purged { done, purged, unreachable } = parse(address, value)?;
    if !done {
        let cause = match &unreachable[..] {
            [] => "the stream is loading or moving between nodes".to_owned(),
            nodes => nodes.iter().map(no_answer).collect::<Vec<_>>().join("; "),
        };
        return Err(Failure::new(format!("the purge is not confirmed: {cause}; see flockmq streams")));
    }
    match purged {
        _ if arguments.json => Ok(()),
        // The messages of a removed stream are not counted.
        0 => say(visible(&format!("{name} is purged"))),
        _ => say(visible(&format!("{name} is purged: {purged} dropped"))),
    }
}

fn path_of(name: &str) -> String {
    format!("{PATH}/{}", encode_segment(name))
}
