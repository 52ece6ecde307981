//! The rules of `[auth]`, wherever clients publish and subscribe.

use std::net::IpAddr;

use flockmq_auth::{Authenticator, RuleSettings, RulesSettings, WideSubscription};
use flockmq_mqtt::codec::{Connect, Publish, PublishProperties, Qos, ReasonCode, Will, WillProperties};
use flockmq_mqtt::topic::RewriteAction;
use flockmq_runtime::metrics::{DropReason, ReasonLabel};

use super::{Node, Settings, V5, V311, resuming, secs};
use crate::{AutoSubscribeSettings, Burst, Question, RewriteSettings};

/// Rules from lines such as `allow publish a/+ b`.
pub(super) fn rules(lines: &[&str]) -> RulesSettings {
    let mut settings = RulesSettings::default();
    for line in lines {
        let mut words = line.split(' ');
        let word = words.next().unwrap();
        let (_, permission) = RuleSettings::PERMISSIONS.iter().find(|it| it.0 == word).unwrap();
        let word = words.next().unwrap();
        let (_, action) = RuleSettings::ACTIONS.iter().find(|it| it.0 == word).unwrap();
        let topics = words.map(|topic| RuleSettings::topic(topic).unwrap()).collect();
        settings.add(RuleSettings { action: *action, topics, ..RuleSettings::new(*permission) }).unwrap();
    }
    settings
}

fn node(lines: &[&str]) -> Node {
    Node::with_rules(rules(lines), Settings::default())
}

pub(super) fn with_will<'a>(connect: Connect<'a>, topic: &'a str) -> Connect<'a> {
    let (qos, properties) = (Qos::AtMostOnce, WillProperties::default());
    Connect { will: Some(Will { topic, payload: b"gone", qos, retain: false, properties }), ..connect }
}

#[test]
fn unauthorized_publish_is_dropped_and_counted() {
    let node = node(&["allow subscribe #", "allow publish mine/%c"]);
    let reader = node.client("reader");
    assert_eq!(reader.subscribe("#", Qos::AtMostOnce), "Success");
    let (new, old) = (node.client("new"), node.accept(&Connect::new(V311, "old")));
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        assert_eq!(new.publish("mine/old", "x", qos), "NotAuthorized");
        // Its acknowledgement has no code [MQTT311-3.3.5-2].
        assert_eq!(old.publish("mine/new", "x", qos), "Success");
    }
    new.publish("mine/old", "x", Qos::AtMostOnce);
    assert_eq!(node.dropped(DropReason::NotAuthorized), 5);
    assert!(reader.received().is_empty());
    assert_eq!(new.publish("mine/new", "1", Qos::AtLeastOnce), "Success");
    assert_eq!(old.publish("mine/old", "2", Qos::AtLeastOnce), "Success");
    assert_eq!(reader.received(), ["PUBLISH mine/new:1 q0", "PUBLISH mine/old:2 q0"]);
    assert_eq!(node.dropped(DropReason::NotAuthorized), 5);
}

/// The rules apply to the final topic, after Topic Alias, delay and rewrite.
#[test]
fn authorization_applies_after_topic_alias_delay_and_rewrite() {
    let mut rewrite = RewriteSettings::default();
    rewrite.add(RewriteAction::All, "to/#", "to/(.*)", "$1").unwrap();
    let settings = Settings { rewrite, ..Settings::default() };
    let node = Node::with_rules(rules(&["allow all open to/closed", "allow publish x"]), settings);
    let client = node.client("client");
    let by_alias = |topic| {
        let properties =
            PublishProperties { topic_alias: std::num::NonZeroU16::new(1), ..Default::default() };
        client.publish_with(Publish { properties, qos: Qos::AtLeastOnce, ..Publish::new(topic, b"1") })
    };
    assert_eq!([by_alias("closed"), by_alias("")], ["NotAuthorized"; 2]);
    assert_eq!([by_alias("x"), by_alias("")], ["NoMatchingSubscribers"; 2]);
    for (topic, expected) in [
        ("$delayed/1/closed", "NotAuthorized"),
        ("$delayed/1/open", "Success"),
        ("to/closed", "NotAuthorized"),
        ("to/open", "NoMatchingSubscribers"),
        ("$delayed/1/to/closed", "NotAuthorized"),
    ] {
        assert_eq!(client.publish(topic, "x", Qos::AtLeastOnce), expected, "{topic}");
    }
    for (filter, expected) in [
        ("open", "Success"),
        ("to/open", "Success"),
        ("closed", "NotAuthorized"),
        ("to/closed", "NotAuthorized"),
        ("$share/g/open", "Success"),
        ("$share/g/closed", "NotAuthorized"),
        ("$share/open/#", "NotAuthorized"),
        ("$queue/closed", "NotAuthorized"),
        ("$exclusive/open", "Success"),
        ("$exclusive/closed", "NotAuthorized"),
        ("#", "NotAuthorized"),
        ("$SYS/#", "NotAuthorized"),
    ] {
        assert_eq!(client.subscribe(filter, Qos::AtMostOnce), expected, "{filter}");
    }
    let refused = ReasonLabel { reason: "not_authorized" };
    assert_eq!(crate::BrokerMetrics::new(&node.metrics).filters_refused.get_or_create(&refused).get(), 8);
}

