//! No output holds up a node, no client makes a long line, and the log file has the reason of a failed start.

use std::fs;
use std::io::{BufRead as _, BufReader, PipeReader};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use serde_json::Value;

use crate::fixtures::process::Process;
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{PROGRAM, flockmq};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_for};

/// A node whose stdout and stderr are one pipe, which nobody reads.
struct Unread {
    process: Process,
    pipe: PipeReader,
    mqtt: SocketAddr,
    http: SocketAddr,
}

impl Unread {
    fn start() -> Self {
        let [mqtt, http] = [free_port(), free_port()].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (pipe, writer) = std::io::pipe().unwrap();
        let mut command = Command::new(PROGRAM);
        command.args(["serve", "--listen", &mqtt.to_string(), "--http", &http.to_string()]);
        command.env("FLOCKMQ__LOG__CONNECTIONS", "true").stdout(writer.try_clone().unwrap()).stderr(writer);
        let process = Process(command.spawn().unwrap());
        wait_for("the node starts", PATIENCE, || http::get(http, "/health/ready").ok());
        Self { process, pipe, mqtt, http }
    }

    /// Adds about 0.7 MB to the audit log.
    fn fill(&self) {
        let body = serde_json::json!({ "who": "\u{1b}".repeat(990) }).to_string();
        for _ in 0..120 {
            assert_eq!(http::post(self.http, "/api/v1/bans", &body).unwrap().status, 400);
        }
    }

    fn dropped(&self) -> f64 {
        let page = http::get(self.http, "/metrics").unwrap().body;
        http::sample(&page, "flockmq_log_lines_dropped_total", "").unwrap()
    }

    fn terminate(&self) {
        let kill = format!("kill {}", self.process.0.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }
}

#[test]
fn a_node_whose_log_is_not_read_serves_and_stops() {
    let mut node = Unread::start();
    node.fill();
    Client::connect(node.mqtt, &Options::new(Version::V5, "lamp")).ping();
    node.terminate();
    assert!(wait_for("the node ends", PATIENCE, || node.process.0.try_wait().unwrap()).success());
}

#[test]
fn dropped_lines_are_counted_and_named_when_the_reader_returns() {
    let node = Unread::start();
    (0..20).map(|_| node.fill()).find(|()| 0.0 < node.dropped()).expect("the queue has a limit");
    let dropped = node.dropped();
    let mut lines = BufReader::new(&node.pipe).lines().map(Result::unwrap);
    // The end of the node bounds the search, and comes when little is left to write.
    lines.nth(1_000).unwrap();
    node.terminate();
    let gap = lines.find(|line| line.contains("lines are missing")).expect("the log names its gap");
    let named: f64 = gap.split(' ').find_map(|it| it.strip_prefix("lines=")).unwrap().parse().unwrap();
    assert!(dropped <= named, "{dropped}: {gap}");
}

#[test]
fn the_text_of_a_client_is_shortened_in_both_formats() {
    let long = format!("first{}last", "€\"\\".repeat(13_000));
    for format in ["text", "json"] {
        let flock = Flock::start_with(1, |_, spec| {
            spec.auth_lines =
                format!("[log]\nformat = '{format}'\nlevel = 'flockmq=debug'\nconnections = true");
        });
        let node = &flock.nodes[0];
        assert!(Client::refusal(node.mqtt(), &Options::new(Version::V5, &long)).is_some());
        let refusal = || node.log().lines().find(|line| line.contains("client refused")).map(str::to_owned);
        let line = wait_for("the refusal is logged", PATIENCE, refusal);
        assert!(node.log().lines().all(|line| line.len() < 4_096));
        ["first€", "…[65009 bytes in all]…", "last"].iter().for_each(|part| assert_has(&line, part));
        if format == "json" {
            let line: Value = serde_json::from_str(&line).unwrap();
            assert!(line["client"].as_str().unwrap().ends_with("€\"\\last"), "{line}");
        }
    }
}

#[test]
fn the_reason_of_a_failed_start_is_on_stderr_and_in_the_log_file() {
    let terminal = Terminal::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let serve =
        format!("flockmq serve -c node.toml --listen 127.0.0.1:0 --http {}", taken.local_addr().unwrap());
    for (lines, reason) in [
        ("", "http.bind"),
        ("[node]\nnmae = 'a'", "node.nmae"),
        ("level = 'loud'", "log.level"),
        ("[node]\nname = 'open", "node.toml:5"),
    ] {
        terminal.save("node.toml", &format!("[log]\nfile = 'node.log'\nformat = 'json'\n{lines}\n"));
        assert_has(&terminal.fail(&serve), reason);
        let last: Value = serde_json::from_str(terminal.read("node.log").lines().last().unwrap()).unwrap();
        assert_eq!(last["level"], "ERROR");
        assert_has(last["reason"].as_str().unwrap(), reason);
        fs::remove_file(terminal.path("node.log")).unwrap();
    }
}

#[test]
fn a_level_may_be_in_capitals() {
    let flock =
        Flock::start_with(1, |_, spec| spec.auth_lines = "[log]\nlevel = 'WARN,flockmq::http=Info'".into());
    let output = flockmq(&["log", "level", "DEBUG", "--node", &flock.nodes[0].http().to_string()]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("warn,flockmq::http=info") && said.contains("all=debug"), "{output:?}");
}
