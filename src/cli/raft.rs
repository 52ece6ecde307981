//! `flockmq cluster raft`: shows and changes the Raft group.

use clap::Subcommand;
use serde::Deserialize;
use serde_json::json;

use super::api::{get, look_up, parse, post};
use super::console::{Failure, say, say_json, say_table, visible};

const PATH: &str = "/api/v1/cluster/raft";
/// The length of a short node id.
const ID_CHARS: usize = 8;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Show the leader, the voters and learners, and the nodes that have a lease
    #[command(after_help = "Examples:
  flockmq cluster raft status --node 10.0.0.5:8080")]
    Status,
    /// Make a node a voter
    #[command(after_help = "Examples:
  flockmq cluster raft add node4

The number of voters stays odd, so another voter may become a learner.")]
    Add(Node),
    /// Make a voter a learner, or remove a node that is out and down
    #[command(after_help = "Examples:
  flockmq cluster raft remove node3

A running voter needs a learner to take its vote. The clients of a removed node may start new sessions.")]
    Remove(Node),
    /// Make a voter the leader
    #[command(after_help = "Examples:
  flockmq cluster raft transfer node2")]
    Transfer(Node),
    /// Bootstrap a new group on the queried node, after most voters are permanently lost
    #[command(after_help = "Examples:
  flockmq cluster raft recover --node 10.0.0.5:8080

Run it on one node only, and only if the missing voters are really lost, and not just unreachable. The other \
nodes join automatically.")]
    Recover,
    /// Make the queried node's group join another one that it has links to
    #[command(after_help = "Examples:
  flockmq cluster raft join --discard --node 10.0.0.5:8080")]
    Join {
        /// Confirm that the queried node's group loses its log; sessions and messages are kept
        #[arg(long, required = true)]
        discard: bool,
    },
    /// End the guarantees of Raft mode, before a rolling restart in gossip mode
    #[command(after_help = "Examples:
  flockmq cluster raft disable")]
    Disable,
}

#[derive(Debug, clap::Args)]
pub(super) struct Node {
    /// The node's id, or its short id or name if unique
    #[arg(value_name = "NODE")]
    whom: String,
}

#[derive(Deserialize)]
struct Status {
    mode: String,
    term: u64,
    leader: Option<String>,
    reason: String,
    alarm: String,
    applied: u64,
    claims: u64,
    nodes: Vec<Line>,
}

#[derive(Deserialize)]
struct Line {
    id: String,
    name: String,
    role: String,
    state: String,
    is_linked: bool,
    lag: Option<u64>,
}

/// The voters of the group after the death of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub(super) struct Quorum {
    pub(super) voters: usize,
    /// The linked voters besides that node.
    pub(super) remaining: usize,
    pub(super) holds: bool,
}

impl Quorum {
    /// Asks the node at `address`. `None` if its flock needs no quorum.
    pub(super) async fn without(address: &str, id: &str) -> Result<Option<Self>, Failure> {
        // A node in gossip mode refuses the request.
        let (answer, None) = look_up(address, PATH).await? else { return Ok(None) };
        let Status { mode, nodes, .. } = parse(address, answer)?;
        let all = || nodes.iter().filter(|node| node.role == "voter");
        let (voters, remaining) = (all().count(), all().filter(|it| it.is_linked && it.id != id).count());
        Ok((0 < voters && mode != "disabled").then_some(Self {
            voters,
            remaining,
            holds: voters < 2 * remaining,
        }))
    }
}

pub(super) async fn run(address: &str, command: &Command, as_json: bool) -> Result<(), Failure> {
    let change = async |name: &str, body| post(address, &format!("{PATH}/{name}"), &body).await;
    let answer = match command {
        Command::Status => get(address, PATH).await,
        Command::Add(node) => change("add", json!({ "node": node.whom })).await,
        Command::Remove(node) => change("remove", json!({ "node": node.whom })).await,
        Command::Transfer(node) => change("transfer", json!({ "node": node.whom })).await,
        Command::Recover => change("recover", json!({})).await,
        Command::Join { discard } => change("join", json!({ "discard": discard })).await,
        Command::Disable => change("disable", json!({})).await,
    }?;
    if as_json { say_json(&answer) } else { show(parse(address, answer)?) }
}

fn show(Status { mode, term, leader, reason, alarm, applied, claims, nodes }: Status) -> Result<(), Failure> {
    let row = |Line { id, name, role, state, is_linked, lag }: Line| {
        let role = if leader.as_ref() == Some(&id) && is_linked { "leader".to_owned() } else { role };
        let link = if is_linked { "up" } else { "down" }.to_owned();
        let lag = lag.map(|lag| lag.to_string()).unwrap_or_default();
        vec![name, id.chars().take(ID_CHARS).collect(), role, state, link, lag]
    };
    let voters = || nodes.iter().filter(|node| node.role == "voter");
    let spare = voters().filter(|node| node.is_linked).count().saturating_sub(voters().count() / 2 + 1);
    if !nodes.is_empty() {
        say_table(&["node", "id", "role", "state", "link", "lag"], nodes.into_iter().map(row))?;
    }
    say(visible(&format!(
        "mode {mode}, term {term}, index {applied}, {claims} claims; voters that may fail: {spare}"
    )))?;
    [("no lease", reason), ("alarm", alarm)]
        .into_iter()
        .filter(|(_, text)| !text.is_empty())
        .try_for_each(|(kind, text)| say(format_args!("{kind}: {}", visible(&text))))
}
