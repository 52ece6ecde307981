//! Link guarantees on a faulty network: no loss, no duplicates, order preserved, bounded buffers.

use std::time::Duration;

use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::metrics::DropReason;
use tokio::time::timeout;

use super::node::{Node, Setup, id, publish, route, until};
use super::proxy::Proxy;
use super::registry::Registry;
use crate::{Claimed, Demand, PeerState, PublishRun, RouteKey, Touched};

/// Two nodes in step, each of which reaches the other through a proxy.
struct Pair {
    sender: Node,
    receiver: Node,
    /// The proxy that the sender dials.
    proxy: Proxy,
    /// The proxy that the receiver dials.
    back: Proxy,
    registry: Registry,
}

impl Pair {
    async fn start(setup: &Setup) -> Self {
        let registry = Registry::default();
        let setup = Setup { registry: Some(registry.clone()), ..setup.clone() };
        let (back, back_listener) = Proxy::unbound().await;
        registry.detour(id(2), id(1), back.address.clone());
        let receiver = Node::start(2, &setup).await;
        let (proxy, listener) = Proxy::unbound().await;
        registry.detour(id(1), id(2), proxy.address.clone());
        proxy.lead_to(listener, receiver.cluster.local_addr());
        let sender = Node::start(1, &setup).await;
        back.lead_to(back_listener, sender.cluster.local_addr());
        let nodes = [sender, receiver];
        Node::converged(&nodes).await;
        let [sender, receiver] = nodes;
        receiver.reachable("t").await;
        Self { sender, receiver, proxy, back, registry }
    }

    fn check_received(&self, expected: impl Iterator<Item = u32>) {
        let taken = self.receiver.inbound.taken();
        let numbers: Vec<u32> =
            taken.iter().map(|taken| u32::from_be_bytes(taken.payload[..4].try_into().unwrap())).collect();
        let expected: Vec<u32> = expected.collect();
        let differs = numbers.iter().zip(&expected).position(|(number, expected)| number != expected);
        assert_eq!((differs, numbers.len()), (None, expected.len()), "where it differs, and how many");
    }

