//! Polls nodes over HTTP until their route tables have converged.

use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::now;
use serde::Deserialize;

use crate::cli::api::{get, log_in_by_environment, parse};
use crate::cli::console::{Failure, Progress};

/// Polling interval, and thus the resolution of the reported times.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The fields of GET /api/v1/cluster that are used here.
#[derive(Debug, Deserialize)]
struct Status {
    name: String,
    nodes: Vec<Node>,
}

#[derive(Debug, Deserialize)]
struct Node {
    id: String,
    #[serde(rename = "self")]
    is_self: bool,
    routes: u64,
    digest: String,
}

/// Polls until every node's copy of each route table matches its owner's, with at least `routes_min` routes
/// in total. Returns the time of convergence.
pub(super) async fn reached(
    http: &[String],
    routes_min: u64,
    timeout: Duration,
    progress: &mut Progress,
) -> Result<Instant, Failure> {
    log_in_by_environment()?;
    let deadline = now() + timeout;
    loop {
        let mut statuses = Vec::with_capacity(http.len());
        for address in http {
            let status: Status = parse(address, get(address, "/api/v1/cluster").await?)?;
            statuses.push(status);
        }
        let at = now();
        let Some(missing) = missing(&statuses, routes_min) else { return Ok(at) };
        if deadline <= at {
            let waited = humantime::format_duration(timeout);
            return Err(Failure::new(format!("the nodes are not in sync after {waited}: {missing}")));
        }
        progress.show(&missing);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Describes the first difference between the nodes; `None` if they have converged.
fn missing(statuses: &[Status], routes_min: u64) -> Option<String> {
    let mut owned = 0;
    for status in statuses {
        let Some(own) = status.nodes.iter().find(|node| node.is_self) else {
            return Some(format!("{} does not report its own status", status.name));
        };
        owned += own.routes;
        for other in statuses {
            let held = other.nodes.iter().find(|node| node.id == own.id);
            let (routes, digest) = held.map_or((0, ""), |held| (held.routes, held.digest.as_str()));
            if (routes, digest) != (own.routes, own.digest.as_str()) {
                return Some(format!("{} holds {routes} of {}'s {}", other.name, status.name, own.routes));
            }
        }
    }
    (owned < routes_min).then(|| format!("{owned} of {routes_min} routes have arrived"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(name: &str, nodes: &[(&str, u64, &str)]) -> Status {
        let nodes = nodes
            .iter()
            .map(|&(id, routes, digest)| Node {
                id: id.to_owned(),
                is_self: id == name,
                routes,
                digest: digest.to_owned(),
            })
            .collect();
        Status { name: name.to_owned(), nodes }
    }

    #[test]
    fn routes_converge_when_every_copy_matches_its_owner() {
        let check = |second: &[(&str, u64, &str)], routes_min: u64, expected: Option<&str>| {
            let first = status("a", &[("a", 5, "x"), ("b", 2, "y")]);
            assert_eq!(missing(&[first, status("b", second)], routes_min).as_deref(), expected);
        };
        check(&[("b", 2, "y"), ("a", 5, "x")], 7, None);
        check(&[("b", 2, "y"), ("a", 5, "x")], 8, Some("7 of 8 routes have arrived"));
        check(&[("b", 2, "y"), ("a", 4, "z")], 0, Some("b holds 4 of a's 5"));
        check(&[("b", 2, "y"), ("a", 5, "z")], 0, Some("b holds 5 of a's 5"));
        check(&[("b", 2, "y")], 0, Some("b holds 0 of a's 5"));
        check(&[("b", 3, "z"), ("a", 5, "x")], 0, Some("a holds 2 of b's 3"));
        check(&[("a", 5, "x")], 0, Some("b does not report its own status"));
    }
}
