use flockmq_runtime::net::clock::now;

use super::*;
use crate::membership::gossip::Advertised;

const DEAD_AFTER: Duration = Duration::from_millis(2_500);
const AUTOCLEAN: Duration = Duration::from_secs(60);
const ROUND: Duration = Duration::from_millis(200);
const PEER: NodeId = NodeId::new(7);
const OWN_ADDRESS: &str = "own:1";

/// One node's view of one peer, with a manually advanced clock.
struct Case {
    peers: Peers,
    now: Instant,
    member: Member,
    events: Vec<PeerEvent>,
}

impl Case {
    /// A peer that gossip has told of.
    fn new() -> Self {
        let mut case = Self {
            peers: Peers::new(NodeId::new(1), OWN_ADDRESS.to_owned(), DEAD_AFTER, Some(AUTOCLEAN), ROUND),
            now: now(),
            member: member(PEER, 1, "a:1"),
            events: Vec::new(),
        };
        case.round(true);
        case
    }

    /// A peer that is live.
    fn live() -> Self {
        let mut case = Self::new();
        case.link_up();
        case.check(PeerState::Live, &[PeerEvent::Counts { peer: PEER }, PeerEvent::Live { peer: PEER }]);
        case
    }

    fn link_up(&mut self) {
        self.events.clear();
        let ours = LogPosition { incarnation: 1, seq: 5 };
        self.peers.on_link_up(PEER, ours);
        self.peers.on_ack(PEER, ours, ours, &mut self.events);
        let incarnation = self.member.incarnation;
        let claim = Digest { position: LogPosition { incarnation, seq: 2 }, count: 0, hash: 0 };
        self.peers.on_claim(PEER, claim);
        self.peers.on_applied(PEER, claim.position, &mut self.events);
    }

    /// One gossip round, with or without a new heartbeat.
    fn round(&mut self, beats: bool) {
        self.now += ROUND;
        self.member.heartbeat += u64::from(beats);
        self.events.clear();
        self.peers.on_members(self.now, &[&self.member], &mut self.events);
        self.peers.on_tick(self.now, &mut self.events);
    }

    fn rounds(&mut self, count: usize, beats: bool) -> Vec<PeerEvent> {
        let mut events = Vec::new();
        for _ in 0..count {
            self.round(beats);
            events.append(&mut self.events);
        }
        events
    }

    fn state(&self) -> Option<PeerState> {
        self.peers.get(PEER).map(Peer::state)
    }

    #[track_caller]
    fn check(&self, state: PeerState, events: &[PeerEvent]) {
        assert_eq!((self.state(), &self.events[..]), (Some(state), events));
    }
}

fn member(id: NodeId, incarnation: u64, address: &str) -> Member {
    Member {
        id,
        incarnation,
        name: "peer".to_owned(),
        mesh_address: address.to_owned(),
        heartbeat: 10,
        advertised: Advertised::default(),
    }
}

#[test]
fn a_peer_is_live_when_both_tables_are_in_step_on_a_link() {
    let mut case = Case::new();
    case.check(
        PeerState::Joining,
        &[
            PeerEvent::Restarted { peer: PEER, incarnation: 1 },
            PeerEvent::Dial { peer: PEER, address: "a:1".to_owned() },
        ],
    );
    let ours = LogPosition { incarnation: 1, seq: 5 };
    let claim = Digest { position: LogPosition { incarnation: 1, seq: 2 }, count: 0, hash: 0 };
    case.peers.on_link_up(PEER, ours);
    case.peers.on_claim(PEER, claim);
    case.events.clear();
    case.peers.on_ack(PEER, LogPosition { incarnation: 1, seq: 4 }, ours, &mut case.events);
    case.peers.on_applied(PEER, LogPosition { incarnation: 1, seq: 1 }, &mut case.events);
    case.check(PeerState::Joining, &[]);
    case.peers.on_applied(PEER, claim.position, &mut case.events);
    case.check(PeerState::Joining, &[]);
    // The own log may be further by now.
    let later = LogPosition { incarnation: 1, seq: 6 };
    case.peers.on_ack(PEER, ours, later, &mut case.events);
    case.check(PeerState::Live, &[PeerEvent::Live { peer: PEER }, PeerEvent::Counts { peer: PEER }]);
}

