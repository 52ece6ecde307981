//! The commands, the API, the metrics and reloads.

use serde_json::{Value, json};

use super::{CLIMATE, HALL, WHOLE, expect, from_owner, publish, reader, stamp, start, wait_stream};
use crate::access_control::managed_access::{ask, ask_as};
use crate::bridges::workers::{alone, client, command, json, reconfigure};
use crate::support::node::flockmq;
use crate::support::{PATIENCE, wait_until};

#[track_caller]
fn check_failure(arguments: &[&str], cause: &str) {
    let output = flockmq(arguments);
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(cause),
        "{output:?}"
    );
}

#[test]
fn any_node_lists_and_purges_a_stream() {
    let flock = start(2, "max_bytes = '8MiB'");
    let [owner, other] = from_owner(&flock).map(|it| &flock.nodes[it]);
    publish(other, 0..5);
    let mut readers = [owner, other].map(|node| reader(node, "earliest"));
    readers.iter_mut().for_each(|reader| _ = expect(reader, 0..5));
    wait_stream(other, |it| it["messages"] == 5 && it["readers"] == 2);
    let table = command(other, &["streams"]);
    for cell in ["climate", "sensors/#", &owner.spec.name, "ready", " 5 ", "8.0MiB"] {
        assert!(table.contains(cell), "{cell} in {table}");
    }
    assert_eq!(json(other, "/api/v1/bridges")["bridges"], json!([]));
    let explained = command(other, &["explain", HALL, "--json"]);
    assert!(explained.contains("store it for their readers: climate"), "{explained}");
    for (name, expected) in
        [("messages", 5.0), ("readers", 2.0), ("stored_total", 5.0), ("replayed_total", 10.0)]
    {
        let name = format!("flockmq_stream_{name}");
        let sum = || flock.nodes.iter().map(|it| it.metric_of(&name, "stream=\"climate\"")).sum::<f64>();
        wait_until(&name, PATIENCE, sum, |sum| *sum == expected);
    }

    assert_eq!(command(other, &["streams", "purge", "climate"]), "climate is purged: 5 dropped\n");
    publish(other, 5..6);
    for mut reader in readers.into_iter().chain([reader(other, "earliest")]) {
        assert_eq!(stamp(&expect(&mut reader, 5..6)[0])[0], 5, "positions go on");
    }
    check_failure(
        &["streams", "purge", "weather", "--node", &other.http().to_string()],
        "there is no stream",
    );
}

#[test]
fn sub_since_prints_the_stored_messages() {
    let flock = start(1, "");
    let node = &flock.nodes[0];
    publish(node, 0..3);
    let second = stamp(&expect(&mut reader(node, "earliest"), 0..3)[1])[1].to_string();
    let broker = node.mqtt().to_string();
    let sub =
        |topic, since| ["sub", "--broker", &broker, "-C", "2", "-W", "30", "-t", topic, "--since", since];
    for topic in [WHOLE, HALL] {
        for (since, printed) in [("15m", "0\n1\n"), (&second, "1\n2\n")] {
            let output = flockmq(&sub(topic, since));
            assert_eq!(output.stdout, printed.as_bytes(), "{topic} {since}: {output:?}");
        }
    }
    check_failure(&sub(WHOLE, "yesterday"), "earliest");
    check_failure(&sub("$stream/weather", "15m"), "refused the subscription");
    check_failure(&sub("lights/#", "15m"), "stream");
    check_failure(&[&sub(WHOLE, "15m")[..], &["--mqtt-version", "3.1.1"]].concat(), "needs MQTT 5");
}

#[test]
fn the_api_shows_a_topics_newest_messages_to_operators() {
    let flock = start(2, "");
    let [owner, other] = from_owner(&flock).map(|it| &flock.nodes[it]);
    publish(owner, 0..5);
    client(owner, "camera").publish("sensors/camera", &[0xff; 9], 1);
    let history = |query: &str| {
        let look = || json(other, &format!("/api/v1/stream-messages?{query}"));
        wait_until(query, PATIENCE, look, |it| it["messages"][0].is_object())
    };
    let picture = history("topic=sensors/camera&payload=3");
    let fields = ["payload_base64", "payload_bytes", "payload_truncated", "position", "publisher"];
    assert_eq!(json!(fields.map(|it| &picture["messages"][0][it])), json!(["////", 9, true, 5, "camera"]));
    assert_eq!(json!([picture["stream"], picture["complete"]]), json!(["climate", true]));
    let newest = history("topic=sensors/hall&limit=2");
    assert_eq!(json!(([0, 1, 2].map(|it| &newest["messages"][it]["payload"]))), json!(["3", "4", null]));
    assert_eq!(newest["complete"], false);
    let none = json!({ "stream": null, "messages": [], "complete": false });
    assert_eq!(json(other, "/api/v1/stream-messages?topic=lights/hall"), none);
    for query in ["", "topic=sensors/+", "topic=a&limit=0", "topic=a&payload=16385"] {
        assert_eq!(ask_as("", other, &format!("GET /api/v1/stream-messages?{query}"), &Value::Null).0, 400);
    }

    let key = ask(other, "POST /api/v1/keys", &json!({ "name": "panel", "role": "viewer" }));
    let status = |request, body| ask_as(key["token"].as_str().expect("a token"), other, request, &body).0;
    assert_eq!(status("GET /api/v1/streams", Value::Null), 200);
    assert_eq!(status("GET /api/v1/stream-messages?topic=sensors/hall", Value::Null), 403);
    assert_eq!(status("POST /api/v1/streams/climate/purge", json!({})), 403);
}

#[test]
fn reloads_add_change_and_remove_a_stream_whose_messages_stay_until_a_purge() {
    let flock = alone("");
    let node = &flock.nodes[0];
    let streams = || command(node, &["streams"]);
    assert!(!streams().contains("climate"));
    reconfigure(&flock, 0, CLIMATE);
    publish(node, 0..3);
    expect(&mut reader(node, "earliest"), 0..3);

    reconfigure(&flock, 0, "");
    publish(node, 90..91);
    assert!(streams().contains("removed"));
    reconfigure(&flock, 0, &CLIMATE.replace("sensors/#", "+/hall"));
    client(node, "lamp").publish("lights/hall", b"3", 1);
    expect(&mut reader(node, "earliest"), 0..4);

    reconfigure(&flock, 0, "");
    let purge = || ask(node, "POST /api/v1/streams/climate/purge", &json!({}));
    wait_until("the purge is done", PATIENCE, purge, |it| it["done"] == true);
    wait_until("the stream is gone", PATIENCE, streams, |it| !it.contains("climate"));
}
