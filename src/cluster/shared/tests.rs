//! Tests of member load and shared deliveries, including a simulation with refusals and node failures.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flockmq_mqtt::message::{DeliveryOutcome, Publication, Tag};
use flockmq_mqtt::topic::TopicRef;
use proptest::prelude::*;
use smallvec::SmallVec;

use super::*;

fn node(number: u128) -> NodeId {
    NodeId::new(number)
}

fn share(text: &str) -> SubscriptionFilter {
    SubscriptionFilter::parse(text).unwrap()
}

fn group(nodes: impl IntoIterator<Item = u128>) -> RemoteGroup {
    RemoteGroup {
        share: Arc::new(share("$share/g/a")),
        nodes: nodes.into_iter().map(node).collect(),
        away: None,
    }
}

fn ready(ready: u32) -> GroupState {
    GroupState { ready, ..GroupState::default() }
}

fn order(payload: &[u8], qos: Qos) -> SharedDelivery {
    let publication = Publication {
        topic: TopicRef::parse("a").unwrap(),
        payload,
        qos,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: Tag::NONE,
    };
    let message = publication.to_message();
    SharedDelivery {
        share: Arc::new(share("$share/g/a")),
        message,
        tried: Rejections::default(),
        receipt: None,
    }
}

/// The states that a choice at node 1 would be made from.
fn seen(states: &States, nodes: &[u128]) -> BTreeMap<u128, GroupState> {
    let next_snapshot =
        states.look(&group(nodes.iter().copied().filter(|it| *it != 1)), nodes.contains(&1), 0);
    next_snapshot.views.iter().map(|view| (view.node.as_u128(), view.state)).collect()
}

#[test]
fn qos_of_a_new_member_is_reported_at_once_and_outlasts_an_older_sample() {
    let (mut states, jobs) = (States::new(node(1)), share("$share/g/a"));
    let reported = |states: &States| states.changes_since(0, usize::MAX, usize::MAX).0[0].1;
    let at_qos_1 = GroupState { since: 7, is_repeatable: true, ..ready(1) };
    let sample = || vec![(jobs.clone(), at_qos_1)];

    states.begin_sample();
    assert!(states.on_joined(7, &jobs, Room::Now, Qos::AtLeastOnce));
    assert!(!states.on_joined(8, &jobs, Room::Now, Qos::AtMostOnce), "no news");
    states.set_own(9, Vec::new());
    assert_eq!(reported(&states), at_qos_1);

    states.begin_sample();
    assert!(states.on_joined(10, &jobs, Room::Now, Qos::ExactlyOnce));
    assert!(!states.on_joined(11, &jobs, Room::Now, Qos::AtLeastOnce), "no news");
    states.set_own(12, sample());
    assert!(!reported(&states).is_repeatable);

    states.begin_sample();
    states.set_own(13, sample());
    assert_eq!(reported(&states), at_qos_1);
    states.set_own(14, Vec::new());
    assert_eq!(reported(&states).members(), 0);
}

#[test]
fn member_load_of_a_peer_is_kept_until_it_is_gone() {
    let mut states = States::new(node(1));
    assert_eq!(seen(&states, &[2]), BTreeMap::from([(2, GroupState::UNKNOWN)]));
    let opened = states.on_states(node(2), vec![(share("$share/g/a"), ready(3))]);
    assert_eq!(opened, [share("$share/g/a")]);
    assert_eq!(seen(&states, &[2, 3]), BTreeMap::from([(2, ready(3)), (3, GroupState::UNKNOWN)]));
    assert!(states.on_states(node(2), vec![(share("$share/g/a"), ready(4))]).is_empty(), "no news");
    let busy = GroupState { busy: 4, ..GroupState::default() };
    assert!(states.on_states(node(2), vec![(share("$share/g/a"), busy)]).is_empty());
    assert_eq!(states.on_states(node(2), vec![(share("$share/g/a"), ready(4))]).len(), 1, "ready again");
    states.on_gone(node(2));
    assert_eq!(seen(&states, &[2]), BTreeMap::from([(2, GroupState::UNKNOWN)]));
    states.sweep();
    assert!(states.is_empty());
}

