//! Bridges to PostgreSQL and InfluxDB, read back by `psql` and `influx`. Each server is set up once, for several steps.

use std::fs;

use serde_json::{Value, json};

use super::site::{DeadLetters, check_probes, client, example, wait_error, wait_sent, write_secret};
use crate::fixtures::tls_node::Door;
use crate::support::servers::{Product, SERVER_PASSWORD, Server};

const TOPIC: &str = "sensors/oven/climate";
/// Shortens the waits of an example.
const IMPATIENT: (&str, &str) = ("dead_letter", "timeout = '1s'\nmax_retry_delay = '100ms'\ndead_letter");

fn start(product: Product, password_file: &str) -> (Door, Server) {
    let door = Door::new();
    write_secret(&door, password_file, SERVER_PASSWORD);
    write_secret(&door, "wrong", "s3cret but wrong");
    let mut server = Server::prepare(product, &door.path("a"));
    server.start();
    (door, server)
}

fn publish_temperatures(door: &Door, values: std::ops::Range<u32>) {
    let mut oven = client(door, "oven");
    values.for_each(|value| oven.publish(TOPIC, json!({ "temp": value }).to_string().as_bytes(), 1));
}

/// Publishes 20 values from 100 on, while the server is silent and then away.
fn publish_through_outages(door: &Door, server: &mut Server) {
    assert!(door.reload(&[IMPATIENT]).0);
    server.signal("STOP");
    // This also stops a process that the server has started for the reloaded bridge just now.
    server.signal("STOP");
    publish_temperatures(door, 100..110);
    wait_error(door, "no response within");
    server.stop();
    publish_temperatures(door, 110..120);
    wait_error(door, "refused");
    server.start();
}

