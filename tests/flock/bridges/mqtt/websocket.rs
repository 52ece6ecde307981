//! Bridges over WebSocket, to mosquitto and to another node.

use super::{Hub, UP_AND_DOWN, bridge, client, site, subscriber, unused_address, wait_connected};
use crate::fixtures::terminal::assert_has;

#[test]
fn both_directions_work_over_websocket() {
    let [of_mosquitto, of_node] = [(); 2].map(|()| unused_address());
    let hub = Hub::running(&format!(
        "listener {} 127.0.0.1\nprotocol websockets\nsocket_domain ipv4\nallow_anonymous true",
        of_mosquitto.port()
    ));
    let node = site(format!("[[listener]]\ntype = 'ws'\nbind = '{of_node}'"));
    // The payload spans several frames in each direction.
    let payload: Vec<u8> = (0..=250).cycle().take(200_000).collect();
    for (websocket, plain) in [(of_mosquitto, hub.at), (of_node, node.nodes[0].mqtt())] {
        let flock = site(bridge(plain, &format!("servers = ['ws://{websocket}/mqtt?a=b']\n{UP_AND_DOWN}")));
        wait_connected(&flock.nodes[0]);
        let (mut office, mut device) =
            (subscriber(plain, "up/#"), subscriber(flock.nodes[0].mqtt(), "down/#"));
        device.publish("up/a", &payload, 1);
        assert!(office.expect_message().payload == payload);
        client(plain, "sender").publish("down/a", &payload, 1);
        assert!(device.expect_message().payload == payload);
    }

    for (url, cause) in [(format!("{of_node}/other?s3cret"), "404"), (hub.at.to_string(), "mqtt://")] {
        hub.terminal.save("node.toml", &bridge(hub.at, &format!("servers = ['ws://{url}']\n{UP_AND_DOWN}")));
        let verdict = hub.terminal.fail("flockmq bridges test hub --config node.toml");
        assert_has(&verdict, "the WebSocket step ");
        assert!(verdict.contains(cause) && !verdict.contains("s3cret"), "{verdict}");
    }
}