#[test]
fn member_load_reports_cover_changed_and_removed_groups() {
    let (a, b) = (share("$share/g/a"), share("$queue/b"));
    let mut states = States::new(node(1));
    let version = states.set_own(100, vec![(a.clone(), ready(1)), (b.clone(), ready(2))]);
    let since = |state: GroupState, since| GroupState { since, ..state };
    let (told, through) = states.changes_since(0, 10, 1_000);
    assert_eq!(told, [(b.clone(), since(ready(2), 100)), (a.clone(), since(ready(1), 100))]);
    assert_eq!(
        states.set_own(200, vec![(a.clone(), ready(1)), (b.clone(), ready(2))]),
        version,
        "nothing new"
    );
    assert_eq!(states.changes_since(through, 10, 1_000), (vec![], through));

    // An additional member leaves `since` unchanged; a period without connected members resets it.
    assert_ne!(states.set_own(300, vec![(a.clone(), ready(2))]), version);
    let (told, through) = states.changes_since(through, 10, 1_000);
    let told: BTreeMap<_, _> = told.into_iter().collect();
    assert_eq!(told, BTreeMap::from([(a.clone(), since(ready(2), 100)), (b, GroupState::default())]));
    states.set_own(400, vec![(a.clone(), GroupState { away: 1, ..GroupState::default() })]);
    states.set_own(500, vec![(a.clone(), ready(1))]);
    assert_eq!(states.changes_since(through, 10, 1_000).0, [(a.clone(), since(ready(1), 500))]);

    // The state is resent for a peer with a stale view.
    let (_, through) = states.changes_since(through, 10, 1_000);
    states.retell(&a);
    states.retell(&share("$share/g/unknown"));
    assert_eq!(states.changes_since(through, 10, 1_000).0, [(a, since(ready(1), 500))]);

    // A new peer receives all states, in batches.
    let (mut heard, mut told) = (Vec::new(), 0);
    loop {
        let (states, through) = states.changes_since(told, 1, 1_000);
        if states.is_empty() {
            break;
        }
        heard.extend(states);
        told = through;
    }
    assert_eq!(heard.len(), 2);
}

#[test]
fn refused_shared_delivery_lowers_assumed_availability() {
    let mut states = States::new(node(1));
    let a = share("$share/g/a");
    let told = GroupState { ready: 2, busy: 1, away: 1, full: 0, load: 5, since: 9, is_repeatable: false };
    let check = |best, qos, expected| {
        let mut states = States::new(node(1));
        states.on_states(node(2), vec![(a.clone(), told)]);
        states.on_refused(&a, node(2), best, qos);
        assert_eq!(seen(&states, &[2])[&2], expected, "{best:?} {qos:?}");
    };
    check(Room::Queue, Qos::AtLeastOnce, GroupState { ready: 0, busy: 3, ..told });
    check(Room::Away, Qos::AtLeastOnce, GroupState { ready: 0, busy: 0, full: 3, since: 0, ..told });
    check(Room::Full, Qos::ExactlyOnce, GroupState { ready: 0, busy: 0, away: 0, full: 4, since: 0, ..told });
    check(Room::Full, Qos::AtMostOnce, told);
    states.on_states(node(2), vec![(a.clone(), told)]);
    states.on_given(&a, node(2));
    states.on_given(&a, node(2));
    states.on_done(&a, node(2));
    assert_eq!(seen(&states, &[2])[&2].load, 6);
}

#[test]
fn review_finds_a_ready_member_whose_report_overtook_a_refusal() {
    let a = share("$share/g/a");
    let offline = GroupState { away: 1, ..GroupState::default() };
    let mut states = States::new(node(1));
    states.set_own(1, vec![(a.clone(), offline)]);
    states.on_states(node(2), vec![(a.clone(), ready(1))]);
    states.on_refused(&a, node(2), Room::Away, Qos::AtLeastOnce);
    assert!(!states.has_connected(&group([2])));
    assert_eq!(states.review(), std::slice::from_ref(&a));
    assert!(states.has_connected(&group([2])));
    // A later report stands.
    states.on_refused(&a, node(2), Room::Away, Qos::AtLeastOnce);
    states.on_states(node(2), vec![(a, offline)]);
    assert_eq!(states.review(), []);
}

