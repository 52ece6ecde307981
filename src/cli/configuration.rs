//! `flockmq config`: the configuration that running nodes have in force.

use std::collections::BTreeSet;

use flockmq_mqtt::sorting::SortCold as _;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{Target, Unreachable, get, parse};
use super::console::{Failure, complain, say, say_json, say_table, visible};
use super::serve::runtime;
use crate::config::{CHOSEN, is_same_value};

/// The keys in which nodes are meant to differ, besides the `bind` addresses.
const OWN_KEYS: &[&str] = &[
    "data_dir",
    "store.url",
    "node.name",
    "node.zone",
    "cluster.listen",
    "cluster.advertise",
    "cluster.server_reference",
    "cluster.node_address",
    "cluster.raft.founders",
];

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    target: Target,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Print every key that a running node has in force, with its source
    #[command(after_help = "Examples:
  flockmq config show
  flockmq config show --node node2:8080 | grep -v default

Secrets are hidden. Changes that the last reload could not apply are named on stderr.")]
    Show,
    /// Print the keys in which the nodes of a cluster differ
    #[command(after_help = "Examples:
  flockmq config diff --cluster
  flockmq config diff --cluster --all --json

The exit code is 0 when every node has answered and no key differs.")]
    Diff {
        /// Compare all nodes of the cluster
        #[arg(long, required = true)]
        cluster: bool,
        /// Also compare names, addresses, data directories and limits that each node has chosen itself
        #[arg(long)]
        all: bool,
    },
}

#[derive(Deserialize)]
struct Answer {
    nodes: Vec<Node>,
    unreachable: Vec<Unreachable>,
}

#[derive(Deserialize)]
struct Node {
    node: String,
    node_id: String,
    settings: Vec<Setting>,
    needs_restart: Vec<String>,
}

#[derive(Deserialize)]
struct Setting {
    key: String,
    value: String,
    from: String,
}

/// A key, and its setting on each node that has it.
type Difference<'a> = (&'a str, Vec<Option<&'a Setting>>);

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    runtime()?.block_on(async {
        match arguments.command {
            Command::Show => show(&address, arguments.json).await,
            Command::Diff { all, .. } => diff(&address, all, arguments.json).await,
        }
    })
}

async fn show(address: &str, json: bool) -> Result<(), Failure> {
    let own = get(address, "/api/v1/config?scope=node").await?["nodes"][0].clone();
    if json {
        return say_json(&own);
    }
    let node: Node = parse(address, own)?;
    let row = |it: &Setting| vec![it.key.clone(), it.value.clone(), it.from.clone()];
    say_table(&["key", "value", "from"], node.settings.iter().map(row))?;
    note_waiting(&node);
    Ok(())
}

async fn diff(address: &str, all: bool, json: bool) -> Result<(), Failure> {
    let answer = get(address, "/api/v1/config").await?;
    let Answer { mut nodes, unreachable } = parse(address, answer.clone())?;
    nodes.sort_cold_by(|a, b| (&a.node, &a.node_id).cmp(&(&b.node, &b.node_id)));
    let differences = differences(&nodes, all);
    if json {
        let differences: Vec<Value> = differences.iter().map(|it| difference_json(&nodes, it)).collect();
        let names: Vec<&str> = nodes.iter().map(|node| node.node.as_str()).collect();
        say_json(
            &json!({ "nodes": names, "differences": differences, "unreachable": answer["unreachable"] }),
        )?;
    } else {
        show_differences(&nodes, &differences)?;
    }
    let mut problems: Vec<String> =
        unreachable.iter().map(|it| format!("{} is not compared: {}", it.name, it.reason)).collect();
    match differences.len() {
        0 => {}
        1 => problems.push("1 key differs".to_owned()),
        keys => problems.push(format!("{keys} keys differ")),
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::new(problems.join("; "))) }
}

