//! `flockmq cluster drain`: asks a node to hand over its clients and unreplicated data, and shows the
//! progress.

use std::io::{IsTerminal, stdout};
use std::time::Duration;

use flockmq_runtime::net::clock::now;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{get, parse, post};
use super::cluster::await_end;
use super::console::{Failure, Progress, say, say_json, visible};
use super::status::get_status;

const PATH: &str = "/api/v1/cluster/drain";
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between progress lines when stdout is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(1);
/// Width of the progress bar.
const BAR_LEN: u64 = 20;

#[derive(Deserialize)]
struct Answer {
    id: String,
    name: String,
    drain: Option<Report>,
}

/// The state that remains on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
struct Report {
    done: bool,
    peers: u64,
    connections: u64,
    sessions: u64,
    moving: bool,
    delayed: u64,
    unacknowledged: u64,
    retained: u64,
    #[serde(default)]
    vote: bool,
}

/// Drains the node at `address`, or through it the node that `whom` names.
pub(super) async fn run(
    address: &str,
    whom: Option<&str>,
    timeout: Duration,
    json: bool,
) -> Result<(), Failure> {
    let deadline = now() + timeout;
    let peer = peer_id(address, whom).await?;
    let (order_path, progress_path) = match &peer {
        Some(id) => (format!("{PATH}/{id}"), format!("/api/v1/at/{id}/cluster/drain")),
        None => (PATH.to_owned(), PATH.to_owned()),
    };
    let mut value = post(address, &order_path, &json!({})).await?;
    let mut progress = Progress::new();
    let mut most = 0;
    let mut line_at = now();
    loop {
        let answer: Answer = parse(address, value.clone())?;
        let node = visible(&format!("{} ({})", answer.name, answer.id));
        let has_begun = answer.drain.is_some();
        let report = answer.drain.unwrap_or_default();
        if report.done {
            drop(progress);
            await_end(address, &node, &value, peer.is_some()).await?;
            return if json { say_json(&value) } else { say(format_args!("{node} is drained and has left")) };
        }
        most = most.max(report.things());
        let text = if has_begun { report.describe() } else { "begins".to_owned() };
        if deadline <= now() {
            let waited = humantime::format_duration(timeout);
            if json {
                say_json(&value)?;
            }
            return Err(Failure::new(format!("{node} was not drained within {waited}: {text}")));
        }
        progress.show(&format!("{} {text}", bar(report.things(), most)));
        if !json && !stdout().is_terminal() && line_at <= now() {
            line_at = now() + LINE_INTERVAL;
            say(format_args!("{text}"))?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        value = look(address, &progress_path).await?;
    }
}

/// The id of the named node; `None` if the node at `address` is meant.
async fn peer_id(address: &str, whom: Option<&str>) -> Result<Option<String>, Failure> {
    let Some(whom) = whom else { return Ok(None) };
    let (status, _) = get_status(address).await?;
    let node = status.live_node(whom)?;
    Ok((!node.is_self).then(|| node.id.clone()))
}

/// Polls the progress. A drained node waits for this command before exiting, so if it is gone it stopped for
/// another reason.
async fn look(address: &str, path: &str) -> Result<Value, Failure> {
    get(address, path).await.map_err(|failure| match failure {
        Failure::Message(message) => Failure::new(format!(
            "the node became unreachable before it reported the end of the drain: {message}"
        )),
        closed @ Failure::OutputClosed => closed,
    })
}

impl Report {
    /// The remaining work, counted in items of roughly equal cost.
    fn things(&self) -> u64 {
        self.connections + self.sessions + self.delayed
    }

    fn describe(&self) -> String {
        let counted = [
            (self.connections, "clients connected"),
            (self.sessions, "sessions"),
            (self.delayed, "delayed messages"),
            (self.unacknowledged, "messages not acknowledged by peers"),
            (self.retained, "retained messages not confirmed by another node"),
        ];
        let mut left: Vec<String> =
            counted.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!("{n} {what}")).collect();
        if self.moving && self.sessions == 0 {
            left.push("session moves in progress".to_owned());
        }
        if self.vote {
            left.push("its Raft vote".to_owned());
        }
        if self.peers == 0 {
            left.push("no live peer accepts them".to_owned());
        }
        if left.is_empty() { "begins".to_owned() } else { format!("left: {}", left.join(", ")) }
    }
}

fn bar(left: u64, most: u64) -> String {
    let gone = (most - left.min(most)) * BAR_LEN / most.max(1);
    (0..BAR_LEN).map(|n| if n < gone { '#' } else { '.' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_progress_is_described_in_one_line() {
        let check = |report: Report, expected: &str| assert_eq!(report.describe(), expected);
        let quiet = Report { peers: 2, ..Report::default() };
        check(quiet.clone(), "begins");
        check(Report { vote: true, ..quiet.clone() }, "left: its Raft vote");
        check(
            Report { connections: 3, sessions: 5, moving: true, ..quiet.clone() },
            "left: 3 clients connected, 5 sessions",
        );
        check(Report { moving: true, ..quiet.clone() }, "left: session moves in progress");
        check(
            Report { delayed: 1, unacknowledged: 2, retained: 4, ..quiet },
            "left: 1 delayed messages, 2 messages not acknowledged by peers, 4 retained messages not \
             confirmed by another node",
        );
        check(Report { sessions: 1, ..Report::default() }, "left: 1 sessions, no live peer accepts them");
    }

    #[test]
    fn progress_bar_fills_as_the_drain_proceeds() {
        assert_eq!(bar(10, 10), "....................");
        assert_eq!(bar(5, 10), "##########..........");
        assert_eq!(bar(0, 10), "####################");
        assert_eq!(bar(0, 0), "....................");
    }
}
