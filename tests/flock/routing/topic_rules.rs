//! Automatic subscriptions, topic rewriting and authorization rules of one node, in a cluster.

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};

const RULES: &str = "
[[auto_subscribe]]
filter = 'to/${clientid}/#'
qos = 1

[[rewrite]]
source = 'old/#'
pattern = 'old/(.*)'
target = 'to/$1'
";

#[test]
fn automatic_subscriptions_and_rewritten_topics_work_across_nodes() {
    // Top-level sections can be appended to `listener_lines`, because a new section header follows them.
    let flock = Flock::start_with(3, |at, spec| {
        if at == 0 {
            RULES.clone_into(&mut spec.listener_lines);
        }
    });
    let [ruled, plain, _] = [0, 1, 2].map(|n| &flock.nodes[n]);
    for version in [Version::V31, Version::V311, Version::V5] {
        let mut subscriber = Client::connect(ruled.mqtt(), &Options::new(version, "subscriber"));
        flock.wait_route("to/subscriber/#", &["node1"]);
        let mut publisher = Client::connect(plain.mqtt(), &Options::new(version, "publisher"));
        publisher.publish("to/subscriber/1", b"x", 1);
        let message = subscriber.expect_message();
        assert_eq!((message.topic.as_str(), message.qos), ("to/subscriber/1", 1));

        // Only the publisher's node rewrites the topic.
        let mut listener = Client::connect(plain.mqtt(), &Options::new(version, "listener"));
        listener.subscribe("to/listener", 1);
        listener.subscribe("old/#", 1);
        subscriber.publish("old/listener", b"y", 1);
        assert_eq!(listener.expect_message().topic, "to/listener");
        publisher.publish("old/listener", b"z", 1);
        assert_eq!(listener.expect_message().topic, "old/listener");

        subscriber.unsubscribe("to/subscriber/#");
        flock.wait_route("to/subscriber/#", &[]);
        [subscriber, publisher, listener].into_iter().for_each(Client::disconnect);
    }
}

const RIGHTS: &str = "
[[auth.rule]]
permission = 'deny'
action = 'subscribe'
topic = ['closed/#']

[[auth.rule]]
permission = 'allow'
";

/// Each node applies its own authorization rules to a session, regardless of where the subscriptions were
/// made.
#[test]
fn takeover_applies_the_authorization_rules_of_the_new_node() {
    let flock = Flock::start_with(2, |at, spec| {
        if at == 1 {
            spec.auth_lines.push_str(RIGHTS);
        }
    });
    let [open, ruled] = [0, 1].map(|n| &flock.nodes[n]);
    let options = Options::new(Version::V5, "mover").persistent();
    let mut mover = Client::connect(open.mqtt(), &options);
    for filter in ["open/a", "closed/a"] {
        mover.subscribe(filter, 1);
    }
    mover.die();
    let mut publisher = Client::connect(open.mqtt(), &Options::new(Version::V5, "publisher"));
    for topic in ["closed/a", "open/a"] {
        publisher.publish(topic, b"queued", 1);
    }
    let mut mover = Client::connect(ruled.mqtt(), &options);
    assert!(mover.session_present);
    flock.wait_route("closed/a", &[]);
    for topic in ["closed/a", "open/a"] {
        publisher.publish(topic, b"new", 1);
    }
    let got = [(); 2].map(|()| mover.expect_message()).map(|it| (it.topic, it.payload));
    assert_eq!(got, [b"queued".to_vec(), b"new".to_vec()].map(|it| ("open/a".to_owned(), it)));
}
