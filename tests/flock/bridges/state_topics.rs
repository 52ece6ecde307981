//! `sys.client_topics`: the state of a bridge of mosquitto is a message like any other.

use crate::fixtures::terminal::Terminal;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};

const STATE: &str = "$SYS/broker/connection/edge/state";

#[test]
fn a_bridge_reports_its_state_to_the_whole_flock() {
    for mode in ["replicate", "fetch"] {
        let flock = Flock::start_with(2, |_, spec| {
            spec.auth_lines = format!("[sys]\nclient_topics = true\n[retained]\nmode = \"{mode}\"\n");
        });
        let watch = |name| {
            let mut watcher = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V311, name));
            watcher.subscribe("$SYS/broker/connection/#", 1);
            watcher
        };
        let (mut early, terminal) = (watch("early"), Terminal::new());
        let central = flock.nodes[0].mqtt();
        let bridge =
            format!("connection central\naddress {central}\nremote_clientid edge\ntopic site/# out 1\n");
        terminal.save("edge.conf", &format!("user root\nlistener 0 edge.socket\n{bridge}"));
        let mut edge = terminal.start("mosquitto -c edge.conf", "edge.log");
        assert_eq!(early.expect_message().payload, b"1", "{mode}");
        edge.0.kill().unwrap();
        assert_eq!(early.expect_message().payload, b"0", "{mode}");
        let kept = watch("late").expect_message();
        assert_eq!((kept.topic.as_str(), &kept.payload[..], kept.retain), (STATE, &b"0"[..], true), "{mode}");
    }
}

#[test]
fn the_limit_on_retained_messages_holds_for_dollar_topics() {
    let flock = Flock::start_with(1, |_, spec| {
        spec.auth_lines = "[sys]\nclient_topics = true\n[retained]\nmax_messages = 1\n".to_owned();
    });
    let mut client = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V311, "device"));
    client.retain(STATE, b"1");
    client.retain("$aws/beyond", b"x");
    client.subscribe("$aws/#", 1);
    client.subscribe(STATE, 1);
    assert!(client.messages_before(STATE).is_empty());
}
