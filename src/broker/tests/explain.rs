//! `explain`: every reason for and against a delivery, and the absence of side effects.

use flockmq_mqtt::codec::{Publish, Qos, RetainHandling, SubscribeOptions};
use flockmq_mqtt::session::Settings as Sessions;
use flockmq_mqtt::topic::RewriteAction;

use super::*;
use crate::{Explanation, Question, RewriteSettings};

impl Node {
    fn ask(&self, question: Question) -> Explanation {
        self.broker.admin().explainer.explain(self.clock.now(), &question)
    }

    /// Each copy as `client outcome reason qN filter,filter`.
    fn explained(&self, question: Question) -> Vec<String> {
        let lines = self.ask(question).copies.into_iter().map(|copy| {
            let outcome = format!("{:?}", copy.outcome);
            format!("{} {outcome} {} q{} {}", copy.client, copy.reason, copy.qos, copy.filters.join(","))
        });
        lines.collect()
    }
}

fn question(topic: &str) -> Question {
    Question::new(topic).unwrap()
}

fn at_qos(topic: &str, qos: u8) -> Question {
    question(topic).at_qos(qos).unwrap()
}

#[track_caller]
fn check(node: &Node, question: Question, expected: &[&str]) {
    assert_eq!(node.explained(question.clone()), expected, "{question:?}");
    assert_eq!(node.explained(question), expected, "asking again");
}

#[test]
fn explain_reports_connected_subscribers_at_the_lower_qos() {
    let node = Node::new();
    let [fin, gus] = ["fin", "gus"].map(|it| node.client(it));
    fin.subscribe("a/+", Qos::AtMostOnce);
    gus.subscribe("a/b", Qos::ExactlyOnce);
    gus.subscribe("other", Qos::ExactlyOnce);
    check(&node, question("a/b"), &["fin Sent matched q0 a/+", "gus Sent matched q1 a/b"]);
    check(&node, at_qos("a/b", 2), &["fin Sent matched q0 a/+", "gus Sent matched q2 a/b"]);
    check(&node, at_qos("a/b", 0), &["fin Sent matched q0 a/+", "gus Sent matched q0 a/b"]);
    check(&node, question("a/c"), &["fin Sent matched q0 a/+"]);
    check(&node, question("b"), &[]);
    assert_eq!(node.ask(question("a/b")).verdict, "2 clients on this node would receive it");
    assert_eq!(node.ask(question("a/c")).verdict, "1 client on this node would receive it");
    assert_eq!(
        node.ask(question("b")).verdict,
        "no client on this node would receive it: no subscription matches"
    );
}

#[test]
fn overlapping_subscriptions_bring_one_copy_or_one_each_as_the_settings_say() {
    let whole = [
        (Overlapping::Once, vec!["fin Sent matched q1 #,$exclusive/a,a"]),
        (
            Overlapping::Each,
            vec!["fin Sent matched q0 #", "fin Sent matched q1 $exclusive/a", "fin Sent matched q1 a"],
        ),
    ];
    for (overlapping, expected) in whole {
        let node = Node::with(Settings { overlapping, ..Settings::default() }, Sessions::default());
        let fin = node.client("fin");
        fin.subscribe("#", Qos::AtMostOnce);
        fin.subscribe("a", Qos::AtLeastOnce);
        fin.subscribe("$exclusive/a", Qos::ExactlyOnce);
        check(&node, question("a"), &expected);
    }
}

/// [MQTT5-3.8.3-3].
#[test]
fn no_local_keeps_a_publishers_own_message_away() {
    let node = Node::new();
    let fin = node.client("fin");
    let no_local = SubscribeOptions { no_local: true, ..SubscribeOptions::with_qos(Qos::AtLeastOnce) };
    fin.subscribe_with("a", no_local, None);
    let by = |publisher| question("a").by_publisher(publisher).unwrap();
    check(&node, by("fin"), &["fin Own no_local q1 a"]);
    check(&node, by("gus"), &["fin Sent matched q1 a"]);
    check(&node, question("a"), &["fin Sent matched q1 a"]);
    assert_eq!(node.ask(by("fin")).verdict, "no client on this node would receive it; 1 would not: no_local");
    fin.subscribe("#", Qos::AtMostOnce);
    check(&node, by("fin"), &["fin Sent matched q0 #", "fin Own no_local q1 a"]);
}

