//! A node on a machine without a screen explains itself in its log and in its refusals.

use std::net::TcpListener;

use crate::configuration::defaults::startup_log;
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::http_api::logins::edit;
use crate::monitoring::refusal_logs::{line, start};
use crate::operations::status_output::terminal_at;
use crate::support::flock::Flock;

/// Starts a node with this variable, in whose value `PORT` stands for the HTTP port.
fn start_with(name: &str, value: &str) -> Flock {
    Flock::start_standalone("alone", |spec| {
        let value = value.replace("PORT", &spec.http_port.to_string());
        spec.environment = vec![(name.to_owned(), value), ("HOSTNAME".to_owned(), "pi".to_owned())];
    })
}

#[test]
fn the_start_names_the_dashboard_a_missing_data_dir_and_an_unused_file() {
    let terminal = Terminal::new();
    terminal.save("flockmq.toml", "data_dir = 'data'");
    let bare = startup_log(&terminal, "--listen 127.0.0.1:0");
    let configured = startup_log(&terminal, "--listen 127.0.0.1:0 --config flockmq.toml");
    assert_has(&configured, "url=http://127.0.0.1:");
    for warning in ["there is no data_dir", "flockmq.toml in this directory is not read"] {
        assert_has(&bare, warning);
        assert!(!configured.contains(warning), "{configured}");
    }
    assert!(!configured.contains("without a login"), "{configured}");
}

#[test]
fn an_http_port_for_the_network_warns_and_explains_a_refused_reload() {
    let flock = start_with("FLOCKMQ__HTTP__BIND", "0.0.0.0:PORT");
    let (node, terminal) = (&flock.nodes[0], terminal_at(&flock.nodes[0]));
    let refusal = terminal.fail("flockmq reload");
    assert_has(&refusal, "because http.bind is open to other machines: send SIGHUP to the node's process");
    line(node, &["WARN", "without a login: set http.users_file"]);
    line(node, &["dashboard", &format!("url=http://pi:{}/", node.http().port())]);

    terminal.run("echo a-token-that-is-long-enough > token; chmod 600 token");
    edit(&flock, node, |it| {
        it.replace("[http]", &format!("[http]\ntoken_file = {:?}", terminal.path("token")))
    });
    terminal.run(&format!("kill -HUP {}", node.pid()));
    line(node, &["configuration reloaded"]);
    assert_has(&terminal.fail("flockmq reload"), "need a token, and none was sent");
    terminal.run("flockmq keys create grafana --role viewer --token-file token > key; chmod 600 key");
    assert_has(&terminal.fail("flockmq reload --token-file key"), "operator role: `flockmq keys create");
    terminal.run("flockmq reload --token-file token");

    let closed = start_with("FLOCKMQ__HTTP__ALLOW_CHANGES", "false");
    assert_has(&terminal_at(&closed.nodes[0]).fail("flockmq reload"), "because http.allow_changes is false:");
}

#[test]
fn a_reload_applies_a_limit_together_with_a_new_listener() {
    let flock = start("");
    edit(&flock, &flock.nodes[0], |it| it + "[mqtt]\nmax_qos = 1\n[[listener]]\nbind = '127.0.0.1:0'");
    let said = terminal_at(&flock.nodes[0]).run("flockmq reload");
    assert_has(&said, "applied: listener.1.bind, mqtt.max_qos");
    assert!(!said.contains("needs a restart"), "{said}");
}

#[test]
fn a_taken_port_8080_comes_with_its_remedy() {
    // The README's test needs this port on 127.0.0.1. If this fails, the port is taken too.
    let _other_program = TcpListener::bind("127.0.80.80:8080");
    let error = Terminal::new().fail("flockmq serve --listen 127.0.0.1:0 --http 127.0.80.80:8080");
    assert_has(&error, r#"set bind = "127.0.80.80:8090" in [http]"#);
}
