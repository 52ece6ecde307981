//! A session that arrives from another node, and messages that reach both nodes.

use flockmq_cluster::Applicant;
use flockmq_cluster::{MoveId, NodeId, Sessions as _, Stamp, TakeoverReply, TakeoverRequest};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{MessageId, Publication, Tag};
use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::metrics::DropReason;

use super::authorizing::rules;
use super::replaying::{keep, one_by_one};
use super::{Node, Peer, Settings, secs};
use crate::Burst;
use crate::subscriptions::Sharing;

pub(super) const THERE: NodeId = NodeId::new(2);

/// A message of a third node arrives here.
fn arrive(node: &Node, seq: u64) {
    arrive_as(node, MessageId { node: 3, incarnation: 1, seq }, b"x");
}

pub(super) fn arrive_as(node: &Node, id: MessageId, payload: &[u8]) {
    let publication = Publication {
        topic: TopicRef::parse("t").unwrap(),
        payload,
        qos: Qos::ExactlyOnce,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: Tag::NONE,
    };
    let mut burst = Burst::default();
    node.broker.fan_out.copy_locally(node.clock.now(), Some(id), &publication, Sharing::Nobody, &mut burst);
    node.broker.flush(&mut burst);
}

/// Moves the session of the client "c", which has connected elsewhere.
fn move_session(from: &Node, to: &Node) {
    let (now, client) = (from.clock.now(), ClientId::parse("c", 10).unwrap());
    let epoch = Stamp { time: 100, node: THERE };
    let (snapshot, was) = yield_session(from, 1);
    to.broker.takeover().install_session(now, &client, epoch, vec![(was, snapshot)]).unwrap();
    to.broker.takeover().end_arrival(now, &client, true);
}

fn waiting(node: &Node) -> usize {
    let session = node.broker.admin().listings.find_session(node.clock.now(), "c").unwrap();
    session.queued + session.in_flight
}

/// The publisher's node sends a message to both nodes, for other clients, and it reaches the new node after
/// the session.
#[test]
fn takeover_drops_late_duplicates_of_messages_in_the_snapshot() {
    let (old, new) = (Node::new(), Node::new());
    let peer: Peer = old.durable("c");
    peer.subscribe("t", Qos::ExactlyOnce);
    arrive(&old, 1); // Sent, and not acknowledged.
    peer.lose_connection();
    arrive(&old, 2); // Never sent.
    move_session(&old, &new);
    assert_eq!(waiting(&new), 2);
    for seq in [1, 2] {
        arrive(&new, seq);
        assert_eq!(waiting(&new), 2, "message {seq}");
    }
    arrive(&new, 3);
    assert_eq!(waiting(&new), 3);
    new.advance(secs(60));
    arrive(&new, 4);
    assert_eq!(waiting(&new), 4);
}

/// Yields the session of the client "c" for this request, and returns its snapshot.
pub(super) fn yield_session(node: &Node, request: u64) -> (Snapshot, Stamp) {
    let request = TakeoverRequest {
        id: MoveId { to: THERE, request },
        client: ClientId::parse("c", 10).unwrap(),
        clean: false,
        joins: false,
        epoch: Stamp { time: 100, node: THERE },
        by: Applicant::Unsaid,
    };
    let TakeoverReply::Session(snapshot, was) =
        node.broker.takeover().yield_session(node.clock.now(), &request)
    else {
        panic!("there is a session")
    };
    (*snapshot, was)
}

/// The tail of an earlier move comes while the session is leaving again.
#[test]
fn older_messages_keep_their_order_in_a_leaving_session() {
    let numbers = |snapshot: &Snapshot| Vec::from_iter(snapshot.queue.iter().map(|it| it.id.unwrap().seq));
    for is_aborted in [false, true] {
        let [earlier, node] = [&[2_u64][..], &[1, 3][..]].map(|messages| {
            let node = Node::new();
            let peer = node.durable("c");
            peer.subscribe("t", Qos::ExactlyOnce);
            peer.lose_connection();
            messages.iter().for_each(|seq| arrive(&node, *seq));
            node
        });
        let (now, client, takeover) =
            (node.clock.now(), ClientId::parse("c", 10).unwrap(), node.broker.takeover());
        let (id, (_, epoch)) = (MoveId { to: THERE, request: 1 }, yield_session(&node, 1));
        arrive(&node, 4);
        assert!(
            takeover.add_tail(now, &client, Snapshot::of_queue(yield_session(&earlier, 1).0.queue)).is_none()
        );
        if is_aborted {
            takeover.keep_session(now, &client, id);
            assert_eq!(numbers(&yield_session(&node, 2).0), [1, 2, 3, 4]);
        } else {
            takeover.withdraw_session(now, &client, id, epoch);
            assert_eq!(numbers(&takeover.copy_collected(id).unwrap()), [2, 3, 4]);
            assert_eq!(numbers(&takeover.take_collected(id)), [2, 3, 4]);
        }
    }
}

/// A client that disconnects during a long replay does not subscribe again when it resumes its session on
/// another node.
#[test]
fn retained_replay_resumes_after_takeover() {
    let nodes = [Node::new(), Node::new()];
    for node in &nodes {
        let publisher = node.client("publisher");
        (1..=4).for_each(|number| _ = keep(&publisher, &format!("t/{number}"), "kept", Qos::AtLeastOnce));
    }
    let [old, new] = nodes;
    let peer = old.accept(&one_by_one("c"));
    peer.subscribe("t/#", Qos::AtLeastOnce);
    assert_eq!(peer.received(), ["PUBLISH t/1:kept q1 #1 retain"]);
    peer.puback(1);
    assert_eq!(peer.received(), ["PUBLISH t/2:kept q1 #2 retain"]);
    peer.lose_connection();
    move_session(&old, &new);
    let peer = new.accept(&one_by_one("c"));
    assert_eq!(peer.consume(), ["t/2:kept", "t/3:kept", "t/4:kept"]);
}

/// The old node was unreachable when the client connected, and the client may have fewer rights by now.
#[test]
fn session_merge_drops_unauthorized_messages_and_subscriptions() {
    let old = Node::new();
    let peer = old.durable("c");
    peer.subscribe("secret/#", Qos::AtLeastOnce);
    peer.subscribe("open/#", Qos::AtLeastOnce);
    let publisher = old.client("publisher");
    publisher.publish("secret/a", "sent", Qos::AtLeastOnce);
    peer.lose_connection();
    for topic in ["secret/a", "open/a"] {
        publisher.publish(topic, "waits", Qos::AtLeastOnce);
    }
    let rules = rules(&["allow all open/#", "allow publish secret/#"]);
    let new = Node::with_rules(rules, Settings::default());
    let peer = new.durable("c");
    move_session(&old, &new);
    assert_eq!(peer.consume(), ["open/a:waits"]);
    assert_eq!(new.dropped(DropReason::NotAuthorized), 2);
    let publisher = new.client("publisher");
    for topic in ["secret/a", "open/a"] {
        publisher.publish(topic, "new", Qos::AtLeastOnce);
    }
    assert_eq!(peer.consume(), ["open/a:new"]);
}
