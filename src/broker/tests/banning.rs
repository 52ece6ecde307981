//! Bans, set on this node or replicated from a peer.

use std::time::{Duration, Instant};

use flockmq_cluster::{Ban, Bans, NodeId, Stamp};

use super::*;
use crate::{BanListing, Banned, FlappingSettings};

fn ban(node: &Node, who: &str, seconds: Option<u64>) -> usize {
    let who: Banned = who.parse().unwrap();
    node.broker.bans().ban(node.clock.now(), who, seconds.map(Duration::from_secs), "why").unwrap()
}

#[test]
fn banned_client_is_disconnected_and_refused() {
    let node = Node::new();
    let (bad, good) = (node.client("bad"), node.client("good"));
    assert_eq!(ban(&node, "client:bad", None), 1);
    assert_eq!(bad.received(), ["DISCONNECT AdministrativeAction"]);
    assert!(bad.is_closed() && !good.is_closed());
    bad.lose_connection();
    for version in [V311, V5] {
        let refused = node.try_connect(&Connect::new(version, "bad")).err();
        assert_eq!(refused, Some(ReasonCode::Banned), "{version:?}");
    }
    node.client("bad too");

    // A user ban applies to the User Name in the CONNECT, whether authenticated or not.
    ban(&node, "user:fin", None);
    let named = |name| Connect { user_name: Some(name), ..Connect::new(V5, "any") };
    assert_eq!(node.broker.bans().check("any", Some("fin"), None), Err(ReasonCode::Banned));
    assert_eq!(node.try_connect(&named("fin")).err(), Some(ReasonCode::Banned));
    assert_eq!(node.broker.bans().check("any", Some("gus"), None), Ok(()));

    ban(&node, "address:10.1.0.0/16", None);
    let from = |address: &str| node.connect_from(address.parse().ok(), &Connect::new(V5, "any")).err();
    assert_eq!(from("10.1.2.3"), Some(ReasonCode::Banned));
    assert_eq!(from("10.2.2.3"), None);
}

#[test]
fn a_ban_ends_with_its_time_or_when_it_is_lifted() {
    let node = Node::new();
    ban(&node, "client:a", Some(60));
    ban(&node, "client:b", None);
    let listed =
        |who: &str, seconds_left| BanListing { who: who.to_owned(), seconds_left, reason: "why".to_owned() };
    node.advance(secs(20));
    let bans = node.broker.bans().list(node.clock.now());
    assert_eq!(bans, [listed("client:a", Some(40)), listed("client:b", None)]);
    node.advance(secs(40));
    node.client("a");
    let b = "client:b".parse().unwrap();
    assert!(node.broker.bans().lift(node.clock.now(), &b) && !node.broker.bans().lift(node.clock.now(), &b));
    node.client("b");
    assert_eq!(node.broker.bans().list(node.clock.now()), []);
}

#[test]
fn flapping_client_is_banned_temporarily() {
    let flapping = FlappingSettings { connects_max: 3, window: secs(60), ban_time: secs(300) };
    let node = Node::with(Settings { flapping, ..Settings::default() }, session::Settings::default());
    for _ in 0..3 {
        node.client("a").lose_connection();
        node.client("b").lose_connection();
        node.advance(secs(10));
    }
    node.advance(secs(30)); // Another window.
    for _ in 0..3 {
        node.client("a").lose_connection();
    }
    let last = node.client("a");
    assert_eq!(last.received(), ["DISCONNECT AdministrativeAction"]);
    assert_eq!(node.try_connect(&Connect::new(V5, "a")).err(), Some(ReasonCode::Banned));
    node.client("b");
    let bans = node.broker.bans().list(node.clock.now());
    assert_eq!(bans[0].reason, "flapping: more than 3 connects");
    node.advance(secs(300));
    node.client("a");
}

#[test]
fn flapping_impostor_does_not_get_the_real_client_banned() {
    let flapping = FlappingSettings { connects_max: 3, window: secs(60), ban_time: secs(300) };
    let node = Node::with(Settings { flapping, ..Settings::default() }, session::Settings::default());
    let [own, other] = ["192.0.2.1", "2001:db8::1"].map(|address| address.parse().ok());
    let connect = Connect::new(V5, "a");
    node.connect_from(own, &connect).unwrap();
    for _ in 0..4 {
        node.connect_from(other, &connect).unwrap().lose_connection();
    }
    assert_eq!(node.connect_from(other, &connect).err(), Some(ReasonCode::Banned));
    node.connect_from(own, &connect).unwrap();
    assert_eq!(node.broker.bans().list(node.clock.now())[0].who, "client-at:[2001:db8::1]:a");
}

/// Replicates bans between two nodes until they converge.
fn exchange(nodes: [&Node; 2], told: &mut [u64; 2], now: Instant) {
    for _ in 0..3 {
        for (from, to) in [(0, 1), (1, 0)] {
            let (bans, through) = Bans::since(nodes[from].broker.bans(), now, told[from], 100);
            told[from] = through;
            Bans::take(nodes[to].broker.bans(), now, bans);
        }
    }
}

#[test]
fn ban_replication_is_last_writer_wins() {
    let (here, there) = (Node::new(), Node::new());
    let now = here.clock.now();
    let say = |node: &Node, time, is_lifted, reason: &str| {
        let stamp = Stamp { time, node: NodeId::new(7) };
        let ban = Ban { who: "client:a".to_owned(), stamp, left: None, reason: reason.to_owned(), is_lifted };
        Bans::take(node.broker.bans(), now, vec![ban]);
    };
    let reasons = |node: &Node| -> Vec<String> {
        node.broker.bans().list(now).into_iter().map(|ban| ban.reason).collect()
    };
    let client = there.client("a");
    say(&here, 5, false, "first");
    let mut told = [0, 0];
    exchange([&here, &there], &mut told, now);
    assert_eq!((reasons(&here), reasons(&there)), (vec!["first".to_owned()], vec!["first".to_owned()]));
    assert_eq!(client.received(), ["DISCONNECT AdministrativeAction"]);

    // Both nodes change the ban concurrently.
    say(&here, 6, true, "");
    say(&there, 7, false, "second");
    exchange([&here, &there], &mut told, now);
    assert_eq!((reasons(&here), reasons(&there)), (vec!["second".to_owned()], vec!["second".to_owned()]));
    say(&there, 8, true, "");
    exchange([&here, &there], &mut told, now);
    // An older update that arrives late does not bring the ban back.
    say(&here, 7, false, "second");
    exchange([&here, &there], &mut told, now);
    assert_eq!((reasons(&here).len(), reasons(&there).len()), (0, 0));
    let before = told;
    exchange([&here, &there], &mut told, now);
    assert_eq!(told, before, "nothing goes round for ever");
}