#[test]
fn suback_waits_for_a_peer_that_has_the_routes_but_no_link() {
    let mut case = Case::new();
    case.peers.on_link_down(case.now, PEER, "refused".to_owned());
    let ours = LogPosition { incarnation: 1, seq: 5 };
    case.events.clear();
    case.peers.on_ack(PEER, ours, ours, &mut case.events);
    case.peers.on_ack(PEER, ours, ours, &mut case.events);
    case.check(PeerState::Suspect, &[PeerEvent::Counts { peer: PEER }]);
    case.rounds(13, false);
    assert_eq!(case.state(), Some(PeerState::Down));
    case.events.clear();
    case.peers.on_ack(PEER, ours, ours, &mut case.events);
    case.check(PeerState::Down, &[]);
}

#[test]
fn silence_for_dead_after_means_down_and_less_does_not() {
    let mut case = Case::live();
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    assert_eq!(case.rounds(12, false), []);
    assert_eq!(case.state(), Some(PeerState::Suspect));
    case.round(false);
    case.check(PeerState::Down, &[PeerEvent::Down { peer: PEER }]);
    assert_eq!(case.rounds(50, false), [], "once");
    case.round(true);
    case.check(PeerState::Suspect, &[PeerEvent::Back { peer: PEER }]);
    case.link_up();
    case.check(PeerState::Live, &[PeerEvent::Counts { peer: PEER }, PeerEvent::Live { peer: PEER }]);
}

#[test]
fn a_silent_peer_is_down_at_its_deadline_between_two_rounds() {
    let mut case = Case::live();
    let deadline = case.now + DEAD_AFTER;
    assert_eq!(case.rounds(12, false), []);
    assert_eq!(case.peers.next_deadline(), Some(deadline));
    case.peers.on_tick(deadline, &mut case.events);
    case.check(PeerState::Down, &[PeerEvent::Down { peer: PEER }]);
    assert_eq!(case.peers.next_deadline(), None);
}

/// A peer that lost its link is awaited for as long as failure detection takes. If it is still alive then,
/// the fault is a lasting one.
#[test]
fn a_peer_without_a_link_is_expected_back_for_dead_after() {
    let is_expected = |case: &Case| case.peers.expected_back(case.now).eq([PEER]);
    let mut case = Case::live();
    assert!(is_expected(&case));
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    assert_eq!(case.rounds(12, true), []);
    assert!(is_expected(&case));
    case.peers.on_dialed(PEER, true);
    assert!(!is_expected(&case), "no process listens there");
    case.peers.on_dialed(PEER, false);
    assert!(is_expected(&case));
    assert_eq!(case.rounds(1, true), []);
    assert!(!is_expected(&case));
    case.link_up();
    assert!(is_expected(&case));
}

/// A firewall that rejects dials looks like an ended process, but only until a dial succeeds.
#[test]
fn peer_is_expected_again_once_it_has_a_link_after_refused_dials() {
    let mut case = Case::live();
    case.peers.on_link_down(case.now, PEER, "refused".to_owned());
    case.peers.on_dialed(PEER, true);
    case.link_up();
    assert!(case.peers.expected_back(case.now).eq([PEER]));
}

#[test]
fn either_sign_of_life_is_enough() {
    let mut case = Case::live();
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    assert_eq!(case.rounds(49, true), [], "gossip alone");
    assert_eq!(case.state(), Some(PeerState::Suspect));
    case.link_up();
    for _ in 0..49 {
        case.round(false);
        assert_eq!(case.events, [], "the link alone");
        case.peers.on_sign(case.now, PEER, &mut case.events);
    }
}

/// Four times `dead_after` are 50 rounds.
#[test]
fn gossip_and_link_that_disagree_for_long_are_an_alarm_until_they_agree() {
    let raised = |kind| [PeerEvent::Disagrees { peer: PEER, kind }];
    let shown =
        |case: &Case, kind| (case.peers.disagreeing(kind), case.peers.get(PEER).unwrap().disagreement);
    let mut case = Case::live();
    // UDP is blocked: the link's signs go on.
    let linked_round = |case: &mut Case, beats| {
        case.round(beats);
        let events = std::mem::take(&mut case.events);
        case.peers.on_sign(case.now, PEER, &mut case.events);
        events
    };
    for _ in 0..49 {
        assert_eq!(linked_round(&mut case, false), []);
    }
    assert_eq!(shown(&case, Disagreement::NoGossip), (0, None));
    assert_eq!(linked_round(&mut case, false), raised(Disagreement::NoGossip));
    assert_eq!(shown(&case, Disagreement::NoGossip), (1, Some(Disagreement::NoGossip)));
    assert_eq!(case.state(), Some(PeerState::Live), "its link is all that messages need");
    for _ in 0..100 {
        assert_eq!(linked_round(&mut case, false), [], "once");
    }
    assert_eq!(linked_round(&mut case, true), [PeerEvent::Agrees { peer: PEER }]);
    assert_eq!(shown(&case, Disagreement::NoGossip), (0, None));

    // TCP is blocked: gossip goes on.
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    assert_eq!(case.rounds(30, true), []);
    case.peers.on_link_down(case.now, PEER, "an attempt that fails is no new loss".to_owned());
    assert_eq!(case.rounds(19, true), []);
    assert_eq!(case.rounds(100, true), raised(Disagreement::NoLink));
    assert_eq!(shown(&case, Disagreement::NoLink), (1, Some(Disagreement::NoLink)));
    assert_eq!(case.state(), Some(PeerState::Suspect));
    case.link_up();
    assert_eq!(case.rounds(1, true), [PeerEvent::Agrees { peer: PEER }]);
}

