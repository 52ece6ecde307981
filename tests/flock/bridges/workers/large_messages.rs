//! Messages whose shape makes them expensive for conditions and templates.

use super::{Target, alone, client, dropped, json, texts, wait_worker};
use crate::support::inbox::Properties;
use crate::support::{PATIENCE, wait_until, wire};

/// A reading with a list of this many small objects.
fn reading(samples: usize) -> Vec<u8> {
    format!(r#"{{"temp":31,"samples":[{}{{}}]}}"#, r#"{"v":1},"#.repeat(samples)).into_bytes()
}

#[test]
fn a_condition_and_a_template_read_one_field_of_the_largest_message() {
    let target = Target::start();
    let flock = alone(&target.hook("hook", "when = 'json.temp > 30'\nbody = { id = '${json.temp}' }"));
    let node = &flock.nodes[0];
    client(node, "logger").publish("t/1", &reading(2_000_000), 1);
    assert_eq!(target.events(1)[0]["id"], 31);
    assert!(node.peak_mib() < 400, "{} MiB", node.peak_mib());
}

#[test]
fn a_message_that_is_too_large_for_its_condition_becomes_a_dead_letter() {
    let target = Target::start();
    let lines = "when = 'json.samples | sort | length > 1'\nbody = { id = '${json.samples | length}' }";
    let flock = alone(&target.hook("hook", lines));
    let node = &flock.nodes[0];
    let mut logger = client(node, "logger");
    // The second one needs a reservation, and the third more than that.
    for samples in [0, 10_000, 500_000, 1] {
        logger.publish("t/1", &reading(samples), 1);
    }
    let ids: Vec<_> = target.events(2).iter().map(|event| event["id"].as_u64()).collect();
    assert_eq!(ids, [Some(10_001), Some(2)]);
    let list =
        || json(node, "/api/v1/bridges/hook/failed")["messages"].as_array().cloned().unwrap_or_default();
    let letters = wait_until("there is a dead letter", PATIENCE, list, |letters| letters.len() == 1);
    assert!(texts(&letters, "error")[0].contains("too large for its condition"), "{letters:?}");
    assert_eq!(node.metric_of("flockmq_bridge_skip_reasons_total", "condition_failed"), 0.0);
    assert_eq!(target.all().len(), 2);
}

#[test]
fn messages_with_many_user_properties_are_bridged_in_turn_up_to_the_limit() {
    let target = Target::silent();
    let flock = alone(&target.hook("hook", "format = 'comqtt'\ntimeout = '1m'"));
    let node = &flock.nodes[0];
    let with = |count| Properties { user: vec![Default::default(); count], ..Properties::default() };
    // Together they have more properties than a worker is given at once.
    for number in 0..20 {
        client(node, &format!("sensor{number}")).publish_with("t/1", b"", 1, &with(16_384));
    }
    wait_worker(node, |worker| worker["queued"] == 20);
    target.open();
    wait_until("all have arrived", PATIENCE, || target.all().len(), |count| *count == 20);

    let mut sensor = client(node, "sensor");
    let mut body = Vec::new();
    wire::string(&mut body, "t/1");
    // The Packet Identifier, and the length of 16,385 empty properties.
    body.extend([0, 1, 0x85, 0x80, 0x05]);
    body.extend([0x26, 0, 0, 0, 0].repeat(16_385));
    sensor.send(&wire::packet(wire::PUBLISH | 2, &body));
    assert_eq!(sensor.next_packet(PATIENCE).expect("a PUBACK").body[2], 0x97);
    assert_eq!(dropped(node, "packet_too_large"), 1);
}
