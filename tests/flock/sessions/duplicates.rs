//! Two nodes each hold a session of the same client, and the sessions are merged. Messages sent to both
//! arrive once, in order.

use std::time::Duration;

use crate::support::flock::Flock;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_until};

/// Messages per source that the client receives through its second session. More than the dedup window holds
/// unless widened.
const EARLY: u32 = 100;

/// Three nodes that do not declare a paused peer down, but wait only briefly for its replies. They keep one copy,
/// because a standby would report the session, and the client would get no second one.
fn patient_nodes() -> Flock {
    Flock::start_with(3, |_, spec| {
        crate::failover::standbys::with_copies(spec, 1);
        spec.cluster_lines
            .push_str("dead_after = \"60s\"\nsession_timeout = \"300ms\"\nsuback_timeout = \"100ms\"\n");
    })
}

/// Publishes numbers to a topic of its own, every other one at QoS 2.
struct Source {
    client: Client,
    topic: String,
    count: u32,
}

impl Source {
    fn at(flock: &Flock, node: usize) -> Self {
        let name = format!("source {node}");
        let client = Client::connect(flock.nodes[node].mqtt(), &Options::new(Version::V5, &name));
        Self { client, topic: format!("from/{node}"), count: 0 }
    }

    fn publish(&mut self, messages: u32) {
        for _ in 0..messages {
            let qos = 1 + (self.count % 2) as u8;
            self.client.publish(&self.topic, self.count.to_string().as_bytes(), qos);
            self.count += 1;
        }
    }

    /// The numbers of this source among these messages.
    fn numbers(&self, messages: &[Message]) -> Vec<u32> {
        let own = messages.iter().filter(|message| message.topic == self.topic);
        own.map(|it| String::from_utf8_lossy(&it.payload).parse().expect("a number")).collect()
    }
}

fn take(client: &mut Client, messages: usize) -> Vec<Message> {
    (0..messages).map(|_| client.expect_message()).collect()
}

/// Pauses the client's node and resumes it once the client has a session elsewhere. With `is_away` the client
/// disconnects before the pause; otherwise the paused node still considers it connected.
#[track_caller]
fn check_a_pause(is_away: bool) {
    let flock = patient_nodes();
    let name = if is_away { "away" } else { "there" };
    let options = Options::new(Version::V5, name).persistent();
    let mut client = Client::connect(flock.nodes[0].mqtt(), &options);
    client.subscribe("from/+", 2);
    flock.wait_route("from/+", &["node1"]);
    let mut sources = [Source::at(&flock, 1), Source::at(&flock, 2)];
    let open = if is_away {
        client.disconnect();
        sources.iter_mut().for_each(|it| it.publish(20));
        None
    } else {
        Some(client)
    };

    flock.nodes[0].pause();
    // These messages are forwarded only to the paused node.
    sources.iter_mut().for_each(|it| it.publish(20));
    open.into_iter().for_each(Client::die);
    let mut client = Client::connect(flock.nodes[1].mqtt(), &options);
    assert!(!client.session_present, "its session cannot be had");
    client.subscribe("from/+", 2);
    // The SUBACK did not wait for all peers.
    let routes = || flock.nodes[2].nodes_of_route("from/+");
    wait_until("the route is known", PATIENCE, routes, |nodes| *nodes == ["node1", "node2"]);
    // These messages go to both sessions. The client receives the first batch; the second is queued.
    sources.iter_mut().for_each(|it| it.publish(EARLY));
    let early = take(&mut client, 2 * EARLY as usize);
    client.disconnect();
    sources.iter_mut().for_each(|it| it.publish(20));

    flock.nodes[0].resume();
    let sessions = || flock.nodes[0].metric("flockmq_sessions");
    wait_until("its old session has gone from there", PATIENCE, sessions, |count| *count == 0.0);
    // Wait for the late messages to reach the session. A client that connected earlier would get them after
    // newer ones.
    let due: f64 = sources.iter().map(|it| f64::from(it.count - EARLY)).sum();
    let queued = || flock.nodes[1].metric("flockmq_queued_messages");
    wait_until("everything has joined the new one", PATIENCE, queued, |count| *count == due);
    let mut client = Client::connect(flock.nodes[1].mqtt(), &options);
    assert!(client.session_present);
    sources.iter_mut().for_each(|it| it.publish(5));
    let late = take(&mut client, sources.iter().map(|it| (it.count - EARLY) as usize).sum());
    client.ping();
    assert_eq!(client.message(Duration::ZERO), None, "nothing more comes");

    for source in &sources {
        let early = source.numbers(&early);
        let end = source.count - 25;
        assert_eq!(early, (end - EARLY..end).collect::<Vec<_>>(), "{name}: {}", source.topic);
        let expected: Vec<u32> = (0..end - EARLY).chain(end..source.count).collect();
        assert_eq!(source.numbers(&late), expected, "{name}: {}", source.topic);
    }
    let dropped: f64 =
        flock.nodes.iter().map(|it| it.metric_of("flockmq_messages_dropped_total", "session_ended")).sum();
    assert_eq!(dropped, 0.0, "{name}: no message was lost");
}

#[test]
fn session_merge_for_an_offline_client_delivers_once_and_in_order() {
    check_a_pause(true);
}

#[test]
fn session_merge_for_a_connected_client_delivers_once_and_in_order() {
    check_a_pause(false);
}