#[test]
fn peer_that_fences_this_node_is_no_blocked_port() {
    let mut case = Case::live();
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    for _ in 0..5 {
        case.peers.on_fenced_by(case.now, PEER);
        assert_eq!(case.rounds(49, true), []);
    }
    assert_eq!(case.rounds(1, true), [PeerEvent::Disagrees { peer: PEER, kind: Disagreement::NoLink }]);
}

#[test]
fn node_in_a_minority_does_not_call_a_silent_peer_alive() {
    let mut case = Case::live();
    case.peers.set_suspended(true);
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    assert_eq!(case.rounds(100, false), []);
    assert_eq!(case.peers.disagreeing(Disagreement::NoLink), 0);
}

#[test]
fn no_disagreement_alarm_for_down_or_restarted_peer_or_own_pause() {
    let mut case = Case::live();
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    case.rounds(100, true);
    assert_eq!(case.peers.disagreeing(Disagreement::NoLink), 1);
    assert_eq!(case.rounds(100, false), [PeerEvent::Down { peer: PEER }], "no alarm about the dead");
    assert_eq!(case.peers.disagreeing(Disagreement::NoLink), 0);
    assert_eq!(case.rounds(50, true), [PeerEvent::Back { peer: PEER }], "its time starts anew");
    assert_eq!(case.rounds(1, true), [PeerEvent::Disagrees { peer: PEER, kind: Disagreement::NoLink }]);
    case.member.incarnation += 1;
    case.rounds(50, true);
    assert_eq!(case.peers.disagreeing(Disagreement::NoLink), 0, "a new life, too");

    // This process was stopped, and so heard nothing.
    let mut case = Case::live();
    case.rounds(1, true);
    case.now += Duration::from_secs(60);
    assert_eq!(case.rounds(1, false), []);
    case.now += Duration::from_secs(60);
    assert_eq!(case.rounds(1, true), []);
}

#[test]
fn missing_peer_reports_time_in_state_and_suspected_partition() {
    let mut case = Case::live();
    case.rounds(10, true);
    let stands = |case: &Case| {
        let peer = case.peers.get(PEER).unwrap();
        (peer.state(), peer.time_in_state(case.now).as_millis(), case.peers.is_partition_suspected())
    };
    assert_eq!(stands(&case), (PeerState::Live, 1_800, false));
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    assert_eq!(stands(&case), (PeerState::Suspect, 0, true));
    case.rounds(6, true);
    assert_eq!(stands(&case), (PeerState::Suspect, 1_000, true));
    case.rounds(20, false);
    assert_eq!(stands(&case), (PeerState::Down, 1_400, true));
    case.rounds(1, true);
    case.link_up();
    assert_eq!(stands(&case), (PeerState::Live, 0, false));
    case.peers.on_bye(case.now, PEER, 1, &mut case.events);
    assert_eq!(stands(&case), (PeerState::Left, 0, false), "whoever says goodbye is not missed");
}

#[test]
fn a_pause_of_this_process_is_not_the_silence_of_its_peers() {
    let mut case = Case::live();
    case.round(true);
    case.now += Duration::from_secs(60);
    case.round(false);
    case.check(PeerState::Live, &[]);
    case.rounds(13, false);
    assert_eq!(case.state(), Some(PeerState::Down), "but it has to speak up afterwards");
}