#[test]
fn explain_reports_queueing_or_dropping_for_an_offline_client() {
    let node = Node::new();
    let fin = node.durable("fin");
    fin.subscribe("a/#", Qos::AtMostOnce);
    fin.subscribe("b/#", Qos::ExactlyOnce);
    fin.lose_connection();
    check(&node, question("a"), &["fin Dropped offline q0 a/#"]);
    check(&node, question("b"), &["fin Kept away q1 b/#"]);
    check(&node, at_qos("b", 0), &["fin Dropped offline q0 b/#"]);
    assert_eq!(
        node.ask(question("a")).verdict,
        "no client on this node would receive it; 1 would not: offline"
    );
    node.advance(secs(3_601));
    check(&node, question("b"), &[]);
    let gone = node.ask(question("b").for_client("fin").unwrap());
    let expected = "fin has no session on this node; its session expired 0 s ago (subscriptions: 2)";
    assert_eq!(gone.verdict, expected);
    let never = node.ask(question("b").for_client("gus").unwrap());
    assert_eq!(never.verdict, "gus has no session on this node");
}

#[test]
fn explain_reports_expired_messages_in_a_queue() {
    let node = Node::new();
    let fin = node.durable("fin");
    fin.subscribe("a", Qos::AtLeastOnce);
    fin.lose_connection();
    let mut publish = Publish { qos: Qos::AtLeastOnce, ..Publish::new("a", b"1") };
    publish.properties.message_expiry = Some(10);
    node.client("gus").publish_with(publish);
    let verdict = || node.ask(question("a").for_client("fin").unwrap()).verdict;
    let kept = "fin would receive it: offline; queued until it reconnects (1 of 100000 in its queue)";
    assert_eq!(verdict(), kept);
    node.advance(secs(10));
    assert_eq!(verdict(), format!("{kept}; earlier messages on this topic that expired in its queue: 1"));
}

#[test]
fn a_full_queue_drops_the_new_or_the_oldest_message() {
    for queue_drops_oldest in [false, true] {
        let sessions = Sessions { queue_len_max: 1, queue_drops_oldest, ..Sessions::default() };
        let node = Node::with_sessions(sessions);
        let fin = node.durable("fin");
        fin.subscribe("a", Qos::AtLeastOnce);
        fin.lose_connection();
        node.client("gus").publish("a", "1", Qos::AtLeastOnce);
        let copy = node.ask(question("a")).copies.remove(0);
        let found = (copy.reason, copy.why.as_str());
        let expected = if queue_drops_oldest {
            let why = "offline; queued until it reconnects (1 of 1 in its queue); the queue is full, so 1 older would be dropped for it";
            ("away", why)
        } else {
            ("queue_full", found.1)
        };
        assert_eq!(found, expected);
        assert!(
            queue_drops_oldest || found.1.starts_with("its queue is full: 1 of 1 messages, "),
            "{found:?}"
        );
    }
}

#[test]
fn explain_reports_a_full_in_flight_window_or_outbox() {
    let node =
        Node::with_sessions(Sessions { inflight_max: 1, outbox_bytes_max: 100, ..Sessions::default() });
    let [fin, gus] = ["fin", "gus"].map(|it| node.durable(it));
    fin.subscribe("a", Qos::AtLeastOnce);
    gus.publish("a", "1", Qos::AtLeastOnce);
    check(&node, question("a"), &["fin Waits inflight_full q1 a"]);
    check(&node, at_qos("a", 0), &["fin Sent matched q0 a"]);
    fin.consume();
    check(&node, question("a"), &["fin Sent matched q1 a"]);
    fin.stop_reading();
    gus.publish("a", "2", Qos::AtMostOnce);
    check(&node, at_qos("a", 0), &["fin Sent matched q0 a"]);
    let why = node.ask(at_qos("a", 0)).copies.remove(0).why;
    assert!(why.starts_with("sent, after ") && why.ends_with(" bytes in its send buffer"), "{why}");
    gus.publish("a", &"x".repeat(100), Qos::AtMostOnce);
    check(&node, at_qos("a", 0), &["fin Dropped outbox_full q0 a"]);
    check(&node, question("a"), &["fin Waits outbox_full q1 a"]);
}

