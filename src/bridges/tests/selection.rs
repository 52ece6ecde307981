//! The choice of rules, and the end of loops.

use std::sync::Arc;

use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::workers::{Bridge, Content, Event, EventKind, Selection};

use super::{content, published, rule_in, rule_out, settings, worker};
use crate::connector::{Received, Rejection};
use crate::counters::Skip;
use crate::intake::{Decision, decide};
use crate::record::Record;
use crate::rules::overlap;
use crate::settings::{BridgeSettings, MqttSettings, TypeSettings};
use crate::template::Expression;
use crate::{BridgeMetrics, Bridges, OpenedBridge, marks};

fn bridges() -> Bridges {
    Bridges::new("node".to_owned(), BridgeMetrics::new(&Metrics::new()))
}

fn activate(bridges: &Bridges, settings: BridgeSettings) -> Arc<dyn Bridge> {
    bridges.replace(vec![OpenedBridge::open(BridgeSettings { own: mqtt(), ..settings }).unwrap()]).remove(0)
}

fn mqtt() -> TypeSettings {
    TypeSettings::Mqtt(MqttSettings::default())
}

fn admit(settings: BridgeSettings, received: Received) -> Decision {
    let worker = worker(settings);
    decide(&worker.context, &worker.incoming(received).event, None)
}

#[test]
fn the_first_matching_rule_decides() {
    let mut outgoing =
        vec![rule_out("a/#", "hot"), rule_out("a/+/c", "x/${topic}/${levels[0]}"), rule_out("$aws/#", "y")];
    outgoing[0].mapping.when = Some(Expression::parse("json > 30").unwrap());
    outgoing[1].mapping.skip_levels = 1;
    let settings = BridgeSettings { outgoing, ..settings() };
    let (bridge, worker) = (activate(&bridges(), settings.clone()), worker(settings));
    for (topic, payload, target) in
        [("a/b/c", "31", Some("hot")), ("a/b/c", "3", Some("x/b/c/a")), ("a/b", "3", None), ("b", "31", None)]
    {
        let event = published("c", content(topic, payload));
        let is_selected = bridge.selects(&event).0 == Selection::AtLeastOnce;
        assert_eq!(
            is_selected.then(|| Record::render(&worker.context, &event).unwrap().target).as_deref(),
            target
        );
    }
    assert!(!bridge.may_select(EventKind::ClientConnected, None));
    assert_eq!(bridge.settings().opened_levels, ["$aws"]);
}

#[test]
fn only_a_changed_bridge_is_replaced() {
    let bridges = bridges();
    let first = activate(&bridges, settings());
    assert!(Arc::ptr_eq(&first, &activate(&bridges, settings())));
    assert!(!Arc::ptr_eq(
        &first,
        &activate(&bridges, BridgeSettings { outgoing: vec![rule_out("#", "x")], ..settings() })
    ));
}

#[test]
fn no_message_passes_a_bridge_twice_and_its_id_stays() {
    let named = |name: &str| BridgeSettings { name: name.to_owned(), ..two_way() };
    let mut message = content("t", "x");
    message.properties.user = vec![(marks::ID.to_owned(), "chosen by the client".to_owned())];
    message.properties.user =
        Record::render(&worker(named("a")).context, &published("c", message.clone())).unwrap().headers;
    let echo = Received { id: "t-0-7".to_owned(), unix_ns: 0, key: None, content: message };
    assert_eq!(admit(named("a"), echo.clone()), Decision::Skip(Skip::Loop));

    let Decision::Publish(brought) = admit(named("b"), echo) else { panic!("not published") };
    let event = Event { id: "id2".to_owned(), ..published("$bridge/b/0", brought) };
    let selections = ["a", "b", "c"].map(|name| activate(&bridges(), named(name)).selects(&event).0);
    assert_eq!(selections, [Selection::Loop, Selection::Skip, Selection::AtLeastOnce]);
    assert_eq!(marks::id(&event), "id1");
}

/// A bridge for both directions on the topic `t`.
fn two_way() -> BridgeSettings {
    BridgeSettings { incoming: vec![rule_in("t", "t")], own: mqtt(), ..settings() }
}

/// Sends a message out, and returns it as an application sends it back with this payload and the same headers.
fn answered(message: Content, payload: String) -> Result<Received, Rejection> {
    let mut answer = content("t", payload);
    answer.properties.user = Record::render(&worker(two_way()).context, &published("c", message))?.headers;
    Ok(Received { id: "answer".to_owned(), unix_ns: 0, key: None, content: answer })
}

#[test]
fn a_changed_payload_passes_with_its_own_id_up_to_the_hop_limit() {
    let (bridge, mut message) = (activate(&bridges(), two_way()), content("t", "first"));
    for round in 0..32 {
        assert_eq!(bridge.selects(&published("c", message.clone())).0, Selection::AtLeastOnce, "{round}");
        let Decision::Publish(local) = admit(two_way(), answered(message, format!("out {round}")).unwrap())
        else {
            panic!("not published in round {round}")
        };
        assert_eq!(marks::id(&published("$bridge/b/0", local.clone())), "answer");
        assert_eq!(bridge.selects(&published("c", local.clone())).0, Selection::Loop);
        message = Content { payload: format!("in {round}").into(), ..local };
    }
    assert!(answered(message, String::new()).unwrap_err().cause.contains("64 bridges"));
}

#[test]
fn the_marks_of_a_released_node_end_a_ring_whatever_the_payload() {
    let echo = || answered(content("t", "x"), "changed".to_owned()).unwrap();
    let (mut unstamped, mut extended) = (echo(), echo());
    unstamped.content.properties.user.retain(|(name, _)| name != marks::CHECKSUM);
    extended.content.properties.user.last_mut().unwrap().1.push_str(",0123456789abcdef");
    for received in [unstamped, extended] {
        assert_eq!(admit(two_way(), received), Decision::Skip(Skip::Loop));
    }
}

#[test]
fn a_database_ignores_marks() {
    let settings = BridgeSettings { own: TypeSettings::InfluxDb, ..settings() };
    let (worker, mut message) = (worker(settings.clone()), content("t", "x"));
    message.properties.user = vec![(marks::VIA.to_owned(), vec![&*worker.context.via; 64].join(","))];
    let (bridge, event) =
        (bridges().replace(vec![OpenedBridge::open(settings).unwrap()]), published("c", message));
    assert_eq!(bridge[0].selects(&event).0, Selection::AtLeastOnce);
    assert!(Record::render(&worker.context, &event).is_ok());
}

#[test]
fn a_dead_letter_causes_no_other() {
    let reject = |event: Event| -> Option<Content> {
        worker(settings()).letter(&event, &Rejection::new("no"), 0).notice
    };
    let letter = reject(published("c", content("t", "x"))).unwrap();
    assert_eq!(reject(published("$bridge/other/0", letter.clone())), None);
    assert_eq!(reject(Event { kind: EventKind::MessageDelivered, ..published("c", letter.clone()) }), None);
    // A client that tries it again gets a new one.
    assert_eq!(reject(published("c", Content { topic: "t".to_owned(), ..letter.clone() })), Some(letter));
}

proptest::proptest! {
    #[test]
    fn sources_match_as_subscriptions_do(filter in r"((a|\$a|\+|)/){0,3}(a|b|\+|#)", topic in r"(a|\$a|/)(/(a|b|)){0,3}") {
        let expected = TopicFilter::parse(&filter).unwrap().matches(TopicRef::parse(&topic).unwrap());
        proptest::prop_assert_eq!(overlap(&filter, &topic), expected);
    }
}
