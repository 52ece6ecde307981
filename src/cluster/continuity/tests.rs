use flockmq_runtime::net::clock;

use super::*;
use crate::frame::{CONTROL_FRAME_LEN_MAX, ControlFrame, open};
use crate::takeover::frame::Applicant;

const DEAD_AFTER: Duration = Duration::from_secs(2);
const A: NodeId = NodeId::new(1);
const B: NodeId = NodeId::new(2);
const FRESH: Stamp = Stamp { time: 7, node: A };

/// Two nodes in their first incarnations.
struct Pair {
    now: Instant,
    a: Continuity,
    b: Continuity,
}

impl Pair {
    fn new() -> Self {
        let now = clock::now();
        Self { now, a: Continuity::new(now, DEAD_AFTER), b: Continuity::new(now, DEAD_AFTER) }
    }

    fn lose_b(&mut self, is_minority: bool) {
        self.tick_a(1, false, false);
        self.a.on_outage(B, 1, Outage { since: self.now, is_minority, includes_persistent: false });
    }

    fn tick_a(&mut self, incarnation: u64, is_responding: bool, has_qos0: bool) {
        let view =
            PeerView { id: B, incarnation, is_responding, has_ended: false, is_missed_by_minority: false };
        self.a.on_tick(self.now, FRESH, &[view], |_| has_qos0);
    }

    /// Passes all frames of a new connection from A to B. Returns the connects among them.
    fn connect_a_to_b(&mut self) -> Vec<Connect> {
        pass(self.now, (A, &mut self.a), (B, &mut self.b))
    }
}

fn pass(now: Instant, from: (NodeId, &mut Continuity), to: (NodeId, &mut Continuity)) -> Vec<Connect> {
    let mut written = Written::default();
    let mut connects = Vec::new();
    loop {
        let frames = from.1.next_frames(now, (to.0, 1), &mut written);
        if frames.is_empty() {
            return connects;
        }
        for frame in frames {
            let mut bytes = Vec::new();
            frame.encode(&mut bytes).unwrap();
            let (kind, body) = open(&bytes, CONTROL_FRAME_LEN_MAX).unwrap();
            assert_eq!(ContinuityFrame::decode(kind, body).unwrap(), frame);
            connects.extend(to.1.on_frame(now, FRESH, (from.0, 1), frame));
        }
    }
}

fn client(number: usize) -> ClientId {
    ClientId::parse(&format!("c{number}"), 23).unwrap()
}

#[test]
fn the_larger_side_reports_a_gap_once_and_closes_nobody() {
    for has_qos0 in [false, true] {
        let mut pair = Pair::new();
        pair.lose_b(false);
        pair.connect_a_to_b();
        assert_eq!(pair.b.take_closing(pair.now, false), None, "the outage is not over");
        pair.tick_a(1, true, has_qos0);
        pair.connect_a_to_b();
        assert_eq!(pair.b.take_closing(pair.now, true), None, "other peers may report too");
        let closing = pair.b.take_closing(pair.now + DEAD_AFTER, true).unwrap();
        assert!(closing.volatile_subscribers);
        assert_eq!((closing.persistent_subscribers, closing.publishers_since), (has_qos0, Some(pair.now)));
        pair.connect_a_to_b();
        assert_eq!(
            (pair.a.take_closing(pair.now, false), pair.b.take_closing(pair.now, false)),
            (None, None)
        );
    }
}

#[test]
fn the_smaller_side_closes_its_own_publishers_even_after_it_has_removed_the_peer() {
    let mut pair = Pair::new();
    pair.lose_b(true);
    pair.a.on_tick(pair.now, FRESH, &[], |_| true);
    pair.tick_a(1, true, true);
    pair.connect_a_to_b();
    let closing = pair.a.take_closing(pair.now, false).unwrap();
    assert_eq!((closing.volatile_subscribers, closing.publishers_since), (false, Some(pair.now)));
    assert_eq!(pair.b.take_closing(pair.now, false), None);
}

#[test]
fn the_first_sign_of_life_reports_the_gap_but_does_not_end_the_outage() {
    let mut pair = Pair::new();
    pair.lose_b(false);
    pair.a.on_back(pair.now, FRESH, (B, 1), |_| false);
    assert!(pair.a.outage(B).is_some());
    pair.connect_a_to_b();
    assert!(pair.b.closing().is_some_and(|closing| closing.volatile_subscribers));
    pass(pair.now, (B, &mut pair.b), (A, &mut pair.a));
    assert!(pair.a.awaits_gap_ack(B), "the subscribers still get messages");
    pair.b.acknowledge_reports(A);
    pass(pair.now, (B, &mut pair.b), (A, &mut pair.a));
    assert!(!pair.a.awaits_gap_ack(B));
}

