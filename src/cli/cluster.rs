//! `flockmq cluster`: inspects and changes a cluster through one of its nodes.

use std::num::NonZeroUsize;
use std::time::Duration;

use clap::{ArgGroup, Subcommand};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::ask::{AskError, Method};
use flockmq_runtime::net::clock::now;
use serde::Deserialize;
use serde_json::Value;

use super::api::{Target, get, is_turned_away, parse, parse_host_port, post, post_across_restart, send};
use super::console::{Failure, Progress, say, say_json, say_list, say_table, visible};
use super::convergence::Moment;
use super::drain;
use super::plan;
use super::raft;
use super::rebalance;
use super::restart;
use super::seeds;
use super::serve::runtime;
use super::status::{Status, get_status, not_ready, status, yes};
use super::verify;

/// Polling interval of `wait` and `leave`.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of each poll by `leave`.
const POLL_PATIENCE: Duration = Duration::from_secs(1);
/// Time allowed for a node to leave: the shutdown timeouts of its links, gossip and tasks, plus a margin.
const LEAVE_MAX: Duration = Duration::from_secs(20);
/// Longest wait for a removed node that restarts in order to join. Its start may wait 30 s for the peers of its last run.
const REJOIN_MAX: Duration = Duration::from_secs(90);

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    target: Target,
    /// Print JSON instead of a table
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the state of each node, and whether their routes are in sync
    #[command(after_help = "Examples:
  flockmq cluster status
  flockmq cluster status --node 10.0.0.5:8080 --json")]
    Status,
    /// List the nodes with their ids, incarnations and routes
    #[command(after_help = "Examples:
  flockmq cluster nodes --config config/node1.toml")]
    Nodes,
    /// List every topic filter with the nodes that have subscribers for it
    #[command(after_help = "Examples:
  flockmq cluster routes
  flockmq cluster routes --json | jq '.routes[].filter'")]
    Routes,
    /// List the node's seeds with their addresses, when those were fetched, and any error from their source
    #[command(after_help = "Examples:
  flockmq cluster seeds
  flockmq cluster seeds --node 10.0.0.5:8080 --json")]
    Seeds,
    /// Wait until the node is ready, or the cluster has converged or has a given number of live nodes
    #[command(after_help = "Examples:
  flockmq cluster wait --converged --nodes 3 --timeout 30
  flockmq cluster wait --nodes 2 --timeout 1m
  flockmq cluster wait --ready

The exit code is 0 only when all conditions are met, as seen by the queried node.")]
    Wait(Goal),
    /// Check that every node's replica of the routes matches that of the node that owns them
    #[command(after_help = "Examples:
  flockmq cluster verify
  flockmq cluster verify --node 10.0.0.5:8080 --json

The given node queries the others. State that changes during the check is checked again. The exit code is 0 \
only when all nodes respond and are in sync; nodes that have left are skipped.")]
    Verify,
    /// Join the node to the cluster that has a member at this address
    #[command(after_help = "Examples:
  flockmq cluster join 10.0.0.6:7946
  flockmq cluster join node2.example:7946 --node 10.0.0.5:8080

The address is that node's cluster.advertise or cluster.listen. Nodes with a data_dir find each other again \
after a restart. A node without one needs the address in its cluster.node_address.")]
    Join {
        /// Cluster address of any member
        #[arg(value_name = "HOST:PORT", value_parser = parse_host_port)]
        address: String,
    },
    /// Shut the node down gracefully, disconnecting its clients and leaving the cluster
    #[command(after_help = "Examples:
  flockmq cluster leave node3
  flockmq cluster leave --node 10.0.0.5:8080

This has the same effect as SIGTERM. The other nodes drop its routes immediately and mark it as left. The \
command returns when the node has closed its HTTP port.")]
    Leave {
        /// The node's name or id; by default the queried node
        #[arg(value_name = "NODE")]
        whom: Option<String>,
    },
    /// Move the node's clients and unreplicated data to other nodes, then shut it down
    #[command(after_help = "Examples:
  flockmq cluster drain node3
  flockmq cluster drain --node 10.0.0.5:8080 --timeout 10m --json

