//! The SUBACK barrier: waits until every counted peer has acknowledged a position of this node's route log.
//! Sans-io.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::error;

use crate::node_id::NodeId;

/// The acknowledgements that a route had when its barrier ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// Number of peers expected to acknowledge the route.
    pub peers: usize,
    /// Number of peers that acknowledged it.
    pub acknowledged: usize,
}

impl Reach {
    /// Whether every peer that counts has the route.
    #[must_use]
    pub fn is_everybody(self) -> bool {
        self.peers == self.acknowledged
    }
}

/// Callback for the end of a barrier.
pub(crate) type Done = Box<dyn FnOnce(Reach) + Send>;

/// Barriers that ended, to be run by the caller when it holds no lock.
#[derive(Default)]
#[must_use]
pub(crate) struct Ended(Vec<(Done, Reach)>);

impl Ended {
    /// Runs the callbacks. Panics are caught, so they cannot end the link that delivered the acknowledgement.
    pub(crate) fn run(self) {
        for (done, reach) in self.0 {
            if catch_unwind(AssertUnwindSafe(|| done(reach))).is_err() {
                error!("a callback that waited for a route panicked");
            }
        }
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    /// Number of barriers that ended without all acknowledgements.
    pub(crate) fn incomplete(&self) -> usize {
        self.0.iter().filter(|(_, reach)| !reach.is_everybody()).count()
    }
}

/// All waiting barriers, and what each peer that counts has acknowledged.
#[derive(Default)]
pub(crate) struct SubackBarriers {
    acked: BTreeMap<NodeId, LogPosition>,
    waiting: BTreeMap<(LogPosition, u64), Done>,
    /// Ordered by deadline, since all barriers have the same timeout.
    deadlines: VecDeque<(Instant, (LogPosition, u64))>,
    serial: u64,
}

impl SubackBarriers {
    /// Starts a barrier; it may end in the same call.
    pub(crate) fn wait(&mut self, position: LogPosition, deadline: Instant, done: Done) -> Ended {
        if self.everybody_has(position) {
            return Ended(vec![(done, self.reach(position))]);
        }
        self.serial += 1;
        let key = (position, self.serial);
        self.waiting.insert(key, done);
        self.deadlines.push_back((deadline, key));
        Ended::default()
    }

    /// A peer acknowledged; ignored for peers that do not count.
    pub(crate) fn on_ack(&mut self, peer: NodeId, position: LogPosition) -> Ended {
        match self.acked.get_mut(&peer) {
            Some(acked) if *acked < position => *acked = position,
            _ => return Ended::default(),
        }
        self.finish_reached()
    }

    /// From now on the barriers wait for this peer too. `acked` is what it acknowledged already.
    pub(crate) fn count(&mut self, peer: NodeId, acked: LogPosition) -> Ended {
        self.acked.insert(peer, acked);
        // The peer may already have been counted at a lower position.
        self.finish_reached()
    }

    /// The peer is gone: nobody waits for it any more.
    pub(crate) fn discount(&mut self, peer: NodeId) -> Ended {
        if self.acked.remove(&peer).is_none() {
            return Ended::default();
        }
        self.finish_reached()
    }

    /// Ends the barriers whose time is up.
    pub(crate) fn on_timeout(&mut self, now: Instant) -> Ended {
        let mut ended = Ended::default();
        while let Some((deadline, key)) = self.deadlines.front().copied() {
            if deadline > now && self.waiting.contains_key(&key) {
                break;
            }
            self.deadlines.pop_front();
            if let Some(done) = self.waiting.remove(&key) {
                ended.0.push((done, self.reach(key.0)));
            }
        }
        ended
    }

    /// When [`SubackBarriers::on_timeout`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadlines.front().map(|(deadline, _)| *deadline)
    }

    /// Ends all barriers at shutdown.
    pub(crate) fn finish_all(&mut self) -> Ended {
        self.deadlines.clear();
        let waiting = std::mem::take(&mut self.waiting);
        Ended(waiting.into_iter().map(|((position, _), done)| (done, self.reach(position))).collect())
    }

    /// Number of pending barriers.
    #[cfg(test)]
    pub(crate) fn held(&self) -> usize {
        self.waiting.len().max(self.deadlines.len())
    }