#[test]
fn postgres_gets_each_row_once() {
    let (door, mut server) = start(Product::Postgres, "postgres");
    let address = format!("localhost:{}/mqtt", server.port);
    let config = example("name = \"history\"", &[("db:5432/iot", &address)]);
    let door = door.start(&config);
    let mut letters = DeadLetters::subscribe(&door);

    // A missing table is an outage, and a bad row in the backlog is found.
    publish_temperatures(&door, 0..10);
    client(&door, "oven").publish(TOPIC, br#"{"temp":"warm"}"#, 1);
    publish_temperatures(&door, 10..20);
    wait_error(&door, "42P01");
    server.run(&example("CREATE TABLE climate", &[]));
    letters.expect(r#"{"temp":"warm"}"#, "22P02");
    wait_sent(&door, 20);
    server.run("ALTER TABLE climate ALTER temp SET NOT NULL");
    client(&door, "oven").publish(TOPIC, br#"{"temp":null}"#, 1);
    letters.expect(r#"{"temp":null}"#, "23502");
    assert!(!door.node().log().contains("warm"));

    probe_postgres(&door, &server, &config);
    publish_through_outages(&door, &mut server);
    wait_sent(&door, 40);
    let expected: Vec<String> = (0..20).chain(100..120).map(|value: u32| value.to_string()).collect();
    assert_eq!(server.run("SELECT temp FROM climate ORDER BY time"), expected.join("\n"));
    text_stays_text_behind_pgbouncer(&door, &server, &address);
}

fn probe_postgres(door: &Door, server: &Server, config: &str) {
    server.run(&format!("CREATE USER guest PASSWORD '{SERVER_PASSWORD}'"));
    let own = "cert = 'DIR/a/lamp.crt'\nkey = 'DIR/a/lamp.key'";
    let config = config.replace("user =", &format!("cafile = 'DIR/a/ca.crt'\n{own}\nuser ="));
    check_probes(
        door,
        &config,
        &["history"],
        &[
            ["a/ca.crt", "b/ca.crt", "TLS", "certificate"],
            [own, "", "login", "client certificate"],
            ["DIR/postgres", "DIR/wrong", "login", "password authentication failed"],
            ["/mqtt", "/other", "target", "database \"other\" does not exist"],
            ["INTO climate", "INTO other", "target", "relation \"other\" does not exist"],
            ["VALUES", "VALUE", "target", "syntax error"],
            ["\"flockmq\"", "'guest'", "target", "permission denied"],
        ],
    );
    let sample = ["history", "--topic", TOPIC, "--payload", r#"{"temp":1}"#];
    check_probes(door, &config, &sample, &[["json.temp", "topic", "target", "for type real"]]);

    server.show_nameless_certificate(&door.path("a"));
    let config = config
        .replace("cafile = 'DIR/a/ca.crt'", "")
        .replace("/mqtt", "/mqtt?sslmode=verify-ca&sslrootcert=DIR/a/ca.crt");
    let cases =
        [["a/ca.crt", "b/ca.crt", "TLS", "certificate"], ["verify-ca", "require", "TLS", "certificate"]];
    check_probes(door, &config, &["history"], &cases);
}

/// The pooler forgets all named statements after each transaction. The server before it in the list is away.
fn text_stays_text_behind_pgbouncer(door: &Door, server: &Server, address: &str) {
    let pooler = server.start_pooler(&door.path("a"), true);
    server.run("CREATE TABLE notes (id text UNIQUE, time timestamptz, note text, raw bytea, levels jsonb)");
    let servers = format!("ADDRESS0/mqtt\", \"postgres://127.0.0.1:{}/mqtt", pooler.port);
    let values = "${payload}, decode(${payload | base64}, 'base64'), ${levels}";
    assert!(door.reload(&[(address, &servers), ("INTO climate", "INTO notes"), ("${json.temp}", values)]).0);
    let notes = ["it's'); --", "\\x41 \\\\ $1 ${id}", "ünï"];
    for (note, sent) in notes.iter().zip(41..) {
        client(door, "oven").publish(TOPIC, note.as_bytes(), 1);
        wait_sent(door, sent);
    }
    let query =
        "SELECT note FROM notes WHERE raw = convert_to(note, 'UTF8') AND levels->>1 = 'oven' ORDER BY time";
    assert_eq!(server.run(query), notes.join("\n"));
    assert!(!fs::read_to_string(server.path("log")).unwrap().contains("prepared statement"));
}

#[test]
fn influxdb_gets_each_point_once() {
    let (door, mut server) = start(Product::InfluxDb, "influxdb");
    server.run(&format!("CREATE USER flockmq WITH PASSWORD '{SERVER_PASSWORD}' WITH ALL PRIVILEGES"));
    let config = example("name = \"graphs\"", &[("db:8086", &format!("127.0.0.1:{}", server.port))]);
    let door = door.start(&config);
    let (mut letters, mut lamp) = (DeadLetters::subscribe(&door), client(&door, "lamp"));

    // Points of one millisecond all stay, and a field that began with an integer takes a fraction.
    (0..50).for_each(|_| lamp.publish(TOPIC, br#"{"temp":20}"#, 0));
    lamp.publish(TOPIC, br#"{"temp":"warm"}"#, 1);
    lamp.publish("sensors/a b,c=\"d\\e/climate", br#"{"temp":20.5}"#, 1);
    wait_error(&door, "database not found");
    server.run("CREATE DATABASE iot");
    letters.expect(r#"{"temp":"warm"}"#, "field type conflict");
    wait_sent(&door, 51);
    lamp.publish("sensors/a\\/climate", br#"{"temp":1}"#, 1);
    letters.expect(r#"{"temp":1}"#, "backslash");

    check_probes(
        &door,
        &config,
        &["graphs", "--topic", TOPIC, "--payload", r#"{"temp":1}"#],
        &[
            ["http:", "https:", "TLS", ""],
            ["DIR/influxdb", "DIR/wrong", "login", "401"],
            ["db=iot", "db=other", "target", "database not found"],
            ["/write", "/other/write", "target", "404"],
        ],
    );
    publish_through_outages(&door, &mut server);
    wait_sent(&door, 71);
    let answer = server.run("SELECT count(temp), max(temp) FROM iot..climate GROUP BY device");
    let answer: Value = serde_json::from_str(&answer).unwrap();
    let series = answer["results"].as_array().unwrap().iter().flat_map(|it| it["series"].as_array().unwrap());
    let found: Value =
        series.map(|it| json!([it["tags"]["device"], it["values"][0][1], it["values"][0][2]])).collect();
    assert_eq!(found, json!([["a b,c=\"d\\e", 1, 20.5], ["oven", 70, 119]]));
}
