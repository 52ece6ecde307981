//! Integer fields, and whole payloads as fields, read back by `influx`.

use serde_json::{Value, json};

use super::site::{client, example, wait_sent};
use crate::fixtures::tls_node::Door;
use crate::support::servers::{Product, SERVER_PASSWORD, Server};
use crate::support::service::{Reply, Service};

#[test]
fn the_example_writes_each_member_with_its_type() {
    let door = Door::new();
    let mut server = Server::prepare(Product::InfluxDb, &door.path("a"));
    server.start();
    server.run(&format!("CREATE USER flockmq WITH PASSWORD '{SERVER_PASSWORD}' WITH ALL PRIVILEGES"));
    server.run("CREATE DATABASE iot");
    let address = format!("127.0.0.1:{}", server.port);
    let login = format!("user = 'flockmq'\npassword = '{SERVER_PASSWORD}'\nservers");
    let door = door.start(&example("name = \"meters\"", &[("db:8086", &address), ("servers", &login)]));
    let payload =
        b"{\"pulses\":9007199254740993,\"power\":{\"max\":2,\"min\":nan},\"time\":1,\"unit\":\"\xb5W\"}\0";
    client(&door, "meter").publish("meters/hall", payload, 1);
    wait_sent(&door, 1);
    let values = |query: &str| {
        let answer: Value = serde_json::from_str(&server.run(query)).unwrap();
        answer["results"][0]["series"][0]["values"].clone()
    };
    let types = json!([["power_max", "float"], ["pulses", "integer"], ["unit", "string"]]);
    assert_eq!(values("SHOW FIELD KEYS ON iot"), types);
    assert_eq!(values("SELECT unit FROM iot..energy WHERE pulses % 2 = 1")[0][1], "µW");
}

/// A target that takes a second for each write gets one batch a second, so the size of a batch limits the rate.
#[test]
fn a_target_that_responds_slowly_gets_batches_of_thousands_unless_max_inflight_is_set() {
    for (line, largest) in [("", 5_000), ("max_inflight = 700", 700)] {
        let service = Service::start(|_| Reply::Hang);
        let door = Door::new().start(&format!(
            "[[bridge]]\nname = 'graphs'\ntype = 'influxdb'\nservers = ['http://{}/write?db=a']\ntimeout = '1m'\n{line}\n\
             [[bridge.out]]\nsource = 't'\ntarget = 'm'\nfields = {{ n = '${{json}}' }}",
            service.address
        ));
        client(&door, "meter").publish_many("t", 16_000);
        service.answer(|_| Reply::status(204));
        wait_sent(&door, 16_000);
        let requests = service.take_requests();
        let size = requests.iter().map(|request| request.body.lines().count()).max().unwrap();
        assert!(largest / 2 < size && size <= largest, "{size} points in one request with {line:?}");
        let numbers =
            requests.iter().flat_map(|request| request.body.lines()).map(|point| point.split(' ').nth(1));
        assert!(
            numbers.flatten().eq((0..16_000).map(|number| format!("n={number}"))),
            "the points are out of order"
        );
    }
}