#[test]
fn explain_does_not_advance_a_shared_subscriptions_round_robin() {
    let node = Node::with_strategy(SharedStrategy::RoundRobinPerGroup);
    let members = ["fin", "gus", "hal"].map(|it| node.durable(it));
    for member in &members {
        member.subscribe("$share/g/a", Qos::AtLeastOnce);
    }
    let publisher = node.client("publisher");
    for round in 0..6 {
        let next = round % 3;
        let expected: Vec<String> = ["fin", "gus", "hal"]
            .iter()
            .enumerate()
            .map(|(at, member)| {
                let outcome = if at == next { "Sent matched" } else { "PassedOver passed_over" };
                format!("{member} {outcome} q1 $share/g/a")
            })
            .collect();
        check(&node, question("a"), &expected.iter().map(String::as_str).collect::<Vec<_>>());
        publisher.publish("a", "x", Qos::AtLeastOnce);
        assert_eq!(
            members.each_ref().map(|it| it.consume().len()),
            [0, 1, 2].map(|at| usize::from(at == next))
        );
    }
    members[0].lose_connection();
    let copies = node.ask(question("a")).copies;
    assert_eq!(copies[0].why, "away; round_robin_per_group gives it to gus");
    assert_eq!(copies[1].why, "sent immediately; chosen from 3 members by round_robin_per_group");
    assert_eq!(copies[2].why, "could receive it; round_robin_per_group gives it to gus");
    assert_eq!(node.ask(question("a")).verdict, "1 client on this node would receive it");
    // A query about one member lists that member and the one chosen instead.
    let hal = question("a").for_client("hal").unwrap();
    let verdict = node.ask(hal.clone()).verdict;
    assert_eq!(verdict, "hal would not receive it: could receive it; round_robin_per_group gives it to gus");
    check(&node, hal, &["gus Sent matched q1 $share/g/a", "hal PassedOver passed_over q1 $share/g/a"]);
    for member in &members[1..] {
        member.lose_connection();
    }
    let away = node.ask(question("a")).copies;
    assert_eq!(away.iter().filter(|copy| copy.reason == "away").count(), 1);
    check(
        &node,
        at_qos("a", 0),
        &[
            "fin Dropped offline q0 $share/g/a",
            "gus PassedOver passed_over q0 $share/g/a",
            "hal PassedOver passed_over q0 $share/g/a",
        ],
    );
}

