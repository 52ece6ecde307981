//! Retained messages are the same on all nodes: as they are written, after a cut, at a node that joins.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::node::{Node, Setup, id, until};
use super::proxy::Proxy;
use super::registry::Registry;
use crate::retained::Answer;
use crate::{RetainedStore as _, Stamp};

fn map(entries: &[(&str, &str)]) -> BTreeMap<String, Vec<u8>> {
    entries.iter().map(|(topic, payload)| ((*topic).to_owned(), payload.as_bytes().to_vec())).collect()
}

async fn all_have(nodes: &[Node], entries: &[(&str, &str)]) {
    let expected = map(entries);
    for node in nodes {
        until("all have the same", || node.retained() == expected).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_store_replace_and_delete_reach_all_nodes() {
    let nodes = Node::flock(3, &Setup::default()).await;
    assert_eq!(nodes[0].retain("a", b"1"), 0, "no route asks for it");
    nodes[1].retain("b", b"1");
    all_have(&nodes, &[("a", "1"), ("b", "1")]).await;
    nodes[2].retain("a", b"2");
    all_have(&nodes, &[("a", "2"), ("b", "1")]).await;
    nodes[0].retain("b", b"");
    all_have(&nodes, &[("a", "2")]).await;
    Node::kill_all(nodes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retained_message_is_one_copy_for_each_peer_with_a_route_and_without() {
    let nodes = Node::flock(3, &Setup::default()).await;
    nodes[1].reachable("a/#").await;
    nodes[1].reachable("a/+").await;
    assert_eq!(nodes[0].retain("a/b", b"1"), 1);
    assert_eq!(nodes[0].publish("a/b", b"2"), 1);
    until("both have arrived", || nodes[1].inbound.count() == 2).await;
    let taken = nodes[1].inbound.taken();
    assert_eq!((&*taken[0].payload, taken[0].retain), (&b"1"[..], true));
    assert_eq!((&*taken[1].payload, taken[1].retain), (&b"2"[..], false));
    until("the third node has it", || nodes[2].retained() == map(&[("a/b", "1")])).await;
    assert_eq!(nodes[2].inbound.count(), 1);
    until("all is acknowledged", || nodes[0].unacked(nodes[2].id) == 0).await;
    Node::kill_all(nodes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_timestamp_too_far_ahead_is_rejected_with_an_alarm() {
    let nodes = Node::flock(2, &Setup::default()).await;
    nodes[1].reachable("a").await;
    until("the route is known", || nodes[0].publish("a", b"1") == 1).await;
    // Corrupt one high bit of the time.
    let stamp = nodes[0].cluster.context().stamp();
    let broken = Stamp { time: stamp.time | 1 << 62, ..stamp };
    nodes[0].retain_at(broken, "a", b"2");
    until("it is delivered", || nodes[1].inbound.count() == 2).await;
    assert_eq!(nodes[1].retained(), map(&[]), "and not kept");
    assert!(nodes[1].cluster.context().stamp() < broken, "what this node writes is not above it");
    assert_eq!(nodes[1].rejected("stamp"), 1);
    let alarm = |of: usize| nodes[1].cluster.admin().status().nodes[of].alarm.clone();
    assert!(alarm(1).contains("more than a year ahead") && alarm(0).is_empty(), "{}", alarm(1));
    Node::kill_all(nodes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_node_gets_all_retained_messages_before_it_is_ready() {
    let first = Node::start(1, &Setup::default()).await;
    until("it is ready", || first.cluster.is_ready()).await;
    for n in 0..5_000 {
        first.retain(&format!("t/{n}"), &[7; 100]);
    }
    let setup = Setup { seeds: vec![first.address()], ..Setup::default() };
    let second = Node::start(2, &setup).await;
    until("it is ready", || second.cluster.is_ready()).await;
    assert_eq!(second.retained().len(), 5_000);
    // The node loses everything on restart and gets it back.
    second.kill();
    let second = Node::start(2, &Setup { incarnation: 2, ..setup }).await;
    until("it is ready", || second.cluster.is_ready()).await;
    assert_eq!(second.retained(), first.retained());
    until("both say that they agree", || {
        let agrees = |node: &Node| {
            node.cluster.admin().status().nodes.iter().all(|it| it.retained_agrees == Some(true))
        };
        agrees(&first) && agrees(&second)
    })
    .await;
    Node::kill_all(vec![first, second]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_retained_messages_replicate_without_blocking_publishes() {
    let setup = Setup { link_buffer_bytes: 4 << 20, ..Setup::default() };
    let first = Node::start(1, &setup).await;
    for n in 0..20 {
        first.retain(&format!("t/{n}"), &vec![n; 1_500_000]);
    }
    let second = Node::start(2, &Setup { seeds: vec![first.address()], ..setup }).await;
    second.reachable("now").await;
    until("the route is known", || first.publish("now", b"first") == 1).await;
    for _ in 0..200 {
        assert_eq!(first.publish("now", b"still here"), 1);
        tokio::task::yield_now().await;
    }
    until("everything has arrived", || second.retained().len() == 20 && second.inbound.count() == 201).await;
    assert_eq!(second.retained(), first.retained());
    Node::kill_all(vec![first, second]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_messages_converge_on_the_newest_after_a_partition() {
    let registry = Registry::default();
    let setup = Setup { registry: Some(registry.clone()), ..Setup::default() };
    let (back, back_listener) = Proxy::unbound().await;
    registry.detour(id(2), id(1), back.address.clone());
    let two = Node::start(2, &setup).await;
    let (proxy, listener) = Proxy::unbound().await;
    registry.detour(id(1), id(2), proxy.address.clone());
    proxy.lead_to(listener, two.cluster.local_addr());
    let one = Node::start(1, &setup).await;
    back.lead_to(back_listener, one.cluster.local_addr());
    let nodes = [one, two];
    Node::converged(&nodes).await;
    nodes[0].retain("both", b"before");
    nodes[0].retain("deleted", b"before");
    nodes[1].retain("kept", b"before");
    all_have(&nodes, &[("both", "before"), ("deleted", "before"), ("kept", "before")]).await;

    let cut = |is_cut| {
        proxy.freeze(is_cut);
        back.freeze(is_cut);
        registry.set_silent(id(1), is_cut);
        registry.set_silent(id(2), is_cut);
    };
    cut(true);
    until("each is down for the other", || {
        nodes.iter().all(|node| node.cluster.admin().status().nodes[1].state == "down")
    })
    .await;
    nodes[0].retain("both", b"one");
    nodes[0].retain("deleted", b"");
    tokio::time::sleep(Duration::from_millis(5)).await; // Their clocks are the same.
    nodes[1].retain("both", b"two");
    nodes[1].retain("new", b"two");
    assert_eq!(nodes[0].retained(), map(&[("both", "one"), ("kept", "before")]));

    cut(false);
    all_have(&nodes, &[("both", "two"), ("kept", "before"), ("new", "two")]).await;
    Node::kill_all(nodes.into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_retained_store_reports_divergence_and_backs_off() {
    let first = Node::start(1, &Setup::default()).await;
    for n in 0..100 {
        first.retain(&format!("t/{n}"), b"1");
    }
    let setup = Setup { seeds: vec![first.address()], retained_max: 10, ..Setup::default() };
    let second = Node::start(2, &setup).await;
    until("it is ready all the same", || second.cluster.is_ready()).await;
    assert_eq!((second.retained().len(), second.inbound.refused()), (10, 90));
    // Time enough for a dozen digests.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(second.queries() <= 6, "{} questions", second.queries());
    assert!(first.queries() <= 6, "{} questions", first.queries());
    assert_eq!(first.retained().len(), 100);
    let status = second.cluster.admin().status();
    assert_eq!(status.nodes[1].retained_agrees, Some(false));
    // The full node does not block other traffic.
    second.reachable("now").await;
    assert_eq!(first.publish("now", b"1"), 1);
    Node::kill_all(vec![first, second]);
}

/// A leaving node finishes a repair answer that a peer requested before receiving the goodbye.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_node_finishes_its_retained_repair_answer() {
    let registry = Registry::default();
    let mut nodes = Node::flock(2, &Setup { registry: Some(registry.clone()), ..Setup::default() }).await;
    let (leaving, staying) = (nodes.remove(0), nodes.remove(0));
    // Enough data that sending it outlasts the rest of the shutdown.
    for n in 0..20 {
        leaving.retain_alone(&format!("t/{n}"), &vec![n; 1_000_000]);
    }
    let link = leaving.cluster.context.links.get_or_create(staying.id);
    let everything = (0..=u8::MAX).map(|bucket| (bucket, Vec::new())).collect();
    let driver = Arc::clone(&leaving.cluster.retained);
    registry.during_goodbye(leaving.id, move || driver.start_answer(&link, Answer::new(1, everything)));
    leaving.leave().await;
    until("what was taken is kept", || staying.retained().len() == 20).await;
    staying.kill();
}

/// Every supported release keeps retained messages, so a live peer gets them all, also before its hello.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_publish_goes_to_a_peer_without_a_route_or_a_hello() {
    let nodes = Node::flock(2, &Setup::default()).await;
    nodes[1].reachable("a").await;
    nodes[0].cluster.context.links.get_or_create(nodes[1].id).note_features(0);
    assert_eq!((nodes[0].retain("a", b"2"), nodes[0].retain("b", b"2")), (1, 0));
    assert_eq!(nodes[0].metrics.messages_forwarded.get(), 2);
    all_have(&nodes, &[("a", "2"), ("b", "2")]).await;
    Node::kill_all(nodes);
}

/// Covers only the fetch requests and answers; the broker handles their results.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_fetch_returns_messages_from_all_linked_peers() {
    let registry = Registry::default();
    let setup = Setup { registry: Some(registry), retained_fetch: true, ..Setup::default() };
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(Node::start(number, &setup).await);
    }
    Node::converged(&nodes).await;
    assert!(nodes.iter().all(|node| node.cluster.is_ready()), "there is nothing to wait for");
    for (n, topic) in [(0, "a/1"), (1, "a/2"), (1, "b"), (2, "a/3")] {
        assert_eq!(nodes[n].retain(topic, b"x"), 0, "no copy for nobody");
    }
    until("the others have heard of it", || nodes[2].inbound.moved.lock().len() == 3).await;
    assert_eq!(nodes[2].retained().len(), 1, "and do not keep it");

    let filter = flockmq_mqtt::topic::TopicFilter::parse("a/+").unwrap();
    let mut id = 0;
    let asked = nodes[2].cluster.retained().fetch_retained(&filter, |begun| id = begun);
    assert_eq!(asked, [nodes[0].id, nodes[1].id].into());
    let answered = |peer, ask| nodes[2].inbound.answered.lock().contains(&(peer, ask));
    until("all have answered", || asked.iter().all(|peer| answered(*peer, Some(id)))).await;
    let mut fetched = nodes[2].inbound.fetched.lock().clone();
    fetched.sort_unstable();
    assert_eq!(fetched, [(id, "a/1".to_owned()), (id, "a/2".to_owned())]);

    // Tombstones reach all nodes, including later joiners; messages do not.
    nodes[1].retain("a/1", b"");
    until("it is gone", || nodes[0].retained().is_empty()).await;
    let lost = nodes.remove(0);
    let lost_id = lost.id;
    lost.kill();
    until("nobody waits for it", || nodes[1].inbound.answered.lock().contains(&(lost_id, None))).await;
    let newcomer = Node::start(4, &setup).await;
    let grave = || {
        let mut found = None;
        newcomer.inbound.look_at(&mut |replica, _| found = replica.get("a/1"));
        found.is_some_and(|(_, is_dead)| is_dead)
    };
    until("it hears of the deletion", grave).await;
    assert!(newcomer.retained().is_empty());
    nodes.push(newcomer);
    assert_eq!(nodes[0].queries(), 0, "nothing is compared");
    Node::kill_all(nodes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_mode_mismatch_raises_an_alarm() {
    let setup = Setup { registry: Some(Registry::default()), ..Setup::default() };
    let fetching = Setup { retained_fetch: true, ..setup.clone() };
    let nodes = [Node::start(1, &setup).await, Node::start(2, &fetching).await];
    Node::converged(&nodes).await;
    for (node, other) in [(0, 1), (1, 0)] {
        let status = nodes[node].cluster.admin().status();
        let seen = status.nodes.iter().find(|seen| seen.id == nodes[other].id).unwrap();
        assert!(seen.alarm.contains("the same retained.mode"), "{seen:?}");
    }
    // Nodes that replicate everything still store new publishes.
    nodes[1].retain("t", b"x");
    until("it is kept", || nodes[0].retained().len() == 1).await;
    let filter = flockmq_mqtt::topic::TopicFilter::parse("#").unwrap();
    assert!(
        nodes[1].cluster.retained().fetch_retained(&filter, |_| {}).is_empty(),
        "it would not know the question"
    );
    Node::kill_all(nodes.into());
}
