//! Flush markers: detect when all publishes that peers had queued for this node at the time of a request have
//! arrived. Sans-io.
//!
//! A peer that has applied a route withdrawal forwards no more messages for that route, but some may still be
//! in flight on the data stream. The peer reports how many publishes it has queued for this node so far, and
//! the marker completes once that many have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;

use crate::node_id::{NodeId, first_number};

/// Callback for a flush marker that completes or times out. The argument is `true` if everything has arrived.
pub(crate) type Done = Box<dyn FnOnce(bool) + Send>;

/// Maximum number of pending patient markers, which also wait for unreachable peers.
const PATIENT_MAX: usize = 1 << 14;
/// The questions of all waiting markers from which further markers are gathered, to share their questions.
const CROWD_MIN: usize = 512;
/// The most by which sharing may bring a marker's deadline forward.
const DEADLINE_SLACK: Duration = Duration::from_millis(100);

/// The receive position on a peer's data stream: the numbering, and the number of the last publish.
pub(crate) type Taken = (u64, u64);

/// All pending flush markers.
#[derive(Default)]
pub(crate) struct FlushMarkers {
    serial: u64,
    /// Ordinary markers, checked whenever data arrives.
    waiting: BTreeMap<u64, FlushMarker>,
    /// Patient markers. There may be many, so they are checked only periodically.
    patient: BTreeMap<u64, FlushMarker>,
}

struct FlushMarker {
    /// Whether the reachable peers have been asked. Another thread may check the marker before that.
    was_asked: bool,
    /// Peers that cannot be asked yet: they have no link or have not acknowledged the withdrawal.
    unasked: BTreeSet<NodeId>,
    /// Peers that were asked and have not answered.
    asked: BTreeSet<NodeId>,
    /// The position still to be received from each peer that has answered.
    awaited: BTreeMap<NodeId, Taken>,
    /// Peers that are waited for even when they are gone, since their adopters or disks may have their spools.
    required: BTreeSet<NodeId>,
    terms: Terms,
    done: Vec<Done>,
}

/// The completion conditions of a flush marker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    /// A position in this node's route log. A peer that has applied it no longer forwards for the withdrawn
    /// routes.
    pub(crate) position: LogPosition,
    /// Whether to wait also for peers that cannot be asked.
    pub(crate) is_patient: bool,
    /// The time at which the marker times out.
    pub(crate) deadline: Instant,
}

impl Terms {
    /// Whether a marker with these terms can also stand for a later one.
    fn can_cover(self, later: Self) -> bool {
        self.is_patient == later.is_patient
            && (self.position == LogPosition::NONE) == (later.position == LogPosition::NONE)
            && (self.deadline..=self.deadline + DEADLINE_SLACK).contains(&later.deadline)
    }
}

impl FlushMarkers {
    /// Creates an empty set. Marker numbers derive from the incarnation, so answers to an earlier incarnation
    /// match no marker.
    pub(crate) fn new(incarnation: u64) -> Self {
        Self { serial: first_number(incarnation), ..Self::default() }
    }

    /// Adds a flush marker for these peers. Returns `None` on success, or the callback if there are too many
    /// patient markers.
    pub(crate) fn raise(&mut self, peers: BTreeSet<NodeId>, terms: Terms, done: Done) -> Option<Done> {
        if terms.is_patient && PATIENT_MAX <= self.patient.len() {
            return Some(done);
        }
        self.raise_requiring(peers, BTreeSet::new(), terms, done);
        None
    }

    /// Adds a flush marker that also waits for each `required` peer, until it answers or is [released](Self::release).
    pub(crate) fn raise_requiring(
        &mut self,
        mut peers: BTreeSet<NodeId>,
        required: BTreeSet<NodeId>,
        terms: Terms,
        done: Done,
    ) {
        peers.extend(&required);
        if self.is_crowded(peers.len()) {
            // A question that is asked later, and about a later position, covers an earlier one.
            let mut gathered = self.waiting.values_mut().rev().take_while(|it| !it.was_asked);
            if let Some(shared) = gathered
                .find(|it| it.terms.can_cover(terms) && it.unasked == peers && it.required == required)
            {
                shared.terms.position = shared.terms.position.max(terms.position);
                return shared.done.push(done);
            }
        }
        let flush_markers = if terms.is_patient { &mut self.patient } else { &mut self.waiting };
        self.serial += 1;
        let (asked, awaited) = (BTreeSet::new(), BTreeMap::new());
        let flush_marker = FlushMarker {
            was_asked: false,
            unasked: peers,
            asked,
            awaited,
            required,
            terms,
            done: vec![done],
        };
        flush_markers.insert(self.serial, flush_marker);
    }