#[test]
fn explain_reports_why_each_subscription_does_not_match() {
    let node = Node::new();
    let fin = node.client("fin");
    for filter in ["a/b", "a/b/c/#", "x/+", "$share/g/a/c", "a/+"] {
        fin.subscribe(filter, Qos::AtLeastOnce);
    }
    node.client("gus").subscribe("#", Qos::AtLeastOnce);
    let explanation = node.ask(question("a/b").for_client("fin").unwrap());
    let parting: Vec<(&str, &str)> =
        explanation.not_matching.iter().map(|it| (it.filter.as_str(), it.why.as_str())).collect();
    assert_eq!(
        parting,
        [
            ("a/b/c/#", r#"the topic ends before level 3, which must be "c""#),
            ("x/+", r#"level 1 is "a", not "x""#),
            ("$share/g/a/c", r#"level 2 is "b", not "c""#),
        ]
    );
    assert_eq!(explanation.verdict, "fin would receive it: sent immediately");
    let copies = explanation.copies;
    assert_eq!(copies.len(), 1, "others are not asked about");
    assert_eq!(
        (copies[0].client.as_str(), &copies[0].filters),
        ("fin", &vec!["a/+".to_owned(), "a/b".to_owned()])
    );
    let session = explanation.client.unwrap().session.unwrap();
    assert_eq!((session.connected, session.persistent, session.subscriptions), (true, false, 5));
}

#[test]
fn explain_applies_rewrites_and_reserved_topics_without_counting() {
    let mut rewrite = RewriteSettings::default();
    rewrite.add(RewriteAction::All, "old/#", "old/(.*)", "new/$1").unwrap();
    rewrite.add(RewriteAction::Publish, "mine/#", "mine/(.*)", "of/${clientid}/$1").unwrap();
    let node = Node::with(Settings { rewrite, ..Settings::default() }, Sessions::default());
    let fin = node.client("fin");
    fin.subscribe("#", Qos::AtLeastOnce);
    fin.subscribe("$SYS/#", Qos::AtLeastOnce);
    let dropped = node.dropped_in_all();
    let check = |question: Question, published_as: Option<&str>, words: &str| {
        let found = node.ask(question);
        assert_eq!(found.published_as.as_deref(), published_as, "{found:?}");
        assert!(found.verdict.contains(words), "{words:?} is not in {:?}", found.verdict);
        found
    };
    assert!(check(question("old/a"), Some("new/a"), "1 client on this node").rewritten);
    assert!(!check(question("old/a").forwarded(), Some("old/a"), "1 client on this node").rewritten);
    check(question("mine/a").by_publisher("fin").unwrap(), Some("of/fin/a"), "1 client on this node");
    check(
        question("mine/a"),
        None,
        "no client would receive it: a rewrite rule produces an invalid topic: the rule needs the publisher's identity",
    );
    check(question("mine/a").by_publisher("f/n").unwrap(), None, "cannot be used as a topic");
    let later = check(question("$delayed/5/a"), Some("a"), "in 5 s, not now; 1 client on this node");
    assert_eq!((later.delay_seconds, later.rewritten), (Some(5), false));
    check(question("$delayed/x/a"), None, "$delayed/SECONDS/TOPIC");
    check(question("$delayed/1/$a"), None, "$delayed/SECONDS/TOPIC");
    check(question("$other"), None, "clients may not publish to topics that begin with $");
    let sys = check(question("$SYS/broker/version"), None, "only the node itself may publish");
    assert_eq!(sys.copies.len(), 1, "who gets what the node publishes");
    assert_eq!(node.dropped_in_all(), dropped);
}

#[test]
fn explain_reports_the_retained_message() {
    let node = Node::new();
    assert!(node.ask(question("a")).retained.is_none());
    let mut publish = Publish { qos: Qos::AtLeastOnce, retain: true, ..Publish::new("a", b"abc") };
    publish.properties.message_expiry = Some(10);
    node.client("fin").publish_with(publish);
    let found = node.ask(question("a")).retained.unwrap();
    assert_eq!((found.qos, found.payload_bytes, found.expires_in_seconds), (1, 3, Some(10)));
    node.clock.0.set(node.clock.now() + secs(10));
    assert!(node.ask(question("a")).retained.is_none(), "expired, though nobody has collected it");
}

#[test]
fn explain_truncates_a_long_answer_and_counts_the_rest() {
    let node = Node::new();
    let peers: Vec<Peer> = (0..1_003).map(|n| node.client(&format!("c{n}"))).collect();
    peers.iter().for_each(|peer| _ = peer.subscribe("a", Qos::AtMostOnce));
    peers.iter().take(10).for_each(|peer| _ = peer.subscribe("$share/g/a", Qos::AtMostOnce));
    let found = node.ask(question("a"));
    assert_eq!((found.copies.len(), found.unlisted, found.truncated), (1_000, 13, true));
    assert!(found.verdict.contains("13 more subscriptions match and are not listed"), "{}", found.verdict);
    let one = node.ask(question("a").for_client("c1002").unwrap());
    assert_eq!((one.copies.len(), one.unlisted), (1, 0));
}

#[test]
fn explain_refuses_an_invalid_query() {
    let check = |topic: &str, words: &str| {
        let error = Question::new(topic).unwrap_err().to_string();
        assert!(error.contains(words), "{words:?} is not in {error:?}");
    };
    check("", "must not be empty");
    check("a/+", "give one topic");
    check("#", "give one topic");
    check("a\0", "U+0000");
    check(&"x".repeat(65_536), "at most 65535 bytes");
    assert!(question("a").at_qos(3).is_err());
    assert!(question("a").for_client("").is_err());
    assert!(question("a").by_publisher("").is_err());
}

/// Retain Handling and Retain As Published do not affect the recipients.
#[test]
fn explain_ignores_retain_handling_and_retain_as_published() {
    let node = Node::new();
    let fin = node.client("fin");
    let options = SubscribeOptions {
        retain_as_published: true,
        retain_handling: RetainHandling::DoNotSend,
        ..SubscribeOptions::with_qos(Qos::AtLeastOnce)
    };
    fin.subscribe_with("a", options, Some(7));
    check(&node, question("a"), &["fin Sent matched q1 a"]);
}
