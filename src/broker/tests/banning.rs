//! Clients that may not connect, by the word of this node or of another one.

use std::time::{Duration, Instant};

use super::*;
use crate::broker::{BanListing, Banned, FlappingSettings};
use crate::cluster::{Ban, Bans, NodeId, Stamp};

fn ban(node: &Node, who: &str, seconds: Option<u64>) -> usize {
    let who: Banned = who.parse().unwrap();
    node.broker.bans().ban(node.clock.now(), who, seconds.map(Duration::from_secs), "why").unwrap()
}

#[test]
fn whoever_is_banned_is_sent_away_and_does_not_come_back() {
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

    // A name that is only said is banned as one that is proven.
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
fn a_client_that_connects_again_and_again_is_banned_for_a_while() {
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
fn a_stranger_does_not_get_the_client_banned_whose_name_it_takes() {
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

/// What two nodes tell each other until neither has anything new.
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
fn of_what_two_nodes_say_the_later_word_counts_at_both() {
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

    // Both change it before they hear of each other.
    say(&here, 6, true, "");
    say(&there, 7, false, "second");
    exchange([&here, &there], &mut told, now);
    assert_eq!((reasons(&here), reasons(&there)), (vec!["second".to_owned()], vec!["second".to_owned()]));
    say(&there, 8, true, "");
    exchange([&here, &there], &mut told, now);
    // An older word that comes late brings nothing back.
    say(&here, 7, false, "second");
    exchange([&here, &there], &mut told, now);
    assert_eq!((reasons(&here).len(), reasons(&there).len()), (0, 0));
    let before = told;
    exchange([&here, &there], &mut told, now);
    assert_eq!(told, before, "nothing goes round for ever");
}
