//! Takeover while the older connection still has unread packets [MQTT5-3.1.4-3].

use std::time::Duration;

use super::{Node, PINGREQ, PINGRESP, Settings, Stream, packet, publish, push_text, until};

const DISCONNECT: [u8; 2] = [0xE0, 0];

/// A version of MQTT, and whether the session outlives its connection.
#[derive(Clone, Copy, Debug)]
struct Kind {
    version: u8,
    is_persistent: bool,
}

const KINDS: [Kind; 4] = [
    Kind { version: 4, is_persistent: false },
    Kind { version: 4, is_persistent: true },
    Kind { version: 5, is_persistent: false },
    Kind { version: 5, is_persistent: true },
];

impl Kind {
    /// A CONNECT of the client `c` with a Will for the topic `will`.
    fn connect(self) -> Vec<u8> {
        let Self { version, is_persistent } = self;
        let clean = if is_persistent { 0 } else { 2 };
        let mut body = vec![0, 4, b'M', b'Q', b'T', b'T', version, clean | 4, 0, 0];
        match (version, is_persistent) {
            (5, true) => body.extend([5, 0x11, 0, 0, 0, 60]),
            (5, false) => body.push(0),
            _ => {}
        }
        push_text(&mut body, "c");
        if version == 5 {
            body.push(0);
        }
        push_text(&mut body, "will");
        push_text(&mut body, "");
        packet(0x10, &body)
    }

    fn publish(self, topic: &str) -> Vec<u8> {
        let mut body = Vec::new();
        push_text(&mut body, topic);
        if self.version == 5 {
            body.push(0);
        }
        packet(0x30, &body)
    }
}

/// A client subscribed to all topics.
async fn watcher(node: &Node) -> Stream {
    let watcher = node.client(b'w').await;
    let mut body = vec![0, 1];
    push_text(&mut body, "#");
    body.push(0);
    watcher.send(&packet(0x82, &body));
    until(|| watcher.has_got(&[0x90, 3, 0, 1, 0])).await;
    watcher.0.lock().from_node.clear();
    watcher
}

/// The topics that the watcher received, after waiting for all earlier publishes.
async fn topics(watcher: &Stream) -> Vec<String> {
    watcher.send(&PINGREQ);
    until(|| watcher.has_got(&PINGRESP)).await;
    let bytes = std::mem::take(&mut watcher.0.lock().from_node);
    let (mut rest, mut topics) = (&bytes[..], Vec::new());
    while rest != PINGRESP {
        let len = 2 + usize::from(rest[1]);
        topics.push(String::from_utf8(rest[4..len].to_vec()).unwrap());
        rest = &rest[len..];
    }
    topics
}

async fn connected(kind: Kind, node: &Node) -> Stream {
    let stream = node.arrive(&kind.connect());
    until(|| stream.0.lock().from_node.first() == Some(&0x20)).await;
    stream
}

/// The client publishes to `says`, optionally closes its connection, and reconnects before the node has read
/// those packets.
async fn check(says: &[&str], has_disconnect: bool, closes: bool, expected: &[&str]) {
    for kind in KINDS {
        let node = Node::new(Settings::default());
        let watcher = watcher(&node).await;
        let old = connected(kind, &node).await;
        let mut bytes: Vec<u8> = says.iter().flat_map(|topic| kind.publish(topic)).collect();
        if has_disconnect {
            bytes.extend(DISCONNECT);
        }
        old.send_unheard(&bytes, closes);
        let new = node.arrive(&[kind.connect(), kind.publish("new")].concat());
        until(|| new.0.lock().from_node.first() == Some(&0x20)).await;
        until(|| node.metrics.connections.get() == 2).await;
        assert_eq!(topics(&watcher).await, expected, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn takeover_comes_after_everything_that_had_arrived() {
    check(&["1", "2"], true, true, &["1", "2", "new"]).await;
    check(&["1", "2"], true, false, &["1", "2", "new"]).await;
    check(&["1", "2"], false, true, &["1", "2", "will", "new"]).await;
    check(&["1", "2"], false, false, &["1", "2", "will", "new"]).await;
    check(&[], true, true, &["new"]).await;
}

/// Each connection publishes without waiting for any reply.
#[tokio::test(start_paused = true)]
async fn takeover_of_a_takeover_keeps_the_order() {
    for kind in KINDS {
        let node = Node::new(Settings::default());
        let watcher = watcher(&node).await;
        let first = connected(kind, &node).await;
        first.send_unheard(&[kind.publish("0"), DISCONNECT.to_vec()].concat(), true);
        let say = |topic: &str| [kind.connect(), kind.publish(topic), DISCONNECT.to_vec()].concat();
        let topics_said: Vec<String> = (1..=20).map(|number| number.to_string()).collect();
        for topic in &topics_said {
            node.arrive(&say(topic)).close();
        }
        until(|| node.received() == 21).await;
        let expected: Vec<String> = std::iter::once("0".to_owned()).chain(topics_said).collect();
        assert_eq!(topics(&watcher).await, expected, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn takeover_comes_after_the_backlog_of_a_rate_limited_client() {
    const MESSAGES: usize = 500;
    let node = Node::new(Settings { message_rate_max: 1, ..Settings::default() });
    let watcher = watcher(&node).await;
    let old = node.client(b'c').await;
    old.send(&publish("t").repeat(MESSAGES));
    until(|| node.received() == 1).await;
    let began = flockmq_runtime::net::clock::now();
    old.send_unheard(&publish("t"), false);
    let _new = node.client(b'c').await;
    assert!(
        flockmq_runtime::net::clock::now() < began + Duration::from_secs(1),
        "no second message was within the rate"
    );
    assert_eq!(topics(&watcher).await, vec!["t"; MESSAGES + 1]);
}

#[tokio::test(start_paused = true)]
async fn takeover_does_not_wait_for_a_client_that_never_stops_sending() {
    let node = Node::new(Settings::default());
    let old = node.client(b'c').await;
    let mut body = vec![0; 10_000];
    (body[1], body[2]) = (1, b't');
    old.0.lock().endless = packet(0x30, &body);
    old.send(&publish("t"));
    until(|| node.received() > 100).await;
    let _new = node.client(b'c').await;
    until(|| node.metrics.connections.get() == 1).await;
    assert!(old.0.lock().endless.len() > 10_000);
}
