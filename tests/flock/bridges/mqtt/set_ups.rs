//! The examples of docs/bridges.md, and `flockmq bridges test`.

use super::{Hub, UP_AND_DOWN, bridge, client, site, subscriber, unused_address, wait_connected};
use crate::fixtures::terminal::{assert_has, documented_toml};
use crate::support::ports::free_port;

/// A hub with two listeners with TLS: the first asks for a password, and the second for a certificate.
fn secured() -> (Hub, [String; 2]) {
    let ports @ [first, second] = [free_port(), free_port()];
    let tls = "cafile own/ca.crt\ncertfile own/server.crt\nkeyfile own/server.key";
    let mut hub = Hub::new(&format!(
        "listener {first} 127.0.0.1\n{tls}\npassword_file users\n\
         listener {second} 127.0.0.1\n{tls}\nrequire_certificate true\nuse_identity_as_username true"
    ));
    hub.terminal.run(
        "flockmq cert demo own --client site7 && flockmq cert demo other && echo hunter2 >own/hub.password && \
         mosquitto_passwd -c -b users site7 hunter2",
    );
    hub.start();
    (hub, ports.map(|port| format!("127.0.0.1:{port}")))
}

#[test]
fn the_examples_work_as_printed() {
    let (hub, [with_password, with_certificate]) = secured();
    let start = |printed: &str, server: &str| {
        let own = format!("{}/", hub.terminal.path("own").display());
        let example = documented_toml(printed).replace(printed, server).replace("/etc/flockmq/", &own);
        let flock = site(example.replace("[[bridge]]", "[[bridge]]\nstart_delay = '0s'"));
        wait_connected(&flock.nodes[0]);
        flock
    };
    hub.watch("site7/sensors/#");
    hub.watch("$aws/#");
    let flock = start("hub.example.org:8883", &with_password);
    let mut device = subscriber(flock.nodes[0].mqtt(), "commands/#");
    device.publish("sensors/kitchen", b"21", 1);
    client(hub.at, "office").publish("site7/commands/fan", b"on", 1);
    assert_eq!(device.expect_message().topic, "commands/fan");
    super::wait_drained(&flock.nodes[0]);
    drop(flock);
    let flock = start("iot.example.org:443", &with_certificate);
    client(flock.nodes[0].mqtt(), "oven").publish("$aws/things/oven/shadow/update", b"{}", 1);
    assert_eq!(hub.read(2, "%t"), ["site7/sensors/kitchen", "$aws/things/oven/shadow/update"]);
}

#[test]
fn the_test_names_the_step_of_each_wrong_set_up() {
    let (hub, [with_password, with_certificate]) = secured();
    let strict = site("[[auth.rule]]\npermission = 'deny'".to_owned());
    let tls = |server: &str, ca: &str| format!("servers = ['mqtts://{server}']\ncafile = '{ca}/ca.crt'");
    for (keys, step, cause) in [
        (format!("servers = ['{}']", unused_address()), "TCP", "refused"),
        (tls(&hub.at.to_string(), "own"), "TLS", ""),
        (tls(&with_password, "other"), "TLS", "certificate"),
        (tls(&with_certificate, "own"), "TLS", "CertificateRequired"),
        (format!("servers = ['mqtt://{with_password}']"), "login", "mqtts://"),
        (tls(&with_password, "own") + "\nuser = 'site7'\npassword = 'hunter3'", "login", "NotAuthorized"),
        (format!("servers = ['{}']", strict.nodes[0].http()), "login", "not MQTT"),
        (format!("servers = ['{}']", strict.nodes[0].mqtt()), "target", "refused the subscription to down/#"),
        ("max_packet_size = 30".to_owned(), "target", "limit is 30"),
    ] {
        hub.terminal.save("node.toml", &bridge(hub.at, &format!("{keys}\n{UP_AND_DOWN}")));
        let report =
            hub.terminal.run("! flockmq bridges test hub --config node.toml --topic up/a --payload 1");
        let is_named = |line: &str| line.contains(step) && line.contains(cause) && line.contains("fail");
        assert!(report.lines().any(is_named) && !report.contains("hunter"), "{keys}: {report}");
    }
}

#[test]
fn the_test_leaves_a_running_bridge_alone() {
    let hub = Hub::running("");
    let config = bridge(hub.at, &format!("state_topic = 'state'\n{UP_AND_DOWN}"));
    hub.terminal.save("node.toml", &config);
    let flock = site(config);
    wait_connected(&flock.nodes[0]);
    let mut device = subscriber(flock.nodes[0].mqtt(), "down/#");
    assert_has(
        &hub.terminal.run("flockmq bridges test hub --config node.toml --topic up/a --payload 1"),
        "up/a",
    );
    client(hub.at, "office").publish("down/a", b"1", 1);
    assert_eq!(device.expect_message().topic, "down/a");
    assert_eq!(["CONNACK to site (", "PUBLISH from site"].map(|it| hub.log().matches(it).count()), [1, 1]);
}
