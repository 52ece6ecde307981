//! Detects *twins*: other running processes with this node's id, which result from a copied data directory.
//! Sans-io.
//!
//! Gossip lists every process with this node's id. Most are ended incarnations; one that answers a probe is a
//! twin. The process that was there first keeps the id, and the one that the cluster refuses takes a new one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum number of tracked processes. The oldest incarnations are dropped first.
const TWINS_MAX: usize = 64;
/// Interval between probes of a process that answers or may be running.
const ASK_PAUSE: Duration = Duration::from_secs(1);

/// The kind of restart that a node needs to rejoin its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// Keep the id and use a higher incarnation, because the cluster considers the current one ended.
    LaterLife {
        /// The highest incarnation that the cluster knows.
        above: u64,
    },
    /// Take a new id, because another running process has this one.
    OtherNode {
        /// That process has everything that this node's data directory has, and perhaps more.
        is_copy: bool,
    },
}

/// This process's status in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Standing {
    /// The process has started to accept clients.
    pub(crate) is_serving: bool,
    /// At least one peer is live.
    pub(crate) is_accepted: bool,
    /// At least one running peer has had no link to this process for a long time.
    pub(crate) is_refused: bool,
}

/// Another process that answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Twin {
    pub(crate) incarnation: u64,
    /// `host:port` of its mesh port.
    pub(crate) address: String,
    /// The incarnation that last wrote the data directory from which the twin started; 0 if unknown.
    pub(crate) data_of: u64,
}

/// A process that has, or had, this node's id.
#[derive(Debug)]
struct Namesake {
    address: String,
    heartbeat: u64,
    /// The time of the last probe, and the heartbeat at that time.
    asked: Option<(Instant, u64)>,
}

/// All other known processes with this node's id.
#[derive(Debug)]
pub(crate) struct Twins {
    /// This process's incarnation.
    own: u64,
    /// The incarnation that last wrote the data directory from which this process started; 0 if there was
    /// none.
    data_of: u64,
    namesakes: BTreeMap<u64, Namesake>,
    /// The last process that answered a probe.
    twin: Option<Twin>,
}

impl Twins {
    pub(crate) fn new(own: u64, data_of: u64) -> Self {
        Self { own, data_of, namesakes: BTreeMap::new(), twin: None }
    }

    /// Gossip knows a process with this node's id.
    pub(crate) fn on_namesake(&mut self, incarnation: u64, address: &str, heartbeat: u64) {
        if incarnation == self.own {
            return;
        }
        let new = || Namesake { address: String::new(), heartbeat: 0, asked: None };
        let namesake = self.namesakes.entry(incarnation).or_insert_with(new);
        address.clone_into(&mut namesake.address);
        namesake.heartbeat = namesake.heartbeat.max(heartbeat);
        if TWINS_MAX < self.namesakes.len() {
            self.namesakes.pop_first();
        }
    }

    /// The addresses to probe now. Each process is probed once, and again while it answers or its heartbeat
    /// increases.
    pub(crate) fn take_addresses(&mut self, now: Instant) -> Vec<String> {
        let answering = self.twin.as_ref().map(|twin| twin.incarnation);
        let mut addresses = Vec::new();
        for (incarnation, namesake) in &mut self.namesakes {
            let is_due = namesake.asked.is_none_or(|(at, heartbeat)| {
                let may_live = heartbeat < namesake.heartbeat || answering == Some(*incarnation);
                may_live && ASK_PAUSE <= now.saturating_duration_since(at)
            });
            if is_due && !addresses.contains(&namesake.address) {
                namesake.asked = Some((now, namesake.heartbeat));
                addresses.push(namesake.address.clone());
            }
        }
        addresses
    }

    /// Records a probe's result: the twin at the address, if any.
    pub(crate) fn on_answer(&mut self, address: &str, twin: Option<Twin>) {
        if let Some(twin) = &twin {
            self.on_namesake(twin.incarnation, address, 0);
        }
        if twin.is_some() || self.twin.as_ref().is_some_and(|known| known.address == address) {
            self.twin = twin;
        }
    }

    /// The other process that lives, if there is one.
    pub(crate) fn twin(&self) -> Option<&Twin> {
        self.twin.as_ref()
    }

    /// Whether this process has to start anew, and how.
    pub(crate) fn renewal(&self, standing: Standing) -> Option<Renewal> {
        let Standing { is_serving, is_accepted, is_refused } = standing;
        let Some(twin) = &self.twin else {
            let newest = self.namesakes.last_key_value().map(|(incarnation, _)| *incarnation);
            let above = newest.filter(|newest| self.own < *newest && is_refused)?;
            return Some(Renewal::LaterLife { above });
        };
        let gives_way = if twin.incarnation < self.own {
            !is_serving || !is_accepted || is_refused
        } else {
            !is_accepted && is_refused
        };
        let is_copy = !is_serving && self.is_copy_of(twin);
        gives_way.then_some(Renewal::OtherNode { is_copy })
    }

