//! The faults of a run, and what each may do to the applications.
//!
//! A run has many faults, and sooner or later one of them ends almost every connection. So the end of a connection
//! excuses a loss only if it comes soon after the fault that caused the loss.

use super::record::Line;
use crate::check::facts::NEVER;
use crate::history::{Log, Nanos, Node, SECOND, Severity, What};

/// Time that a message or the replica of a Will may be in transit on a healthy cluster.
const TRANSIT: Nanos = SECOND;
/// Time after a fault's end in which the nodes may not have noticed it.
const RECOVERY: Nanos = 3 * SECOND;
/// Time after a fault's end within which the cluster closes the connections that have a gap.
const CLOSES_WITHIN: Nanos = 10 * SECOND;

#[derive(Debug)]
pub(super) struct Fault {
    id: u32,
    pub(super) begin: Nanos,
    pub(super) end: Nanos,
    /// The node that fails or is cut off. `None` if only links stall.
    pub(super) victim: Option<Node>,
    /// The directions that are cut. A reset, which hits every link, has neither these nor a victim.
    pairs: Vec<(Node, Node)>,
    severity: Severity,
    /// The name of the fault in the cell.
    kind: String,
    /// The time at which the victim's process ended.
    died: Option<Nanos>,
}

impl Fault {
    pub(super) fn touches(&self, node: Node) -> bool {
        match self.victim {
            Some(victim) => victim == node,
            None => self.pairs.is_empty() || self.pairs.iter().any(|(from, to)| node == *from || node == *to),
        }
    }

    pub(super) fn is_stall(&self) -> bool {
        self.victim.is_none()
    }

    /// Whether the victim runs without its peers. A short cut before a destruction only keeps unsent data from leaving.
    pub(super) fn is_cut_off(&self) -> bool {
        match self.kind.as_str() {
            "partition" | "reject" => self.victim.is_some(),
            "destroy" => self.died.is_some_and(|died| self.begin + TRANSIT < died),
            _ => false,
        }
    }

    pub(super) fn is_starvation(&self) -> bool {
        self.kind == "cpu"
    }

    /// Whether the victim crashes, and restarts with its disk.
    pub(super) fn is_kill(&self) -> bool {
        self.kind == "kill"
    }

    /// The time at which the victim crashed.
    pub(super) fn crashed(&self) -> Option<Nanos> {
        self.died.filter(|_| self.severity == Severity::Dead)
    }
}

#[derive(Debug, Default)]
pub(super) struct Faults {
    /// In the order of their beginnings.
    pub(super) all: Vec<Fault>,
    /// The longest wait for a CPU, which extends every time limit.
    stall: Nanos,
}

impl Faults {
    pub(super) fn new(log: &Log) -> Self {
        let mut faults = Self::default();
        for event in &log.events {
            faults.take(event.at, &event.what);
        }
        faults
    }

    pub(super) fn transit(&self) -> Nanos {
        TRANSIT + self.stall
    }

    /// The faults that can affect a message that is under way at some time from `begin` to `end`.
    pub(super) fn between(&self, begin: Nanos, end: Nanos) -> impl Iterator<Item = &Fault> {
        self.all.iter().filter(move |fault| {
            fault.begin <= end.saturating_add(self.transit())
                && begin <= fault.end.saturating_add(RECOVERY + self.stall)
        })
    }

    /// The faults that can affect a message that is sent at `time`.
    pub(super) fn around(&self, time: Nanos) -> impl Iterator<Item = &Fault> {
        self.between(time, time)
    }

    /// The time by which the cluster has dealt with a fault.
    pub(super) fn settled(&self, fault: &Fault) -> Nanos {
        fault.end.saturating_add(CLOSES_WITHIN + self.stall)
    }

    /// Whether a connection ended in time to excuse what a fault did to it.
    pub(super) fn has_ended_for(&self, line: &Line, fault: &Fault) -> bool {
        let deadline = self.settled(fault);
        // A node cannot close a client while it is under the next fault.
        let delays = self.all.iter().filter(|next| next.begin <= deadline && next.victim == Some(line.node));
        let deadline = delays.map(|next| self.settled(next)).fold(deadline, Nanos::max);
        line.closed != NEVER && line.closed <= deadline
    }

    /// Whether a subscriber ended too soon to be owed what was sent at `time`.
    pub(super) fn excuses_subscriber(&self, subscriber: &Line, time: Nanos) -> bool {
        subscriber.closed <= time.saturating_add(self.transit())
            || self.around(time).any(|fault| self.has_ended_for(subscriber, fault))
    }

    /// Whether what was sent at `time` is among the last messages of a connection that a fault ended.
    pub(super) fn excuses_publisher(&self, publisher: &Line, time: Nanos) -> bool {
        self.around(time).any(|fault| fault.touches(publisher.node) && self.has_ended_for(publisher, fault))
    }

    /// Whether a node may lack a route at `time`, because a SUBACK during a fault does not wait for every node.
    pub(super) fn may_lack_route(&self, subscribed: Nanos, time: Nanos) -> bool {
        self.around(subscribed).any(|fault| time <= self.settled(fault))
    }

    fn take(&mut self, at: Nanos, what: &What) {
        match what {
            What::Fault { id, kind, severity, pairs, nodes, .. } => self.all.push(Fault {
                id: *id,
                begin: at,
                end: NEVER,
                victim: nodes.first().copied().or_else(|| cut_off_node(*severity, pairs)),
                pairs: pairs.clone(),
                severity: *severity,
                kind: kind.clone(),
                died: None,
            }),
            What::Healed { id } => {
                if let Some(fault) = self.all.iter_mut().find(|fault| fault.id == *id) {
                    fault.end = at;
                }
            }
            What::Died { .. } => {
                if let Some(fault) = self.all.last_mut() {
                    fault.died = Some(at);
                }
            }
            What::Stalled { time } => self.stall = self.stall.max(*time),
            _ => {}
        }
    }
}

/// The node that a partition separates from all others, in one direction or both.
fn cut_off_node(severity: Severity, pairs: &[(Node, Node)]) -> Option<Node> {
    let (from, to) = *pairs.first().filter(|_| severity == Severity::Severed)?;
    [from, to].into_iter().find(|node| pairs.iter().all(|(from, to)| from == node || to == node))
}