    fn finish_reached(&mut self) -> Ended {
        let mut ended = Ended::default();
        while let Some(first) = self.waiting.first_entry() {
            let position = first.key().0;
            if !self.acked.values().all(|acked| position <= *acked) {
                break;
            }
            let done = first.remove();
            ended.0.push((done, self.reach(position)));
        }
        // Barriers mostly end in order, so this keeps the queue as short as the waiting ones.
        while let Some((_, key)) = self.deadlines.front()
            && !self.waiting.contains_key(key)
        {
            self.deadlines.pop_front();
        }
        ended
    }

    fn everybody_has(&self, position: LogPosition) -> bool {
        self.acked.values().all(|acked| position <= *acked)
    }

    fn reach(&self, position: LogPosition) -> Reach {
        let acknowledged = self.acked.values().filter(|acked| position <= **acked).count();
        Reach { peers: self.acked.len(), acknowledged }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use flockmq_runtime::net::clock::now;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    struct Case {
        barriers: SubackBarriers,
        ended: Arc<Mutex<Vec<(u64, usize, usize)>>>,
        now: Instant,
    }

    impl Case {
        fn new(peers: &[u128]) -> Self {
            let mut barriers = SubackBarriers::default();
            for peer in peers {
                barriers.count(node(*peer), at(0)).run();
            }
            Self { barriers, ended: Arc::default(), now: now() }
        }

        fn wait(&mut self, seq: u64) {
            let ended = Arc::clone(&self.ended);
            let done = Box::new(move |reach: Reach| {
                ended.lock().unwrap().push((seq, reach.acknowledged, reach.peers));
            });
            self.barriers.wait(at(seq), self.now + TIMEOUT, done).run();
        }

        fn check(&self, expected: &[(u64, usize, usize)]) {
            assert_eq!(*self.ended.lock().unwrap(), expected);
        }
    }

    fn node(id: u128) -> NodeId {
        NodeId::new(id)
    }

    fn at(seq: u64) -> LogPosition {
        LogPosition { incarnation: 1, seq }
    }

    #[test]
    fn suback_barrier_without_peers_ends_at_once() {
        let mut case = Case::new(&[]);
        case.wait(7);
        case.check(&[(7, 0, 0)]);
    }

    #[test]
    fn suback_barrier_ends_with_the_last_acknowledgement() {
        let mut case = Case::new(&[1, 2]);
        case.wait(5);
        case.wait(6);
        case.barriers.on_ack(node(1), at(9)).run();
        case.barriers.on_ack(node(2), at(4)).run();
        case.barriers.on_ack(node(3), at(9)).run();
        case.check(&[]);
        case.barriers.on_ack(node(2), at(5)).run();
        case.check(&[(5, 2, 2)]);
        case.barriers.on_ack(node(2), at(6)).run();
        case.check(&[(5, 2, 2), (6, 2, 2)]);
        assert_eq!(case.barriers.deadline(), None);
        case.wait(6);
        assert_eq!(case.ended.lock().unwrap().len(), 3, "a position that everybody has does not wait");
    }

    #[test]
    fn suback_barrier_skips_a_peer_that_goes_down() {
        let mut case = Case::new(&[1, 2]);
        case.wait(5);
        case.barriers.on_ack(node(1), at(5)).run();
        case.barriers.discount(node(2)).run();
        case.check(&[(5, 1, 1)]);
    }

    #[test]
    fn suback_barrier_timeout_reports_missing_acknowledgements() {
        let mut case = Case::new(&[1, 2]);
        case.wait(5);
        case.barriers.on_ack(node(1), at(5)).run();
        case.now += Duration::from_millis(100);
        case.wait(3);
        let ended = case.barriers.on_timeout(case.now + Duration::from_millis(399));
        assert_eq!(ended.incomplete(), 0);
        ended.run();
        case.check(&[]);
        let ended = case.barriers.on_timeout(case.now + Duration::from_millis(400));
        assert_eq!(ended.incomplete(), 1);
        ended.run();
        case.check(&[(5, 1, 2)]);
        assert_eq!(case.barriers.deadline(), Some(case.now + TIMEOUT));
        case.barriers.finish_all().run();
        case.check(&[(5, 1, 2), (3, 1, 2)]);
    }
}
