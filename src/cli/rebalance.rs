//! `flockmq cluster rebalance`: repeats the rounds of a rebalance, and shows the progress.

use std::io::{IsTerminal, stdout};
use std::num::NonZeroU32;
use std::time::Duration;

use flockmq_runtime::net::clock::now;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{parse, post};
use super::console::{Failure, Progress, say, say_json, say_table, visible};

const ROUND: Duration = Duration::from_secs(1);
/// Time without progress after which the rebalance is given up.
const STALL_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default, clap::Args)]
pub(super) struct Arguments {
    /// Move nothing; show the clients that would be moved, and how many have a Will or a clean session
    #[arg(long)]
    dry_run: bool,
    /// Maximum number of clients to disconnect per second; 500 by default
    #[arg(long, value_name = "N")]
    rate: Option<NonZeroU32>,
}

#[derive(Deserialize)]
struct Round {
    state: String,
    returning_to: Option<String>,
    in_transit: u64,
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    connections: u64,
    surplus: u64,
    offline: u64,
    offline_surplus: u64,
    moved: u64,
    returned: u64,
    wills: u64,
    clean_sessions: u64,
}

pub(super) async fn run(address: &str, arguments: &Arguments, json: bool) -> Result<(), Failure> {
    let (round, value, failure) = rounds(address, arguments, json).await?;
    match (json, arguments.dry_run) {
        (true, _) => say_json(&value)?,
        (false, true) => round.show_plan()?,
        (false, false) => round.show_result()?,
    }
    failure.map_or(Ok(()), Err)
}

/// Rebalances with the defaults. Returns a line about the outcome, which may be a failure.
pub(super) async fn after_restart(address: &str, is_quiet: bool) -> String {
    match rounds(address, &Arguments::default(), is_quiet).await {
        Ok((round, _, None)) => format!("the clients are balanced: {}", round.spread()),
        Ok((_, _, Some(Failure::Message(reason)))) | Err(Failure::Message(reason)) => {
            format!("the clients are not balanced: {reason}")
        }
        Ok(_) | Err(_) => "the clients are not balanced".to_owned(),
    }
}

/// Returns the last round, also as JSON, and the reason for which the nodes are not even.
async fn rounds(
    address: &str,
    arguments: &Arguments,
    is_quiet: bool,
) -> Result<(Round, Value, Option<Failure>), Failure> {
    let order = json!({ "run": rand::random::<u32>(), "rate": arguments.rate, "dry_run": arguments.dry_run });
    let (mut progress, mut least, mut advanced_at) = (Progress::new(), u64::MAX, now());
    loop {
        let began = now();
        let value = post(address, "/api/v1/cluster/rebalance", &order).await?;
        let round: Round = parse(address, value.clone())?;
        let (surplus, offline) = (round.sum(|it| it.surplus), round.sum(|it| it.offline_surplus));
        if surplus + offline + round.in_transit < least {
            (least, advanced_at) = (surplus + offline + round.in_transit, began);
        }
        if arguments.dry_run || round.state == "even" {
            return Ok((round, value, None));
        }
        if let Some(reason) = round.obstacle(advanced_at + STALL_MAX <= began) {
            return Ok((round, value, Some(Failure::new(visible(&reason)))));
        }
        let (spread, away) = (round.spread(), round.in_transit);
        let text =
            format!("{spread}; to move: {surplus} clients, {offline} offline sessions; reconnecting: {away}");
        progress.show(&text);
        if !is_quiet && !stdout().is_terminal() {
            say(text)?;
        }
        tokio::time::sleep_until((began + ROUND).into()).await;
    }
}

impl Round {
    fn sum(&self, figure: fn(&Node) -> u64) -> u64 {
        self.nodes.iter().map(figure).sum()
    }

    fn spread(&self) -> String {
        visible(
            &self
                .nodes
                .iter()
                .map(|it| format!("{} {}", it.name, it.connections))
                .collect::<Vec<_>>()
                .join(", "),
        )
    }

    /// The reason to give up.
    fn obstacle(&self, is_stalled: bool) -> Option<String> {
        let waited = humantime::format_duration(STALL_MAX);
        match &self.returning_to {
            Some(name) => Some(format!(
                "stopped, because clients keep returning to {name}: {} of {} reconnected to the same node. They \
                 connect to it directly, or the load balancer hashes their address: use least-connections balancing",
                self.sum(|it| it.returned),
                self.sum(|it| it.moved),
            )),
            None if !is_stalled => None,
            None if 0 < self.in_transit => Some(format!(
                "stopped, because {} clients have not reconnected within {waited}",
                self.in_transit
            )),
            None => Some(format!(
                "stopped, because the balance has not improved within {waited}: check that the load balancer knows \
                 all nodes"
            )),
        }
    }

    fn show_plan(&self) -> Result<(), Failure> {
        let header = ["node", "clients", "to move", "with a Will", "clean", "offline sessions", "to move"];
        let figures = |it: &Node| {
            [it.connections, it.surplus, it.wills, it.clean_sessions, it.offline, it.offline_surplus]
        };
        say_table(&header, self.nodes.iter().map(|it| it.row(figures(it))))?;
        say(format_args!(
            "\n{} clients would be disconnected: {} have a Will, and {} a clean session. {} offline sessions would move.",
            self.sum(|it| it.surplus),
            self.sum(|it| it.wills),
            self.sum(|it| it.clean_sessions),
            self.sum(|it| it.offline_surplus),
        ))
    }

    fn show_result(&self) -> Result<(), Failure> {
        let rows = self.nodes.iter().map(|it| it.row([it.connections, it.offline, it.moved, it.returned]));
        say_table(&["node", "clients", "offline sessions", "disconnected", "returned"], rows)
    }
}

impl Node {
    fn row(&self, figures: impl IntoIterator<Item = u64>) -> Vec<String> {
        [self.name.clone()].into_iter().chain(figures.into_iter().map(|it| it.to_string())).collect()
    }
}