#[test]
fn newer_incarnation_resets_the_peer_and_older_is_ignored() {
    let mut case = Case::live();
    case.peers.on_link_down(case.now, PEER, "closed".to_owned());
    case.member = member(PEER, 3, "a:2");
    case.round(true);
    case.check(PeerState::Suspect, &[]); // The signal may be stale.
    case.round(true);
    case.check(
        PeerState::Joining,
        &[
            PeerEvent::Restarted { peer: PEER, incarnation: 3 },
            PeerEvent::Dial { peer: PEER, address: "a:2".to_owned() },
        ],
    );
    case.member = member(PEER, 2, "a:1");
    case.member.advertised.leaving = true;
    case.round(true);
    case.check(PeerState::Joining, &[]);
    assert!(!case.peers.on_hello(case.now, PEER, 2, "old", &mut case.events));
    assert!(case.peers.on_hello(case.now, PEER, 3, "new", &mut case.events));
    assert!(!case.peers.on_hello(case.now, NodeId::new(1), 9, "this node", &mut case.events));
}

/// A clone started from a copy of the peer's data directory runs beside it with a higher incarnation.
#[test]
fn later_incarnation_replaces_a_peer_only_when_it_is_gone() {
    let mut case = Case::live();
    case.events.clear();
    let mut copy = member(PEER, 3, "copy:1");
    let mut rounds = |case: &mut Case, count: usize, original_beats: bool, copy_beats: bool| {
        let mut events = Vec::new();
        for _ in 0..count {
            case.now += ROUND;
            case.member.heartbeat += u64::from(original_beats);
            copy.heartbeat += u64::from(copy_beats);
            case.peers.on_members(case.now, &[&case.member, &copy], &mut events);
            case.peers.on_tick(case.now, &mut events);
        }
        events
    };
    let named = PeerEvent::Twin { peer: PEER, address: "copy:1".to_owned() };
    assert_eq!(rounds(&mut case, 50, true, true), [named], "it is told once");
    assert!(!case.peers.on_hello(case.now, PEER, 3, "copy", &mut case.events));
    assert_eq!(case.peers.get(PEER).and_then(|peer| peer.twin_address(case.now)), Some("copy:1"));
    case.check(PeerState::Live, &[]);

    // The clone stops and the link breaks briefly. Stale gossip about the clone is no sign of life.
    rounds(&mut case, 30, true, false);
    assert_eq!(case.peers.get(PEER).and_then(|peer| peer.twin_address(case.now)), None);
    case.peers.on_link_down(case.now, PEER, "broken".to_owned());
    rounds(&mut case, 5, true, false);
    case.link_up();
    case.check(PeerState::Live, &[PeerEvent::Live { peer: PEER }]);

    // The clone starts again, and this time the original stops.
    rounds(&mut case, 5, true, true);
    case.peers.on_link_down(case.now, PEER, "closed".to_owned());
    let events = rounds(&mut case, 8, false, true);
    assert_eq!(events[0], PeerEvent::Restarted { peer: PEER, incarnation: 3 });
}

/// A returning node is sent the record of its earlier incarnation.
#[test]
fn last_synced_incarnation_is_remembered() {
    let mut case = Case::live();
    let earlier = |case: &Case| case.peers.earlier_life(PEER);
    assert_eq!(earlier(&case), None);
    case.peers.on_link_down(case.now, PEER, "closed".to_owned());
    case.rounds(20, false);
    // Two incarnations; the first ends before it is in sync.
    for incarnation in [2, 3] {
        case.member = member(PEER, incarnation, "a:1");
        case.rounds(2, true);
        let life = earlier(&case).expect("it was live");
        assert_eq!((life.incarnation, life.is_given_up), (1, false));
        assert!(ROUND * 20 <= life.absence, "{life:?}");
    }
    case.link_up();
    assert!(case.peers.forget((PEER, 3), &mut case.events));
    case.member = member(PEER, 4, "a:1");
    case.round(true);
    assert_eq!(earlier(&case).map(|it| (it.incarnation, it.is_given_up)), Some((3, true)));
}

/// The clone has left to take a new id, and a joining node hears of both incarnations.
#[test]
fn joining_node_picks_the_running_incarnation() {
    let mut peers = Peers::new(NodeId::new(1), OWN_ADDRESS.to_owned(), DEAD_AFTER, Some(AUTOCLEAN), ROUND);
    let (mut original, mut copy) = (member(PEER, 1, "a:1"), member(PEER, 3, "copy:1"));
    copy.advertised.leaving = true;
    let mut events = Vec::new();
    for round in 0..12 {
        original.heartbeat += 1;
        peers.on_members(now(), &[&original, &copy], &mut events);
        assert_eq!(peers.is_life_of(&original), 11 <= round, "round {round}");
    }
    let mut peers = Peers::new(NodeId::new(1), OWN_ADDRESS.to_owned(), DEAD_AFTER, Some(AUTOCLEAN), ROUND);
    assert!(peers.on_hello(now(), PEER, 1, "original", &mut events));
    peers.on_members(now(), &[&original, &copy], &mut events);
    assert!(peers.is_life_of(&original), "it says so itself");
}