fn differences(nodes: &[Node], all: bool) -> Vec<Difference<'_>> {
    let keys: BTreeSet<&str> =
        nodes.iter().flat_map(|node| &node.settings).map(|it| it.key.as_str()).collect();
    let rows = keys.into_iter().map(|key| {
        (key, nodes.iter().map(|node| node.settings.iter().find(|it| it.key == key)).collect::<Vec<_>>())
    });
    let is_wanted = |(key, settings): &Difference<'_>| {
        let is_same = settings.windows(2).all(|pair| match pair {
            [Some(a), Some(b)] => is_same_value(&a.value, &b.value),
            _ => pair.iter().all(Option::is_none),
        });
        let is_address = key.ends_with(".bind") && settings.iter().all(Option::is_some);
        let is_chosen = settings.iter().all(|it| it.is_some_and(|it| it.from == CHOSEN));
        // Releases differ in the defaults that they list.
        let is_unset = settings.iter().any(Option::is_none)
            && settings.iter().flatten().all(|it| it.from == "default")
            && !key.ends_with(".bind");
        !is_same && (all || !(OWN_KEYS.contains(key) || is_address || is_chosen || is_unset))
    };
    rows.filter(is_wanted).collect()
}

fn difference_json(nodes: &[Node], (key, settings): &Difference<'_>) -> Value {
    let value = |(node, setting): (&Node, &Option<&Setting>)| {
        let (value, from) = setting.map(|it| (&it.value, &it.from)).unzip();
        json!({ "node": node.node, "node_id": node.node_id, "value": value, "from": from })
    };
    json!({ "key": key, "values": nodes.iter().zip(settings).map(value).collect::<Vec<Value>>() })
}

/// Prints one row for each value of a key, so that the table does not widen with the cluster.
fn show_differences(nodes: &[Node], differences: &[Difference<'_>]) -> Result<(), Failure> {
    nodes.iter().for_each(note_waiting);
    if differences.is_empty() {
        let names: Vec<&str> = nodes.iter().map(|node| node.node.as_str()).collect();
        return say(format_args!("no key differs on {}", visible(&names.join(", "))));
    }
    let mut rows = Vec::new();
    for (key, settings) in differences {
        let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
        for (node, setting) in nodes.iter().zip(settings) {
            let value = setting.map_or("(not set)", |it| &it.value);
            match groups.iter_mut().find(|(other, _)| is_same_value(other, value)) {
                Some((_, names)) => names.push(&node.node),
                None => groups.push((value, vec![&node.node])),
            }
        }
        rows.extend(
            groups.iter().map(|(value, names)| [*key, *value, &names.join(", ")].map(str::to_owned).to_vec()),
        );
    }
    say_table(&["key", "value", "nodes"], rows)
}

fn note_waiting(node: &Node) {
    if !node.needs_restart.is_empty() {
        complain(&format!("note: {} needs a restart for {}", node.node, node.needs_restart.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_that_are_not_meant_are_shown_by_default() {
        let node = |settings: &[(&str, &str, &str)]| Node {
            node: String::new(),
            node_id: String::new(),
            settings: settings
                .iter()
                .map(|&(key, value, from)| Setting {
                    key: key.into(),
                    value: value.into(),
                    from: from.into(),
                })
                .collect(),
            needs_restart: Vec::new(),
        };
        let nodes = [
            node(&[
                ("a.chosen", "1GiB", CHOSEN),
                ("a.half_chosen", "1GiB", CHOSEN),
                ("a.newer", "5", "default"),
                ("a.spelling", "\"1m\"", "default"),
                ("listener.0.bind", "\"10.0.0.1:1883\"", "f:1"),
                ("listener.1.bind", "\"10.0.0.1:1884\"", "f:2"),
                ("node.name", "\"a\"", "f:3"),
            ]),
            node(&[
                ("a.chosen", "2GiB", CHOSEN),
                ("a.half_chosen", "\"2GiB\"", "f:1"),
                ("a.spelling", "\"60s\"", "f:2"),
                ("listener.0.bind", "\"10.0.0.2:1883\"", "f:3"),
                ("node.name", "\"b\"", "f:4"),
            ]),
        ];
        let keys = |all| differences(&nodes, all).into_iter().map(|(key, _)| key).collect::<Vec<_>>();
        assert_eq!(keys(false), ["a.half_chosen", "listener.1.bind"]);
        assert_eq!(
            keys(true),
            ["a.chosen", "a.half_chosen", "a.newer", "listener.0.bind", "listener.1.bind", "node.name"]
        );
    }
}
