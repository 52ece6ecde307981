//! `flockmq cluster restart`: restarts one node after the other, and waits for the cluster to recover in between.

use std::time::Duration;

use flockmq_runtime::net::clock::now;
use serde::Deserialize;
use serde_json::json;

use super::api::{Place, is_turned_away, parse, post};
use super::cluster::parse_seconds;
use super::console::{Failure, Progress, say, say_json, visible};
use super::convergence::Moment;
use super::rebalance;
use super::status::{NodeStatus, get_status};

const PATH: &str = "/api/v1/cluster/restart";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of one look at the cluster.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a restarted node must stay ready. Load balancers need a health check or two before they use it again.
const READY_FOR: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// Check that every node could be restarted, and restart none
    #[arg(long)]
    dry_run: bool,
    /// Do not rebalance the clients afterwards
    #[arg(long)]
    no_rebalance: bool,
    /// Maximum time to wait for each node: seconds, or a duration such as 30m
    #[arg(long, value_name = "S", default_value = "10m", value_parser = parse_seconds)]
    timeout: Duration,
}

#[derive(Deserialize)]
struct Checked {
    nodes: Vec<Named>,
    absent: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    id: String,
    name: String,
}

pub(super) async fn run(address: &str, arguments: &Arguments, json: bool) -> Result<(), Failure> {
    let tell = |line: String| if json { Ok(()) } else { say(visible(&line)) };
    let Checked { nodes, absent } = parse(address, post(address, PATH, &json!({})).await?)?;
    absent.iter().try_for_each(|it| tell(format!("{} is not running, and is skipped", it.name)))?;
    let mut restarted = Vec::new();
    // The asked node comes last, so that it can report on the others even if its own restart fails.
    for Named { id, name } in nodes.iter().rev() {
        if arguments.dry_run {
            tell(format!("{name} can be restarted"))?;
            continue;
        }
        let stopped = |failure| match failure {
            Failure::Message(reason) => {
                let count = format!("{} of {} nodes were restarted", restarted.len(), nodes.len());
                Failure::new(visible(&format!("stopped at {name}, after {count}: {reason}")))
            }
            closed @ Failure::OutputClosed => closed,
        };
        tell(format!(
            "restarting {name} ({} of {}); it continues even if this command is interrupted",
            restarted.len() + 1,
            nodes.len()
        ))?;
        restart(address, id, nodes.len(), arguments.timeout).await.map_err(stopped)?;
        tell(format!("{name} is ready, and replication is complete"))?;
        restarted.push(name);
    }
    let rebalances = !arguments.dry_run && !arguments.no_rebalance && 1 < nodes.len();
    let rebalance = if rebalances { Some(rebalance::after_restart(address, json).await) } else { None };
    match json {
        true => say_json(&json!({ "restarted": restarted, "rebalance": rebalance })),
        false => rebalance.map_or(Ok(()), say),
    }
}

async fn restart(address: &str, id: &str, nodes: usize, timeout: Duration) -> Result<(), Failure> {
    let (before, _) = get_status(address).await?;
    let old =
        before.nodes.iter().find(|it| it.id == id).ok_or_else(|| Failure::new("it is no longer a member"))?;
    post(address, PATH, &json!({ "node": id })).await?;
    let (deadline, mut progress, mut moment, mut ready_since) =
        (now() + timeout, Progress::new(), Moment::default(), None);
    loop {
        let looked =
            tokio::time::timeout(POLL_TIMEOUT, check_recovery(address, old, nodes, &mut moment)).await;
        let missing = match looked {
            Ok(Ok(())) if *ready_since.get_or_insert_with(now) + READY_FOR <= now() => return Ok(()),
            Ok(Ok(())) => None,
            Ok(Err(failure)) if is_turned_away() => return Err(failure),
            Ok(Err(Failure::Message(missing))) => Some(missing),
            Ok(Err(Failure::OutputClosed)) | Err(_) => Some(format!("no response from {address}")),
        };
        if let Some(missing) = missing {
            if deadline <= now() {
                return Err(Failure::new(format!(
                    "not done within {}: {missing}",
                    humantime::format_duration(timeout)
                )));
            }
            progress.show(&visible(&missing));
            ready_since = None;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Fails with the first thing that the cluster still lacks after the restart of `old`.
async fn check_recovery(
    address: &str,
    old: &NodeStatus,
    nodes: usize,
    moment: &mut Moment,
) -> Result<(), Failure> {
    let require = |holds: bool, missing: String| if holds { Ok(()) } else { Err(Failure::new(missing)) };
    let (status, _) = get_status(address).await?;
    let live: Vec<&NodeStatus> = status.nodes.iter().filter(|it| it.is_live()).collect();
    let is_old = |it: &&NodeStatus| (&it.id, it.incarnation) == (&old.id, old.incarnation);
    require(!live.iter().any(is_old), format!("{} is handing over its clients", old.name))?;
    // A node without a data directory returns with another id.
    let is_back = live.iter().any(|it| it.id == old.id || it.address == old.address || it.name == old.name);
    require(is_back, format!("{} has not come back: see its log", old.name))?;
    require(nodes <= live.len(), format!("{} of {nodes} nodes are live", live.len()))?;
    for node in &live {
        let place =
            if node.is_self { Place::first(address) } else { Place::other(address, &node.id, &node.http) };
        let own = place.get("cluster").await?;
        let count = |name: &str| own["copies"][name].as_u64().unwrap_or_default();
        require(own["ready"] == true, format!("{} is not ready", node.name))?;
        let is_complete =
            count("wanted").min(live.len() as u64) <= count("present") && count("adopting") == 0;
        require(is_complete, format!("the replication of {} is not complete", node.name))?;
    }
    require(moment.is_reached(address, &status).await, "the routes have not converged".to_owned())
}
