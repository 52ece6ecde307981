//! Paginated listings, kicks and admin publishes.

use std::collections::BTreeSet;

use flockmq_mqtt::codec::{Publish, Qos, Will, WillProperties};
use proptest::prelude::*;

use super::*;
use crate::{
    Announcement, Kick, Kicked, Listed, Page, Pattern, Properties, Refused, RetainedQuery, SessionListing,
    SessionQuery, SubscriptionQuery,
};

fn page(limit: usize) -> Page {
    Page::first(limit).unwrap()
}

fn sessions(node: &Node, query: &SessionQuery) -> Vec<SessionListing> {
    let Listed { rows, next } =
        node.broker.admin().listings.list_sessions(node.clock.now(), query, &page(100));
    assert_eq!(next, None);
    rows
}

/// All rows, asked for page by page.
fn paged<T>(limit: usize, ask: impl Fn(&Page) -> Listed<T>) -> Vec<T> {
    let mut rows = Vec::new();
    let mut next_page = page(limit);
    for _ in 0..1_000 {
        let listed = ask(&next_page);
        assert!(listed.rows.len() <= limit);
        rows.extend(listed.rows);
        let Some(next) = listed.next else { return rows };
        next_page = page(limit).after(&next);
    }
    panic!("it does not end");
}

#[test]
fn a_session_is_listed_with_what_it_holds() {
    let node = Node::new();
    let away = node.durable("away");
    away.subscribe("t", Qos::AtLeastOnce);
    away.lose_connection();
    let here = node.client("here");
    here.subscribe("t", Qos::ExactlyOnce);
    here.subscribe("u", Qos::AtMostOnce);
    let publisher = node.client("publisher");
    publisher.publish("t", "1", Qos::AtLeastOnce);
    node.advance(secs(600));
    let rows = sessions(&node, &SessionQuery::default());
    let names: Vec<&str> = rows.iter().map(|row| row.client.as_str()).collect();
    assert_eq!(names, ["away", "here", "publisher"]);

    let [away, here, _] = &rows[..] else { panic!("{rows:?}") };
    assert_eq!((away.connected, &away.connection), (false, &None));
    assert_eq!((away.away_seconds, away.expires_in_seconds), (Some(600), Some(3_000)));
    assert_eq!(
        (away.expiry_seconds, away.subscriptions, away.queued, away.in_flight),
        (Some(3_600), 1, 1, 0)
    );
    assert!(0 < away.queued_bytes);

    let connection = here.connection.as_ref().unwrap();
    assert_eq!((connection.version.as_str(), connection.in_flight_max), ("5.0", 128));
    assert_eq!((here.connected, here.away_seconds, here.expires_in_seconds), (true, None, None));
    assert_eq!((here.expiry_seconds, here.subscriptions, here.queued, here.in_flight), (Some(0), 2, 0, 1));
    let found = node.broker.admin().listings.find_session(node.clock.now(), "away");
    assert_eq!(found.as_ref(), Some(away));
    assert_eq!(node.broker.admin().listings.find_session(node.clock.now(), "nobody"), None);
}

#[test]
fn incoming_qos_2_is_listed_as_in_flight_until_pubrel() {
    let node = Node::new();
    let client = node.client("c");
    let id = flockmq_mqtt::codec::PacketId::new(7);
    client.send(&flockmq_mqtt::codec::Packet::Publish(Publish {
        qos: Qos::ExactlyOnce,
        packet_id: id,
        ..Publish::new("t", b"x")
    }));
    assert_eq!(sessions(&node, &SessionQuery::default())[0].in_flight_in, 1);
}

#[test]
fn session_listing_filters_by_client_user_and_connection() {
    let node = Node::new();
    let _peers: Vec<Peer> = ["meter-1", "meter-2", "lamp-1"].map(|id| node.durable(id)).into();
    _peers[1].lose_connection();
    let check = |client: Option<&str>, connected, expected: &[&str]| {
        let client = client.map(|text| Pattern::parse(text).unwrap());
        let rows = sessions(&node, &SessionQuery { client, connected, user: None, slow: None });
        let names: Vec<&str> = rows.iter().map(|row| row.client.as_str()).collect();
        assert_eq!(names, expected);
    };
    check(None, None, &["lamp-1", "meter-1", "meter-2"]);
    check(Some("-1"), None, &["lamp-1", "meter-1"]);
    check(Some("meter-?"), None, &["meter-1", "meter-2"]);
    check(None, Some(true), &["lamp-1", "meter-1"]);
    check(Some("meter"), Some(false), &["meter-2"]);
    let user = Some(Pattern::parse("x").unwrap());
    assert_eq!(sessions(&node, &SessionQuery { user, ..SessionQuery::default() }), []);
}