    /// Whether so many markers wait for this number of peers that new ones should be asked only with the next tick.
    pub(crate) fn is_crowded(&self, peers: usize) -> bool {
        CROWD_MIN <= self.waiting.len() * peers
    }

    /// Requires a peer no longer. With `is_over`, the markers are complete without it.
    pub(crate) fn release(&mut self, peer: NodeId, is_over: bool) {
        self.all().for_each(|flush_marker| _ = flush_marker.required.remove(&peer));
        if is_over { self.on_gone(peer) } else { self.on_down(peer) }
    }

    /// Returns the peers that can be asked now, each with the marker's number, and records them as asked.
    /// `linked` gives each linked peer's acknowledged position in this node's route log. Includes patient
    /// markers only if `looks_at_all`.
    #[must_use]
    pub(crate) fn ask(
        &mut self,
        looks_at_all: bool,
        linked: &BTreeMap<NodeId, LogPosition>,
    ) -> Vec<(NodeId, u64)> {
        let mut asked = Vec::new();
        let patient = self.patient.iter_mut().filter(|_| looks_at_all);
        for (number, flush_marker) in self.waiting.iter_mut().chain(patient) {
            flush_marker.was_asked = true;
            let position = flush_marker.terms.position;
            let can_be_asked = |peer: &NodeId| linked.get(peer).is_some_and(|acked| position <= *acked);
            for peer in flush_marker.unasked.extract_if(.., |peer| can_be_asked(peer)) {
                flush_marker.asked.insert(peer);
                asked.push((peer, *number));
            }
        }
        asked
    }

    fn all(&mut self) -> impl Iterator<Item = &mut FlushMarker> {
        self.waiting.values_mut().chain(self.patient.values_mut())
    }

    /// A peer's answer.
    pub(crate) fn on_answer(&mut self, peer: NodeId, number: u64, through: Taken) {
        let flush_marker = self.waiting.get_mut(&number).or_else(|| self.patient.get_mut(&number));
        if let Some(flush_marker) = flush_marker
            && flush_marker.asked.remove(&peer)
        {
            flush_marker.awaited.insert(peer, through);
        }
    }

    /// Whether this ordinary marker still waits for an answer, and so cannot be complete.
    pub(crate) fn lacks_answers(&self, number: u64) -> bool {
        self.waiting.get(&number).is_some_and(|it| !it.asked.is_empty())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.patient.is_empty()
    }

    pub(crate) fn has_patient(&self) -> bool {
        !self.patient.is_empty()
    }

    /// Whether any marker needs checking.
    pub(crate) fn has_any(&self, looks_at_all: bool) -> bool {
        !self.waiting.is_empty() || (looks_at_all && !self.patient.is_empty())
    }

    /// Asks this peer again, since the request or its answer may have been lost with the link.
    pub(crate) fn ask_again(&mut self, peer: NodeId) {
        for flush_marker in self.all() {
            if flush_marker.asked.remove(&peer) {
                flush_marker.unasked.insert(peer);
            }
        }
    }

    /// Handles an unreachable peer. Only patient markers keep waiting for its outstanding publishes.
    pub(crate) fn on_down(&mut self, peer: NodeId) {
        for flush_marker in self.all() {
            if flush_marker.asked.remove(&peer) || flush_marker.awaited.remove(&peer).is_some() {
                flush_marker.unasked.insert(peer);
            }
        }
    }

    /// Stops waiting for a peer whose incarnation has ended, unless it is required.
    pub(crate) fn on_gone(&mut self, peer: NodeId) {
        self.on_down(peer);
        for flush_marker in self.all().filter(|it| !it.required.contains(&peer)) {
            flush_marker.unasked.remove(&peer);
        }
    }