The exit code is 0 only when the node has handed over all data that only it held; it then leaves. After a \
timeout the node continues to drain: the same command shows its progress, and `cluster leave` stops it \
regardless.")]
    Drain {
        /// The node's name or id; by default the queried node
        #[arg(value_name = "NODE")]
        whom: Option<String>,
        /// Maximum time to wait: seconds, or a duration such as 500ms or 2m
        #[arg(long, value_name = "S", default_value = "5m", value_parser = parse_seconds)]
        timeout: Duration,
    },
    /// Rebalance the connected clients and the offline sessions between the nodes
    #[command(after_help = "Examples:
  flockmq cluster rebalance --dry-run
  flockmq cluster rebalance --rate 100

Nodes with more than their share disconnect clients, which the load balancer sends to other nodes. Persistent \
sessions move with their clients. The rebalance ends when this command does.")]
    Rebalance(rebalance::Arguments),
    /// Restart all nodes, one at a time, with their installed binaries
    #[command(after_help = "Examples:
  flockmq cluster restart --dry-run
  flockmq cluster restart

Each node checks its configuration, hands over its clients and re-executes its binary. The next one follows \
when all are ready and have complete replicas. The command stops at the first failure, and ends with a \
rebalance.")]
    Restart(restart::Arguments),
    /// Show the effect of a change without making it
    #[command(
        subcommand,
        after_help = "Examples:
  flockmq cluster plan remove node3"
    )]
    Plan(plan::Command),
    /// Show or change the Raft group of a cluster in Raft mode
    #[command(
        subcommand,
        after_help = "Examples:
  flockmq cluster raft status
  flockmq cluster raft transfer node2"
    )]
    Raft(raft::Command),
    /// Make a node that is waiting for a majority serve without one
    #[command(after_help = "Examples:
  flockmq cluster serve-alone
  flockmq cluster serve-alone --node 10.0.0.5:8080

Ends the node's cluster.minority_wait. Run it on each surviving node, and only if the others are down: \
otherwise both sides serve, and messages can be lost or duplicated.")]
    ServeAlone,
    /// Remove a node that is down or has left from the whole cluster
    #[command(after_help = "Examples:
  flockmq cluster forget node3
  flockmq cluster forget 0f3a92c1 --node 10.0.0.5:8080
  flockmq cluster forget node3 --force

Any node accepts the command and informs the others. The forgotten node is refused until it is restarted.")]
    Forget {
        /// The node's id, or its short id or name if unique
        #[arg(value_name = "NODE")]
        whom: String,
        /// Forget the node even if it is alive; until restarted, it serves only its own clients and is not
        /// ready
        #[arg(long)]
        force: bool,
    },
    /// Forget a node, and keep it out even if it is started again
    #[command(after_help = "Examples:
  flockmq cluster remove node3
  flockmq cluster remove node3 --force

The node must be down or have left. Any other node accepts the command and informs the rest. The removed node refuses \
clients until `flockmq cluster join` or an invitation brings it back. A node without a data directory is a new node at each \
start, and cannot be kept out.

A node that waits for a majority (cluster.minority_wait) refuses the command even with --force. If the missing nodes are lost, \
run `flockmq cluster serve-alone` first.")]
    Remove {
        /// The node's id, or its short id or name if unique
        #[arg(value_name = "NODE")]
        whom: String,
        /// Remove the node even if the queried one reaches at most half of its cluster
        #[arg(long)]
        force: bool,
    },
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    runtime()?.block_on(async {
        match &arguments.command {
            Command::Status => status(&address, arguments.json).await,
            Command::Nodes => nodes(&address, arguments.json).await,
            Command::Routes => routes(&address, arguments.json).await,
            Command::Seeds => seeds::run(&address, arguments.json).await,
            Command::Verify => verify::run(&address, arguments.json).await,
            Command::Join { address: by } => join(&address, by, arguments.json).await,
            Command::Leave { whom: None } => leave(&address, arguments.json).await,
            Command::Leave { whom: Some(whom) } => {
                leave(&address_of(&address, whom).await?, arguments.json).await
            }
            Command::Drain { whom, timeout } => {
                drain::run(&address, whom.as_deref(), *timeout, arguments.json).await
            }
            Command::Rebalance(own) => rebalance::run(&address, own, arguments.json).await,
            Command::Restart(own) => restart::run(&address, own, arguments.json).await,
            Command::Plan(command) => plan::run(&address, command, arguments.json).await,
            Command::Raft(command) => raft::run(&address, command, arguments.json).await,
            Command::ServeAlone => serve_alone(&address, arguments.json).await,
            Command::Forget { whom, force } => forget(&address, whom, *force, arguments.json).await,
            Command::Remove { whom, force } => remove(&address, whom, *force, arguments.json).await,
            Command::Wait(goal) => {
                let status = wait(&address, goal).await?;
                if arguments.json { say_json(&status) } else { Ok(()) }
            }
        }
    })
}

