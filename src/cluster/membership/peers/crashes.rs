//! Declares a peer down before `cluster.dead_after` if its process has evidently ended. Sans-io.
//!
//! The host of a process that has ended resets its connections and refuses new ones. A firewall can do the same, but rarely
//! towards all nodes at once, and gossip then usually still gets through. So each node reports the peers that refuse it and are
//! silent, and the verdict needs that report from every node that is not down.
//!
//! The verdict can still be wrong, and the peer would then serve for a while longer. It is therefore fenced like a paused
//! one, and SUBACKs and Wills wait for it until [`PeerEvent::Overdue`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{HEARD_WITHIN, Peer, PeerEvent};
use crate::node_id::NodeId;

/// The peers that look crashed to one node, each with its incarnation.
pub(crate) type CrashReport = BTreeMap<NodeId, u64>;

/// The state of a node with `cluster.fast_failover`.
#[derive(Debug)]
pub(super) struct CrashDetection {
    /// The time without a sign of life after which a refusing peer is reported.
    silence: Duration,
    report: CrashReport,
    /// Incremented on every change of the report, so a link knows when to resend it.
    version: u64,
}

type PeerTable = BTreeMap<NodeId, Peer>;

impl CrashDetection {
    pub(super) fn new(gossip_round: Duration) -> Self {
        // A running peer gossips in every round.
        let silence = gossip_round * 3 / 2;
        // Each connection gets the first report although it is empty, and so learns that this node takes part.
        Self { silence, report: CrashReport::new(), version: 1 }
    }

    /// The report's version, and the report.
    pub(super) fn report(&self) -> (u64, &CrashReport) {
        (self.version, &self.report)
    }

    /// The first moment at which another peer enters the report, if it stays silent.
    pub(super) fn next_deadline(&self, peers: &PeerTable) -> Option<Instant> {
        let unreported = peers.iter().filter(|(id, _)| !self.report.contains_key(id));
        let refusing = unreported.filter(|(_, peer)| is_refusing(peer) && !peer.is_down);
        refusing.map(|(_, peer)| peer.last_sign + self.silence).min()
    }

    /// Call at each tick, after the peers that have been silent for `dead_after` are down.
    pub(super) fn update_report(&mut self, now: Instant, peers: &PeerTable, events: &mut Vec<PeerEvent>) {
        // A peer stays in the report after this node's verdict, because the other nodes need it for theirs.
        let is_reported =
            |peer: &Peer| self.looks_crashed(now, peer) && (!peer.is_down || peer.is_down_early);
        let reported = peers.iter().filter(|(_, peer)| is_reported(peer));
        let report: CrashReport = reported.map(|(id, peer)| (*id, peer.incarnation)).collect();
        if report != self.report {
            self.report = report;
            self.version += 1;
            events.push(PeerEvent::CrashReportChanged);
        }
    }

    /// The peers that are not down yet, and look crashed to all other nodes.
    pub(super) fn confirmed(&self, now: Instant, peers: &PeerTable) -> Vec<NodeId> {
        if self.report.is_empty() {
            return Vec::new();
        }
        // The report is from the last tick, and a peer may have shown a sign of life since.
        let is_suspect = |id: &NodeId, peer: &Peer| {
            self.report.get(id) == Some(&peer.incarnation) && self.looks_crashed(now, peer)
        };
        let present = peers.iter().filter(|(_, peer)| !peer.state().is_gone());
        let (suspects, witnesses): (Vec<_>, Vec<_>) = present.partition(|(id, peer)| is_suspect(id, peer));
        // To a node behind a rejecting firewall, all others look crashed. Two nodes cannot tell which of them that is.
        let unsuspected = 1 + witnesses.len();
        if unsuspected <= suspects.len() {
            return Vec::new();
        }
        let is_confirmed = |id: &NodeId, incarnation: u64| {
            witnesses.iter().all(|(_, witness)| {
                let confirms = |report: &CrashReport| report.get(id) == Some(&incarnation);
                witness.link_up
                    && witness.is_heard_within(now, HEARD_WITHIN)
                    && witness.crash_report.as_ref().is_some_and(confirms)
            })
        };
        let confirmed = suspects.iter().filter(|(id, peer)| is_confirmed(id, peer.incarnation));
        confirmed.map(|(id, _)| **id).collect()
    }