#[test]
fn goodbye_applies_only_to_its_incarnation() {
    let mut case = Case::live();
    case.peers.on_bye(case.now, PEER, 0, &mut case.events);
    assert_eq!(case.state(), Some(PeerState::Live));
    case.events.clear();
    case.peers.on_bye(case.now, PEER, 1, &mut case.events);
    case.check(PeerState::Left, &[PeerEvent::Left { peer: PEER }]);
    assert_eq!(case.rounds(50, false), []);
    assert_eq!(case.rounds(2, true), [], "late gossip does not bring it back");
    case.member = member(PEER, 2, "a:1");
    case.round(true);
    assert_eq!(case.state(), Some(PeerState::Joining));
}

#[test]
fn a_new_id_at_a_dead_ones_address_replaces_it_for_good() {
    let mut case = Case::live();
    case.rounds(13, false);
    assert_eq!(case.state(), Some(PeerState::Down));
    let (dead, anew) = (case.member.clone(), member(NodeId::new(8), 1, "a:1"));
    case.events.clear();
    case.peers.on_members(case.now, &[&dead, &anew], &mut case.events);
    case.peers.on_tick(case.now, &mut case.events);
    assert!(case.events.contains(&PeerEvent::Replaced { peer: PEER }), "{:?}", case.events);
    case.events.clear();
    case.peers.on_members(case.now, &[&dead, &anew], &mut case.events);
    assert_eq!((case.state(), &case.events[..]), (None, &[][..]), "gossip remembers it for a while");
}

/// Two nodes may come back with each other's addresses.
#[test]
fn a_peer_whose_sessions_return_is_not_replaced_by_a_new_node_at_its_address() {
    let mut case = Case::live();
    case.rounds(13, false);
    let (dead, anew) = (case.member.clone(), member(NodeId::new(8), 1, "a:1"));
    case.peers.set_returning(BTreeSet::from([PEER]));
    case.events.clear();
    case.peers.on_members(case.now, &[&dead, &anew], &mut case.events);
    case.peers.on_tick(case.now, &mut case.events);
    assert_eq!(case.state(), Some(PeerState::Down), "{:?}", case.events);
    assert!(!case.peers.is_partition_suspected(), "its address answers");

    case.rounds(40, false);
    assert!(case.peers.get(anew.id).is_none_or(|peer| peer.state().is_gone()));
    assert!(case.peers.members().all(|(id, _)| id != PEER), "not even when its successor has failed");
}

#[test]
fn node_known_only_by_routes_goes_down_and_is_autocleaned() {
    let mut case = Case::live();
    let (owner, mut events) = (NodeId::new(9), Vec::new());
    case.peers.on_owner(case.now, owner, 4, &mut events);
    assert_eq!(events, [PeerEvent::Restarted { peer: owner, incarnation: 4 }]);
    let events = case.rounds(13, true);
    assert_eq!(events, [PeerEvent::Down { peer: owner }]);
    let rounds = AUTOCLEAN.as_millis() / ROUND.as_millis();
    assert_eq!(case.rounds(rounds as usize, true), [PeerEvent::Expired { peer: owner }]);
}

#[test]
fn a_node_that_starts_waits_for_the_routes_of_peers_that_live() {
    let check =
        |what, case: &Case, expected| assert_eq!(case.peers.none_awaited(case.now), expected, "{what}");
    let mut case = Case::new();
    check("gossip names it, and no dial has ended yet", &case, false);
    case.round(true);
    check("it lives, and there is no link", &case, false);
    case.peers.on_dialed(PEER, true);
    check("nobody listens there", &case, true);
    case.round(true);
    case.peers.on_dialed(PEER, true);
    check("dials are rejected, but its heartbeat goes on", &case, false);
    case.peers.on_dialed(PEER, false);
    case.link_up();
    check("all is here", &case, true);
    case.peers.on_link_down(case.now, PEER, "cut".to_owned());
    check("the link broke after that", &case, true);

    let mut case = Case::new();
    case.peers.on_link_up(PEER, LogPosition::NONE);
    check("the routes are on their way", &case, false);
    case.round(true);
    case.peers.on_link_down(case.now, PEER, "cut".to_owned());
    check("the link broke before that", &case, false);
    case.rounds(50, true);
    check("no link can be made, and its routes are missing", &case, false);
    let position = LogPosition::start_of(case.peers.get(PEER).unwrap().incarnation);
    case.peers.on_claim(PEER, Digest { position, count: 0, hash: 0 });
    case.peers.on_applied(PEER, position, &mut Vec::new());
    check("its routes have come another way", &case, true);

    let mut case = Case::new();
    case.round(true);
    case.rounds(13, false);
    check("it has died before its routes came", &case, true);
}