#[test]
fn node_availability_is_that_of_its_best_member() {
    let check = |ready, busy, away, full, expected: [Room; 2]| {
        let state = GroupState { ready, busy, away, full, ..GroupState::default() };
        assert_eq!([Qos::AtMostOnce, Qos::AtLeastOnce].map(|qos| state.best(qos)), expected, "{state:?}");
    };
    check(1, 1, 1, 1, [Room::Now, Room::Now]);
    check(0, 1, 1, 1, [Room::Now, Room::Queue]);
    check(0, 0, 1, 1, [Room::Full, Room::Away]);
    check(0, 0, 0, 1, [Room::Full, Room::Full]);
}

#[test]
fn qos_2_shared_delivery_sent_to_a_lost_node_is_not_redispatched() {
    let mut deliveries = SharedDeliveries::new(1, 100_000);
    let mut give =
        |qos, frame| deliveries.give(node(2), Room::Now, order(b"m", qos), |_, _| Some(frame)).unwrap();
    give(Qos::AtLeastOnce, 1);
    give(Qos::ExactlyOnce, 2);
    give(Qos::ExactlyOnce, 3);
    give(Qos::AtMostOnce, 4);
    assert_eq!(deliveries.on_lost(node(3), u64::MAX, 9), Lost::default());
    assert_eq!(deliveries.on_lost(node(2), u64::MAX, 2), Lost { returned: 3, given_up: 1 });
    let returned = deliveries.take_returned(10);
    let qos: Vec<Qos> = returned.iter().map(|order| order.message.qos()).collect();
    assert_eq!(qos, [Qos::AtLeastOnce, Qos::ExactlyOnce, Qos::AtMostOnce], "the third was never sent");
    assert!(deliveries.is_empty());
}

#[test]
fn outstanding_shared_deliveries_are_limited_per_node() {
    let mut deliveries = SharedDeliveries::new(1, 2_000);
    let mut given = 0;
    while deliveries.give(node(2), Room::Now, order(b"m", Qos::AtLeastOnce), |_, _| Some(1)).is_ok() {
        given += 1;
    }
    assert!((3..8).contains(&given), "{given}");
    assert!(deliveries.give(node(3), Room::Now, order(b"m", Qos::AtLeastOnce), |_, _| Some(1)).is_ok());
    assert!(
        deliveries.give(node(3), Room::Now, order(b"m", Qos::AtLeastOnce), |_, _| None).is_err(),
        "not sent"
    );
    assert!(deliveries.on_settled(node(2), 1, DeliveryOutcome::Done).is_some());
    assert!(deliveries.on_settled(node(2), 1, DeliveryOutcome::Done).is_none(), "again");
    assert!(deliveries.on_settled(node(3), 2, DeliveryOutcome::Done).is_none(), "not that node's");
    assert!(deliveries.give(node(2), Room::Now, order(b"m", Qos::AtLeastOnce), |_, _| Some(1)).is_ok());
}

/// A simulation step. One node dispatches messages; nodes 2, 3 and 4 accept or refuse them at random.
#[derive(Clone, Debug)]
enum Step {
    Publish {
        qos: u8,
    },
    /// A node answers its oldest delivery: accepts it, or refuses it with this best availability.
    Answer {
        node: u128,
        refused: Option<u8>,
    },
    /// A node crashes, loses its deliveries and restarts.
    Die {
        node: u128,
        unsent: u64,
    },
    /// A node loses track of its deliveries, as after giving up the link.
    Forget {
        node: u128,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let node = || 2..5_u128;
    let step = prop_oneof![
        4 => (0..3_u8).prop_map(|qos| Step::Publish { qos }),
        6 => (node(), proptest::option::of(0..3_u8)).prop_map(|(node, refused)| Step::Answer { node, refused }),
        1 => (node(), 0..3_u64).prop_map(|(node, unsent)| Step::Die { node, unsent }),
        1 => node().prop_map(|node| Step::Forget { node }),
    ];
    proptest::collection::vec(step, 0..150)
}

struct Net {
    deliveries: SharedDeliveries,
    /// Each node's unanswered deliveries, oldest first.
    held: BTreeMap<u128, Vec<(u64, u32)>>,
    frames: BTreeMap<u128, u64>,
    /// Number of times that each message was delivered.
    done: BTreeMap<u32, usize>,
    /// Messages that were with a node that died or forgot, so that they may be done twice.
    doubtful: BTreeSet<u32>,
    given_up: usize,
    /// Messages that all nodes had refused.
    homeless: usize,
}

impl Net {
    /// Tries the nodes in turn, lowering the required availability on each pass.
    fn place(&mut self, mut order: SharedDelivery) {
        let number = u32::from_be_bytes(order.message.payload().try_into().unwrap());
        for least in Room::DOWNWARDS {
            for to in 2..5_u128 {
                if order.tried.of(node(to)).is_some_and(|tried| tried <= least) {
                    continue;
                }
                let frame = self.frames.entry(to).or_default();
                *frame += 1;
                let held = self.held.entry(to).or_default();
                let given = self.deliveries.give(node(to), least, order, |id, _| {
                    held.push((id, number));
                    Some(*frame)
                });
                match given {
                    Ok(()) => return,
                    Err(back) => order = back,
                }
            }
        }
        self.homeless += 1;
    }

