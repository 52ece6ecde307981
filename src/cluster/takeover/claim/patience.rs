//! The cases in which a claim waits beyond its timeout.

use std::time::{Duration, Instant};

use super::{Claim, Phase, Stage};
use crate::node_id::NodeId;
use crate::takeover::awaited::AwaitedPeers;

/// Time after which a prolonged claim is judged again.
const STEP: Duration = Duration::from_millis(100);

impl Claim {
    /// Postpones a timeout that would let the client in without its session or its tail. A silent peer's answer is
    /// not awaited, because its standby can say whether it has the session.
    ///
    /// A peer whose link has reopened gets one more `timeout`. The request may only just have reached it, and it then closes
    /// the old connection and publishes the Will, which this node would otherwise do too.
    pub(in crate::takeover) fn prolong(&mut self, now: Instant, awaited: &AwaitedPeers, timeout: Duration) {
        if now < self.deadline || awaited.wait_max() <= self.prolonged {
            return;
        }
        let may_answer = |peer: &NodeId| {
            awaited.is_heard(*peer) || (self.relinked.contains(peer) && self.prolonged < timeout)
        };
        let is_waiting = match self.phase {
            Phase::Asking => self.waiter.is_some() && self.waiting.iter().any(may_answer),
            Phase::Installing | Phase::AwaitingTail => self.awaits_tail(awaited),
            Phase::Settled => false,
        };
        if is_waiting {
            (self.deadline, self.prolonged) = (now + STEP, self.prolonged + STEP);
        }
    }

    /// Whether one of these peers has begun to send a session, and has not finished its tail.
    pub(in crate::takeover) fn awaits_tail(&self, awaited: &AwaitedPeers) -> bool {
        self.arrivals.iter().any(|(peer, arrival)| arrival.stage != Stage::Closed && awaited.contains(*peer))
    }

    /// Whether this peer has begun to send a session.
    pub(in crate::takeover) fn arrives_from(&self, peer: NodeId) -> bool {
        self.arrivals.contains_key(&peer)
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::session::{ClientId, Snapshot};
    use flockmq_runtime::net::clock;

    use super::*;
    use crate::stamp::Stamp;
    use crate::takeover::awaited::WAIT_MAX;
    use crate::takeover::claim::Arrival;

    const PEER: NodeId = NodeId::new(1);
    const TIMEOUT: Duration = Duration::from_secs(2);

    /// The time by which a claim that waits for the peer is prolonged.
    fn prolongation(phase: Phase, has_client: bool, awaited: &AwaitedPeers) -> Duration {
        let (began, epoch) = (clock::now(), Stamp { time: 1, node: PEER });
        let mut claim = Claim::new(ClientId::parse("device", 64).unwrap(), epoch, began);
        (claim.phase, claim.waiter) = (phase, has_client.then_some(1));
        claim.waiting.insert(PEER);
        let arrival = Arrival { epoch, snapshot: Snapshot::default(), bytes: 0, stage: Stage::AwaitingTail };
        claim.arrivals.insert(PEER, arrival);
        (0..1_000).for_each(|_| claim.prolong(claim.deadline, awaited, TIMEOUT));
        claim.deadline - began
    }

    #[test]
    fn a_peer_gets_one_more_timeout_however_often_its_link_reopens() {
        let began = clock::now();
        let epoch = Stamp { time: 1, node: PEER };
        let mut claim = Claim::new(ClientId::parse("device", 64).unwrap(), epoch, began);
        claim.waiter = Some(1);
        for _ in 0..1_000 {
            claim.on_link(1, PEER, &mut Vec::new());
            claim.prolong(claim.deadline, &AwaitedPeers::default(), TIMEOUT);
        }
        assert_eq!(claim.deadline - began, TIMEOUT);
    }

    #[test]
    fn an_awaited_peer_owes_its_tail_also_after_the_client_is_admitted() {
        let now = clock::now();
        let epoch = Stamp { time: 1, node: PEER };
        let owes = |stage, awaited: &AwaitedPeers| {
            let mut claim = Claim::new(ClientId::parse("device", 64).unwrap(), epoch, now);
            claim.phase = Phase::Settled;
            claim.arrivals.insert(PEER, Arrival { epoch, snapshot: Snapshot::default(), bytes: 0, stage });
            claim.awaits_tail(awaited)
        };
        let mut awaited = AwaitedPeers::default();
        awaited.on_tick(now, &[(PEER, 1)]);
        assert!(owes(Stage::AwaitingTail, &awaited));
        assert!(!owes(Stage::Closed, &awaited));
        awaited.on_tick(now, &[]);
        awaited.release((PEER, 1));
        assert!(!owes(Stage::AwaitingTail, &awaited), "the peer has been failed over");
    }

    #[test]
    fn claim_waits_for_the_answer_of_a_heard_peer_and_the_tail_of_an_awaited_one() {
        let mut awaited = AwaitedPeers::default();
        let cases = [(Phase::Asking, true), (Phase::Asking, false), (Phase::AwaitingTail, false)];
        let all = |awaited: &AwaitedPeers| {
            cases.map(|(phase, has_client)| prolongation(phase, has_client, awaited))
        };
        assert_eq!(all(&awaited), [Duration::ZERO; 3]);
        awaited.on_tick(clock::now(), &[(PEER, 1)]);
        assert_eq!(all(&awaited), [WAIT_MAX, Duration::ZERO, WAIT_MAX]);
        awaited.on_tick(clock::now(), &[]);
        assert_eq!(all(&awaited), [Duration::ZERO, Duration::ZERO, WAIT_MAX]);
    }
}