#[test]
fn connections_are_closed_only_when_the_gap_can_no_longer_grow() {
    for is_minority in [false, true] {
        let mut pair = Pair::new();
        let take = |pair: &mut Pair| {
            pair.connect_a_to_b();
            let closer = if is_minority { &mut pair.a } else { &mut pair.b };
            closer.take_closing(pair.now, false)
        };
        pair.lose_b(is_minority);
        pair.a.on_back(pair.now, FRESH, (B, 1), |_| false);
        assert_eq!(take(&mut pair), None, "B does not respond yet");
        pair.tick_a(1, true, false);
        assert!(take(&mut pair).is_some());
        assert_eq!(take(&mut pair), None);
    }
}

#[test]
fn a_final_report_that_never_comes_delays_the_close_once() {
    let mut pair = Pair::new();
    pair.lose_b(false);
    pair.a.on_back(pair.now, FRESH, (B, 1), |_| false);
    pair.connect_a_to_b();
    assert!(pair.b.take_closing(pair.now + DEAD_AFTER, false).is_some());

    let report = ContinuityFrame::Gap { number: 1, includes_persistent: false, outage_ms: 0, is_final: true };
    pair.b.on_frame(pair.now, FRESH, (NodeId::new(3), 1), report);
    assert!(pair.b.take_closing(pair.now, false).is_some());
}

#[test]
fn the_first_sign_of_a_restarted_peer_closes_nobody() {
    let mut pair = Pair::new();
    pair.lose_b(true);
    pair.a.on_back(pair.now, FRESH, (B, 2), |_| true);
    assert_eq!((pair.a.closing(), pair.a.outage(B)), (None, None));
}

#[test]
fn a_restart_ends_the_outage_but_not_the_list_of_expired_sessions() {
    let mut pair = Pair::new();
    pair.lose_b(false);
    pair.a.on_expired(B, client(0), FRESH);
    pair.tick_a(2, true, true);
    let frames = pair.a.next_frames(pair.now, (B, 2), &mut Written::default());
    assert_eq!(frames, [ContinuityFrame::Expired { number: 1, client: client(0), epoch: FRESH }]);
}

#[test]
fn an_expired_session_is_reported_once() {
    let mut pair = Pair::new();
    pair.lose_b(false);
    (0..1_000).for_each(|number| pair.a.on_expired(B, client(number), FRESH));
    pair.connect_a_to_b();
    pair.connect_a_to_b();
    assert_eq!(pair.b.take_expired().len(), 1_000);
}

#[test]
fn a_paused_node_gets_the_connects_since_its_silence() {
    let mut pair = Pair::new();
    pair.tick_a(1, true, false);
    assert!(!pair.a.logs_connects());
    pair.tick_a(1, false, false);
    let logins = [Applicant::Unsaid, Applicant::Anonymous, Applicant::User("anna".into())];
    let connect = |(number, by)| Connect { client: client(number), epoch: FRESH, by };
    let connects: Vec<Connect> = (0..1_000).zip(logins.into_iter().cycle()).map(connect).collect();
    connects.iter().for_each(|connect| pair.a.on_connected(connect.clone()));
    assert_eq!(pair.connect_a_to_b(), []);

    pair.b.request_connects();
    assert!(!pair.b.has_connects_of(A));
    pass(pair.now, (B, &mut pair.b), (A, &mut pair.a));
    assert_eq!(pair.connect_a_to_b(), connects);
    assert!(pair.b.has_connects_of(A));

    pair.tick_a(1, true, false);
    pair.now += LINGER_FACTOR * DEAD_AFTER;
    pair.tick_a(1, true, false);
    assert!(!pair.a.logs_connects());
    assert_eq!(pair.connect_a_to_b(), []);
}

/// The cut of A heals at the moment at which it declares B down, so A already hears a third node again.
#[test]
fn a_node_that_was_cut_off_reports_no_gap_to_the_peer_that_returns_last() {
    let mut pair = Pair::new();
    let view = PeerView {
        id: B,
        incarnation: 1,
        is_responding: false,
        has_ended: false,
        is_missed_by_minority: true,
    };
    pair.a.on_tick(pair.now, FRESH, &[view], |_| false);
    pair.lose_b(false);
    pair.tick_a(1, true, false);
    pair.connect_a_to_b();
    assert_eq!(pair.b.closing(), None);
    assert_eq!(pair.a.closing().unwrap().publishers_since, Some(pair.now));

    pair.lose_b(false);
    assert!(!pair.a.outage(B).unwrap().is_minority, "the next outage is judged anew");
}
