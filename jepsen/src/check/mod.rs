//! Turns a history into verdicts. The checks are pure functions, so tests can run them on synthetic
//! histories.

pub(crate) mod apps;
mod availability;
pub(crate) mod bridges;
mod calm;
mod crowd;
mod damage;
mod delivery;
mod devices;
mod facts;
mod merged;
mod moves;
#[cfg(test)]
mod one_fault_tests;
mod outage;
mod presence;
mod retained;
mod sessions;
mod shared;
mod strangers;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod told;
mod wills;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::history::{Log, MS, Nanos, SECOND};
use facts::Facts;

/// The parameters of a cell's checks. The guarantees depend on the kind of node.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Terms {
    /// The checks of the cell, by name.
    pub(crate) checks: Vec<String>,
    /// The systems to which the nodes have a bridge: "webhook", "mosquitto", "kafka" or "postgres".
    pub(crate) bridges: Vec<String>,
    /// Whether persistent sessions survive a crash of their node.
    pub(crate) sessions_outlive_nodes: bool,
    /// Whether C1, C3 and C4 exempt nothing, whatever the faults. Needs `sessions_outlive_nodes`.
    pub(crate) strict: bool,
    /// Whether the promise for single faults applies: C4 follows a persistent publisher across its connections, and C7
    /// owes every acknowledged write. Needs `strict`.
    pub(crate) one_fault: bool,
    /// Silence after which peers may declare a node down, with a safety margin.
    pub(crate) give_up_ms: u64,
    /// Time limit for convergence after a fault.
    pub(crate) agree_ms: u64,
    /// Maximum gap between two acknowledgements from a node without faults.
    pub(crate) gap_ms: u64,
    /// Maximum overlap of two connections of one client.
    pub(crate) overlap_ms: u64,
    /// Whether that limit also holds during faults.
    pub(crate) one_owner: bool,
    /// Whether the nodes run in Raft mode, where they may refuse a SUBSCRIBE. Set from the cell's mode.
    #[serde(skip)]
    pub(crate) is_raft: bool,
    /// Whether a node closes its clients when it loses its lease, as with `raft.isolated = "close"`.
    pub(crate) closes_without_lease: bool,
    /// Whether a SUBACK must reach all peers or fail.
    pub(crate) always_reached: bool,
    /// Whether the SUBACK of a persistent session holds for all nodes, whatever it reports.
    pub(crate) persistent_suback_holds: bool,
    /// Time limit from a SUBACK that reached all peers to the first delivery, at nodes without faults.
    pub(crate) visible_ms: u64,
    /// Delivery time allowed for a subscriber that leaves before the end of the run.
    pub(crate) settle_ms: u64,
    /// Whether the wall clocks of the nodes are right.
    pub(crate) clocks_agree: bool,
    /// Memory limit per node, without the program's code. Most cells need only a small part of it.
    pub(crate) resident_mib: u64,
    /// Time limit for a crowd of clients to connect initially.
    pub(crate) crowd_ms: u64,
    /// Time limit from a node's death until the whole crowd has reconnected.
    pub(crate) back_ms: u64,
}

impl Default for Terms {
    fn default() -> Self {
        Self {
            checks: Vec::new(),
            bridges: Vec::new(),
            sessions_outlive_nodes: false,
            strict: false,
            one_fault: false,
            give_up_ms: 1_800,
            agree_ms: 3_000,
            gap_ms: 2_000,
            overlap_ms: 500,
            one_owner: false,
            is_raft: false,
            closes_without_lease: false,
            always_reached: false,
            persistent_suback_holds: false,
            visible_ms: 2_000,
            settle_ms: 3_000,
            clocks_agree: true,
            resident_mib: 350,
            crowd_ms: 10_000,
            back_ms: 60_000,
        }
    }
}

impl Terms {
    fn give_up(&self) -> Nanos {
        self.give_up_ms * MS
    }

