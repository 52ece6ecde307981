//! A `connection` of mosquitto, imported with its backlog.

use super::{Hub, client, numbers, payloads, subscriber, unused_address};
use crate::fixtures::terminal::assert_has;
use crate::support::{PATIENCE, wait_until};

#[test]
fn a_connection_goes_on_with_the_backlogs_of_both_brokers() {
    let mut hub = Hub::running("");
    hub.watch("site/#");
    let mut edge = Hub::running(&format!(
        "max_queued_messages 60\nconnection cloud\naddress {}\ntopic # out 2 up/ site/\ntopic fan/# in 1 down/ to-",
        hub.at
    ));
    wait_until("the bridge subscribes", PATIENCE, || hub.log(), |log| log.contains("to-fan/#"));
    hub.stop();
    let mut sensor = subscriber(edge.at, "down/fan/a");
    for (index, number) in numbers(60).iter().enumerate() {
        sensor.publish("up/a", number.as_bytes(), if index < 30 { 1 } else { 2 });
    }
    edge.stop();
    hub.start();
    client(hub.at, "office").publish_many("to-fan/a", 10);
    let report = edge
        .terminal
        .run(&format!("flockmq import mosquitto mosquitto.conf --to new --http {}", unused_address()));
    assert_has(&report, "60 queued messages");
    assert!(!report.contains("missing"), "{report}");
    edge.terminal.export("FLOCKMQ__BRIDGE__0__START_DELAY", "0s");
    let _node = edge.terminal.start("flockmq serve --config new/flockmq.toml", "new.log");
    let expected: Vec<String> = numbers(60).iter().map(|number| format!("site/a {number}")).collect();
    assert_eq!(hub.read(60, "%t %p"), expected);
    assert_eq!(payloads(&mut client(edge.at, "subscriber"), 10), numbers(10));
    for broker in [&hub, &edge] {
        assert_eq!(broker.sub("-t '$SYS/broker/connection/+/state' -C 1"), ["1"]);
    }
}

#[test]
fn options_are_translated_or_reported() {
    let edge = Hub::new(
        "connection my/cloud\naddresses 127.0.0.1 ::1:8883\nclientid site\nremote_username ann\nremote_password hunter 2\n\
         bridge_cafile own/ca.crt\nbridge_alpn mqtt\nbridge_protocol_version mqttv50\ncleansession true\n\
         restart_timeout 2 20\nbridge_outgoing_retain false\nbridge_insecure true\ntopic a/#\ntopic \"\" in 1 here there\n\
         topic $SYS/# in 0 $SYS/hub/ \"\"\n\
         connection echo\naddress 127.0.0.1\ntry_private false\ntopic # both",
    );
    let report =
        edge.terminal.run("flockmq cert demo own && flockmq import mosquitto mosquitto.conf --to new");
    for part in
        ["bridge_insecure: the server's", "the local topic is reserved", "needs try_private or mqttv50"]
    {
        assert_has(&report, part);
    }
    let config = edge.terminal.read("new/flockmq.toml").replace('"', "'");
    for part in [
        "servers = ['mqtts://127.0.0.1:1883', 'mqtts://[::1]:8883']",
        "clean_start = true\nclient_id = 'site'\nmax_inflight = 20\nmax_retry_delay = '20s'",
        "user = 'ann'\nversion = '5'",
        "[[bridge.out]]\nqos = 0\nretain = false\nsource = 'a/#'\n",
        "[[bridge.in]]\nqos = 1\nsource = 'there'\ntarget = 'here'\n",
    ] {
        assert_has(&config, part);
    }
    assert_eq!((config.matches("[[bridge]]").count(), config.contains("hunter")), (1, false));
    assert_eq!(edge.terminal.read("new/bridge-my-cloud.password"), "hunter 2\n");
}