    fn looks_crashed(&self, now: Instant, peer: &Peer) -> bool {
        is_refusing(peer) && peer.is_silent_for(now, self.silence)
    }
}

/// Whether the peer has been in sync, takes part in the detection, and now refuses dials.
fn is_refusing(peer: &Peer) -> bool {
    peer.was_in_step && peer.crash_report.is_some() && peer.has_ended() && !peer.has_left
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock::now;

    use super::*;
    use crate::membership::peers::{PeerState, Peers};

    const DEAD_AFTER: Duration = Duration::from_millis(2_500);
    const ROUND: Duration = Duration::from_millis(200);
    const VICTIM: NodeId = NodeId::new(2);

    /// Node 1 of a cluster, in sync with all others.
    struct Case {
        peers: Peers,
        now: Instant,
    }

    impl Case {
        fn new(nodes: u128) -> Self {
            let now = now();
            let mut peers = Peers::new(NodeId::new(1), "own:1".to_owned(), DEAD_AFTER, None, ROUND);
            peers.enable_crash_detection();
            for id in 2..=nodes {
                let mut peer = Peer::new(1, now);
                peer.link_up = true;
                peer.was_heard = true;
                peer.was_in_step = true;
                peer.counts = true;
                peer.crash_report = Some(CrashReport::new());
                peers.peers.insert(NodeId::new(id), peer);
            }
            Self { peers, now }
        }

        fn refuse(&mut self, id: u128) {
            self.peers.on_link_down(self.now, NodeId::new(id), "reset".to_owned());
            self.peers.on_dialed(NodeId::new(id), true);
        }

        /// Lets rounds pass in which these peers show signs of life. Returns the verdicts.
        fn pass(&mut self, rounds: u32, alive: &[u128]) -> Vec<PeerEvent> {
            let mut events = Vec::new();
            for _ in 0..rounds {
                self.now += ROUND;
                alive.iter().for_each(|id| self.peers.on_sign(self.now, NodeId::new(*id), &mut events));
                self.peers.on_tick(self.now, &mut events);
            }
            events.retain(|event| *event != PeerEvent::CrashReportChanged);
            events
        }

        fn confirm(&mut self, witness: u128) -> Vec<PeerEvent> {
            let mut events = Vec::new();
            let report = CrashReport::from([(VICTIM, 1)]);
            self.peers.on_crash_report(self.now, (NodeId::new(witness), 1), report, &mut events);
            events
        }

        fn victim(&self) -> &Peer {
            self.peers.get(VICTIM).unwrap()
        }
    }

    #[test]
    fn refusing_peer_is_down_once_all_others_confirm_and_is_awaited_until_the_usual_time() {
        let mut case = Case::new(4);
        case.refuse(2);
        assert_eq!(case.pass(2, &[3, 4]), []);
        assert_eq!(case.confirm(3), []);
        assert_eq!(case.confirm(4), [PeerEvent::Crashed { peer: VICTIM }]);
        assert!(case.victim().state() == PeerState::Down && case.victim().may_have_publishers());

        assert_eq!(case.pass(10, &[3, 4]), []);
        assert_eq!(case.pass(1, &[3, 4]), [PeerEvent::Overdue { peer: VICTIM }]);
        assert!(!case.victim().may_have_publishers());
        assert_eq!(case.peers.crash_report().map(|(_, report)| report.len()), Some(0));
    }

    #[test]
    fn peer_that_still_gossips_is_not_down() {
        let mut case = Case::new(3);
        case.refuse(2);
        case.confirm(3);
        assert_eq!(case.pass(20, &[2, 3]), []);
    }

    #[test]
    fn peer_that_returns_in_time_is_never_overdue() {
        let mut case = Case::new(3);
        case.refuse(2);
        case.confirm(3);
        assert_eq!(case.pass(2, &[3]), [PeerEvent::Crashed { peer: VICTIM }]);
        assert_eq!(case.pass(20, &[2, 3]), [PeerEvent::Back { peer: VICTIM }]);
    }

    #[test]
    fn node_that_all_peers_refuse_waits_the_usual_time() {
        for nodes in [2, 3] {
            let mut case = Case::new(nodes);
            (2..=nodes).for_each(|id| case.refuse(id));
            assert_eq!(case.pass(12, &[]), []);
            assert!(case.pass(1, &[]).contains(&PeerEvent::Down { peer: VICTIM }));
        }
    }
}