    fn place_returned(&mut self) {
        let returned: SmallVec<[SharedDelivery; 4]> =
            self.deliveries.take_returned(usize::MAX).into_iter().collect();
        returned.into_iter().for_each(|order| self.place(order));
    }
}

proptest! {
    /// Each message is delivered once, unless a node that had it was lost; then at least once at QoS 0 and 1,
    /// and at most once at QoS 2. No delivery stays outstanding.
    #[test]
    fn shared_subscription_keeps_qos_under_failures_and_refusals(steps in steps()) {
        let mut net = Net {
            deliveries: SharedDeliveries::new(7, 1 << 20),
            held: BTreeMap::new(),
            frames: BTreeMap::new(),
            done: BTreeMap::new(),
            doubtful: BTreeSet::new(),
            given_up: 0,
            homeless: 0,
        };
        let mut published: Vec<u8> = Vec::new();
        for step in steps {
            match step {
                Step::Publish { qos } => {
                    let number = published.len() as u32;
                    published.push(qos);
                    net.place(order(&number.to_be_bytes(), Qos::from_u8(qos).unwrap()));
                }
                Step::Answer { node: at, refused } => {
                    let Some(held) = net.held.get_mut(&at).filter(|held| !held.is_empty()) else { continue };
                    let (id, number) = held.remove(0);
                    let settled = refused.map_or(DeliveryOutcome::Done, |it| DeliveryOutcome::Refused(Room::from_u8(it).unwrap()));
                    if settled == DeliveryOutcome::Done {
                        *net.done.entry(number).or_default() += 1;
                    }
                    let ended = net.deliveries.on_settled(node(at), id, settled);
                    prop_assert!(ended.is_some() || net.doubtful.contains(&number));
                }
                Step::Die { node: at, unsent } => {
                    let sent = net.frames.get(&at).copied().unwrap_or_default().saturating_sub(unsent);
                    let held = net.held.remove(&at).unwrap_or_default();
                    net.doubtful.extend(held.iter().map(|(_, number)| number));
                    net.given_up += net.deliveries.on_lost(node(at), u64::MAX, sent).given_up;
                }
                Step::Forget { node: at } => {
                    // The node keeps processing its deliveries but cannot report their outcomes.
                    let held = net.held.get(&at).cloned().unwrap_or_default();
                    net.doubtful.extend(held.iter().map(|(_, number)| number));
                    let through = held.iter().map(|(id, _)| *id).max().unwrap_or_default();
                    net.given_up += net.deliveries.on_lost(node(at), through, u64::MAX).given_up;
                }
            }
            net.place_returned();
        }
        while let Some(at) = net.held.iter().find(|(_, held)| !held.is_empty()).map(|(at, _)| *at) {
            let (id, number) = net.held.get_mut(&at).unwrap().remove(0);
            *net.done.entry(number).or_default() += 1;
            net.deliveries.on_settled(node(at), id, DeliveryOutcome::Done);
        }
        prop_assert!(net.deliveries.is_empty(), "{:?}", net.deliveries);
        prop_assert_eq!(net.deliveries.nodes().count(), 0);
        let mut missing = 0;
        for (number, qos) in published.iter().enumerate() {
            let number = number as u32;
            let done = net.done.get(&number).copied().unwrap_or_default();
            missing += usize::from(done == 0);
            let may_be_twice = *qos < 2 && net.doubtful.contains(&number);
            prop_assert!(done <= 1 || may_be_twice, "{number} of QoS {qos}: {done}");
        }
        prop_assert!(missing <= net.homeless + net.given_up, "{missing} missing");
    }
}
