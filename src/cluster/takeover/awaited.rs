//! The peers for which moves of sessions and publishers wait in a flock with copies. Sans-io.
//!
//! A peer is awaited while it is heard. It is *absent* once it falls silent, and stays awaited until its sessions and
//! spools are known to be at an adopter or nowhere, for [`AwaitedPeers::wait_max`] at most.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::node_id::NodeId;

/// Longest time for which a node waits for a peer instead of going on without its state. Large replicas add to it.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
/// Most time that one tick adds to an absence, so that a pause of this node uses up no wait.
const TICK_MAX: Duration = Duration::from_millis(200);

/// The awaited peers of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct AwaitedPeers {
    peers: BTreeMap<NodeId, Awaited>,
    /// The peers whose copies the flock may still be replacing, each with the time since its release or restart.
    lost: BTreeMap<NodeId, Duration>,
    /// The further time that the adoption of the flock's largest replica may take.
    allowance: Duration,
    ticked_at: Option<Instant>,
    /// The last tick at which a peer was absent.
    absence_at: Option<Instant>,
    /// The last tick at which sessions were being fetched.
    fetched_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Awaited {
    /// The incarnation that was heard last.
    life: u64,
    /// `None` while the peer is heard.
    absent_for: Option<Duration>,
}

impl AwaitedPeers {
    /// Longest time for which an absent peer is awaited.
    pub(crate) fn wait_max(&self) -> Duration {
        WAIT_MAX + self.allowance
    }

    pub(crate) fn set_allowance(&mut self, allowance: Duration) {
        self.allowance = allowance;
    }

    /// Takes the incarnations that are heard now. Returns the peers that have been absent for too long, and forgets them.
    pub(crate) fn on_tick(&mut self, now: Instant, heard: &[(NodeId, u64)]) -> Vec<NodeId> {
        let step = now.saturating_duration_since(self.ticked_at.replace(now).unwrap_or(now)).min(TICK_MAX);
        for awaited in self.peers.values_mut() {
            *awaited.absent_for.get_or_insert_default() += step;
        }
        let wait_max = self.wait_max();
        self.lost.retain(|_, since| {
            *since += step;
            *since < wait_max
        });
        for &(peer, life) in heard {
            if self.peers.insert(peer, Awaited { life, absent_for: None }).is_some_and(|it| it.life < life) {
                self.lost.insert(peer, Duration::ZERO);
            }
        }
        if heard.len() < self.peers.len() {
            self.absence_at = Some(now);
        }
        let overdue = self.peers.extract_if(.., |_, it| Some(wait_max) <= it.absent_for);
        let overdue: Vec<NodeId> = overdue.map(|(peer, _)| peer).collect();
        self.lost.extend(overdue.iter().map(|peer| (*peer, Duration::ZERO)));
        overdue
    }

    /// Stops waiting for an incarnation, unless a later one has been heard. Returns true if it was awaited.
    pub(crate) fn release(&mut self, (peer, life): (NodeId, u64)) -> bool {
        let was_awaited = self.peers.get(&peer).is_some_and(|it| it.life <= life);
        if was_awaited {
            self.peers.remove(&peer);
            self.lost.insert(peer, Duration::ZERO);
        }
        was_awaited
    }

    /// Keeps counting a peer as lost while its adoption goes on.
    pub(crate) fn on_adopting(&mut self, peer: NodeId) {
        self.lost.insert(peer, Duration::ZERO);
    }

    /// The most copies of one session that a question to these nodes can miss: one for each awaited peer that is not
    /// among them, and one for each peer that was lost within [`Self::wait_max`].
    pub(crate) fn copies_beyond(&self, asked: &[NodeId]) -> usize {
        let unasked = self.peers.keys().filter(|peer| !asked.contains(peer) && !self.lost.contains_key(peer));
        unasked.count() + self.lost.len()
    }

    pub(crate) fn contains(&self, peer: NodeId) -> bool {
        self.peers.contains_key(&peer)
    }