#[test]
fn connect_with_an_unauthorized_will_is_refused() {
    let node = node(&["allow publish wills/%c", "allow subscribe wills/+"]);
    let reader = node.client("reader");
    reader.subscribe("wills/+", Qos::AtMostOnce);
    for topic in ["wills/other", "x", "$delayed/1/x"] {
        let refused = node.try_connect(&with_will(Connect::new(V5, "client"), topic)).err();
        assert_eq!(refused, Some(ReasonCode::NotAuthorized), "{topic}");
    }
    for topic in ["wills/client", "$delayed/1/wills/client"] {
        node.connect(&with_will(Connect::new(V5, "client"), topic)).lose_connection();
        node.advance(secs(1));
        assert_eq!(reader.received(), ["PUBLISH wills/client:gone q0"], "{topic}");
    }
}

#[test]
fn authorization_applies_to_automatic_subscriptions() {
    let mut auto_subscribe = AutoSubscribeSettings::default();
    auto_subscribe.add("to/${clientid}", 0, false, false, 0).unwrap();
    auto_subscribe.add("all/#", 0, false, false, 0).unwrap();
    let settings = Settings { auto_subscribe, ..Settings::default() };
    let node = Node::with_rules(rules(&["allow subscribe to/%c"]), settings);
    let _client = node.client("client");
    assert_eq!(node.gauges(), [1, 1, 1]);
    let refused = ReasonLabel { reason: "automatic" };
    assert_eq!(crate::BrokerMetrics::new(&node.metrics).filters_refused.get_or_create(&refused).get(), 1);
}

#[test]
fn explain_reports_authorization_failures_without_counting_them() {
    let node = node(&["deny all secret/#", "allow subscribe open/#", "allow publish %c"]);
    let reader = node.client("reader");
    reader.subscribe("open/#", Qos::AtMostOnce);
    let verdict = |topic: &str, publisher: &str, client: Option<&str>| {
        let question = Question::new(topic).unwrap().by_publisher(publisher).unwrap();
        let question = client.map_or(question.clone(), |client| question.for_client(client).unwrap());
        node.broker.admin().explainer.explain(node.clock.now(), &question).verdict
    };
    let by =
        |rule: &str| format!("no client would receive it: reader may not publish to it, because of {rule}");
    assert_eq!(verdict("secret/a", "reader", None), by("auth.rule.0"));
    assert_eq!(verdict("open/a", "reader", None), by("auth.no_match"));
    assert_eq!(verdict("$delayed/5/open/a", "reader", None), by("auth.no_match"));
    let unknown = verdict("open/a", "nobody", None);
    assert!(unknown.ends_with(
        "because of auth.no_match (it has not connected to this node; the result may depend on its user name and address)"
    ));
    let refused = "reader would not receive it: none of its subscriptions matches; it may not subscribe to writer, because of auth.no_match";
    let _writer = node.client("writer");
    assert_eq!(verdict("writer", "writer", Some("reader")), refused);
    assert_eq!(node.dropped(DropReason::NotAuthorized), 0);
}

