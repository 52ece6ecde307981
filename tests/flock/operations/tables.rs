//! Tables of the command line, compared with the screens that are stored in `tables.txt`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::thread;

use serde_json::{Value, json};

use crate::fixtures::terminal::{Terminal, assert_has};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, http, wait_until};

#[test]
fn tables_fit_60_80_and_120_columns() {
    let (flock, mut terminal) = (Flock::start(3), Terminal::new());
    let connect = |at: usize, options: Options| {
        let mut client = Client::connect(flock.nodes[at].mqtt(), &options);
        client.subscribe("home/#", 1);
        client
    };
    let _connected = [
        connect(0, Options::new(Version::V311, "kitchen-lamp").keep_alive(600)),
        connect(1, Options::new(Version::V5, "zigbee2mqtt_0x00158d0001a2b3c4_living_room").persistent()),
        connect(1, Options::new(Version::V5, "тепло\u{202e}")),
    ];
    connect(2, Options::new(Version::V311, "meter").persistent()).disconnect();
    terminal.export("FLOCKMQ__HTTP__BIND", pinning_proxy(flock.nodes[2].http()));
    let screens = || {
        let mut screens = String::new();
        for command in ["cluster status", "clients", "sessions"] {
            for columns in [60, 80, 120] {
                let command = format!("COLUMNS={columns} flockmq {command}");
                screens += &format!("$ {command}\n{}\n", terminal.run(&command));
            }
        }
        screens.trim_end().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let stored: Vec<&str> = include_str!("tables.txt").lines().collect();
    wait_until("the screens are the stored ones", PATIENCE, screens, |screens| *screens == stored);
}

#[test]
fn empty_lists_say_so() {
    let (flock, mut terminal) = (Flock::start(1), Terminal::new());
    terminal.export("FLOCKMQ__HTTP__BIND", flock.nodes[0].http());
    for (command, sentence) in [
        ("sessions", "no matching sessions"),
        ("subscriptions", "no matching subscriptions"),
        ("clients", "no matching client is connected"),
        ("retained", "no matching retained messages"),
        ("bans", "no bans"),
        ("cluster routes", "no routes"),
    ] {
        assert_has(&terminal.run(&format!("flockmq {command} > table")), sentence);
        assert_eq!(terminal.read("table").lines().count(), 1, "a script gets the head of {command} alone");
    }
}

/// Starts a proxy for a node's API that pins times, ports and epochs, because the widths of columns depend on them.
fn pinning_proxy(node: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let answer =
                http::get(node, head[0].split(' ').nth(1).expect("a path")).expect("the node answers");
            let mut body = serde_json::from_str(&answer.body).expect("JSON");
            pin("", &mut body);
            let body = body.to_string();
            write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
                .expect("the command reads");
        }
    });
    address
}

fn pin(key: &str, value: &mut Value) {
    match (key, &mut *value) {
        (_, Value::Null) => {}
        (_, Value::Array(items)) => items.iter_mut().for_each(|item| pin("", item)),
        (_, Value::Object(fields)) => fields.iter_mut().for_each(|(key, field)| pin(key, field)),
        ("address", _) => *value = json!("192.168.1.17:50412"),
        ("epoch", _) => *value = json!("0193f0c2a1b2c3d4-0a1b2c3d"),
        ("seen_ms_ago" | "connected_seconds" | "away_seconds", _) => *value = json!(125),
        _ => {}
    }
}