#[derive(Deserialize)]
struct Routes {
    routes: Vec<Route>,
}

#[derive(Deserialize)]
struct Route {
    filter: String,
    share: Option<String>,
    durable: bool,
    nodes: Vec<String>,
}

/// A node as identified in the responses to changes.
#[derive(Deserialize)]
struct NodeName {
    id: String,
    name: String,
}

/// Posts a change. Prints the response if `json` is set; otherwise returns the node named under `key`.
async fn change(
    address: &str,
    verb: &str,
    body: Value,
    key: &str,
    json: bool,
) -> Result<Option<String>, Failure> {
    let value = post(address, &format!("/api/v1/cluster/{verb}"), &body).await?;
    if json {
        say_json(&value)?;
        return Ok(None);
    }
    let NodeName { id, name } = parse(address, value[key].clone())?;
    Ok(Some(visible(&format!("{name} ({id})"))))
}

async fn join(address: &str, by: &str, json: bool) -> Result<(), Failure> {
    // A node that had been removed restarts before it can join.
    let body = serde_json::json!({ "address": by });
    let answer = post_across_restart(address, "/api/v1/cluster/join", &body, REJOIN_MAX).await?;
    if json {
        return say_json(&answer);
    }
    let NodeName { id, name } = parse(address, answer["joined"].clone())?;
    say(format_args!("joined via {}", visible(&format!("{name} ({id})"))))
}

/// The HTTP address at which this command reaches the named node.
async fn address_of(first: &str, whom: &str) -> Result<String, Failure> {
    let (status, _) = get_status(first).await?;
    let node = status.live_node(whom)?;
    if node.is_self {
        return Ok(first.to_owned());
    }
    // A loopback address of another machine leads to the node of this one.
    if get_status(&node.http).await.is_ok_and(|(_, answer)| answer["id"] == node.id) {
        return Ok(node.http.clone());
    }
    Err(Failure::new(format!("{whom} cannot be reached at {} from here: run this on its machine", node.http)))
}

async fn leave(address: &str, json: bool) -> Result<(), Failure> {
    let answer = post(address, "/api/v1/cluster/leave", &serde_json::json!({})).await?;
    let NodeName { id, name } = parse(address, answer["leaving"].clone())?;
    let node = visible(&format!("{name} ({id})"));
    await_end(address, &node, &answer["leaving"], false).await?;
    if json { say_json(&answer) } else { say(format_args!("{node} has left")) }
}

