//! `flockmq bridges failed`: the dead letters of a bridge.

use flockmq_runtime::net::ask::encode_segment;
use flockmq_runtime::net::clock;
use serde::Deserialize;

use super::{Arguments, PATH, no_answer};
use crate::cli::api::{Unreachable, get, parse};
use crate::cli::console::{Failure, say, say_json, say_list};
use crate::cli::listing::span;
use crate::cli::serve::runtime;

/// The characters of a payload that the table shows.
const PAYLOAD_CHARS_MAX: usize = 40;

/// The displayed fields of GET /api/v1/bridges/NAME/failed.
#[derive(Deserialize)]
struct Listing {
    messages: Vec<Message>,
    total: usize,
    unreachable: Vec<Unreachable>,
}

#[derive(Deserialize)]
struct Message {
    id: String,
    direction: String,
    event: String,
    failed_ms: u64,
    error: String,
    client_id: Option<String>,
    topic: Option<String>,
    size: u64,
    payload: Option<String>,
}

pub(super) fn list(arguments: &Arguments, name: &str, limit: u16) -> Result<(), Failure> {
    let (address, path) =
        (arguments.target.address()?, format!("{PATH}/{}/failed?limit={limit}", encode_segment(name)));
    let value = runtime()?.block_on(get(&address, &path))?;
    if arguments.json {
        return say_json(&value);
    }
    let Listing { messages, total, unreachable } = parse(&address, value)?;
    let (shown, header) = (messages.len(), ["id", "age", "direction", "client", "topic", "payload", "error"]);
    let none = if unreachable.is_empty() {
        "there are no dead letters"
    } else {
        "the responding nodes have no dead letters; the others may have some"
    };
    say_list(&header, messages.into_iter().map(row).collect(), none)?;
    if shown < total {
        say(format!("These are the oldest {shown} of {total}."))?;
    }
    unreachable.iter().try_for_each(|it| say(no_answer(it)))
}

fn row(it: Message) -> Vec<String> {
    // A viewer gets empty payloads.
    let payload = match it.payload.filter(|text| !text.is_empty()) {
        Some(text) if PAYLOAD_CHARS_MAX < text.chars().count() => format!("{text:.PAYLOAD_CHARS_MAX$}…"),
        Some(text) => text,
        None if it.topic.is_some() => format!("({} bytes)", it.size),
        None => format!("({})", it.event),
    };
    let age = span(clock::unix_ms().saturating_sub(it.failed_ms) / 1_000);
    vec![
        it.id,
        age,
        it.direction,
        it.client_id.unwrap_or_default(),
        it.topic.unwrap_or_default(),
        payload,
        it.error,
    ]
}