    fn end(self) {
        self.sender.kill();
        self.receiver.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_links_lose_nothing_double_nothing_and_keep_the_order() {
    let pair = Pair::start(&Setup::default()).await;
    let mut sent = 0u32;
    for _ in 0..20 {
        for _ in 0..200 {
            let mut payload = sent.to_be_bytes().to_vec();
            payload.resize(4 + (sent as usize * 37) % 500, 0);
            assert_eq!(pair.sender.publish("t", &payload), 1);
            sent += 1;
        }
        // Some arrive, then the connection breaks with the rest on the way.
        let before = pair.receiver.inbound.count();
        until("some arrive", || before < pair.receiver.inbound.count()).await;
        pair.proxy.cut();
    }
    until("all have arrived", || sent as usize <= pair.receiver.inbound.count()).await;
    until("all are acknowledged", || pair.sender.unacked(pair.receiver.id) == 0).await;
    pair.check_received(0..sent);
    assert_eq!((pair.sender.dropped(), pair.receiver.dropped()), (0, 0));
    pair.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn run_that_overflows_the_spool_arrives_whole_and_in_order_with_its_ids() {
    let setup = Setup { spool_bytes_max: 20_000, dead_after: Duration::from_secs(60), ..Setup::default() };
    let pair = Pair::start(&setup).await;
    pair.receiver.cluster.routing().advertise(&RouteKey { durable: true, ..route("kept") });
    pair.receiver.reachable("later").await;
    pair.sender.publish("kept", &[0; 4]);
    until("the data stream is open", || pair.receiver.inbound.count() == 1).await;

    let numbers: Vec<[u8; 4]> = (1..=1_000_u32).map(u32::to_be_bytes).collect();
    let payloads: Vec<&[u8]> = numbers.iter().map(|number| &number[..]).collect();
    let (first, publication) =
        (pair.sender.cluster.context().name_messages(1_000), publish("kept", payloads[0]));
    let run = PublishRun { first, publication: &publication, payloads: &payloads };
    let mut touched = Touched::new();
    assert_eq!(pair.sender.cluster.forwarding().forward_run(&run, &mut touched), 1);
    pair.sender.cluster.forwarding().flush(&mut touched);
    assert_eq!((pair.sender.dropped(), pair.sender.metrics.messages_forwarded.get()), (0, 1_001));

    until("all have arrived", || 1_001 <= pair.receiver.inbound.count()).await;
    until("all are stored", || pair.sender.cluster.forwarding().unacknowledged() == 0).await;
    pair.check_received(0..1_001);
    assert!(pair.receiver.inbound.taken()[1..].iter().map(|it| it.id.seq).eq(first.seq..first.seq + 1_000));
    pair.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_bytes_end_the_connection_and_lose_nothing() {
    let pair = Pair::start(&Setup::default()).await;
    for number in 0..500u32 {
        if number % 100 == 50 {
            pair.proxy.corrupt_once();
        }
        pair.sender.publish("t", &number.to_be_bytes());
        if number % 10 == 0 {
            until("it arrives", || number as usize <= pair.receiver.inbound.count()).await;
        }
    }
    until("all have arrived", || 500 <= pair.receiver.inbound.count()).await;
    pair.check_received(0..500);
    let damaged = pair.receiver.rejected("mesh_record") + pair.receiver.rejected("mesh_proof");
    assert!(0 < damaged, "the damage was seen");
    pair.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_buffer_overflow_is_dropped_and_counted() {
    let pair = Pair::start(&Setup { link_buffer_bytes: 100_000, ..Setup::default() }).await;
    pair.proxy.refuse(true);
    until("the link is lost", || pair.sender.state_of(pair.receiver.id) == Some(PeerState::Suspect)).await;
    let mut kept = 0;
    for number in 0..2_000u32 {
        let mut payload = number.to_be_bytes().to_vec();
        payload.resize(100, 0);
        kept += pair.sender.publish("t", &payload);
    }
    assert!(0 < kept && kept < 1_000, "{kept} fit");
    assert_eq!(pair.sender.dropped_as(DropReason::LinkFull), 2_000 - kept as u64);
    pair.proxy.refuse(false);
    until("what was kept arrives", || pair.receiver.inbound.count() == kept).await;
    pair.check_received(0..kept as u32);
    until("it is acknowledged", || pair.sender.unacked(pair.receiver.id) == 0).await;
    assert_eq!(pair.sender.publish("t", &[0; 4]), 1, "there is room again");
    pair.end();
}

/// Neither the buffer nor the time that the message takes on its way ends the connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_larger_than_the_buffer_arrives_however_long_that_takes() {
    let pair = Pair::start(&Setup { link_buffer_bytes: 100_000, ..Setup::default() }).await;
    pair.proxy.slow_down();
    let connections = pair.proxy.accepted();
    let long = vec![7; 3_000_000];
    assert_eq!(pair.sender.publish("t", &long), 1);
    assert_eq!(pair.sender.publish("t", b"next"), 0, "the buffer is full");
    until("it arrives", || pair.receiver.inbound.count() == 1).await;
    until("it is acknowledged", || pair.sender.unacked(pair.receiver.id) == 0).await;
    assert!(pair.receiver.inbound.taken()[0].payload == long);
    assert_eq!(pair.proxy.accepted(), connections, "on one connection");
    assert_eq!(pair.sender.state_of(pair.receiver.id), Some(PeerState::Live));
    pair.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_that_panics_the_broker_is_not_resent() {
    let pair = Pair::start(&Setup::default()).await;
    pair.receiver.reachable("panic").await;
    pair.sender.forward(&publish("panic", b"boom"));
    pair.sender.publish("t", &0u32.to_be_bytes());
    until("the next one arrives", || pair.receiver.inbound.count() == 1).await;
    until("both are acknowledged", || pair.sender.unacked(pair.receiver.id) == 0).await;
    assert_eq!(pair.receiver.rejected("mesh_panic"), 1);
    pair.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_without_a_link_is_suspect_and_still_learns_routes_by_gossip() {
    let pair = Pair::start(&Setup::default()).await;
    pair.proxy.refuse(true);
    until("the link is lost", || pair.sender.state_of(pair.receiver.id) == Some(PeerState::Suspect)).await;
    for n in 0..20 {
        pair.sender.cluster.routing().advertise(&route(&format!("by/gossip/{n}")));
    }
    until("the routes are there", || {
        let routes = pair.receiver.cluster.route_inspector().routes();
        (0..20).all(|n| routes.iter().any(|route| route.filter == format!("by/gossip/{n}")))
    })
    .await;
    let status = pair.sender.cluster.admin().status();
    assert!(status.nodes[1].reason.starts_with("link: "), "{}", status.nodes[1].reason);
    assert!(!status.converged);
    // The SUBACK barrier waits for the peer, since its clients may publish. A gossiped position counts as an
    // acknowledgement.
    let reach = pair.sender.reachable("by/gossip/20").await;
    assert_eq!((reach.peers, reach.acknowledged), (1, 1));
    assert_eq!(pair.receiver.publish("by/gossip/20", b"x"), 1, "the other direction has its own connection");
    until("it arrives", || pair.sender.inbound.count() == 1).await;
    pair.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_falls_silent_without_closing_anything_is_down() {
    let pair = Pair::start(&Setup::default()).await;
    // Like a host that lost its power: connections stay open and nothing comes.
    pair.proxy.freeze(true);
    pair.back.freeze(true);
    pair.registry.set_silent(pair.receiver.id, true);
    pair.sender.publish("t", &0u32.to_be_bytes());
    until("it is down", || pair.sender.state_of(pair.receiver.id) == Some(PeerState::Down)).await;
    // The features hear of the new state after it has become visible.
    until("the message is given up", || pair.sender.dropped_as(DropReason::PeerDown) != 0).await;
    assert_eq!(pair.sender.dropped_as(DropReason::PeerDown), 1);
    pair.proxy.freeze(false);
    pair.back.freeze(false);
    pair.registry.set_silent(pair.receiver.id, false);
    until("it is back", || pair.sender.state_of(pair.receiver.id) == Some(PeerState::Live)).await;
    until("its routes are in use again", || pair.sender.publish("t", &1u32.to_be_bytes()) == 1).await;
    // The dropped message may still have been in flight, but never arrives after a later one.
    until("messages arrive", || {
        pair.receiver.inbound.taken().last().is_some_and(|taken| taken.payload == 1u32.to_be_bytes())
    })
    .await;
    assert!(pair.receiver.inbound.count() <= 2);
    pair.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn anti_entropy_pulls_routes_that_their_owner_cannot_push() {
    let registry = Registry::default();
    // A log that is shorter than what is missing, so that gossip alone cannot carry it.
    let setup = Setup { registry: Some(registry.clone()), route_log_max: 8, ..Setup::default() };
    let (second, third) = (Node::start(2, &setup).await, Node::start(3, &setup).await);
    let (proxy, listener) = Proxy::unbound().await;
    proxy.refuse(true);
    proxy.lead_to(listener, second.cluster.local_addr());
    registry.detour(id(1), id(2), proxy.address.clone());
    let first = Node::start(1, &setup).await;
    for n in 0..1_000 {
        first.cluster.routing().advertise(&route(&format!("many/{n}")));
    }
    until("the third node knows them", || third.cluster.route_inspector().routes().len() == 1_000).await;
    until("so does the second", || second.cluster.route_inspector().routes().len() == 1_000).await;
    assert_eq!(proxy.accepted(), 0);
    Node::kill_all(vec![first, second, third]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_table_comes_as_a_snapshot() {
    let setup = Setup { route_log_max: 100, ..Setup::default() };
    let first = Node::start(1, &setup).await;
    for n in 0..20_000 {
        first.cluster.routing().advertise(&route(&format!("building/{n}/+/temperature")));
    }
    let second = Node::start(2, &Setup { seeds: vec![first.address()], ..setup }).await;
    let nodes = [first, second];
    Node::converged(&nodes).await;
    let [first, second] = nodes;
    assert_eq!(second.cluster.admin().status().nodes[1].routes, 20_000);
    assert_eq!(second.publish("building/19999/3/temperature", b"x"), 1);
    first.cluster.routing().withdraw(&route("building/19999/+/temperature"));
    until("changes go on", || second.cluster.admin().status().nodes[1].routes == 19_999).await;
    Node::kill_all(vec![first, second]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lacks_the_routes_of_an_unlinked_peer_is_not_ready_and_says_why() {
    let registry = Registry::default();
    // The log is too short for gossip to carry the routes.
    let setup = Setup {
        registry: Some(registry.clone()),
        route_log_max: 8,
        dead_after: Duration::from_secs(60),
        ..Setup::default()
    };
    let ((there, there_listener), (back, back_listener)) = (Proxy::unbound().await, Proxy::unbound().await);
    [&there, &back].into_iter().for_each(|proxy| proxy.refuse(true));
    registry.detour(id(2), id(1), there.address.clone());
    registry.detour(id(1), id(2), back.address.clone());
    let owner = Node::start(1, &setup).await;
    there.lead_to(there_listener, owner.cluster.local_addr());
    for n in 0..100 {
        owner.cluster.routing().advertise(&route(&format!("t/{n}")));
    }
    let joiner =
        Node::start(2, &Setup { seeds: vec![owner.address()], join_grace: Duration::ZERO, ..setup }).await;
    back.lead_to(back_listener, joiner.cluster.local_addr());
    until("a dial has failed", || joiner.state_of(owner.id) == Some(PeerState::Suspect)).await;
    until("it names the peer", || {
        joiner.cluster.obstacle().is_some_and(|it| it.contains("no link to node1 ("))
    })
    .await;
    assert!(!joiner.cluster.is_ready());
    [&there, &back].into_iter().for_each(|proxy| proxy.refuse(false));
    until("it is ready", || joiner.cluster.is_ready()).await;
    assert_eq!(joiner.publish("t/99", b"first"), 1);
    until("the first message arrives", || owner.inbound.count() == 1).await;
    Node::kill_all(vec![owner, joiner]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_table_of_a_peer_that_leaves_becomes_its_offline_interest() {
    const ROUTES: usize = 20_000;
    let setup = Setup { keeps_sessions: true, dead_after: Duration::from_secs(60), ..Setup::default() };
    let mut nodes = Node::flock(2, &setup).await;
    let leaver = nodes.remove(1);
    for n in 0..ROUTES {
        leaver.cluster.routing().advertise(&RouteKey { durable: n % 2 == 0, ..route(&format!("t/{n}/#")) });
    }
    let routing = nodes[0].cluster.routing();
    until("the routes are there", || routing.table().len() == ROUTES).await;
    leaver.leave().await;
    until("the routes are gone", || routing.table().is_empty()).await;
    for n in 0..ROUTES {
        let peers = routing.offline_interest().peers(TopicRef::parse(&format!("t/{n}")).unwrap());
        assert_eq!(peers.contains(&id(2)), n % 2 == 0, "route {n}");
    }
    Node::kill_all(nodes);
}

/// A table would never arrive over a link that breaks again and again, if each connection began it anew.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn route_snapshot_resumes_across_broken_connections() {
    const ROUTES: usize = 80_000;
    let patience = Duration::from_secs(60);
    let pair = Pair::start(&Setup { route_log_max: 100, dead_after: patience, ..Setup::default() }).await;
    for proxy in [&pair.proxy, &pair.back] {
        proxy.refuse(true);
        proxy.limit(100_000);
    }
    for n in 0..ROUTES {
        pair.sender.cluster.routing().advertise(&route(&format!("building/{n}/+/temperature")));
    }
    let before = pair.proxy.accepted();
    [&pair.proxy, &pair.back].into_iter().for_each(|proxy| proxy.refuse(false));
    until("it is there", || ROUTES <= pair.receiver.cluster.route_inspector().routes().len()).await;
    let connections = pair.proxy.accepted() - before;
    assert!(4 < connections, "it took {connections} connections");
    pair.end();
}

/// A briefly unlinked peer may have the session, so it is asked when the link returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_waits_for_a_peer_whose_link_is_broken_for_a_moment() {
    let patience = Duration::from_secs(60);
    let setup = Setup { dead_after: patience, session_timeout: patience, ..Setup::default() };
    let pair = Pair::start(&setup).await;
    pair.proxy.refuse(true);
    let receiver = pair.receiver.id;
    until("the link is lost", || pair.sender.state_of(receiver) == Some(PeerState::Suspect)).await;
    let client = ClientId::parse("traveller", 64).unwrap();
    let mut claim = pair
        .sender
        .cluster
        .takeover()
        .claim(&client, Demand::default())
        .expect("somebody may have the session");
    assert!(timeout(Duration::ZERO, claim.settled()).await.is_err(), "nobody has answered");
    pair.proxy.refuse(false);
    assert_eq!(claim.settled().await, Claimed::Settled);
    let failed = pair.sender.metrics.encode().unwrap();
    assert!(!failed.contains("flockmq_takeovers_failed_total{"), "it did not wait in vain");
    drop(claim);
    pair.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_waits_for_a_peer_whose_link_breaks_during_the_lookup() {
    let long = Duration::from_secs(60);
    let setup = Setup { dead_after: long, session_timeout: long, directory_nodes_min: 2, ..Setup::default() };
    let pair = Pair::start(&setup).await;
    let cluster = &pair.sender.cluster;
    until("the registry is reliable", || cluster.session_registry().is_settled()).await;
    pair.proxy.freeze(true);
    let client = ClientId::parse("traveller", 64).unwrap();
    let mut claim = cluster.takeover().claim(&client, Demand::default()).expect("a peer to ask");
    pair.proxy.refuse(true);
    until("the link is lost", || !cluster.session_registry().is_settled()).await;
    assert!(timeout(Duration::from_millis(200), claim.settled()).await.is_err(), "nobody has answered");
    pair.proxy.freeze(false);
    pair.proxy.refuse(false);
    assert_eq!(claim.settled().await, Claimed::Settled);
    assert!(!claim.lacks_answer());
    drop(claim);
    pair.end();
}
