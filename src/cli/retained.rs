//! `flockmq retained`: lists and removes retained messages.

use flockmq_mqtt::sorting::SortCold as _;
use serde::Deserialize;

use super::api::{delete, parse};
use super::console::{Failure, say, say_json, say_list, visible};
use super::listing::{Scope, path, span};
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq retained
  flockmq retained --filter 'sensors/+/temperature' --payload 40
  flockmq retained --filter '$SYS/#' --on node2    the status topics of one node
  flockmq retained --remove sensors/7              remove it on all nodes, without a notification

Every live node is queried. If one that may have other messages does not respond, the command names it and \
exits non-zero. Payloads are shown, and messages removed, only where http.allow_changes allows it.")]
pub(super) struct Arguments {
    /// Short for --filter FILTER
    #[arg(value_name = "FILTER", conflicts_with_all = ["filter", "remove"])]
    topics: Option<String>,
    /// Only topics that match this topic filter; by default all except those that begin with $
    #[arg(short, long, value_name = "FILTER")]
    filter: Option<String>,
    /// Show this many bytes of each payload
    #[arg(long, value_name = "BYTES")]
    payload: Option<u32>,
    /// Remove the retained message of this topic
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["filter", "payload", "limit"])]
    remove: Option<String>,
    #[command(flatten)]
    scope: Scope,
}

/// The displayed fields of a retained message.
#[derive(Debug, Deserialize)]
struct Retained {
    /// The node, when a single one was queried.
    node: Option<String>,
    /// The nodes that have this message.
    #[serde(default)]
    nodes: Vec<String>,
    topic: String,
    qos: u8,
    payload_bytes: u64,
    expires_in_seconds: Option<u64>,
    publisher: Option<String>,
    payload: Option<String>,
    payload_base64: Option<String>,
    #[serde(default)]
    payload_truncated: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { topics, filter, payload, remove, scope } = arguments;
    runtime()?.block_on(async {
        if let Some(topic) = remove {
            return forget(topic, scope).await;
        }
        let bytes = payload.map(|bytes| bytes.to_string());
        let list = scope
            .list("retained", &[("filter", filter.as_ref().or(topics.as_ref())), ("payload", bytes.as_ref())])
            .await?;
        list.show(scope, |rows| show(rows, payload.is_some()))
    })
}

fn show(rows: Vec<Retained>, has_payloads: bool) -> Result<(), Failure> {
    let mut header = vec!["nodes", "topic", "qos", "bytes", "expires in", "publisher"];
    header.extend(has_payloads.then_some("payload"));
    let cells = |row: Retained| {
        let payload = row.beginning();
        let nodes: Vec<String> = row.node.into_iter().chain(row.nodes).collect();
        let mut cells = vec![
            nodes.join(" "),
            row.topic,
            row.qos.to_string(),
            row.payload_bytes.to_string(),
            row.expires_in_seconds.map(span).unwrap_or_default(),
            row.publisher.unwrap_or_default(),
        ];
        cells.extend(has_payloads.then_some(payload));
        cells
    };
    say_list(&header, rows.into_iter().map(cells).collect(), "no matching retained messages")
}

async fn forget(topic: &str, scope: &Scope) -> Result<(), Failure> {
    let address = scope.address()?;
    let whom = scope.parameters();
    let mut parameters = vec![("topic", topic)];
    parameters.extend(whom.iter().map(|(name, value)| (*name, value.as_str())));
    let answer = delete(&address, &path("/api/v1/retained", &parameters)).await?;
    if scope.json {
        return say_json(&answer);
    }
    let mut nodes: Vec<String> = parse(&address, answer["removed"].clone())?;
    nodes.sort_cold();
    say(visible(&format!("{topic} is no longer retained on {}", nodes.join(", "))))
}

impl Retained {
    fn beginning(&self) -> String {
        let more = if self.payload_truncated { "…" } else { "" };
        match (&self.payload, &self.payload_base64) {
            (Some(text), _) => format!("{text}{more}"),
            (None, Some(base64)) => format!("base64 {base64}{more}"),
            (None, None) => String::new(),
        }
    }
}
