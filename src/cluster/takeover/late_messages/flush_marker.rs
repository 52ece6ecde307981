//! Fences: whether everything has arrived that peers had for this node when they were asked. Sans-io.
//!
//! A peer that has applied a withdrawal sends no more messages for it, but some may still be on their way on the data
//! stream. It says how many publishes it has had for this node until then, and the fence is up when so many came.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::cluster::node_id::{NodeId, first_number};
use crate::log_position::LogPosition;

/// What runs when a fence is up, or has had its time: with `true` when everything has arrived.
pub(in crate::cluster) type Done = Box<dyn FnOnce(bool) + Send>;

/// Fences with patience at the same time.
const PATIENT_MAX: usize = 1 << 14;

/// How far a peer's publishes have been taken: the numbering, and the number of the last one.
pub(in crate::cluster) type Taken = (u64, u64);

/// All fences that are not up yet.
#[derive(Default)]
pub(in crate::cluster) struct FlushMarkers {
    serial: u64,
    /// Looked at whenever something has come.
    waiting: BTreeMap<u64, FlushMarker>,
    /// Those with patience, of which there may be many: looked at now and then.
    patient: BTreeMap<u64, FlushMarker>,
}

struct FlushMarker {
    /// Whoever could be asked was. Another thread may look at the fence before that.
    was_asked: bool,
    /// Who cannot be asked yet: there is no link, or the peer does not know of the withdrawal.
    unasked: BTreeSet<NodeId>,
    /// Who has not answered.
    asked: BTreeSet<NodeId>,
    /// What has to come from those who have.
    awaited: BTreeMap<NodeId, Taken>,
    terms: Terms,
    done: Done,
}

/// What a fence waits for.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster) struct Terms {
    /// Of this node's log: who has that sends no more for what was withdrawn.
    pub(in crate::cluster) position: LogPosition,
    /// Those that cannot be asked are waited for as well.
    pub(in crate::cluster) is_patient: bool,
    /// The end of it in any case.
    pub(in crate::cluster) deadline: Instant,
}

impl FlushMarkers {
    /// Without fences. What peers answer to an earlier life of this node fits none of them.
    pub(in crate::cluster) fn new(incarnation: u64) -> Self {
        Self { serial: first_number(incarnation), ..Self::default() }
    }

    /// A new fence; its peers are to be asked. `None` when there are too many with patience.
    pub(in crate::cluster) fn raise(
        &mut self,
        peers: BTreeSet<NodeId>,
        terms: Terms,
        done: Done,
    ) -> Option<Done> {
        let flush_markers = if terms.is_patient { &mut self.patient } else { &mut self.waiting };
        if terms.is_patient && PATIENT_MAX <= flush_markers.len() {
            return Some(done);
        }
        self.serial += 1;
        let (asked, awaited) = (BTreeSet::new(), BTreeMap::new());
        let flush_marker = FlushMarker { was_asked: false, unasked: peers, asked, awaited, terms, done };
        flush_markers.insert(self.serial, flush_marker);
        None
    }

    /// Who can be asked now, and the number of the fence, by what each peer that has a link has of this node's log. They
    /// count as asked. For those with patience only when `looks_at_all`.
    #[must_use]
    pub(in crate::cluster) fn ask(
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
    pub(in crate::cluster) fn on_answer(&mut self, peer: NodeId, number: u64, through: Taken) {
        let flush_marker = self.waiting.get_mut(&number).or_else(|| self.patient.get_mut(&number));
        if let Some(flush_marker) = flush_marker
            && flush_marker.asked.remove(&peer)
        {
            flush_marker.awaited.insert(peer, through);
        }
    }

    pub(in crate::cluster) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.patient.is_empty()
    }

    /// Whether there is something to look at.
    pub(in crate::cluster) fn has_any(&self, looks_at_all: bool) -> bool {
        !self.waiting.is_empty() || (looks_at_all && !self.patient.is_empty())
    }

