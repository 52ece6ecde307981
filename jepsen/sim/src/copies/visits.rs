//! The visitors of a run, and the check that each Will and each delayed message comes once.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::machine::Machine;
use super::messenger::Messenger;
use super::visitor::{Errand, Visitor};
use crate::history::NodeAt;

/// The share of runs with visitors, and of the visitors that go to the node of the next fault.
const RUNS_WITH_VISITS: f64 = 0.5;
const AT_THE_FAULT: f64 = 0.75;
/// The longest delay of a message.
pub const DELAY_MAX: Duration = Duration::from_secs(8);
/// An owner's message may be published by its adopter, by the adopter's own adopter, and by its second standby.
const DOUBTFUL_TIMES_MAX: usize = 3;
/// The time around a due date in which a delayed message may be on its way.
const DUE_MARGIN: Duration = Duration::from_millis(250);

/// All visitors so far.
pub struct Visits {
    /// A generator of their own, so that runs without visitors do not depend on them.
    rng: SmallRng,
    /// Whether this run has visitors.
    pub is_on: bool,
    /// Whether the present fault is a single one, which excuses nothing.
    pub is_strict: bool,
    visitors: Vec<Visitor>,
    /// The times at which a delayed message may be published more than once.
    doubtful: Vec<Range<Duration>>,
    /// The visitors whose Wills may be published by each side of a partition.
    split: Vec<usize>,
}

impl Visits {
    /// The visits of one seed.
    pub fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x7151);
        let is_on = rng.random_bool(RUNS_WITH_VISITS);
        Self { rng, is_on, is_strict: true, visitors: Vec::new(), doubtful: Vec::new(), split: Vec::new() }
    }

    /// Connects a visitor with a Will.
    pub fn bring_will(&mut self, now: Duration, machines: &[Arc<Machine>], victim: NodeAt) {
        let errand = Errand::Will { is_persistent: self.rng.random_bool(0.5) };
        self.bring(errand, now, machines, victim);
    }

    /// Connects a visitor with a delayed message, and one that ends its session.
    pub fn bring_errands(&mut self, now: Duration, machines: &[Arc<Machine>], victim: NodeAt) {
        let seconds = self.rng.random_range(1..=DELAY_MAX.as_secs());
        self.bring(Errand::Delay { seconds }, now, machines, victim);
        let at = self.rng.random_range(0..machines.len());
        self.bring(Errand::End { at }, now, machines, victim);
    }

    fn bring(&mut self, errand: Errand, now: Duration, machines: &[Arc<Machine>], victim: NodeAt) {
        let other = self.rng.random_range(0..machines.len());
        let node = if self.rng.random_bool(AT_THE_FAULT) { victim } else { other };
        self.visitors.push(Visitor::new(self.visitors.len(), errand, now, &machines[node]));
    }

    /// Lets each visitor go on.
    pub fn step(&mut self, now: Duration, machines: &[Arc<Machine>]) -> Result<(), String> {
        self.visitors.iter_mut().try_for_each(|visitor| visitor.step(now, machines))
    }

    /// An error while a visitor waits for an acknowledgement.
    pub fn are_done(&self) -> Result<(), String> {
        let waiting = self.visitors.iter().find(|visitor| visitor.done_at().is_none());
        waiting.map_or(Ok(()), |it| Err(format!("visitor{} waits with {:?}", it.number, it.errand)))
    }

    /// Closes all connections without a DISCONNECT.
    pub fn vanish(&self, now: Duration) {
        self.visitors.iter().for_each(|visitor| visitor.vanish(now));
    }

    /// Allows delayed messages that are due in this time to come more than once, unless the fault is a single one.
    pub fn doubt(&mut self, time: Range<Duration>) {
        if !self.is_strict {
            self.doubtful.push(time.start.saturating_sub(DUE_MARGIN)..time.end + DUE_MARGIN);
        }
    }

    /// Allows the latest Will to come twice, since its two holders may be on different sides.
    pub fn split_holders(&mut self) {
        let latest = self.visitors.iter().rfind(|it| matches!(it.errand, Errand::Will { .. }));
        self.split.extend(latest.map(|visitor| visitor.number));
    }

    /// The number of sessions that the visitors have left behind. An ended one that returns is one too many.
    pub fn sessions(&self) -> usize {
        self.visitors.iter().filter(|it| it.errand == Errand::Will { is_persistent: true }).count()
    }

    /// An error unless the messenger has got each Will, and each delayed message if `with_delayed`, and none too often.
    pub fn are_heard_by(&self, messenger: &Messenger, with_delayed: bool) -> Result<(), String> {
        for visitor in &self.visitors {
            let allowed = match visitor.errand {
                Errand::Will { .. } => 1..=1 + usize::from(self.split.contains(&visitor.number)),
                Errand::Delay { seconds } => {
                    let due = visitor.done_at().unwrap_or_default() + Duration::from_secs(seconds);
                    let is_doubtful = self.doubtful.iter().any(|time| time.contains(&due));
                    usize::from(with_delayed)..=if is_doubtful { DOUBTFUL_TIMES_MAX } else { 1 }
                }
                Errand::End { .. } => continue,
            };
            let (Visitor { number, errand, .. }, times) = (visitor, messenger.times_heard(visitor.number));
            if !allowed.contains(&times) {
                return Err(format!("a messenger got {errand:?} of visitor{number} {times} times"));
            }
        }
        Ok(())
    }
}