#[test]
fn gossip_interval_of_half_dead_after_is_not_a_process_pause() {
    let mut case = Case::live();
    case.peers.round = DEAD_AFTER / 2;
    let mut rounds = 0;
    while case.state() != Some(PeerState::Down) {
        case.now += DEAD_AFTER / 2 + ROUND;
        case.peers.on_tick(case.now, &mut case.events);
        rounds += 1;
        assert!(rounds < 4, "each round counts as a pause");
    }
}

#[test]
fn autoclean_removes_a_gone_peer_and_lets_it_rejoin() {
    for says_goodbye in [true, false] {
        let mut case = Case::live();
        if says_goodbye {
            case.peers.on_bye(case.now, PEER, 1, &mut case.events);
        }
        case.rounds(14, false);
        let gone = if says_goodbye { PeerState::Left } else { PeerState::Down };
        assert_eq!(case.state(), Some(gone));
        let rounds = AUTOCLEAN.div_duration_f64(ROUND) as usize;
        let events = case.rounds(rounds, false);
        assert_eq!(
            events,
            [PeerEvent::Expired { peer: PEER }],
            "once, and gossip's memory of it counts for nothing"
        );
        assert_eq!(case.state(), None);
        case.round(true);
        assert_eq!(case.state(), Some(PeerState::Joining), "after a long partition it is heard of again");
    }
}

#[test]
fn returning_peer_resets_its_autoclean_timer() {
    let mut case = Case::live();
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    let half = AUTOCLEAN.div_duration_f64(ROUND) as usize / 2;
    for _ in 0..4 {
        case.rounds(half, false);
        assert_eq!(case.state(), Some(PeerState::Down));
        case.round(true);
        assert_eq!(case.state(), Some(PeerState::Suspect));
    }
    // A long pause of this process does not count towards autoclean.
    case.rounds(14, false);
    case.now += 2 * AUTOCLEAN;
    case.round(false);
    assert_eq!(case.state(), Some(PeerState::Down));
}

#[test]
fn forgotten_incarnation_is_refused_and_a_later_one_admitted() {
    let mut case = Case::live();
    case.events.clear();
    assert!(case.peers.forget((PEER, 1), &mut case.events));
    assert_eq!(
        (case.state(), &case.events[..]),
        (None, &[PeerEvent::Forgotten { peer: PEER, floor: 1 }][..])
    );
    case.events.clear();
    assert!(!case.peers.forget((PEER, 1), &mut case.events), "no news");
    assert_eq!(case.rounds(20, true), [], "it is alive, and that does not help it");
    assert!(!case.peers.on_hello(case.now, PEER, 1, "peer", &mut case.events));
    assert_eq!((case.state(), &case.events[..]), (None, &[][..]));
    assert!(case.peers.on_hello(case.now, PEER, 2, "peer", &mut case.events));
    assert_eq!(case.state(), Some(PeerState::Joining));

    // A late report that the old incarnation was forgotten changes nothing.
    case.events.clear();
    assert!(!case.peers.forget((PEER, 1), &mut case.events));
    assert!(!case.peers.forget((NodeId::new(1), 9), &mut case.events), "this node is not its own peer");
    let stranger = NodeId::new(99);
    assert!(case.peers.forget((stranger, 4), &mut case.events), "nor does it have to be a peer");
    assert_eq!(case.events, [PeerEvent::Forgotten { peer: stranger, floor: 4 }]);
    assert_eq!(case.state(), Some(PeerState::Joining));
}

#[test]
fn forgotten_node_drops_all_peers_and_admits_none() {
    let mut case = Case::live();
    case.events.clear();
    case.peers.part(&mut case.events);
    assert_eq!((case.state(), &case.events[..]), (None, &[PeerEvent::Parted { peer: PEER }][..]));
    assert_eq!(case.rounds(20, true), []);
    case.events.clear();
    assert!(!case.peers.on_hello(case.now, PEER, 2, "peer", &mut case.events), "nor in a new life");
    case.peers.part(&mut case.events);
    assert_eq!((case.state(), &case.events[..]), (None, &[][..]));
}