    /// What was said to this peer, or its answer, may be lost with a link: it is asked again.
    pub(in crate::cluster) fn ask_again(&mut self, peer: NodeId) {
        for flush_marker in self.all() {
            if flush_marker.asked.remove(&peer) {
                flush_marker.unasked.insert(peer);
            }
        }
    }

    /// The peer is out of reach: who has no patience does not wait for what it has yet to send.
    pub(in crate::cluster) fn on_down(&mut self, peer: NodeId) {
        for flush_marker in self.all() {
            if flush_marker.asked.remove(&peer) || flush_marker.awaited.remove(&peer).is_some() {
                flush_marker.unasked.insert(peer);
            }
        }
    }

    /// The peer's life is over: nobody waits for it any more.
    pub(in crate::cluster) fn on_gone(&mut self, peer: NodeId) {
        for flush_marker in self.all() {
            flush_marker.unasked.remove(&peer);
            flush_marker.asked.remove(&peer);
            flush_marker.awaited.remove(&peer);
        }
    }

    /// What is up now, by what was taken from each peer, or has had its time; of those with patience only when
    /// `looks_at_all`. Who cannot be asked is waited for by them, and by the others if it can be soon: if it `is_expected`.
    #[must_use]
    pub(in crate::cluster) fn take_up(
        &mut self,
        now: Instant,
        looks_at_all: bool,
        taken: impl Fn(NodeId) -> Option<Taken>,
        is_expected: impl Fn(NodeId) -> bool,
    ) -> Vec<(Done, bool)> {
        let has_come = |peer: NodeId, through: Taken| match taken(peer) {
            // Another numbering is another life of the peer's buffer: what this one had is over.
            Some((numbering, number)) => numbering != through.0 || through.1 <= number,
            None => through.1 == 0,
        };
        let is_over = |_: &u64, flush_marker: &mut FlushMarker| {
            flush_marker.awaited.retain(|peer, through| !has_come(*peer, *through));
            let is_answered =
                flush_marker.was_asked && flush_marker.asked.is_empty() && flush_marker.awaited.is_empty();
            let is_awaited = |peer: &NodeId| flush_marker.terms.is_patient || is_expected(*peer);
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
            (flush_marker.done, is_complete)
        };
        over.into_iter().map(end).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use parking_lot::Mutex;

    use super::*;
    use crate::net::clock;

    const POSITION: LogPosition = LogPosition::NONE;

    fn node(id: u128) -> NodeId {
        NodeId::new(id)
    }

    /// How a fence ended: whether everything had arrived.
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

    /// Asks these and returns the number of the fence.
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
    fn a_fence_is_up_when_all_have_answered_and_so_many_have_come() {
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
    fn who_is_gone_or_counts_anew_is_not_waited_for() {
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
    fn it_is_not_up_before_anybody_was_asked() {
        let (mut flush_markers, now) = (FlushMarkers::default(), clock::now());
        let end = raise(&mut flush_markers, now, &[1], false);
        check(&mut flush_markers, now, &[], &end, None);
        assert!(flush_markers.ask(true, &BTreeMap::new()).is_empty());
        check(&mut flush_markers, now, &[], &end, Some(false));
    }

    #[test]
    fn time_ends_it() {
        let (mut flush_markers, now) = (FlushMarkers::default(), clock::now());
        let end = raise(&mut flush_markers, now, &[1], false);
        ask(&mut flush_markers, &[1]);
        check(&mut flush_markers, now + Duration::from_millis(999), &[], &end, None);
        check(&mut flush_markers, now + Duration::from_secs(1), &[], &end, Some(false));
    }

    /// Else what was on its way when a link broke for a moment would come behind newer messages.
    #[test]
    fn who_can_be_asked_soon_is_waited_for_by_all() {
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

    /// Who cannot be asked may have something all the same.
    #[test]
    fn who_cannot_be_asked_is_waited_for_by_those_with_patience() {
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
