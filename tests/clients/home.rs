//! A typical Home Assistant setup: Home Assistant uses MQTT 5, bridges and lamps use MQTT 3.1.1.

use std::collections::BTreeSet;

use crate::clients::Standalone;
use crate::clients::job::{Connect, Publish, Subscribe, Will};
use crate::clients::library::Clients;
use crate::support::driver::Driver;
use crate::support::mqtt::Version::{V5, V311};

/// Number of entities that the bridge announces; realistic for a house with many lamps.
const ENTITIES: usize = 2_000;

#[test]
fn home_assistant_receives_retained_discovery_and_wills() {
    let mut alone = Standalone::start();
    let node = alone.node.mqtt();
    let (mut paho, mut mqttjs, mut small) = (Driver::paho(), Driver::mqttjs(), Driver::paho());
    let mut home = Clients::new(&mut paho, V5, node);
    let mut bridge = Clients::new(&mut mqttjs, V311, node);
    let mut lamp = Clients::new(&mut small, V311, node);

    // Like zigbee2mqtt: the bridge state and discovery messages are retained.
    let gone = Will { retain: true, ..Will::new("zigbee2mqtt/bridge/state", "offline") };
    bridge.connect(Connect { will: Some(gone), ..bridge.clean("zigbee2mqtt") });
    bridge.subscribe("zigbee2mqtt", "homeassistant/status", 0);
    bridge.subscribe("zigbee2mqtt", "zigbee2mqtt/+/set", 0);
    let retain = |clients: &mut Clients<'_>, client: &str, topic: &str, payload: &str| {
        clients.publish_with(Publish::new(client, topic, payload, 1).retained());
    };
    retain(&mut bridge, "zigbee2mqtt", "zigbee2mqtt/bridge/state", "online");
    for number in 0..ENTITIES {
        let topic = format!("homeassistant/light/0x{number:016x}/light/config");
        let config = format!(r#"{{"command_topic":"zigbee2mqtt/lamp{number}/set","name":"lamp {number}"}}"#);
        retain(&mut bridge, "zigbee2mqtt", &topic, &config);
    }
    // Like Tasmota and ESPHome: the device has its own retained Will.
    let gone = Will { retain: true, ..Will::new("tele/hall/LWT", "Offline") };
    lamp.connect(Connect { will: Some(gone), ..lamp.clean("hall") });
    lamp.subscribe("hall", "homeassistant/status", 0);
    lamp.subscribe("hall", "cmnd/hall/#", 0);
    retain(&mut lamp, "hall", "tele/hall/LWT", "Online");

    // Home Assistant connects last, as after an update, and discovers all entities.
    let gone = Will { qos: 0, ..Will::new("homeassistant/status", "offline") };
    home.connect(Connect { will: Some(gone), ..home.clean("home") });
    home.subscribe("home", "homeassistant/+/+/+/config", 0);
    let found: BTreeSet<String> = (0..ENTITIES)
        .map(|_| {
            let message = home.next("home");
            assert!(message.retain, "{}", message.topic);
            message.topic
        })
        .collect();
    assert_eq!(found.len(), ENTITIES);
    for filter in ["zigbee2mqtt/bridge/state", "tele/hall/LWT"] {
        home.subscribe_with(Subscribe::new("home", filter, 0));
    }
    home.expect("home", ["zigbee2mqtt/bridge/state online q0 retained", "tele/hall/LWT Online q0 retained"]);

    // Home Assistant's birth message prompts devices to publish their state again.
    home.publish("home", "homeassistant/status", "online", 0);
    bridge.expect("zigbee2mqtt", ["homeassistant/status online q0"]);
    lamp.expect("hall", ["homeassistant/status online q0"]);

    // A lamp is switched and reports its new state.
    home.subscribe("home", "stat/hall/POWER", 0);
    home.publish("home", "cmnd/hall/POWER", "ON", 0);
    lamp.expect("hall", ["cmnd/hall/POWER ON q0"]);
    lamp.publish("hall", "stat/hall/POWER", "ON", 0);
    home.publish("home", "zigbee2mqtt/lamp7/set", "OFF", 0);
    bridge.expect("zigbee2mqtt", ["zigbee2mqtt/lamp7/set OFF q0"]);
    home.expect("home", ["stat/hall/POWER ON q0"]);

    // Wills announce clients that drop without a DISCONNECT.
    lamp.cut("hall");
    home.expect("home", ["tele/hall/LWT Offline q0"]);
    home.cut("home");
    bridge.expect("zigbee2mqtt", ["homeassistant/status offline q0"]);
    alone.node.assert_alive();
}
