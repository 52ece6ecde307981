//! `flockmq config`: shows the configuration of running nodes, and changes the cluster configuration.

pub(super) mod changes;

use flockmq_mqtt::sorting::SortCold as _;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{Target, Unreachable, get, parse};
use super::console::{Failure, complain, say, say_json, say_table, visible};
use super::serve::runtime;
use crate::config::differences::{Difference, Node, Setting, differences};
use crate::config::{self, is_same_value};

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
    /// Print the effective configuration of a running node, with the source of each value
    #[command(after_help = "Examples:
  flockmq config show
  flockmq config show --node node2:8080 | grep -v default

Values that may contain a secret are hidden. Changes that the last reload could not apply are listed on stderr.")]
    Show,
    /// Print the keys in which the nodes of a cluster differ
    #[command(after_help = "Examples:
  flockmq config diff --cluster
  flockmq config diff --cluster --all --json

The exit code is 0 when every node has responded and no key differs.")]
    Diff {
        /// Compare all nodes of the cluster
        #[arg(long, required = true)]
        cluster: bool,
        /// Also compare names, addresses, data directories and limits that each node has chosen itself
        #[arg(long)]
        all: bool,
    },
    #[command(flatten)]
    Cluster(changes::Command),
    /// Print a configuration file that describes every key
    #[command(after_help = "Examples:
  flockmq config reference > flockmq.toml")]
    Reference,
    /// Print the JSON Schema of the configuration file, for editors
    #[command(after_help = "Examples:
  flockmq config schema > flockmq.schema.json")]
    Schema,
}

#[derive(Deserialize)]
struct Answer {
    nodes: Vec<Node>,
    unreachable: Vec<Unreachable>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (address, json) = (|| arguments.target.address(), arguments.json);
    runtime()?.block_on(async {
        match &arguments.command {
            Command::Show => show(&address()?, json).await,
            Command::Diff { all, .. } => diff(&address()?, *all, json).await,
            Command::Cluster(command) => changes::run(&address()?, command, json).await,
            Command::Reference => say(config::reference().trim_end()),
            Command::Schema => say_json(&config::schema()),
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
    for node in nodes.iter().filter(|node| node.secrets_compared == Some(false)) {
        complain(&format!("note: the hidden values of {} are not compared", node.node));
    }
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
