//! Anti-entropy for retained messages: decides which buckets to request from which peer. One request is in
//! flight at a time. A request that does not resolve the difference is retried with exponential backoff, so a
//! node that cannot store its peers' messages does not keep requesting them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::digest::Hashes;
use crate::node_id::NodeId;

/// Timeout for a request without progress.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Initial backoff for a bucket that still differs after an answer.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// Maximum backoff.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// A repair request: asks a peer for all entries in these buckets that this node lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    /// The request number, repeated in the answer.
    pub id: u64,
    /// The peer to ask.
    pub peer: NodeId,
    /// In rising order.
    pub buckets: Vec<u8>,
}

/// The repair state: the peers' digests and the request in flight.
#[derive(Debug)]
pub struct Repair {
    peers: BTreeMap<NodeId, Peer>,
    asked: Option<(Ask, Instant)>,
    /// Maximum number of local entries per request, which bounds the frame size.
    entries_max: usize,
    last_id: u64,
}

#[derive(Debug)]
struct Peer {
    is_ready: bool,
    hashes: Box<Hashes>,
    /// Whether the maps agreed when the digest came.
    agrees: bool,
    /// Buckets that differed in the latest digest. A difference that is gone by the next digest was an update
    /// in flight and needs no request.
    differing: BTreeSet<u8>,
    /// Buckets that differed in two consecutive digests, or in the first one.
    confirmed: BTreeSet<u8>,
    /// Whether the digests have ever matched on this link, or every difference has been requested.
    is_in_step: bool,
    /// The earliest time to ask this peer again after a timeout.
    not_before: Option<Instant>,
    /// Buckets whose last answer did not help.
    waits: BTreeMap<u8, Wait>,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    until: Instant,
    pause: Duration,
}

impl Repair {
    /// Creates an empty state. Request numbers count up from `first_id`, so answers to an earlier incarnation
    /// do not match.
    #[must_use]
    pub fn new(first_id: u64, entries_max: usize) -> Self {
        Self { peers: BTreeMap::new(), asked: None, entries_max, last_id: first_id }
    }

    /// Handles a peer's digest. `ours` is this node's current digest.
    pub fn on_digest(&mut self, peer: NodeId, is_ready: bool, theirs: &Hashes, ours: &Hashes) {
        let agrees = theirs == ours;
        let differing: BTreeSet<u8> =
            (0..=u8::MAX).filter(|at| theirs[usize::from(*at)] != ours[usize::from(*at)]).collect();
        let known = self.peers.entry(peer).or_insert_with(|| Peer {
            is_ready,
            hashes: Box::new(*theirs),
            agrees,
            differing: differing.clone(),
            confirmed: BTreeSet::new(),
            is_in_step: false,
            not_before: None,
            waits: BTreeMap::new(),
        });
        *known.hashes = *theirs;
        (known.is_ready, known.agrees) = (is_ready, agrees);
        known.is_in_step |= agrees;
        known.waits.retain(|bucket, _| differing.contains(bucket));
        known.confirmed = differing.intersection(&known.differing).copied().collect();
        known.differing = differing;
    }

    /// There is no link to the peer any longer, or the peer is gone.
    pub fn on_gone(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        if self.asked.as_ref().is_some_and(|(ask, _)| ask.peer == peer) {
            self.asked = None;
        }
    }

    /// A part of an answer has arrived.
    pub fn on_progress(&mut self, now: Instant, id: u64) {
        if let Some((ask, at)) = &mut self.asked
            && ask.id == id
        {
            *at = now;
        }
    }

    /// A long frame of this peer is on its way, which may be a part of its answer.
    pub fn on_arriving(&mut self, now: Instant, peer: NodeId) {
        if let Some((ask, at)) = &mut self.asked
            && ask.peer == peer
        {
            *at = now;
        }
    }

    /// Handles the end of an answer. Buckets that still differ are backed off.
    pub fn on_done(&mut self, now: Instant, id: u64, ours: &Hashes) {
        let Some((ask, _)) = self.asked.take_if(|(ask, _)| ask.id == id) else { return };
        let Some(peer) = self.peers.get_mut(&ask.peer) else { return };
        for bucket in ask.buckets {
            let at = usize::from(bucket);
            if peer.hashes[at] == ours[at] {
                peer.waits.remove(&bucket);
                continue;
            }
            let pause = peer.waits.get(&bucket).map_or(PAUSE_MIN, |wait| (wait.pause * 2).min(PAUSE_MAX));
            peer.waits.insert(bucket, Wait { until: now + pause, pause });
        }
        let is_asked =
            |at: &u8| peer.hashes[usize::from(*at)] == ours[usize::from(*at)] || peer.waits.contains_key(at);
        peer.is_in_step |= peer.confirmed.iter().all(is_asked);
    }

