//! `Node::builder` and the in-process client.

use std::sync::mpsc;

use flockmq::codec::ReasonCode;
use flockmq::config::{self, Overrides};
use flockmq::node::{ClientError, Decision, EventKind, Node, NodeBuilder};
use tokio::runtime::Runtime;

use crate::support::PATIENCE;
use crate::support::mqtt::{Client, Options, Version};

const NOT_AUTHORIZED: u8 = 0x87;
const SERVER_UNAVAILABLE: u8 = 0x88;

fn with_node(adapt: impl FnOnce(NodeBuilder) -> NodeBuilder, test: impl FnOnce(&Runtime, &Node)) {
    let ports = Overrides::default().with_listeners("listener", ["127.0.0.1:0".to_owned()]).with(
        "http",
        "http.bind",
        Some("127.0.0.1:0"),
    );
    let runtime = Runtime::new().unwrap();
    let node =
        runtime.block_on(adapt(Node::builder(config::load(None, [], &ports).unwrap())).start()).unwrap();
    test(&runtime, &node);
    assert!(runtime.block_on(node.stop()));
}

#[test]
fn the_authenticator_decides_on_logins_and_its_failure_admits_nobody() {
    let hooks = |builder: NodeBuilder| {
        builder.authenticator(|login| async move {
            match login.password.as_deref() {
                Some(b"feather") => Ok(Decision::Allow),
                Some(b"fail") => Err("the store is down".into()),
                Some(b"hang") => std::future::pending().await,
                Some(b"panic") => panic!("a bug in the hook"),
                Some(b"ignore") => Ok(Decision::Ignore),
                _ => Ok(Decision::Deny),
            }
        })
    };
    with_node(hooks, |_, node| {
        let (at, options) = (node.mqtt_addresses()[0], Options::new(Version::V5, "c"));
        let refusal = |password| Client::refusal(at, &options.clone().user("fin", password));
        assert!(
            refusal("wrong").is_some()
                && refusal("ignore").is_some()
                && Client::refusal(at, &options).is_some()
        );
        assert_eq!(refusal("feather"), None);
        assert_eq!(["fail", "panic", "hang"].map(refusal), [Some(SERVER_UNAVAILABLE); 3]);
    });
}

#[test]
fn the_authorizer_decides_for_clients_on_sockets() {
    let hooks = |builder: NodeBuilder| {
        builder.authorizer(|request| async move {
            let is_allowed = request.topic == request.client_id && request.is_publish;
            Ok(if is_allowed { Decision::Allow } else { Decision::Deny })
        })
    };
    with_node(hooks, |runtime, node| {
        let inside = runtime.block_on(node.client("inside")).unwrap();
        runtime.block_on(inside.subscribe("#")).unwrap();
        let mut client = Client::connect(node.mqtt_addresses()[0], &Options::new(Version::V5, "own"));
        assert_eq!(
            [client.try_publish("other", b""), client.try_publish("own", b"")],
            [Some(NOT_AUTHORIZED), Some(0)]
        );
        assert_eq!(client.try_subscribe("own", 0), NOT_AUTHORIZED);
        assert_eq!(runtime.block_on(inside.receive()).unwrap().topic, "own");
    });
}

#[test]
fn an_observer_sees_the_events_of_a_client_in_order() {
    use EventKind::{Connected, Disconnected, Published, Subscribed, Unsubscribed};
    let (sender, events) = mpsc::channel();
    let kinds = [Connected, Subscribed, Published, Unsubscribed, Disconnected];
    let hooks = |builder: NodeBuilder| {
        builder.observer(&kinds, move |event| {
            sender.send((event.kind, event.topic.unwrap_or_default().to_owned())).unwrap()
        })
    };
    with_node(hooks, |_, node| {
        let mut client = Client::connect(node.mqtt_addresses()[0], &Options::new(Version::V311, "c"));
        client.subscribe("a/#", 0);
        client.publish("b", b"", 1);
        client.unsubscribe("a/#");
        client.disconnect();
        for expected in kinds.into_iter().zip(["", "a/#", "b", "a/#", ""].map(str::to_owned)) {
            assert_eq!(events.recv_timeout(PATIENCE), Ok(expected));
        }
    });
}

#[test]
fn an_observer_does_not_see_the_statistics_of_the_node() {
    let (sender, topics) = mpsc::channel();
    let hooks = |builder: NodeBuilder| {
        builder.observer(&[EventKind::Published], move |event| {
            sender.send(event.topic.unwrap_or_default().to_owned()).unwrap()
        })
    };
    with_node(hooks, |runtime, node| {
        runtime.block_on(async {
            let client = node.client("inside").await.unwrap();
            client.subscribe("$SYS/broker/uptime").await.unwrap();
            client.receive().await.unwrap();
            client.publish("b", b"", false).await.unwrap();
        });
        assert_eq!(topics.recv_timeout(PATIENCE).as_deref(), Ok("b"));
    });
}

#[test]
fn the_client_inside_gets_more_than_its_buffer_holds_and_ends_with_a_takeover() {
    with_node(std::convert::identity, |runtime, node| {
        let [reader, writer] = ["reader", "writer"].map(|it| runtime.block_on(node.client(it)).unwrap());
        runtime.block_on(async {
            assert_eq!(
                writer.publish("a/#", b"", false).await,
                Err(ClientError::Refused(ReasonCode::TopicNameInvalid))
            );
            reader.subscribe("t").await.unwrap();
            for n in 0..100 {
                writer.publish("t", &vec![n; 100_000], false).await.unwrap();
            }
            for n in 0..100 {
                assert_eq!(reader.receive().await.unwrap().payload, vec![n; 100_000]);
            }
        });
        let _successor = Client::connect(node.mqtt_addresses()[0], &Options::new(Version::V5, "reader"));
        assert_eq!(runtime.block_on(reader.receive()), None);
        assert_eq!(runtime.block_on(reader.subscribe("t")), Err(ClientError::Closed));
    });
}