    /// Takes the markers that have completed, given each peer's receive position, or have timed out. Includes
    /// patient markers only if `looks_at_all`. A patient marker waits for every peer that cannot be asked;
    /// other markers wait only if the peer `is_expected` to be reachable soon.
    #[must_use]
    pub(crate) fn take_up(
        &mut self,
        now: Instant,
        looks_at_all: bool,
        taken: impl Fn(NodeId) -> Option<Taken>,
        is_expected: impl Fn(NodeId) -> bool,
    ) -> Vec<(Done, bool)> {
        let has_come = |peer: NodeId, through: Taken| match taken(peer) {
            // A different numbering means that the peer's link was replaced, so the old frames will never
            // arrive.
            Some((numbering, number)) => numbering != through.0 || through.1 <= number,
            None => through.1 == 0,
        };
        let is_over = |_: &u64, flush_marker: &mut FlushMarker| {
            flush_marker.awaited.retain(|peer, through| !has_come(*peer, *through));
            let is_answered =
                flush_marker.was_asked && flush_marker.asked.is_empty() && flush_marker.awaited.is_empty();
            let is_awaited = |peer: &NodeId| {
                flush_marker.terms.is_patient || flush_marker.required.contains(peer) || is_expected(*peer)
            };
            let is_up = is_answered && !flush_marker.unasked.iter().any(is_awaited);
            is_up || flush_marker.terms.deadline <= now
        };
        let mut over: Vec<FlushMarker> =
            self.waiting.extract_if(.., is_over).map(|(_, flush_marker)| flush_marker).collect();
        if looks_at_all {
            over.extend(self.patient.extract_if(.., is_over).map(|(_, flush_marker)| flush_marker));
        }
        let end = |flush_marker: FlushMarker| {
            let is_complete = flush_marker.unasked.is_empty()
                && flush_marker.asked.is_empty()
                && flush_marker.awaited.is_empty();
            flush_marker.done.into_iter().map(move |done| (done, is_complete))
        };
        over.into_iter().flat_map(end).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use flockmq_runtime::net::clock;
    use parking_lot::Mutex;

    use super::*;

    const POSITION: LogPosition = LogPosition::NONE;

    fn node(id: u128) -> NodeId {
        NodeId::new(id)
    }

    /// The outcome of a flush marker: whether everything had arrived.
    type End = Arc<Mutex<Option<bool>>>;

    fn raise(flush_markers: &mut FlushMarkers, now: Instant, peers: &[u128], is_patient: bool) -> End {
        let end = End::default();
        let ended = Arc::clone(&end);
        let peers = peers.iter().map(|id| node(*id)).collect();
        let done: Done = Box::new(move |is_complete| *ended.lock() = Some(is_complete));
        let terms = Terms { position: POSITION, is_patient, deadline: now + Duration::from_secs(1) };
        assert!(flush_markers.raise(peers, terms, done).is_none());
        end
    }

    /// Asks these peers and returns the marker's number.
    fn ask(flush_markers: &mut FlushMarkers, peers: &[u128]) -> u64 {
        let linked = peers.iter().map(|id| (node(*id), POSITION)).collect();
        let asked = flush_markers.ask(true, &linked);
        assert!(asked.iter().map(|(peer, _)| peer.as_u128()).eq(peers.iter().copied()));
        asked[0].1
    }

    #[track_caller]
    fn check(
        flush_markers: &mut FlushMarkers,
        now: Instant,
        taken: &[(u128, Taken)],
        end: &End,
        expected: Option<bool>,
    ) {
        let of = |peer: NodeId| taken.iter().find(|(id, _)| node(*id) == peer).map(|(_, taken)| *taken);
        let up = flush_markers.take_up(now, true, of, |_| false);
        up.into_iter().for_each(|(done, is_complete)| done(is_complete));
        assert_eq!(*end.lock(), expected, "{taken:?}");
    }

    #[test]
    fn a_crowd_of_markers_shares_questions_that_are_not_asked_yet() {
        let (now, peer, mut markers) =
            (flockmq_runtime::net::clock::now(), NodeId::new(1), FlushMarkers::new(1));
        let at = |seq| LogPosition { incarnation: 1, seq };
        let raise = |markers: &mut FlushMarkers, seq| {
            let terms = Terms { position: at(seq), is_patient: false, deadline: now + DEADLINE_SLACK };
            markers.raise_requiring([peer].into(), BTreeSet::new(), terms, Box::new(drop));
        };
        (0..CROWD_MIN).for_each(|_| raise(&mut markers, 1));
        assert_eq!(markers.ask(false, &[(peer, at(1))].into()).len(), CROWD_MIN);
        (1..=100).for_each(|seq| raise(&mut markers, seq));
        assert_eq!(markers.ask(false, &[(peer, at(99))].into()), []);
        let asked = markers.ask(false, &[(peer, at(100))].into());
        assert_eq!(asked.len(), 1);
        raise(&mut markers, 1);
        markers.on_answer(peer, asked[0].1, (7, 0));
        let ended = markers.take_up(now, false, |_| None, |_| true);
        assert_eq!(ended.iter().map(|(_, is_complete)| *is_complete).collect::<Vec<_>>(), [true; 100]);
    }

    #[test]
    fn flush_marker_completes_when_all_reported_publishes_have_arrived() {
        let (mut flush_markers, now) = (FlushMarkers::default(), clock::now());
        let end = raise(&mut flush_markers, now, &[1, 2], false);
        let number = ask(&mut flush_markers, &[1, 2]);
        check(&mut flush_markers, now, &[], &end, None);
        flush_markers.on_answer(node(1), number, (77, 3));
        flush_markers.on_answer(node(2), number, (88, 0));
        check(&mut flush_markers, now, &[(1, (77, 2))], &end, None);
        check(&mut flush_markers, now, &[(1, (77, 3))], &end, Some(true));
        assert!(flush_markers.is_empty());
    }

    #[test]
    fn flush_marker_skips_peers_that_are_gone_or_renumbered() {
        let (mut flush_markers, now) = (FlushMarkers::default(), clock::now());
        let end = raise(&mut flush_markers, now, &[1, 2, 3], true);
        let number = ask(&mut flush_markers, &[1, 2]);
        flush_markers.on_answer(node(1), number, (77, 3));
        check(&mut flush_markers, now, &[(1, (78, 0))], &end, None);
        flush_markers.on_gone(node(2));
        check(&mut flush_markers, now, &[], &end, None);
        flush_markers.on_down(node(3));
        check(&mut flush_markers, now, &[], &end, None);
        flush_markers.on_gone(node(3));
        check(&mut flush_markers, now, &[], &end, Some(true));
    }

    #[test]
    fn flush_marker_does_not_complete_before_peers_are_asked() {
        let (mut flush_markers, now) = (FlushMarkers::default(), clock::now());
        let end = raise(&mut flush_markers, now, &[1], false);
        check(&mut flush_markers, now, &[], &end, None);
        assert!(flush_markers.ask(true, &BTreeMap::new()).is_empty());
        check(&mut flush_markers, now, &[], &end, Some(false));
    }

    #[test]
    fn flush_marker_waits_for_a_required_peer_that_is_gone_until_it_is_released() {
        for is_adopted in [false, true] {
            let (mut flush_markers, now, end) = (FlushMarkers::default(), clock::now(), End::default());
            let ended = Arc::clone(&end);
            let done: Done = Box::new(move |is_complete| *ended.lock() = Some(is_complete));
            let terms =
                Terms { position: POSITION, is_patient: false, deadline: now + Duration::from_secs(1) };
            flush_markers.raise_requiring(BTreeSet::new(), BTreeSet::from([node(1)]), terms, done);
            ask(&mut flush_markers, &[1]);
            flush_markers.on_gone(node(1));
            check(&mut flush_markers, now, &[], &end, None);
            flush_markers.release(node(1), is_adopted);
            check(&mut flush_markers, now, &[], &end, Some(is_adopted));
        }
    }

    #[test]
    fn flush_marker_times_out() {
        let (mut flush_markers, now) = (FlushMarkers::default(), clock::now());
        let end = raise(&mut flush_markers, now, &[1], false);
        ask(&mut flush_markers, &[1]);
        check(&mut flush_markers, now + Duration::from_millis(999), &[], &end, None);
        check(&mut flush_markers, now + Duration::from_secs(1), &[], &end, Some(false));
    }

    /// Otherwise messages in flight during a brief link failure would arrive after newer ones.
    #[test]
    fn flush_marker_waits_for_a_peer_that_is_expected_soon() {
        let (mut flush_markers, now) = (FlushMarkers::default(), clock::now());
        let end = raise(&mut flush_markers, now, &[1, 2], false);
        let number = ask(&mut flush_markers, &[1]);
        flush_markers.on_answer(node(1), number, (77, 0));
        let is_expected = |peer| peer == node(2);
        assert!(flush_markers.take_up(now, false, |_| None, is_expected).is_empty());
        ask(&mut flush_markers, &[2]);
        flush_markers.on_answer(node(2), number, (88, 0));
        check(&mut flush_markers, now, &[], &end, Some(true));
    }

    /// An unreachable peer may still have queued messages.
    #[test]
    fn patient_flush_marker_waits_for_unreachable_peers() {
        for is_patient in [false, true] {
            let (mut flush_markers, now) = (FlushMarkers::default(), clock::now());
            let end = raise(&mut flush_markers, now, &[1, 2], is_patient);
            let number = ask(&mut flush_markers, &[1]);
            flush_markers.on_answer(node(1), number, (77, 0));
            check(&mut flush_markers, now, &[], &end, if is_patient { None } else { Some(false) });
            if !is_patient {
                continue;
            }
            ask(&mut flush_markers, &[2]);
            flush_markers.ask_again(node(2));
            ask(&mut flush_markers, &[2]);
            flush_markers.on_answer(node(2), number, (88, 0));
            check(&mut flush_markers, now, &[], &end, Some(true));
        }
    }
}
