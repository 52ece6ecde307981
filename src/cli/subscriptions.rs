//! `flockmq subscriptions`: lists subscriptions across the cluster.

use serde::Deserialize;

use super::console::{Failure, say_list};
use super::listing::Scope;
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq subscriptions
  flockmq subscriptions --topic sensors/1/temperature
  flockmq subscriptions --filter 'sensors/*' --id meter
  flockmq subscriptions --share workers --json

Every live node is queried. If one does not respond, the command names it and exits non-zero. To see how a \
message would be delivered, use flockmq explain.")]
pub(super) struct Arguments {
    /// Short for --id ID
    #[arg(value_name = "ID", conflicts_with = "id")]
    client: Option<String>,
    /// Only subscriptions that match this topic
    #[arg(short, long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Only subscriptions whose filter contains this text, or matches this pattern with * and ?
    #[arg(short, long, value_name = "PATTERN")]
    filter: Option<String>,
    /// Only subscriptions of this share group
    #[arg(long, value_name = "GROUP")]
    share: Option<String>,
    /// Only clients whose client ID contains this text, or matches this pattern with * and ?
    #[arg(long, value_name = "PATTERN")]
    id: Option<String>,
    #[command(flatten)]
    scope: Scope,
}

/// The displayed fields of a subscription.
#[derive(Debug, Deserialize)]
struct Subscription {
    node: String,
    client: String,
    filter: String,
    qos: u8,
    no_local: bool,
    retain_as_published: bool,
    retain_handling: u8,
    id: Option<u32>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { client, topic, filter, share, id, scope } = arguments;
    let filters = [
        ("topic", topic.as_ref()),
        ("filter", filter.as_ref()),
        ("share", share.as_ref()),
        ("client", id.as_ref().or(client.as_ref())),
    ];
    runtime()?.block_on(async { scope.list("subscriptions", &filters).await?.show(scope, show) })
}

fn show(rows: Vec<Subscription>) -> Result<(), Failure> {
    let cells = |row: Subscription| {
        let options = row.options();
        let id = row.id.map(|id| id.to_string()).unwrap_or_default();
        vec![row.node, row.client, row.filter, row.qos.to_string(), options, id]
    };
    let header = ["node", "client", "filter", "qos", "options", "id"];
    say_list(&header, rows.into_iter().map(cells).collect(), "no matching subscriptions")
}

impl Subscription {
    /// The options that differ from their defaults.
    fn options(&self) -> String {
        let handling = match self.retain_handling {
            0 => None,
            1 => Some("retained if new"),
            _ => Some("no retained"),
        };
        let flags = [(self.no_local, "no local"), (self.retain_as_published, "retain as published")];
        let set = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| *name);
        set.chain(handling).collect::<Vec<_>>().join(", ")
    }
}