#[test]
fn subscriptions_are_listed_with_their_options_and_found_by_topic_and_group() {
    let node = Node::new();
    let (a, b) = (node.client("a"), node.client("b"));
    for filter in ["x/+", "y", "$share/g/x/1", "$exclusive/z"] {
        a.subscribe(filter, Qos::AtLeastOnce);
    }
    let options = flockmq_mqtt::codec::SubscribeOptions { no_local: true, ..Default::default() };
    b.subscribe_with("x/#", options, Some(9));
    let check = |query: &SubscriptionQuery, expected: &[(&str, &str)]| {
        let rows = paged(2, |page| node.broker.admin().listings.list_subscriptions(query, page));
        let found: Vec<(&str, &str)> = rows.iter().map(|row| (&*row.client, &*row.filter)).collect();
        assert_eq!(found, expected, "{query:?}");
    };
    let all = SubscriptionQuery::default;
    check(&all(), &[("a", "$exclusive/z"), ("a", "$share/g/x/1"), ("a", "x/+"), ("a", "y"), ("b", "x/#")]);
    check(&all().matching("x/1").unwrap(), &[("a", "$share/g/x/1"), ("a", "x/+"), ("b", "x/#")]);
    check(&SubscriptionQuery { share: Some("g".to_owned()), ..all() }, &[("a", "$share/g/x/1")]);
    check(
        &SubscriptionQuery { filter: Pattern::parse("x/").ok(), ..all() },
        &[("a", "$share/g/x/1"), ("a", "x/+"), ("b", "x/#")],
    );
    check(&SubscriptionQuery { client: Pattern::parse("b").ok(), ..all() }, &[("b", "x/#")]);
    let rows = node.broker.admin().listings.list_subscriptions(&all(), &page(100)).rows;
    assert_eq!((rows[0].exclusive, rows[1].share.as_deref()), (true, Some("g")));
    assert_eq!((rows[4].no_local, rows[4].id, rows[4].qos), (true, Some(9), 0));
}

#[test]
fn retained_messages_are_listed_in_order_without_the_nodes_own() {
    let node = Node::new();
    let publisher = node.client("p");
    for n in 0..2_500 {
        let topic = format!("t/{n:04}");
        publisher.publish_with(Publish { retain: true, ..Publish::new(&topic, b"payload") });
    }
    node.advance(secs(1)); // $SYS is there.
    let list = |filter: &str, limit| {
        let query = RetainedQuery::new(filter).unwrap();
        paged(limit, |page| {
            node.broker.admin().retained.list_retained(node.clock.now(), &query, page).unwrap()
        })
    };
    for limit in [700, 1_000, 10_000] {
        let topics: Vec<String> = list("#", limit).into_iter().map(|row| row.topic).collect();
        let expected: Vec<String> = (0..2_500).map(|n| format!("t/{n:04}")).collect();
        assert_eq!(topics, expected, "{limit}");
    }
    assert_eq!(list("t/+", 10).len(), 2_500);
    assert_eq!(list("t/0007", 10)[0].payload_bytes, 7);
    assert_eq!(list("t/0007", 10)[0].publisher.as_deref(), Some("p"));
    assert_eq!(list("t/0007", 10)[0].payload, None);

    let mut query = RetainedQuery::new("t/0007").unwrap();
    query.payload_bytes_max = Some(3);
    let rows = node.broker.admin().retained.list_retained(node.clock.now(), &query, &page(1)).unwrap().rows;
    let payload = rows[0].payload.as_ref().unwrap();
    assert_eq!((payload.text.as_deref(), payload.is_truncated), (Some("pay"), true));
}

#[test]
fn retained_message_can_be_removed_once() {
    let node = Node::new();
    let publisher = node.client("p");
    publisher.publish_with(Publish { retain: true, ..Publish::new("t", b"x") });
    let watcher = node.client("w");
    watcher.subscribe("t", Qos::AtMostOnce);
    watcher.received();
    assert_eq!(node.broker.admin().retained.remove_retained(node.clock.now(), "t"), Ok(true));
    assert_eq!(node.broker.admin().retained.remove_retained(node.clock.now(), "t"), Ok(false));
    assert_eq!(watcher.received(), [""; 0], "nobody is told");
    assert_eq!(crate::BrokerMetrics::new(&node.metrics).retained.get(), 0);
}

