//! Authorization of clients by the rules in a configuration file.

use std::io::Write as _;

use flockmq::config::{self, Overrides};

use crate::node::TestNode;
use crate::packets::{Connect, Publish, V5, V311, Will, subscribe};

const RULES: &str = r##"
[auth]
password_file = "read elsewhere"

[[auth.rule]]
permission = "allow"
user = ["ann"]

[[auth.rule]]
permission = "allow"
action = "publish"
topic = ["devices/%u/%c/#"]

[[auth.rule]]
permission = "deny"
topic = ["news/secret"]

[[auth.rule]]
permission = "allow"
action = "subscribe"
topic = ["news/+", "to/%c"]

[[auth.rule]]
permission = "deny"
action = "publish"
address = ["127.0.0.0/8"]
topic = ["from/outside"]

[[auth.rule]]
permission = "allow"
topic = ["from/#"]
"##;

fn node_with_rules() -> TestNode {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(RULES.as_bytes()).unwrap();
    let rules = config::load(Some(file.path()), [], &Overrides::default()).unwrap().auth.rules;
    super::node_with(true, move |config| config.auth.rules = rules)
}

/// [MQTT5-3.8.4-6] [MQTT311-3.8.4-5] Each filter has its own answer.
#[test]
fn subscribe_is_authorized_per_topic_filter() {
    let node = node_with_rules();
    let filters = [("news/today", 1), ("news/+", 0), ("to/c1", 0), ("to/+", 0), ("#", 0), ("from/#", 0)];
    for (version, codes) in [(V5, "SUBACK #7 [01 87 00 87 87 00]"), (V311, "SUBACK #7 [01 80 00 80 80 00]")] {
        let mut client = node.client(version, "c1");
        client.send(&subscribe(version, 7, &[], &filters));
        client.expect(&[codes]);
    }
    let mut admin = node.connect(&Connect::new(V5, "a1").user_name("ann").password(b"down"));
    admin.send(&subscribe(V5, 7, &[], &filters));
    admin.expect(&["SUBACK #7 [01 00 00 00 00 00]"]);
}

#[test]
fn unauthorized_publish_is_dropped_with_a_reason_code_in_v5() {
    let node = node_with_rules();
    let mut admin = node.connect(&Connect::new(V5, "a1").user_name("ann").password(b"down"));
    admin.subscribe("#", 0);
    for (version, refused) in [(V5, "PUBACK #9 0x87"), (V311, "PUBACK #9")] {
        let mut client = node.connect(&Connect::new(version, "c1").user_name("fin").password(b"feather"));
        for topic in ["devices/ann/c1/x", "devices/fin/c2/x", "devices/fin/c1x", "from/outside", "news/a"] {
            client.send(&Publish::new(topic, "no").qos(1, 9).bytes(version));
            client.expect(&[refused]);
        }
        client.send(&Publish::new("devices/fin/c1/x", "yes").qos(1, 9).bytes(version));
        client.expect(&["PUBACK #9"]);
        admin.expect(&["PUBLISH devices/fin/c1/x \"yes\" q0"]);
    }
}

#[test]
fn unauthorized_will_topic_refuses_the_connection() {
    let node = node_with_rules();
    for (version, answer) in [(V5, "CONNACK 0x87"), (V311, "CONNACK 0x05")] {
        let will = |topic: &str| Connect::new(version, "c1").will(Will::new(topic, "gone", 0));
        let mut client = node.connecting(&will("news/today"));
        assert!(client.receive().starts_with(answer), "{version:?}");
        client.expect_closed();
        node.connect(&will("from/c1")).expect_silence();
        // Rules for a user apply only after the password is verified.
        let mut client = node.connecting(&will("news/today").user_name("fin").password(b"feather"));
        assert!(client.receive().starts_with(answer), "{version:?}");
        node.connect(&will("news/today").user_name("ann").password(b"down")).expect_silence();
    }
}
