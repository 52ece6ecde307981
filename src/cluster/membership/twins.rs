//! Other processes with this node's identity: copies of its data directory, or the original of which this is one. Sans-io.
//!
//! Gossip tells of every process that has this node's id. Most are earlier lives, which are over; one that answers lives. Then one
//! of the two has to become another node, and it is the one that the flock does not take: who was there first stays who it is.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Processes that are looked at; more have the ids of lives that are long over.
const TWINS_MAX: usize = 64;
/// The pause between two questions to one that answers, or might.
const ASK_PAUSE: Duration = Duration::from_secs(1);

/// How a node has to start anew to be in its flock again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// As the same node, in a life above this incarnation: the flock takes this life for over.
    LaterLife {
        /// The highest that the flock knows.
        above: u64,
    },
    /// As another node: a process that lives has this one's identity.
    OtherNode {
        /// That process has everything that this node's data directory has, and perhaps more.
        is_copy: bool,
    },
}

/// What the flock thinks of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Standing {
    /// It has let clients in.
    pub(in crate::cluster) is_serving: bool,
    /// At least one peer is live.
    pub(in crate::cluster) is_accepted: bool,
    /// At least one peer lives and has had no link to it for long.
    pub(in crate::cluster) is_refused: bool,
}

/// Another process that answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct Twin {
    pub(in crate::cluster) incarnation: u64,
    /// `host:port` of its mesh port.
    pub(in crate::cluster) address: String,
    /// The life that had written the data directory with which it has begun; 0 when that is not known.
    pub(in crate::cluster) data_of: u64,
}

/// A process that has, or had, this node's id.
#[derive(Debug)]
struct Namesake {
    address: String,
    heartbeat: u64,
    /// When it was asked last, and its heartbeat then.
    asked: Option<(Instant, u64)>,
}

/// All of them.
#[derive(Debug)]
pub(in crate::cluster) struct Twins {
    /// This process's life.
    own: u64,
    /// The life that had written the data directory with which it has begun; 0 when there was none.
    data_of: u64,
    namesakes: BTreeMap<u64, Namesake>,
    /// The last one that has answered.
    twin: Option<Twin>,
}

impl Twins {
    pub(in crate::cluster) fn new(own: u64, data_of: u64) -> Self {
        Self { own, data_of, namesakes: BTreeMap::new(), twin: None }
    }

    /// Gossip knows a process with this node's id.
    pub(in crate::cluster) fn on_namesake(&mut self, incarnation: u64, address: &str, heartbeat: u64) {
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

    /// Where to ask now who is there: once for each process, and again as long as it answers or something new is heard of it.
    pub(in crate::cluster) fn take_addresses(&mut self, now: Instant) -> Vec<String> {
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

    /// Another process with this node's id is at the address, or none.
    pub(in crate::cluster) fn on_answer(&mut self, address: &str, twin: Option<Twin>) {
        if let Some(twin) = &twin {
            self.on_namesake(twin.incarnation, address, 0);
        }
        if twin.is_some() || self.twin.as_ref().is_some_and(|known| known.address == address) {
            self.twin = twin;
        }
    }

    /// The other process that lives, if there is one.
    pub(in crate::cluster) fn twin(&self) -> Option<&Twin> {
        self.twin.as_ref()
    }

    /// Whether this process has to start anew, and how.
    pub(in crate::cluster) fn renewal(&self, standing: Standing) -> Option<Renewal> {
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

    /// Whether the other process goes on with everything that the data directory had when this one began.
    fn is_copy_of(&self, twin: &Twin) -> bool {
        self.data_of == twin.incarnation || self.data_of <= twin.data_of
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::clock;

    const STARTING: Standing = Standing { is_serving: false, is_accepted: false, is_refused: false };
    const ACCEPTED: Standing = Standing { is_serving: true, is_accepted: true, is_refused: false };
    const REFUSED: Standing = Standing { is_serving: true, is_accepted: false, is_refused: true };
    const ALONE: Standing = Standing { is_serving: true, is_accepted: false, is_refused: false };

    fn twin(incarnation: u64, data_of: u64) -> Twin {
        Twin { incarnation, address: "a:1".to_owned(), data_of }
    }

    /// This process is in life 10 and began with the data of life 5.
    #[track_caller]
    fn check(other: Option<Twin>, known: &[u64], standing: Standing, expected: Option<Renewal>) {
        let mut twins = Twins::new(10, 5);
        known.iter().for_each(|incarnation| twins.on_namesake(*incarnation, "a:1", 1));
        twins.on_answer("a:1", other);
        assert_eq!(twins.renewal(standing), expected);
    }

    #[test]
    fn a_process_gives_way_to_the_one_that_the_flock_takes() {
        let other_node = |is_copy| Some(Renewal::OtherNode { is_copy });
        // A copy starts beside the original, which has gone on from life 5 or is still in it.
        check(Some(twin(8, 5)), &[5, 8], STARTING, other_node(true));
        check(Some(twin(5, 2)), &[5], STARTING, other_node(true));
        // The original returns while an older copy runs, which does not have everything.
        check(Some(twin(8, 3)), &[], STARTING, other_node(false));
        check(Some(twin(8, 0)), &[], STARTING, other_node(false));
        // Once clients were here, nobody else has what they have said.
        check(Some(twin(8, 5)), &[], REFUSED, other_node(false));
        check(Some(twin(8, 5)), &[], ALONE, other_node(false));
        check(Some(twin(8, 5)), &[], ACCEPTED, None);
        // A copy that began later gives way itself, unless the flock has taken it in place of this one.
        check(Some(twin(12, 5)), &[12], ACCEPTED, None);
        check(Some(twin(12, 5)), &[12], STARTING, None);
        check(Some(twin(12, 5)), &[12], REFUSED, other_node(false));
    }

    #[test]
    fn a_node_outbids_a_later_life_that_is_over_when_the_flock_refuses_it() {
        check(None, &[], REFUSED, None);
        check(None, &[5, 8], REFUSED, None);
        check(None, &[5, 12], ACCEPTED, None);
        check(None, &[5, 12], REFUSED, Some(Renewal::LaterLife { above: 12 }));
    }

    #[test]
    fn who_is_silent_is_asked_once_and_who_may_live_again() {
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
