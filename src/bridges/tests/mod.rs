//! Tests of the rules, the templates and the pumps, without a broker or a network.

mod fakes;
mod pumps;
mod rendering;
mod selection;

use std::sync::Arc;

use bytes::Bytes;
use flockmq_runtime::workers::{Content, ContentProperties, Event};

use crate::Qos;
use crate::context::BridgeContext;
use crate::rules::{InRule, Mapping, OutRule, StartPosition, Target};
use crate::settings::{BridgeSettings, StreamSettings, TypeSettings};
use crate::template::Template;
use crate::worker::{Host, Worker};

fn content(topic: &str, payload: impl AsRef<[u8]>) -> Content {
    let (payload, properties) = (Bytes::copy_from_slice(payload.as_ref()), ContentProperties::default());
    Content { topic: topic.to_owned(), payload, qos: Qos::AtLeastOnce, retain: false, properties }
}

fn published(client: &str, message: Content) -> Event {
    Event {
        id: "id1".to_owned(),
        unix_ns: 1_700_000_000_123_456_789,
        node: "node2".to_owned(),
        client_id: Some(client.to_owned()),
        address: Some(([192, 0, 2, 1], 5).into()),
        message: Some(message),
        ..Event::default()
    }
}

fn template(text: &str) -> Template {
    Template::parse(text).unwrap()
}

fn rule_out(source: &str, target: &str) -> OutRule {
    OutRule::new(Mapping::new(source.to_owned()), Target::Topic(template(target)))
}

fn rule_in(source: &str, target: &str) -> InRule {
    InRule {
        mapping: Mapping::new(source.to_owned()),
        target: template(target),
        start: StartPosition::Latest,
    }
}

/// The bridge `b`, which sends everything and has the topic `dead` for dead letters.
fn settings() -> BridgeSettings {
    BridgeSettings {
        outgoing: vec![rule_out("#", "${topic}")],
        dead_letter: Some("dead".to_owned()),
        ..BridgeSettings::new("b".to_owned(), TypeSettings::Kafka(StreamSettings::default()))
    }
}

/// A worker on a node that has just started.
fn worker(settings: BridgeSettings) -> Worker {
    let host = Host::default();
    host.started.set(flockmq_runtime::net::clock::now()).unwrap();
    Worker::new(
        0,
        Arc::new(BridgeContext::open(settings).unwrap()),
        crate::BridgeCounters::default(),
        Arc::new(host),
    )
}