    fn agree(&self) -> Nanos {
        self.agree_ms * MS
    }

    fn settle(&self) -> Nanos {
        self.settle_ms * MS
    }
}

/// Maximum number of violations that a verdict describes. All are counted.
const TOLD_MAX: usize = 20;

/// The result of one check.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) check: String,
    /// Number of items checked. A check of zero items proves nothing.
    pub(crate) checked: u64,
    pub(crate) violations: u64,
    /// Descriptions of the first violations.
    pub(crate) told: Vec<String>,
    pub(crate) figures: BTreeMap<String, f64>,
}

impl Verdict {
    fn new(check: &str) -> Self {
        Self { check: check.to_owned(), ..Self::default() }
    }

    fn figure(&mut self, name: &str, value: f64) {
        self.figures.insert(name.to_owned(), value);
    }

    fn violation(&mut self, tell: impl FnOnce() -> String) {
        self.violations += 1;
        if self.told.len() < TOLD_MAX {
            self.told.push(tell());
        }
    }

    /// Writes down quantiles of times, in milliseconds.
    fn times(&mut self, names: [&str; 3], times: &mut [Nanos]) {
        times.sort_unstable();
        for (name, share) in names.into_iter().zip([0.5, 0.99, 1.0]) {
            let place = ((times.len() as f64 - 1.0) * share).round().max(0.0) as usize;
            if let Some(time) = times.get(place) {
                self.figure(name, (*time as f64 / 1e4).round() / 100.0);
            }
        }
    }
}

/// All checks by name.
pub(crate) const NAMES: [&str; 22] = [
    "C1", "C2", "C3", "C4", "C5", "C6", "C7", "C8", "C9", "C11", "C12", "C13", "C14", "C15", "C16", "C17",
    "C18", "C19", "C20", "C21", "C22", "C23",
];

/// Runs the checks of a cell.
pub(crate) fn judge(log: &Log, terms: &Terms) -> Vec<Verdict> {
    let facts = Facts::new(log, terms);
    let wanted = NAMES.into_iter().filter(|name| terms.checks.iter().any(|wanted| wanted == name));
    let mut verdicts: Vec<Verdict> = wanted.map(|name| run(name, &facts)).collect();
    verdicts.extend(presence::is_true(log));
    verdicts.extend(apps::judge(log, terms));
    verdicts.push(calm::whole(&facts));
    verdicts
}

/// The number of owed deliveries that have not arrived so far, with the violations in shared groups.
pub(crate) fn lost(log: &Log, terms: &Terms) -> u64 {
    let facts = Facts::new(log, terms);
    delivery::at_least_once(&facts).violations + shared::each_to_one(&facts).violations
}

fn run(name: &'static str, facts: &Facts<'_>) -> Verdict {
    match name {
        "C1" => delivery::at_least_once(facts),
        "C2" => delivery::accounted(facts),
        "C3" => delivery::exactly_once(facts),
        "C4" => delivery::in_order(facts),
        "C5" => delivery::no_phantoms(facts),
        "C6" => availability::visible(facts),
        "C7" => retained::converged(facts),
        "C8" => sessions::single(facts),
        "C9" => merged::complete(facts),
        "C11" => calm::agreed(facts),
        "C12" => wills::once(facts),
        "C13" => availability::no_gaps(facts),
        "C14" => calm::resources(facts),
        "C15" => damage::told(facts),
        "C16" => crowd::back(facts),
        "C17" => shared::each_to_one(facts),
        "C18" => devices::heard(facts),
        "C19" => devices::followed(facts),
        "C20" => strangers::kept_out(facts),
        "C21" => sessions::present(facts),
        "C22" => bridges::complete(facts.log, facts.terms),
        "C23" => bridges::identified(facts.log, facts.terms),
        other => unreachable!("{other} is not in the list"),
    }
}

/// Formats a time in seconds.
fn at(time: Nanos) -> String {
    format!("{:.3} s", time as f64 / SECOND as f64)
}
