//! `flockmq cluster status`: one node's view of the cluster, with warnings.

use std::time::Duration;

use flockmq_mqtt::sorting::SortCold as _;
use serde::Deserialize;
use serde_json::Value;

use super::api::{get, look_up, parse};
use super::console::{Failure, say, say_json, say_table, visible};

/// The displayed fields of GET /api/v1/cluster.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Status {
    pub(super) cluster: String,
    name: String,
    pub(super) ready: bool,
    pub(super) converged: bool,
    partition_suspected: bool,
    #[serde(default)]
    shared_names: Vec<String>,
    pub(super) nodes: Vec<NodeStatus>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct NodeStatus {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) address: String,
    #[serde(default)]
    pub(super) http: String,
    #[serde(rename = "self")]
    pub(super) is_self: bool,
    pub(super) incarnation: u64,
    pub(super) state: String,
    #[serde(default)]
    state_for_ms: u64,
    link: String,
    pub(super) routes: u64,
    pub(super) lag: u64,
    pub(super) digest: String,
    pub(super) digest_agrees: bool,
    seen_ms_ago: u64,
    unacked: u64,
    pub(super) reason: String,
    pub(super) alarm: String,
}

impl Status {
    /// The one live node with this name, id or short id.
    pub(super) fn live_node(&self, whom: &str) -> Result<&NodeStatus, Failure> {
        let is_meant = |node: &&NodeStatus| node.name == whom || 8 <= whom.len() && node.id.starts_with(whom);
        match self.nodes.iter().filter(|node| node.is_live()).filter(is_meant).collect::<Vec<_>>()[..] {
            [node] => Ok(node),
            [] if self.nodes.iter().filter(is_meant).any(|node| node.state == "down") => Err(Failure::new(
                format!("{whom:?} is down: start it, or remove it with `flockmq cluster forget`"),
            )),
            [] => Err(Failure::new(format!("no live node has the name or id {whom:?}"))),
            _ => Err(Failure::new(format!("several nodes are named {whom:?}: give the id"))),
        }
    }
}

impl NodeStatus {
    pub(super) fn is_live(&self) -> bool {
        self.state == "live"
    }

    /// Whether the cluster has forgotten this node. Only the node itself reports this state.
    pub(super) fn is_forgotten(&self) -> bool {
        self.state == "forgotten"
    }
}

pub(super) async fn get_status(address: &str) -> Result<(Status, Value), Failure> {
    let value = get(address, "/api/v1/cluster").await?;
    Ok((parse(address, value.clone())?, value))
}

/// The words "not ready", followed by the reasons that the node's health check gives.
pub(super) async fn not_ready(address: &str) -> String {
    let health = look_up(address, "/health/ready").await.map(|(health, _)| health).unwrap_or_default();
    let reasons: Vec<String> = parse(address, health["reasons"].clone()).unwrap_or_default();
    let separator = if reasons.is_empty() { "" } else { ": " };
    visible(&format!("not ready{separator}{}", reasons.join("; ")))
}

pub(super) async fn status(address: &str, json: bool) -> Result<(), Failure> {
    let (mut status, value) = get_status(address).await?;
    if json {
        return say_json(&value);
    }
    let ready = if status.ready { "ready".to_owned() } else { not_ready(address).await };
    let name = visible(&status.name);
    if status.cluster.is_empty() {
        say(format_args!("{name} is a standalone node, {ready}"))?;
        return warnings(&status).iter().try_for_each(|line| say(visible(line)));
    }
    let live = status.nodes.iter().filter(|node| node.is_live()).count();
    say(format_args!(
        "cluster {} as seen by {name}: {live} of {} nodes live, {}, {ready}",
        visible(&status.cluster),
        status.nodes.len(),
        if status.converged { "converged" } else { "not converged" },
    ))?;
    for line in warnings(&status) {
        say(format_args!("{}", visible(&line)))?;
    }
    say(format_args!(""))?;
    status.nodes.sort_cold_by_key(|node| (!node.is_self, node.name.clone()));
    let header =
        ["node", "address", "state", "link", "routes", "lag", "in sync", "seen", "unacked", "reason"];
    say_table(
        &header,
        status.nodes.into_iter().map(|node| {
            let name = if node.is_self { format!("{} (queried)", node.name) } else { node.name };
            let seen = if node.is_self { String::new() } else { ago(node.seen_ms_ago) };
            vec![
                name,
                node.address,
                node.state,
                node.link,
                node.routes.to_string(),
                node.lag.to_string(),
                yes(node.digest_agrees),
                seen,
                node.unacked.to_string(),
                node.reason,
            ]
        }),
    )
}

/// Problems that need an operator's attention, one per line.
fn warnings(status: &Status) -> Vec<String> {
    let mut lines = Vec::new();
    let own = status.nodes.iter().find(|node| node.is_forgotten());
    lines.extend(own.map(|own| format!("{}: {}", own.name, own.reason)));
    if status.partition_suspected {
        let missing = status.nodes.iter().filter(|node| matches!(node.state.as_str(), "suspect" | "down"));
        let missing: Vec<String> = missing
            .map(|node| format!("{} {} for {}", node.name, node.state, time(node.state_for_ms)))
            .collect();
        lines.push(format!("partition suspected: {}", missing.join(", ")));
    }
    let alarms = status.nodes.iter().filter(|node| !node.alarm.is_empty());
    lines.extend(alarms.map(|node| format!("alarm: {}: {}", node.name, node.alarm)));
    let shared = status.shared_names.iter();
    lines.extend(shared.map(|name| format!("several nodes are named {name}: give each its own node.name")));
    lines
}

/// A flag in a table.
pub(super) fn yes(flag: bool) -> String {
    if flag { "yes" } else { "no" }.to_owned()
}

fn ago(ms: u64) -> String {
    format!("{} ago", time(ms))
}

/// Formats a duration, with milliseconds only below ten seconds.
fn time(ms: u64) -> humantime::FormattedDuration {
    let precise = Duration::from_millis(ms);
    let rounded = if ms < 10_000 { precise } else { Duration::from_secs(precise.as_secs()) };
    humantime::format_duration(rounded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, state: &str) -> Value {
        serde_json::json!({
            "id": "00", "name": name, "address": "127.0.0.1:7946", "self": false, "incarnation": 1,
            "state": state, "link": "up", "routes": 0, "lag": 0, "digest": "00",
            "digest_agrees": true, "seen_ms_ago": 0, "unacked": 0, "reason": "", "alarm": "",
        })
    }

    #[test]
    fn status_warns_of_partitions_alarms_and_forgotten_nodes() {
        let check = |nodes: Vec<Value>, suspected: bool, expected: &[&str]| {
            let value = serde_json::json!({
                "cluster": "flock", "name": "node1", "ready": true, "converged": false, "nodes": nodes,
                "partition_suspected": suspected,
            });
            assert_eq!(warnings(&serde_json::from_value(value).unwrap()), expected);
        };
        let with = |mut node: Value, key: &str, value: Value| {
            node[key] = value;
            node
        };
        check(vec![node("a", "live")], false, &[]);
        let down = with(node("b", "down"), "state_for_ms", 12_345.into());
        let suspect = with(node("c", "suspect"), "state_for_ms", 1_200.into());
        let suspect = with(suspect, "alarm", "no link".into());
        check(
            vec![down, suspect],
            true,
            &["partition suspected: b down for 12s, c suspect for 1s 200ms", "alarm: c: no link"],
        );
        check(vec![with(node("a", "forgotten"), "reason", "restart it".into())], false, &["a: restart it"]);
    }
}