#[test]
fn duplicate_node_name_is_reported_while_the_nodes_are_present() {
    let mut case = Case::live();
    let names = |case: &Case| case.peers.shared_names("me").into_iter().collect::<Vec<_>>().join(" ");
    assert_eq!(names(&case), "");
    let [mut twin, mut mine] = [member(NodeId::new(8), 1, "b:1"), member(NodeId::new(9), 1, "c:1")];
    twin.name.clone_from(&case.member.name);
    mine.name = "me".to_owned();
    case.peers.on_members(case.now, &[&twin, &mine], &mut case.events);
    assert_eq!(names(&case), format!("me {}", twin.name));
    case.peers.on_bye(case.now, mine.id, 1, &mut case.events);
    assert_eq!(names(&case), twin.name);
    case.rounds(20, true);
    assert_eq!(names(&case), "", "the twin is down");
}

#[test]
fn full_peer_table_evicts_a_gone_peer() {
    let mut case = Case::new();
    let crowd: Vec<Member> =
        (100..100 + PEERS_MAX as u128 - 1).map(|id| member(NodeId::new(id), 1, &format!("x:{id}"))).collect();
    case.peers.on_members(case.now, &crowd.iter().collect::<Vec<_>>(), &mut case.events);
    assert_eq!(case.peers.iter().count(), PEERS_MAX);
    let gone = NodeId::new(555);
    case.peers.on_bye(case.now, gone, 1, &mut case.events);
    case.events.clear();
    let newcomer = member(NodeId::new(7_000), 1, "y:1");
    case.peers.on_members(case.now, &[&newcomer], &mut case.events);
    assert_eq!(case.events[0], PeerEvent::Expired { peer: gone });
    assert!(case.peers.get(newcomer.id).is_some() && case.peers.get(gone).is_none());
}

#[test]
fn there_is_room_for_a_bounded_number_of_peers() {
    let mut case = Case::new();
    let crowd: Vec<Member> =
        (100..100 + 2 * PEERS_MAX as u128).map(|id| member(NodeId::new(id), 1, "x:1")).collect();
    case.peers.on_members(case.now, &crowd.iter().collect::<Vec<_>>(), &mut case.events);
    assert_eq!(case.peers.iter().count(), PEERS_MAX);
}

/// The view of node `me` among so many nodes, which are numbered from 1. Only some have responded after the returned time.
fn view(me: u128, nodes: u128, responders: &[u128]) -> (Peers, Instant) {
    let mut peers = Peers::new(NodeId::new(me), OWN_ADDRESS.to_owned(), DEAD_AFTER, None, ROUND);
    let others = (1..=nodes).filter(|id| *id != me);
    let members: Vec<Member> = others.map(|id| member(NodeId::new(id), 1, &format!("n{id}:1"))).collect();
    let start = now();
    peers.on_members(start, &members.iter().collect::<Vec<_>>(), &mut Vec::new());
    members.iter().for_each(|it| peers.on_response(start, it.id));
    responders.iter().for_each(|id| peers.on_response(start + ROUND, NodeId::new(*id)));
    (peers, start)
}

#[test]
fn exactly_one_side_of_any_partition_has_the_majority() {
    for nodes in 2..=6 {
        for cut in 1..(1_u32 << nodes) - 1 {
            let side = |is_in: bool| (1..=nodes).filter(|id| (cut >> (id - 1) & 1 == 1) == is_in).collect();
            let verdicts = [true, false].map(side).map(|side: Vec<u128>| {
                let hears = |me: &u128| {
                    let (peers, since) = view(*me, nodes, &side);
                    peers.hears_majority(since)
                };
                assert!(side.iter().all(|me| hears(me) == hears(&side[0])), "{side:?} of {nodes}");
                (hears(&side[0]), side.len())
            });
            let [(first, first_len), (second, second_len)] = verdicts;
            assert!(first != second && (first_len == second_len || first == (second_len < first_len)));
        }
    }
}

#[test]
fn node_predicts_the_count_of_its_peers_after_its_loss_or_stop() {
    for (nodes, running) in (2..=6).flat_map(|nodes| (1..1_u32 << nodes).map(move |it| (nodes, it))) {
        let running = Vec::from_iter((1..=nodes).filter(|id| running >> (id - 1) & 1 == 1));
        for &gone in &running {
            let rest = Vec::from_iter(running.iter().copied().filter(|id| *id != gone));
            let Some(&survivor) = rest.first() else { continue };
            let (own, since) = view(gone, nodes, &running);
            let status = own.majority_status(since);
            assert_eq!((status.members as u128, status.reachable), (nodes, running.len()));
            let (mut peers, since) = view(survivor, nodes, &rest);
            assert_eq!(status.survives_loss, peers.hears_majority(since), "{rest:?} of {nodes}, {gone} lost");
            peers.on_bye(since + ROUND, NodeId::new(gone), 1, &mut Vec::new());
            assert_eq!(status.survives_stop, peers.hears_majority(since), "{rest:?} of {nodes}, {gone} left");
        }
    }
}