/// [MQTT5-3.1.2-8]: the connection does not end by the client's own DISCONNECT, so the Will is published.
#[test]
fn kick_disconnects_a_client_with_or_without_its_session() {
    let will = |delay| {
        let properties = WillProperties { delay: Some(delay), ..WillProperties::default() };
        Will { topic: "will", payload: b"gone", qos: Qos::AtMostOnce, retain: false, properties }
    };
    let check = |kick, expiry, delay, expected: Kicked, wills: usize, gauges| {
        let node = Node::new();
        let watcher = node.client("watcher");
        watcher.subscribe("will", Qos::AtMostOnce);
        watcher.received();
        let peer = node.accept(&Connect { will: Some(will(delay)), ..resuming("c", expiry) });
        peer.subscribe("t", Qos::AtLeastOnce);
        peer.received();
        let kicked = node.broker.lifecycle().kick(node.clock.now(), "c", kick);
        assert_eq!(kicked, Some(expected));
        assert_eq!(peer.received(), ["DISCONNECT AdministrativeAction"]);
        assert!(peer.is_closed());
        peer.lose_connection();
        assert_eq!(watcher.received().len(), wills);
        assert_eq!(node.gauges(), gauges);
    };
    let kicked = |was_connected, session_ended| Kicked { was_connected, session_ended };
    check(Kick::Connection, 60, 0, kicked(true, false), 1, [1, 2, 2]);
    check(Kick::Connection, 60, 10, kicked(true, false), 0, [1, 2, 2]);
    check(Kick::Connection, 0, 0, kicked(true, true), 1, [1, 1, 1]);
    check(Kick::Session, 60, 10, kicked(true, true), 1, [1, 1, 1]);
    check(Kick::Session, 0, 0, kicked(true, true), 1, [1, 1, 1]);

    let node = Node::new();
    node.durable("away").lose_connection();
    assert_eq!(
        node.broker.lifecycle().kick(node.clock.now(), "away", Kick::Connection),
        Some(kicked(false, false))
    );
    assert_eq!(node.gauges(), [0, 1, 0]);
    assert_eq!(
        node.broker.lifecycle().kick(node.clock.now(), "away", Kick::Session),
        Some(kicked(false, true))
    );
    assert_eq!(node.gauges(), [0, 0, 0]);
    assert_eq!(node.broker.lifecycle().kick(node.clock.now(), "away", Kick::Session), None);
}

#[test]
fn admin_publish_reaches_matching_subscribers() {
    let node = Node::new();
    let watcher = node.client("w");
    watcher.subscribe("t", Qos::AtLeastOnce);
    watcher.received();
    let announce = |topic: &str| {
        let properties = Properties { content_type: Some("text"), ..Properties::default() };
        let announcement = Announcement::new(topic, b"hello".to_vec()).and_then(|it| it.at_qos(1));
        let announcement = announcement.unwrap().with_properties(&properties).unwrap();
        node.broker.admin().publisher.publish(node.clock.now(), &announcement)
    };
    let announced = announce("t").unwrap();
    assert_eq!((announced.copies, announced.nodes, announced.delay_seconds), (1, 0, None));
    let received = watcher.received();
    assert!(received.len() == 1 && received[0].contains("hello"), "{received:?}");
    assert_eq!(announce("nobody").unwrap().copies, 0);
    assert_eq!(announce("$delayed/5/t").unwrap().delay_seconds, Some(5));
    assert!(matches!(announce("$SYS/x"), Err(Refused::Topic(_))));
    node.advance(secs(6));
    assert_eq!(watcher.received().len(), 1);
    assert!(Announcement::new("a/#", Vec::new()).is_err());
    let not_text = Announcement::new("t", vec![0xFF]).unwrap();
    assert!(not_text.with_properties(&Properties { is_utf8: true, ..Properties::default() }).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A client that is present from the first page to the last is listed exactly once, any other at most
    /// once.
    #[test]
    fn no_client_that_stays_is_lost_or_repeated_between_pages(
        stay in prop::collection::btree_set(0_u8..60, 0..30),
        churn in prop::collection::vec(prop::collection::btree_set(60_u8..120, 0..8), 20),
        limit in 1_usize..7,
    ) {
        let node = Node::new();
        let name = |n: u8| format!("{:03}", n.wrapping_mul(37)); // So that they are mixed.
        let staying: Vec<Peer> = stay.iter().map(|n| node.client(&name(*n))).collect();
        for peer in &staying {
            peer.subscribe("a", Qos::AtMostOnce);
            peer.subscribe("b", Qos::AtMostOnce);
        }
        let mut passing: Vec<Peer> = Vec::new();
        let (mut after, mut after_subscription) = (Some(String::new()), Some(String::new()));
        let (mut clients, mut subscriptions) = (Vec::new(), Vec::new());
        for newcomers in churn.iter().cycle().take(200) {
            passing.drain(..).for_each(|peer| peer.lose_connection());
            passing.extend(newcomers.iter().map(|n| node.client(&name(*n))));
            if let Some(key) = after.take() {
                let page = page(limit).after(&key);
                let listed = node.broker.admin().listings.list_sessions(node.clock.now(), &SessionQuery::default(), &page);
                clients.extend(listed.rows.into_iter().map(|row| row.client));
                after = listed.next;
            }
            if let Some(key) = after_subscription.take() {
                let page = page(limit).after(&key);
                let listed = node.broker.admin().listings.list_subscriptions(&SubscriptionQuery::default(), &page);
                subscriptions.extend(listed.rows.into_iter().map(|row| (row.client, row.filter)));
                after_subscription = listed.next;
            }
        }
        prop_assert_eq!((after, after_subscription), (None, None));
        let unique: BTreeSet<&String> = clients.iter().collect();
        prop_assert_eq!(unique.len(), clients.len(), "{:?}", clients);
        for n in &stay {
            prop_assert!(unique.contains(&name(*n)), "{} is not in {:?}", name(*n), clients);
        }
        let mut expected: Vec<(String, String)> = stay
            .iter()
            .flat_map(|n| ["a", "b"].map(|filter| (name(*n), filter.to_owned())))
            .collect();
        expected.sort_unstable();
        prop_assert_eq!(subscriptions, expected);
    }
}
