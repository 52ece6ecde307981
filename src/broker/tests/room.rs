//! The limits of all sessions together.

use flockmq_mqtt::codec::{Qos, Will, WillProperties};

use super::*;
use crate::SessionsSettings;

fn limited(sessions: SessionsSettings) -> Node {
    Node::with(Settings { sessions, ..Settings::default() }, session::Settings::default())
}

fn refusal(node: &Node, connect: &Connect<'_>) -> Option<ReasonCode> {
    node.try_connect(connect).err()
}

#[test]
fn session_limit_refuses_only_clients_without_a_session() {
    let node = limited(SessionsSettings { sessions_max: 2, ..SessionsSettings::default() });
    let fin = node.client("fin");
    node.durable("gus").lose_connection();
    for version in [ProtocolVersion::V31, V311, V5] {
        assert_eq!(refusal(&node, &Connect::new(version, "hal")), Some(ReasonCode::QuotaExceeded));
    }
    // Neither resuming nor taking over needs another session.
    node.durable("gus").lose_connection();
    let fin_again = node.client("fin");
    assert!(fin.is_closed());
    fin_again.disconnect();
    let hal = node.client("hal");
    assert_eq!(refusal(&node, &Connect::new(V5, "ida")), Some(ReasonCode::QuotaExceeded));
    node.advance(secs(3_600));
    node.client("ida");
    assert!(!hal.is_closed());
}

/// Sections 3.1.3.2.2 and 3.2.2.2.
#[test]
fn will_delay_is_refused_beyond_the_will_memory_limit() {
    let node = limited(SessionsSettings { will_bytes_max: 2_000, ..SessionsSettings::default() });
    let payload = [b'x'; 1_200];
    let with_will = |name, delay| {
        let properties = WillProperties { delay, ..WillProperties::default() };
        let will = Will { topic: "gone", payload: &payload, qos: Qos::AtMostOnce, retain: false, properties };
        Connect { will: Some(will), ..resuming(name, 3_600) }
    };
    let watcher = node.client("watcher");
    watcher.subscribe("gone", Qos::AtMostOnce);
    let gone = || watcher.consume().len();
    let fin = node.accept(&with_will("fin", Some(60)));
    // Wills of connected clients are not counted, since they may never become pending.
    let gus = node.accept(&with_will("gus", Some(60)));
    fin.lose_connection();
    assert_eq!(refusal(&node, &with_will("hal", Some(60))), Some(ReasonCode::QuotaExceeded));
    node.accept(&with_will("hal", None)).lose_connection();
    assert_eq!(gone(), 1);
    // A client's own pending Will does not count against its new one.
    let fin = node.accept(&with_will("fin", Some(60)));
    node.accept(&with_will("ida", Some(60))).disconnect();
    fin.lose_connection();
    assert_eq!(refusal(&node, &with_will("ida", Some(60))), Some(ReasonCode::QuotaExceeded));
    node.advance(secs(60));
    assert_eq!(gone(), 1);
    node.accept(&with_will("ida", Some(60))).disconnect();
    gus.lose_connection();
    node.client("gus").disconnect(); // Ends the session, and publishes its Will.
    assert_eq!(gone(), 1);
    node.accept(&with_will("ida", Some(60))).disconnect();
}