/// A client that resumes as another user or from another address loses everything that needed its earlier
/// rights.
#[test]
fn resumed_session_loses_unauthorized_subscriptions_and_messages() {
    let mut rules = rules(&["allow publish #", "allow subscribe open/#"]);
    let near = vec!["10.0.0.0/8".parse().unwrap()];
    let (_, allow) = RuleSettings::PERMISSIONS[0];
    rules.add(RuleSettings { addresses: near, ..RuleSettings::new(allow) }).unwrap();
    let node = Node::with_rules(rules, Settings::default());
    let from = |address: &str| {
        let address: IpAddr = address.parse().unwrap();
        node.connect_from(Some(address), &resuming("reader", 60)).expect("it may connect")
    };
    let writer = node.client("writer");
    let publish = |number: &str| {
        for topic in ["open/a", "closed/a"] {
            writer.publish(topic, number, Qos::AtLeastOnce);
        }
    };
    let reader = from("10.0.0.1");
    for filter in ["open/+", "closed/+", "$share/g/closed/+"] {
        assert_eq!(reader.subscribe(filter, Qos::AtLeastOnce), "GrantedQos1", "{filter}");
    }
    reader.received();
    publish("1"); // Unacknowledged when the connection ends.
    assert_eq!(reader.received().len(), 3);
    reader.lose_connection();
    publish("2");

    let reader = from("10.0.0.2");
    assert_eq!(reader.consume().len(), 6, "the same rights: everything is there");
    reader.lose_connection();
    publish("3");

    let reader = from("11.0.0.1");
    assert_eq!(reader.consume(), ["open/a:3"]);
    assert_eq!(node.dropped(DropReason::NotAuthorized), 2);
    publish("4");
    assert_eq!(reader.consume(), ["open/a:4"]);
    assert_eq!(node.gauges(), [2, 2, 1]);
}

/// `auth.subscribe = "filter"`, as mosquitto does it.
#[test]
fn wide_subscription_delivers_only_authorized_messages() {
    let mut rules = rules(&["allow publish #", "deny subscribe secret/#", "allow subscribe news/+"]);
    rules.wide = WideSubscription::Filtered;
    let node = Node::with_rules(rules, Settings::default());
    let publisher = node.client("publisher");
    let publish = |payload: &str| {
        for topic in ["news/1", "secret/1", "other"] {
            let message = Publish { retain: true, ..Publish::new(topic, payload.as_bytes()) };
            publisher.publish_with(message);
        }
    };
    publish("old");
    let reader = node.client("reader");
    for (filter, expected) in [
        ("secret/#", "NotAuthorized"),
        ("secret/1", "NotAuthorized"),
        ("other", "NotAuthorized"),
        ("$share/g/#", "NotAuthorized"),
        ("$share/g/news/+", "Success"),
        ("#", "Success"),
    ] {
        assert_eq!(reader.subscribe(filter, Qos::AtMostOnce), expected, "{filter}");
    }
    assert_eq!(reader.received(), ["PUBLISH news/1:old q0 retain"]);
    reader.unsubscribe("$share/g/news/+");
    reader.received();
    publish("new");
    assert_eq!(reader.received(), ["PUBLISH news/1:new q0"]);
    let explained =
        node.broker.admin().explainer.explain(node.clock.now(), &Question::new("secret/1").unwrap());
    assert!(format!("{explained:?}").contains("wider than the rules allow"), "{explained:?}");
}

#[test]
fn reloaded_authorization_rules_apply_to_connected_clients() {
    let node = node(&["allow all #"]);
    let (stays, goes) = (node.client("stays"), node.client("goes"));
    stays.subscribe("a/#", Qos::AtMostOnce);
    stays.subscribe("b", Qos::AtMostOnce);
    let renew = |takes_anonymous, lines: &[&str]| {
        let mut changed = node
            .broker
            .admin()
            .access_reload
            .renew_access(Authenticator::with_credentials(takes_anonymous, None), rules(lines));
        let mut burst = Burst::default();
        let clients = node.broker.clients().connected();
        clients.iter().for_each(|client| {
            node.broker.admin().access_reload.hold_to_access(
                node.clock.now(),
                client,
                &mut changed,
                &mut burst,
            )
        });
        node.broker.flush(&mut burst);
        clients.len()
    };
    assert_eq!(renew(true, &["allow publish #", "allow subscribe b"]), 2);
    for topic in ["a/1", "b"] {
        goes.publish(topic, "x", Qos::AtMostOnce);
    }
    assert_eq!(stays.received(), ["PUBLISH b:x q0"]);
    assert_eq!(stays.subscribe("a/#", Qos::AtMostOnce), "NotAuthorized");
    renew(false, &["allow publish #"]);
    assert_eq!(stays.received(), ["DISCONNECT NotAuthorized"]);
    let refused = node.try_connect(&Connect::new(V5, "new")).err();
    assert_eq!(refused, Some(ReasonCode::NotAuthorized));
}
