//! `flockmq why`: the fate of a past message for each subscriber, from the black boxes of all nodes.

use std::time::{Duration, UNIX_EPOCH};

use flockmq_runtime::black_box::Tag;
use flockmq_runtime::net::ask::encode;
use serde::Deserialize;

use super::api::{Target, Unreachable, get, parse};
use super::console::{Failure, say, say_json, say_table, visible};
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq why lights/hall                        the last message on a topic
  flockmq why 'lights/#' --from panel --last 5   the last five from one publisher
  flockmq why lights/hall --payload on           the last one with this payload prefix
  flockmq why 7f3a09c1d2e4b5 --client lamp-3     a message by its id, for one subscriber

`flockmq explain` predicts what will happen to the next message.")]
pub(super) struct Arguments {
    /// The id of a message, or a topic or topic filter to find the last one
    #[arg(value_name = "MESSAGE")]
    message: String,
    /// Only messages from this publisher
    #[arg(long, value_name = "CLIENT")]
    from: Option<String>,
    /// Only messages whose payload begins with this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    payload: Option<String>,
    /// Show this many messages; MESSAGE is then a topic even if it looks like an id
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    last: Option<u16>,
    /// Show only this subscriber
    #[arg(long, value_name = "CLIENT")]
    client: Option<String>,
    /// Print JSON, with every step
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// The displayed fields of GET /api/v1/messages.
#[derive(Debug, Deserialize)]
struct Page {
    messages: Vec<Message>,
    recorders: Vec<Recorder>,
    unreachable: Vec<Unreachable>,
}

#[derive(Debug, Deserialize)]
struct Message {
    id: String,
    at_ms: Option<f64>,
    topic: Option<String>,
    publisher: Option<String>,
    qos: Option<u8>,
    size: Option<u32>,
    payload: Option<String>,
    sentence: String,
    truncated: bool,
    nodes: Vec<Row>,
    subscribers: Vec<Row>,
}

/// A node or a subscriber.
#[derive(Debug, Deserialize)]
struct Row {
    client: Option<String>,
    node: String,
    state: String,
    reason: Option<String>,
    at_ms: f64,
    text: String,
}

#[derive(Debug, Deserialize)]
struct Recorder {
    node: String,
    since_ms: Option<f64>,
}

impl Arguments {
    fn path(&self) -> String {
        let is_search = self.from.is_some() || self.payload.is_some() || self.last.is_some();
        let of = |name: &str, value: &Option<String>| {
            value.as_ref().map(|value| format!("&{name}={}", encode(value))).unwrap_or_default()
        };
        let client = of("client", &self.client);
        match self.message.parse::<Tag>() {
            Ok(tag) if !is_search => format!("/api/v1/messages/{tag}?{client}"),
            _ => {
                let (topic, limit) = (encode(&self.message), self.last.unwrap_or(1));
                let (publisher, payload) = (of("publisher", &self.from), of("payload", &self.payload));
                format!("/api/v1/messages?topic={topic}&limit={limit}{publisher}{payload}{client}")
            }
        }
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    let value = runtime()?.block_on(get(&address, &arguments.path()))?;
    let page: Page = parse(&address, value.clone())?;
    if arguments.json {
        say_json(&value)?;
    } else {
        show(&page, arguments.client.as_deref())?;
    }
    if !page.messages.is_empty() {
        return Ok(());
    }
    let since = page.recorders.iter().filter_map(|it| it.since_ms).max_by(f64::total_cmp);
    let reach = since
        .map_or("no node records messages".to_owned(), |it| format!("the records begin at {}", time(it)));
    Err(Failure::new(format!("no matching message on {} is recorded; {reach}", visible(&arguments.message))))
}

fn show(page: &Page, client: Option<&str>) -> Result<(), Failure> {
    for (number, message) in page.messages.iter().enumerate() {
        say(format_args!("{}{}", if number == 0 { "" } else { "\n" }, heading(message)))?;
        match client.filter(|_| message.subscribers.is_empty()) {
            Some(client) => say(format_args!("No node has recorded a delivery to {}.\n", visible(client)))?,
            None => say(format_args!("{}\n", visible(&message.sentence)))?,
        }
        let rows = message.nodes.iter().chain(&message.subscribers).map(row);
        say_table(&["node", "subscriber", "state", "time (UTC)", "why"], rows)?;
        if message.truncated {
            say("More subscribers are not shown; use --client to see one of them.")?;
        }
    }
    for Recorder { node, .. } in page.recorders.iter().filter(|it| it.since_ms.is_none()) {
        say(format_args!("The black box of {} is off (black_box.enabled).", visible(node)))?;
    }
    for Unreachable { name, reason, .. } in &page.unreachable {
        say(format_args!("The records of {} are missing: {}.", visible(name), visible(reason)))?;
    }
    Ok(())
}

fn heading(message: &Message) -> String {
    let Message { id, at_ms, topic, publisher, qos, size, payload, .. } = message;
    let (Some(at_ms), Some(topic), Some(qos), Some(size)) = (at_ms, topic, qos, size) else {
        return format!("message {}, whose first record was overwritten", visible(id));
    };
    let publisher = publisher.as_ref().map(|it| format!(" from {it}")).unwrap_or_default();
    let payload = payload
        .as_ref()
        .filter(|it| !it.is_empty())
        .map(|payload| format!(": {payload}{}", if payload.len() < *size as usize { "…" } else { "" }));
    let (time, payload) = (time(*at_ms), payload.unwrap_or_default());
    visible(&format!("message {id} on {topic}{publisher} at {time}, QoS {qos}, {size} bytes{payload}"))
}

fn row(Row { client, node, state, reason, at_ms, text }: &Row) -> Vec<String> {
    let is_lost = matches!(state.as_str(), "dropped" | "refused");
    let why = reason.as_ref().filter(|_| is_lost).map_or(text.clone(), |reason| format!("{reason}: {text}"));
    let time = time(*at_ms);
    let of_day = time.split_once('T').map_or(time.as_str(), |(_, of_day)| of_day.trim_end_matches('Z'));
    let client = client.as_deref().unwrap_or("-");
    vec![node.clone(), client.to_owned(), state.replace('_', " "), of_day.to_owned(), why]
}

fn time(at_ms: f64) -> String {
    /// The end of the year 9999, beyond which RFC 3339 has no form.
    const LAST_MS: u64 = 253_402_300_799_999;
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis((at_ms as u64).min(LAST_MS)))
        .to_string()
}