    /// Times out an unanswered request, so that another peer is asked.
    pub fn on_timeout(&mut self, now: Instant) {
        let is_late = |(_, at): &mut (Ask, Instant)| ANSWER_MAX <= now.saturating_duration_since(*at);
        if let Some((ask, _)) = self.asked.take_if(is_late)
            && let Some(peer) = self.peers.get_mut(&ask.peer)
        {
            peer.not_before = Some(now + ANSWER_MAX);
        }
    }

    /// Returns the next request, if one is needed and none is in flight. `ours` is this node's digest; `len`
    /// gives the number of local entries in a bucket.
    pub fn next(&mut self, now: Instant, ours: &Hashes, len: impl Fn(u8) -> usize) -> Option<Ask> {
        if self.asked.is_some() {
            return None;
        }
        let mut candidates: Vec<(&NodeId, &Peer)> = self.peers.iter().collect();
        candidates.sort_by_key(|(_, peer)| !peer.is_ready); // Stable: then by id.
        let (peer, buckets) = candidates.into_iter().find_map(|(id, peer)| {
            if peer.not_before.is_some_and(|at| now < at) {
                return None;
            }
            let buckets = peer.buckets(now, ours, self.entries_max, &len);
            (!buckets.is_empty()).then_some((*id, buckets))
        })?;
        self.last_id += 1;
        let ask = Ask { id: self.last_id, peer, buckets };
        self.asked = Some((ask.clone(), now));
        Some(ask)
    }

    /// Whether [`Repair::next`] may have a request.
    pub(super) fn may_ask(&self) -> bool {
        self.asked.is_none() && self.peers.values().any(|peer| !peer.confirmed.is_empty())
    }

    /// Whether the peer's latest digest matched; `None` if it has sent none.
    #[must_use]
    pub fn agrees(&self, peer: NodeId) -> Option<bool> {
        self.peers.get(&peer).map(|peer| peer.agrees)
    }

    pub(super) fn has_ready_peer(&self) -> bool {
        self.peers.values().any(|peer| peer.is_ready)
    }

    /// Whether this node has synchronized with a ready peer, or no peer is ready.
    #[must_use]
    pub fn is_in_step(&self) -> bool {
        let mut ready = self.peers.values().filter(|peer| peer.is_ready).peekable();
        ready.peek().is_none() || ready.any(|peer| peer.is_in_step)
    }
}

impl Peer {
    /// The buckets to ask for now.
    fn buckets(
        &self,
        now: Instant,
        ours: &Hashes,
        entries_max: usize,
        len: &impl Fn(u8) -> usize,
    ) -> Vec<u8> {
        let mut entries = 0;
        let mut buckets = Vec::new();
        for &bucket in &self.confirmed {
            let at = usize::from(bucket);
            let is_waiting = self.waits.get(&bucket).is_some_and(|wait| now < wait.until);
            if self.hashes[at] == ours[at] || is_waiting {
                continue;
            }
            entries += len(bucket);
            if entries_max < entries && !buckets.is_empty() {
                break;
            }
            buckets.push(bucket);
        }
        buckets
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::super::BUCKETS;
    use super::*;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);
    const SAME: Hashes = [0; BUCKETS];

    fn hashes(differing: &[u8]) -> Hashes {
        let mut hashes = SAME;
        differing.iter().for_each(|bucket| hashes[usize::from(*bucket)] = 7);
        hashes
    }

    fn check_ask(repair: &mut Repair, now: Instant, expected: Option<(NodeId, &[u8])>) -> u64 {
        let ask = repair.next(now, &SAME, |_| 10);
        assert_eq!(ask.as_ref().map(|ask| (ask.peer, &*ask.buckets)), expected);
        ask.map_or(0, |ask| ask.id)
    }

