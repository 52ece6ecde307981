//! The order of a session's messages when a node fails during its move. Each message comes from another node, as those
//! of a publisher that moves, so their ids say nothing about their order.

use flockmq_cluster::{MoveId, Sessions as _, Stamp};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::session::{ClientId, Snapshot};

use super::Node;
use super::arriving::{THERE, arrive_as, yield_session};

pub(super) const MOVE: MoveId = MoveId { to: THERE, request: 1 };
/// The session's epoch on its new node.
const EPOCH: Stamp = Stamp { time: 50, node: THERE };

pub(super) fn client() -> ClientId {
    ClientId::parse("c", 10).unwrap()
}

pub(super) fn arrive(node: &Node, numbers: &[u64]) {
    for &seq in numbers {
        let id = MessageId { node: u128::from(100 - seq), incarnation: 1, seq };
        arrive_as(node, id, seq.to_string().as_bytes());
    }
}

/// A node with an offline session that has these messages.
pub(super) fn node_with(numbers: &[u64]) -> Node {
    let node = Node::new();
    let peer = node.durable("c");
    peer.subscribe("t", Qos::ExactlyOnce);
    peer.lose_connection();
    arrive(&node, numbers);
    node
}

/// Installs the session, or merges a copy into it.
pub(super) fn install(node: &Node, (snapshot, was): (Snapshot, Stamp)) {
    node.broker
        .takeover()
        .install_session(node.clock.now(), &client(), EPOCH, vec![(was, snapshot)])
        .unwrap();
}

/// Ends an arrival without its tail.
pub(super) fn hold(node: &Node) {
    let (now, clients) = (node.clock.now(), &node.broker.clients);
    node.broker.takeover().end_arrival(now, &client(), false);
    let _transaction = node.broker.context.transaction();
    clients.holds().await_tail(&clients.find(&client()).unwrap(), now);
}

/// Withdraws the session that is leaving, and returns its tail.
fn withdraw(node: &Node) -> Snapshot {
    let epoch = yield_session(node, 1).1;
    node.broker.takeover().withdraw_session(node.clock.now(), &client(), MOVE, epoch);
    node.broker.takeover().take_collected(MOVE)
}

fn numbers(node: &Node) -> Vec<u64> {
    yield_session(node, 9).0.message_ids().map(|id| id.seq).collect()
}

/// Runs moves whose end is up to `finish`, which gets the old and the new node and returns the session's last node.
fn check_order(finish: impl Fn(Node, Node) -> Node) {
    // The snapshot, the later messages at the old node, those at the new node, and the result.
    let cases: [[&[u64]; 4]; 4] = [
        [&[1, 2], &[3], &[4], &[1, 2, 3, 4]],
        [&[], &[1, 2], &[2, 3], &[1, 2, 3]],
        // Message 9 is another publisher's, and is slow on its way to the new node.
        [&[1], &[9, 2, 3], &[3, 9], &[1, 9, 2, 3]],
        [&[1], &[9, 2], &[3, 9], &[1, 2, 3, 9]],
    ];
    for [snapshot, tail, direct, expected] in cases {
        let (old, new) = (node_with(snapshot), Node::new());
        install(&new, yield_session(&old, 1));
        arrive(&old, tail);
        arrive(&new, direct);
        assert_eq!(numbers(&finish(old, new)), expected);
    }
}

#[test]
fn adopter_of_the_new_node_puts_the_tail_behind_the_snapshot() {
    check_order(|old, new| {
        let adopter = Node::new();
        let (now, takeover) = (adopter.clock.now(), adopter.broker.takeover());
        let adopted = takeover.adopt(now, &client(), EPOCH, None, yield_session(&new, 1).0);
        takeover.add_unconfirmed_tail(now, &adopted, EPOCH, withdraw(&old));
        takeover.admit(now, &adopted);
        adopter
    });
}

#[test]
fn tail_of_a_paused_node_goes_behind_the_snapshot() {
    check_order(|old, new| {
        hold(&new);
        assert!(new.broker.takeover().add_tail(new.clock.now(), &client(), withdraw(&old)).is_none());
        new
    });
}

#[test]
fn adopted_copy_of_the_old_node_is_merged_like_its_tail() {
    check_order(|old, new| {
        hold(&new);
        install(&new, yield_session(&old, 2));
        new
    });
}

#[test]
fn adopted_copy_that_comes_during_a_further_move_keeps_its_place() {
    check_order(|old, new| {
        let third = Node::new();
        hold(&new);
        install(&third, yield_session(&new, 1));
        install(&new, yield_session(&old, 2));
        assert!(third.broker.takeover().add_tail(third.clock.now(), &client(), withdraw(&new)).is_none());
        third
    });
}

/// The old node fails before it sends the tail, and the new node is also its adopter.
#[test]
fn session_without_its_tail_is_released_although_its_adopted_copy_was_held_too() {
    let old = node_with(&[1]);
    let new = Node::new();
    install(&new, yield_session(&old, 1));
    hold(&new);

    let now = new.clock.now();
    let holds = new.broker.clients.holds();
    let (replica, epoch) = yield_session(&old, 2);
    holds.expect_copies();
    let adopted = new.broker.takeover().adopt(now, &client(), epoch, None, replica);
    arrive(&new, &[2]);
    new.broker.takeover().admit(now, &adopted);
    holds.stop_expecting(now);
    assert_eq!(new.durable("c").consume(), ["t:1", "t:2"]);
}

/// The client has used its session at the new node, and claims it at the old node's adopter.
#[test]
fn claimed_session_replaces_an_older_copy_that_was_adopted_meanwhile() {
    let (old, new, adopter) = (node_with(&[1]), Node::new(), Node::new());
    old.durable("c").lose_connection();
    install(&new, yield_session(&old, 1));
    new.broker.takeover().end_arrival(new.clock.now(), &client(), true);
    arrive(&old, &[2]);
    let peer = new.durable("c");
    assert_eq!(peer.consume(), ["t:1"]);
    peer.lose_connection();

    let (now, takeover) = (adopter.clock.now(), adopter.broker.takeover());
    let (replica, epoch) = yield_session(&old, 2);
    takeover.inheritance().note(THERE, &client(), epoch, replica.message_ids().collect());
    takeover.admit(now, &takeover.adopt(now, &client(), epoch, None, replica));
    install(&adopter, yield_session(&new, 1));
    assert_eq!(numbers(&adopter), [2]);
}