#[test]
fn majority_needs_responses_and_does_not_count_nodes_that_have_left() {
    let (mut peers, since) = view(3, 3, &[]);
    [1, 2].iter().for_each(|id| peers.on_sign(since + ROUND, NodeId::new(*id), &mut Vec::new()));
    assert!(!peers.hears_majority(since), "it receives, but perhaps cannot send");
    [1, 2].iter().for_each(|id| peers.on_bye(since + ROUND, NodeId::new(*id), 1, &mut Vec::new()));
    assert!(peers.hears_majority(since));
}

/// Node 3 of three, which serves and requires a majority. Only node 2 has responded after the returned time.
fn established() -> (Peers, Instant) {
    let (mut peers, since) = view(3, 3, &[2]);
    peers.peers.iter_mut().for_each(|(id, peer)| peer.name = format!("node{}", id.as_u128()));
    peers.review_members(since, ("node3", 1), true);
    (peers, since)
}

fn member_ids(peers: &Peers) -> Vec<u128> {
    peers.members().map(|(id, _)| id.as_u128()).collect()
}

#[test]
fn new_node_counts_from_its_first_response_and_supersedes_its_predecessor() {
    let table: [(_, _, &[u128]); 3] =
        [("node1", "n9:1", &[2, 9]), ("node9", "n1:1", &[2, 9]), ("node9", "n9:1", &[1, 2, 9])];
    for (name, address, expected) in table {
        let (mut peers, since) = established();
        let new = Member { name: name.to_owned(), ..member(NodeId::new(9), 2, address) };
        peers.on_members(since + ROUND, &[&new], &mut Vec::new());
        peers.review_members(since + ROUND, ("node3", 1), true);
        assert_eq!(member_ids(&peers), [1, 2]);
        peers.on_response(since + ROUND, new.id);
        peers.review_members(since + ROUND, ("node3", 1), true);
        assert_eq!(member_ids(&peers), expected);
    }
}

#[test]
fn new_nodes_that_have_not_responded_yet_do_not_make_a_minority() {
    let mut case = Case::live();
    let new = [8, 9].map(|id| member(NodeId::new(id), 1, &format!("n{id}:1")));
    case.peers.on_members(case.now + ROUND, &[&case.member, &new[0], &new[1]], &mut case.events);
    assert_eq!(case.peers.members().count(), 3);
    assert!(!case.peers.is_minority_without(PEER, case.now));
}

#[test]
fn minority_declares_nobody_down_while_it_waits_and_never_cleans_up() {
    let (mut peers, mut now) = established();
    peers.autoclean = Some(DEAD_AFTER);
    let mut pass = |peers: &mut Peers, responder: Option<NodeId>| {
        let end = now + 4 * DEAD_AFTER;
        while now < end {
            now += ROUND;
            if let Some(id) = responder {
                peers.on_sign(now, id, &mut Vec::new());
                peers.on_response(now, id);
            }
            peers.on_tick(now, &mut Vec::new());
        }
        (peers.count(PeerState::Down), member_ids(peers))
    };
    peers.set_suspended(true);
    assert_eq!((pass(&mut peers, None), peers.next_deadline()), ((0, vec![1, 2]), None));
    peers.set_suspended(false);
    assert_eq!(pass(&mut peers, None), (2, vec![1, 2]));
    assert_eq!(pass(&mut peers, Some(NodeId::new(2))), (0, vec![2]));
}

#[test]
fn peers_of_the_last_run_count_until_a_majority_is_heard() {
    for (nodes, has_majority) in [(1, false), (2, true)] {
        let (mut peers, since) = view(1, nodes, &[2]);
        peers.expect_members([2, 3].map(NodeId::new).into());
        peers.review_members(since + ROUND, ("own", 1), true);
        assert_eq!(
            (peers.hears_majority(since), peers.unmet().next().is_none()),
            (has_majority, has_majority)
        );
    }
}

#[test]
fn lost_peer_counts_as_converging_only_after_a_change_of_state() {
    let mut case = Case::live();
    assert!(!case.peers.is_converging(case.now));
    case.peers.on_link_down(case.now, PEER, "reset".to_owned());
    assert!(case.peers.is_converging(case.now));
    case.rounds(50, false);
    assert!(!case.peers.is_converging(case.now));
    case.round(true);
    assert!(case.peers.is_converging(case.now));
}