/// Waits until this incarnation of a leaving node has ended: the node at `address`, or a peer of it.
pub(super) async fn await_end(
    address: &str,
    node: &str,
    leaving: &Value,
    is_peer: bool,
) -> Result<(), Failure> {
    let deadline = now() + LEAVE_MAX;
    let remains = async || match is_peer {
        true => is_still_live(address, leaving).await,
        false => Ok(still_answers(address, leaving).await),
    };
    while remains().await? {
        if deadline <= now() {
            let waited = humantime::format_duration(LEAVE_MAX);
            return Err(Failure::new(format!("{node} is leaving, but still responds after {waited}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Whether the node at `address` still counts that incarnation of a peer as live.
async fn is_still_live(address: &str, leaving: &Value) -> Result<bool, Failure> {
    let (status, _) = get_status(address).await?;
    let mut live = status.nodes.iter().filter(|node| node.is_live());
    Ok(live.any(|node| leaving["id"] == node.id && leaving["incarnation"] == node.incarnation))
}

/// Whether that incarnation still holds its HTTP port. A new one may have been started there already.
async fn still_answers(address: &str, leaving: &Value) -> bool {
    let asked = send(address, Method::GET, "/api/v1/cluster", String::new());
    let answer = match tokio::time::timeout(POLL_PATIENCE, asked).await {
        Ok(Err(AskError::Connect(_))) => return false,
        Ok(Ok(answer)) => answer,
        // The response was cut off, or the node is busy leaving.
        Ok(Err(_)) | Err(_) => return true,
    };
    let status: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let own = status["nodes"].as_array().and_then(|nodes| nodes.iter().find(|node| node["self"] == true));
    own.is_none_or(|own| own["id"] == leaving["id"] && own["incarnation"] == leaving["incarnation"])
}

async fn serve_alone(address: &str, json: bool) -> Result<(), Failure> {
    match change(address, "serve-alone", serde_json::json!({}), "serving", json).await? {
        Some(node) => say(format_args!("{node} is serving without a majority")),
        None => Ok(()),
    }
}

async fn forget(address: &str, node: &str, force: bool, json: bool) -> Result<(), Failure> {
    let body = serde_json::json!({ "node": node, "force": force });
    match change(address, "forget", body, "forgotten", json).await? {
        Some(node) => say(format_args!("{node} is forgotten")),
        None => Ok(()),
    }
}

async fn remove(address: &str, node: &str, force: bool, json: bool) -> Result<(), Failure> {
    let body = serde_json::json!({ "node": node, "force": force });
    match change(address, "remove", body, "removed", json).await? {
        Some(node) => say(format_args!("{node} is removed")),
        None => Ok(()),
    }
}

async fn nodes(address: &str, json: bool) -> Result<(), Failure> {
    let (status, value) = get_status(address).await?;
    if json {
        return say_json(&serde_json::json!({ "nodes": value["nodes"] }));
    }
    say_table(
        &["node", "id", "incarnation", "address", "state", "routes", "digest"],
        status.nodes.into_iter().map(|node| {
            vec![
                node.name,
                node.id,
                node.incarnation.to_string(),
                node.address,
                node.state,
                node.routes.to_string(),
                node.digest,
            ]
        }),
    )
}

async fn routes(address: &str, json: bool) -> Result<(), Failure> {
    let mut value = get(address, "/api/v1/cluster/routes").await?;
    if let Some(routes) = value["routes"].as_array_mut() {
        // A large table is streamed unsorted.
        routes.sort_cold_by_key(|it| [&it["filter"], &it["share"], &it["durable"]].map(Value::to_string));
    }
    if json {
        return say_json(&value);
    }
    let Routes { routes } = parse(address, value)?;
    let rows = routes.into_iter().map(|route| {
        let share = route.share.unwrap_or_default();
        vec![route.filter, share, yes(route.durable), route.nodes.join(" ")]
    });
    say_list(&["filter", "share", "durable", "nodes"], rows.collect(), "there are no routes")
}

/// The conditions that `wait` waits for.
#[derive(Clone, Debug, clap::Args)]
#[command(group(ArgGroup::new("wanted").required(true).multiple(true)))]
pub(super) struct Goal {
    /// Until the queried node accepts clients; also works for a standalone node
    #[arg(long, group = "wanted")]
    pub(super) ready: bool,
    /// Until every live node has the routes that every live node had when this command began
    #[arg(long, group = "wanted")]
    pub(super) converged: bool,
    /// Until exactly this many nodes are live
    #[arg(long, value_name = "N", group = "wanted")]
    pub(super) nodes: Option<NonZeroUsize>,
    /// Maximum time to wait: seconds, or a duration such as 500ms or 2m
    #[arg(long, value_name = "S", default_value = "30", value_parser = parse_seconds)]
    pub(super) timeout: Duration,
}

/// Seconds such as `30` or `1.5`, or a duration such as `500ms`.
pub(super) fn parse_seconds(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse::<f64>() {
        return Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string());
    }
    humantime::parse_duration(text).map_err(|_| "expected seconds or a duration such as 500ms".to_owned())
}

/// Polls until the goal is reached, and returns the final status.
pub(super) async fn wait(address: &str, goal: &Goal) -> Result<Value, Failure> {
    let deadline = now() + goal.timeout;
    let (mut progress, mut moment) = (Progress::new(), Moment::default());
    loop {
        let left = || deadline.saturating_duration_since(now()).max(POLL_INTERVAL);
        let mut asked = tokio::time::timeout(left(), get_status(address)).await;
        if let Ok(Ok((status, value))) = &mut asked
            && goal.converged
            && tokio::time::timeout(left(), moment.is_reached(address, status)).await == Ok(true)
        {
            (status.converged, value["converged"]) = (true, true.into());
        }
        let missing = match asked {
            Ok(Ok((status, value))) => match goal.missing(&status) {
                None if goal.ready && !status.ready => not_ready(address).await,
                None => return Ok(value),
                Some(missing) => missing,
            },
            Ok(Err(failure)) if is_turned_away() => return Err(failure),
            Ok(Err(Failure::Message(message))) => message,
            Ok(Err(Failure::OutputClosed)) | Err(_) => format!("no response from {address}"),
        };
        if deadline <= now() {
            let waited = humantime::format_duration(goal.timeout);
            return Err(Failure::new(format!("timed out after {waited}: {}", visible(&missing))));
        }
        progress.show(&missing);
        tokio::time::sleep(POLL_INTERVAL.min(deadline.saturating_duration_since(now()))).await;
    }
}

impl Goal {
    /// Describes the unmet conditions of the cluster; `None` if all hold.
    fn missing(&self, status: &Status) -> Option<String> {
        let mut missing = Vec::new();
        let live = status.nodes.iter().filter(|node| node.is_live()).count();
        if let Some(wanted) = self.nodes
            && wanted.get() != live
        {
            missing.push(format!("{live} of {wanted} nodes live"));
        }
        if self.converged && !status.converged {
            missing.push("not converged".to_owned());
        }
        if missing.is_empty() {
            return None;
        }
        for node in &status.nodes {
            if !node.is_live() {
                let reason =
                    if node.reason.is_empty() { String::new() } else { format!(" ({})", node.reason) };
                missing.push(format!("{} is {}{reason}", node.name, node.state));
            } else if 0 < node.lag {
                let changes = if node.lag == 1 { "change" } else { "changes" };
                missing.push(format!("{} is {} route {changes} ahead", node.name, node.lag));
            } else if !node.digest_agrees {
                missing.push(format!("the routes of {} differ", node.name));
            }
        }
        Some(missing.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, state: &str, lag: u64, digest_agrees: bool) -> Value {
        serde_json::json!({
            "id": "00", "name": name, "address": "127.0.0.1:7946", "self": false, "incarnation": 1,
            "state": state, "link": "up", "routes": 0, "lag": lag, "digest": "00",
            "digest_agrees": digest_agrees, "seen_ms_ago": 0, "unacked": 0, "reason": "", "alarm": "",
        })
    }

    fn check(nodes: &[Value], converged: bool, goal: (bool, Option<usize>), expected: Option<&str>) {
        let value = serde_json::json!({
            "cluster": "flock", "id": "00", "name": "node1", "ready": true, "converged": converged,
            "partition_suspected": false, "nodes": nodes,
        });
        let status: Status = serde_json::from_value(value).unwrap();
        let nodes = goal.1.and_then(NonZeroUsize::new);
        let goal = Goal { ready: false, converged: goal.0, nodes, timeout: Duration::ZERO };
        assert_eq!(goal.missing(&status).as_deref(), expected, "{status:?}");
    }

    #[test]
    fn cluster_wait_describes_unmet_conditions_in_one_line() {
        let live = |name| node(name, "live", 0, true);
        check(&[live("a"), live("b")], true, (true, Some(2)), None);
        check(&[live("a"), live("b")], true, (false, None), None);
        check(&[live("a"), live("b")], false, (false, Some(2)), None);
        check(&[live("a")], true, (true, Some(2)), Some("1 of 2 nodes live"));
        check(&[live("a"), live("b"), live("c")], true, (true, Some(2)), Some("3 of 2 nodes live"));
        check(
            &[live("a"), node("b", "down", 0, true)],
            true,
            (true, Some(2)),
            Some("1 of 2 nodes live, b is down"),
        );
        check(
            &[live("a"), node("b", "live", 1, false)],
            false,
            (true, None),
            Some("not converged, b is 1 route change ahead"),
        );
        check(
            &[live("a"), node("b", "live", 5, false), node("c", "live", 0, false)],
            false,
            (true, Some(3)),
            Some("not converged, b is 5 route changes ahead, the routes of c differ"),
        );
    }

    #[test]
    fn a_timeout_is_seconds_or_a_duration() {
        let check = |text, expected| assert_eq!(parse_seconds(text).ok(), expected, "{text:?}");
        check("30", Some(Duration::from_secs(30)));
        check("1.5", Some(Duration::from_millis(1_500)));
        check("500ms", Some(Duration::from_millis(500)));
        check("-1", None);
        check("soon", None);
    }
}