    pub(crate) fn is_heard(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|it| it.absent_for.is_none())
    }

    pub(crate) fn all(&self) -> BTreeSet<NodeId> {
        self.peers.keys().copied().collect()
    }

    /// The incarnations that are awaited.
    pub(crate) fn incarnations(&self) -> Vec<(NodeId, u64)> {
        self.peers.iter().map(|(peer, awaited)| (*peer, awaited.life)).collect()
    }

    /// The incarnations that are awaited and silent.
    pub(crate) fn absent(&self) -> Vec<(NodeId, u64)> {
        self.peers
            .iter()
            .filter(|(_, it)| it.absent_for.is_some())
            .map(|(peer, it)| (*peer, it.life))
            .collect()
    }

    /// Whether any peer has been absent within this time.
    pub(crate) fn had_absence(&self, now: Instant, within: Duration) -> bool {
        self.absence_at.is_some_and(|at| now < at + within)
    }

    pub(crate) fn on_fetching(&mut self, now: Instant) {
        self.fetched_at = Some(now);
    }

    /// Whether no peer has been absent and no session has been fetched within this time.
    pub(crate) fn is_quiet(&self, now: Instant, within: Duration) -> bool {
        self.fetched_at.is_none_or(|at| at + within <= now) && !self.had_absence(now, within)
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    const PEER: NodeId = NodeId::new(1);

    #[test]
    fn absence_is_counted_in_ticks_up_to_the_limit() {
        let (mut peers, mut now) = (AwaitedPeers::default(), clock::now());
        peers.on_tick(now, &[(PEER, 5)]);
        assert!(peers.is_heard(PEER) && !peers.had_absence(now, WAIT_MAX));
        // The first tick follows a long pause of this node.
        now += 10 * WAIT_MAX;
        for _ in 1..WAIT_MAX.as_millis() / TICK_MAX.as_millis() {
            assert!(peers.on_tick(now, &[]).is_empty());
            assert_eq!(peers.absent(), [(PEER, 5)]);
            now += TICK_MAX;
        }
        assert_eq!(peers.on_tick(now, &[]), [PEER]);
        assert!(!peers.contains(PEER) && peers.had_absence(now, TICK_MAX));
    }

    #[test]
    fn allowance_for_a_large_replica_prolongs_the_wait() {
        let (mut peers, began) = (AwaitedPeers::default(), clock::now());
        peers.set_allowance(2 * WAIT_MAX);
        peers.on_tick(began, &[(PEER, 5)]);
        let mut absences = (1..1_000).map(|ticks| ticks * TICK_MAX);
        assert_eq!(absences.find(|it| !peers.on_tick(began + *it, &[]).is_empty()), Some(3 * WAIT_MAX));
    }

    #[test]
    fn copy_of_a_lost_peer_counts_as_missing_for_a_while() {
        let [released, restarted] = [2, 3].map(NodeId::new);
        let (mut peers, mut now) = (AwaitedPeers::default(), clock::now());
        peers.on_tick(now, &[(PEER, 5), (released, 5), (restarted, 5)]);
        assert_eq!(peers.copies_beyond(&[PEER, restarted]), 1);
        assert!(peers.release((released, 5)));
        for _ in 0..WAIT_MAX.as_millis() / TICK_MAX.as_millis() {
            peers.on_tick(now, &[(PEER, 5), (restarted, 6)]);
            assert_eq!([peers.copies_beyond(&[PEER, restarted]), peers.copies_beyond(&[])], [2, 3]);
            now += TICK_MAX;
        }
        peers.on_tick(now, &[(PEER, 5), (restarted, 6)]);
        assert_eq!(peers.copies_beyond(&[PEER, restarted]), 0);
    }

    #[test]
    fn adoption_of_an_earlier_incarnation_ends_no_wait() {
        let (mut peers, now) = (AwaitedPeers::default(), clock::now());
        peers.on_tick(now, &[(PEER, 5)]);
        peers.on_tick(now, &[]);
        assert!(!peers.release((PEER, 4)) && peers.contains(PEER));
        assert!(peers.release((PEER, 5)) && !peers.contains(PEER));
    }
}