    #[test]
    fn retained_repair_has_one_request_in_flight() {
        let (mut repair, now) = (Repair::new(100, 1_000), clock::now());
        check_ask(&mut repair, now, None);
        repair.on_digest(A, true, &hashes(&[3, 200]), &SAME);
        repair.on_digest(B, true, &hashes(&[3]), &SAME);
        let id = check_ask(&mut repair, now, Some((A, &[3, 200])));
        assert_eq!(id, 101);
        check_ask(&mut repair, now, None);
        assert!(!repair.is_in_step());
        // The answer resolved the difference, so the other peer is not asked.
        repair.on_done(now, id, &hashes(&[3, 200]));
        assert!(repair.is_in_step());
        assert!(repair.next(now, &hashes(&[3]), |_| 0).is_none_or(|ask| ask.peer == A));
    }

    #[test]
    fn retained_repair_ignores_transient_differences() {
        let (mut repair, now) = (Repair::new(0, 1_000), clock::now());
        repair.on_digest(A, true, &SAME, &SAME);
        for bucket in 0..100 {
            repair.on_digest(A, true, &hashes(&[bucket]), &SAME);
            check_ask(&mut repair, now, None);
        }
        repair.on_digest(A, true, &hashes(&[99, 100]), &SAME);
        check_ask(&mut repair, now, Some((A, &[99])));
    }

    #[test]
    fn retained_repair_request_is_bounded() {
        let (mut repair, now) = (Repair::new(0, 25), clock::now());
        repair.on_digest(A, true, &hashes(&[1, 2, 3, 4]), &SAME);
        let id = check_ask(&mut repair, now, Some((A, &[1, 2])));
        repair.on_done(now, id, &SAME);
        check_ask(&mut repair, now, Some((A, &[3, 4])));
    }

    #[test]
    fn ineffective_retained_repair_backs_off_exponentially() {
        let (mut repair, mut now) = (Repair::new(0, 1_000), clock::now());
        let mut pauses = Vec::new();
        repair.on_digest(A, true, &hashes(&[5]), &SAME);
        for _ in 0..12 {
            let id = check_ask(&mut repair, now, Some((A, &[5])));
            repair.on_done(now, id, &SAME);
            let start = now;
            while repair.next(now, &SAME, |_| 0).is_none() {
                now += Duration::from_secs(1);
                // The peer says the same each time.
                repair.on_digest(A, true, &hashes(&[5]), &SAME);
            }
            pauses.push((now - start).as_secs());
            repair.on_timeout(now + ANSWER_MAX);
            now += ANSWER_MAX * 2;
        }
        assert_eq!(pauses, [2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600, 600]);
        // A matching digest resets the backoff.
        repair.on_digest(A, true, &SAME, &SAME);
        repair.on_digest(A, true, &hashes(&[5]), &SAME);
        check_ask(&mut repair, now, None);
        repair.on_digest(A, true, &hashes(&[5]), &SAME);
        check_ask(&mut repair, now, Some((A, &[5])));
    }

    #[test]
    fn retained_repair_prefers_ready_peers_and_skips_silent_ones() {
        let (mut repair, now) = (Repair::new(0, 1_000), clock::now());
        repair.on_digest(A, false, &hashes(&[5]), &SAME);
        repair.on_digest(B, true, &hashes(&[5]), &SAME);
        let id = check_ask(&mut repair, now, Some((B, &[5])));
        let later = now + ANSWER_MAX;
        repair.on_progress(now + Duration::from_secs(1), id);
        repair.on_timeout(later);
        check_ask(&mut repair, later, None);
        let later = later + Duration::from_secs(1);
        repair.on_timeout(later);
        check_ask(&mut repair, later, Some((A, &[5])));
        repair.on_gone(A);
        check_ask(&mut repair, later, None);
        check_ask(&mut repair, later + ANSWER_MAX, Some((B, &[5])));
    }

    #[test]
    fn retained_sync_waits_for_one_ready_peer_if_there_is_any() {
        let mut repair = Repair::new(0, 1_000);
        assert!(repair.is_in_step());
        repair.on_digest(A, false, &hashes(&[5]), &SAME);
        assert!(repair.is_in_step(), "nobody is ready");
        repair.on_digest(B, true, &hashes(&[5]), &SAME);
        assert!(!repair.is_in_step());
        repair.on_digest(A, true, &SAME, &SAME);
        assert!(repair.is_in_step(), "one will do");
        assert_eq!((repair.agrees(A), repair.agrees(B)), (Some(true), Some(false)));
    }
}