    /// Whether the twin has all the state that this process's data directory had at startup.
    fn is_copy_of(&self, twin: &Twin) -> bool {
        self.data_of == twin.incarnation || self.data_of <= twin.data_of
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    const STARTING: Standing = Standing { is_serving: false, is_accepted: false, is_refused: false };
    const ACCEPTED: Standing = Standing { is_serving: true, is_accepted: true, is_refused: false };
    const REFUSED: Standing = Standing { is_serving: true, is_accepted: false, is_refused: true };
    const ALONE: Standing = Standing { is_serving: true, is_accepted: false, is_refused: false };

    fn twin(incarnation: u64, data_of: u64) -> Twin {
        Twin { incarnation, address: "a:1".to_owned(), data_of }
    }

    /// Checks a process in incarnation 10 that started from the data of incarnation 5.
    #[track_caller]
    fn check(other: Option<Twin>, known: &[u64], standing: Standing, expected: Option<Renewal>) {
        let mut twins = Twins::new(10, 5);
        known.iter().for_each(|incarnation| twins.on_namesake(*incarnation, "a:1", 1));
        twins.on_answer("a:1", other);
        assert_eq!(twins.renewal(standing), expected);
    }

    #[test]
    fn duplicate_node_id_is_given_up_by_the_refused_process() {
        let other_node = |is_copy| Some(Renewal::OtherNode { is_copy });
        // A copy starts beside the original, which is still in incarnation 5 or has restarted from its data.
        check(Some(twin(8, 5)), &[5, 8], STARTING, other_node(true));
        check(Some(twin(5, 2)), &[5], STARTING, other_node(true));
        // The original returns while an older copy runs, which does not have everything.
        check(Some(twin(8, 3)), &[], STARTING, other_node(false));
        check(Some(twin(8, 0)), &[], STARTING, other_node(false));
        // A process that has served clients has state that the twin lacks.
        check(Some(twin(8, 5)), &[], REFUSED, other_node(false));
        check(Some(twin(8, 5)), &[], ALONE, other_node(false));
        check(Some(twin(8, 5)), &[], ACCEPTED, None);
        // A copy that began later gives way itself, unless the flock has taken it in place of this one.
        check(Some(twin(12, 5)), &[12], ACCEPTED, None);
        check(Some(twin(12, 5)), &[12], STARTING, None);
        check(Some(twin(12, 5)), &[12], REFUSED, other_node(false));
    }

    #[test]
    fn refused_node_restarts_above_a_later_ended_incarnation() {
        check(None, &[], REFUSED, None);
        check(None, &[5, 8], REFUSED, None);
        check(None, &[5, 12], ACCEPTED, None);
        check(None, &[5, 12], REFUSED, Some(Renewal::LaterLife { above: 12 }));
    }

    #[test]
    fn silent_process_is_probed_once_and_a_running_one_repeatedly() {
        let (mut twins, now) = (Twins::new(10, 5), clock::now());
        twins.on_namesake(10, "own:1", 1);
        twins.on_namesake(5, "a:1", 7);
        twins.on_namesake(4, "a:1", 7);
        let second = |n| now + Duration::from_secs(n);
        assert_eq!(twins.take_addresses(now), ["a:1"]);
        twins.on_answer("a:1", None);
        twins.on_namesake(5, "a:1", 7);
        assert_eq!(twins.take_addresses(second(1)), ["a:1"], "for the other one");
        assert_eq!(twins.take_addresses(second(2)).len(), 0);
        twins.on_namesake(5, "a:1", 8);
        assert_eq!(twins.take_addresses(second(3)), ["a:1"]);
        twins.on_answer("a:1", Some(twin(5, 0)));
        assert_eq!(twins.take_addresses(second(3)).len(), 0);
        assert_eq!(twins.take_addresses(second(4)), ["a:1"], "as long as it answers");
        twins.on_answer("b:1", None);
        assert!(twins.twin().is_some());
        twins.on_answer("a:1", None);
        assert_eq!(twins.twin(), None);
    }

    #[test]
    fn only_so_many_are_remembered() {
        let mut twins = Twins::new(1_000, 0);
        (0..500).for_each(|incarnation| twins.on_namesake(incarnation, "a:1", 1));
        assert_eq!(twins.namesakes.len(), TWINS_MAX);
    }
}
