//! An HTTP port with TLS, users and an audit log, reached by the commands and by curl.

use crate::fixtures::process::Process;
use crate::fixtures::terminal::{PASSWORD, Terminal, assert_has};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_until};

const CONFIG: &str = "[[listener]]\nbind = '127.0.0.1:0'\n[log]\nlevel = 'warn'\n\
                      [http]\nbind = '127.0.0.1:PORT'\nusers_file = 'api-users'\n\
                      [http.tls]\ncert = 'certs/server.crt'\nkey = 'certs/server.key'\n";
const NODE: &str = "--node localhost:PORT --cafile certs/ca.crt";

/// A terminal with the operator `ann`, the viewer `prometheus` with its `token`, and the file `password`.
fn with_users() -> Terminal {
    let terminal = Terminal::new();
    terminal.follow("flockmq passwd api-users ann --role operator");
    terminal.save("password", &format!("\u{feff}{PASSWORD}\r\n"));
    terminal
}

fn start_with_tls() -> (Terminal, Process) {
    let (mut terminal, port) = (with_users(), free_port());
    terminal.replace("PORT", port);
    terminal.run("flockmq cert demo");
    terminal.save("node.toml", CONFIG);
    let node = terminal.start("flockmq serve --config node.toml", "log");
    // Probes need neither a login nor TLS.
    let probe = || http::get(([127, 0, 0, 1], port).into(), "/health/ready").ok().map(|answer| answer.status);
    wait_until("the node is ready", PATIENCE, probe, |status| *status == Some(200));
    (terminal, node)
}

#[test]
fn commands_log_in_over_https_and_changes_are_audited() {
    let (terminal, _node) = start_with_tls();
    let ann = format!("{NODE} --user ann --password-file password");
    assert_has(&terminal.fail("flockmq bans --node localhost:PORT"), "this port uses HTTPS");
    assert_has(&terminal.fail("flockmq bans --node https://localhost:PORT"), "--cafile");
    assert_has(&terminal.fail(&format!("flockmq bans {NODE}")), "this node needs a login");
    assert_has(&terminal.fail(&format!("flockmq bans {NODE} --user ann")), "FLOCKMQ_HTTP_PASSWORD");
    let wrong =
        format!("FLOCKMQ_HTTP_PASSWORD=hush flockmq cluster wait --nodes 1 --timeout 600 {NODE} --user ann");
    assert_has(&terminal.fail(&wrong), "the user, password or token is wrong");

    terminal.run(&format!("flockmq bans add client:a {ann}"));
    assert_has(&terminal.run(&format!("flockmq bans {NODE} --token-file token")), "client:a");
    let by_viewer = format!("flockmq bans remove client:a {NODE} --token-file token");
    assert_has(&terminal.fail(&by_viewer), "the operator role");
    let variables =
        format!("FLOCKMQ_HTTP_USER=ann FLOCKMQ_HTTP_PASSWORD={PASSWORD} FLOCKMQ_HTTP_CAFILE=certs/ca.crt");
    terminal.run(&format!("{variables} flockmq bans remove client:a --config node.toml"));
    let cli = "[cli]\nnode = 'https://localhost:PORT'\ncafile = 'certs/ca.crt'\nuser = 'ann'\npassword_file = 'password'";
    terminal.save("cli.toml", cli);
    terminal.run("flockmq reload -c cli.toml");
    terminal.run(&format!("flockmq clients --user meter {NODE} --login ann --password-file password"));

    let log = terminal.read("log");
    let audit: Vec<&str> = log.lines().filter(|line| line.contains("flockmq::audit")).collect();
    let expected = [
        ["user=ann role=operator from=127.0.0.1:", "\"POST /api/v1/bans\"", "who=client:a", "status=200"],
        ["user=prometheus role=viewer from=127.0.0.1:", "\"DELETE /api/v1/bans", "client%3Aa", "status=403"],
        ["user=ann role=operator from=127.0.0.1:", "\"DELETE /api/v1/bans", "client%3Aa", "status=200"],
        [
            "user=ann role=operator from=127.0.0.1:",
            "\"POST /api/v1/reload\"",
            "change requested",
            "status=200",
        ],
    ];
    assert_eq!(audit.len(), expected.len(), "{log}");
    for (line, parts) in audit.into_iter().zip(expected) {
        parts.into_iter().for_each(|part| assert_has(line, part));
    }
    assert_has(&log, "HTTP login failed");
    for secret in [PASSWORD, "hush", terminal.read("token").trim()] {
        assert!(!log.contains(secret), "{log}");
    }
}

#[test]
fn curl_logs_in_and_gets_a_new_certificate_without_a_restart() {
    let (terminal, _node) = start_with_tls();
    let status = |ca: &str, login: &str| {
        let curl = format!("curl -s -o page -w '%{{http_code}}' --cacert {ca}/ca.crt {login}");
        terminal.run(&format!("{curl} https://localhost:PORT/metrics || true"))
    };
    let ann = format!("-u ann:{PASSWORD}");
    assert_eq!(status("certs", ""), "401");
    assert_eq!(status("certs", &ann), "200");
    assert_eq!(status("certs", "-H \"Authorization: Bearer $(cat token)\""), "200");

    // A broken key fails the reload as a whole, so the user that was removed with it stays.
    terminal.run("flockmq cert demo new && cp api-users kept && flockmq passwd api-users ann --delete");
    terminal.run("echo broken > certs/server.key");
    let reload = format!("flockmq reload {NODE} --user ann --password-file password");
    assert_has(&terminal.fail(&reload), "certs/server.key");
    assert_eq!(status("certs", &ann), "200");

    terminal.run("cp new/server.key new/server.crt certs/");
    wait_until("the new certificate is served", PATIENCE, || status("new", &ann), |it| it == "200");
    terminal.run(&reload.replace("certs/", "new/"));
    assert_eq!(status("new", &ann), "401");
}

#[test]
fn an_operator_of_one_node_makes_changes_at_its_peers() {
    let terminal = with_users();
    let flock = Flock::start(2);
    let mut lamp = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "lamp"));
    for node in &flock.nodes {
        let users = format!("[http]\nusers_file = {:?}\nallow_changes = false\n", terminal.path("api-users"));
        edit(&flock, node, |text| text.replace("[http]\n", &users));
        assert_has(&terminal.run(&format!("flockmq reload --node {}", node.http())), "http.users_file");
    }
    let kick = format!("flockmq clients lamp --kick --node {}", flock.nodes[0].http());
    assert_has(&terminal.fail(&kick), "this node needs a login");
    assert_has(&terminal.fail(&format!("{kick} --token-file token")), "the operator role");
    lamp.ping();
    terminal.run(&format!("{kick} --login ann --password-file password"));
    assert!(lamp.wait_closed(PATIENCE));
    assert_has(&flock.nodes[1].log(), "user=(peer) request=\"DELETE /api/v1/clients/lamp");
}

#[test]
fn passwd_keeps_http_users_and_mqtt_users_apart() {
    let terminal = with_users();
    assert_has(&terminal.run("flockmq passwd api-users ann"), "ann: changed");
    assert_has(&terminal.read("api-users"), "\nann operator SCRAM-SHA-256$");
    assert_has(&terminal.fail("flockmq passwd api-users bob"), "needs --role");
    assert_has(&terminal.fail("flockmq passwd api-users a:b --role viewer"), "not contain a colon");
    assert_has(&terminal.fail("flockmq passwd api-users bob --delete"), "there is no user");
    assert!(!terminal.read("api-users").contains(terminal.read("token").trim()));
    assert_eq!(terminal.run("stat -c %a api-users"), "600\n");

    terminal.run("flockmq passwd passwords lamp");
    assert_has(&terminal.fail("flockmq passwd passwords ann --role viewer"), "a separate file");
    terminal.save("node.toml", "[http]\nusers_file = 'passwords'");
    assert_has(
        &terminal.fail("flockmq check-config node.toml"),
        "node.toml:2: http.users_file: passwords:1:",
    );
    terminal.save("node.toml", "[http]\nbind = '0.0.0.0:0'\nusers_file = 'api-users'");
    assert_has(&terminal.run("flockmq check-config node.toml"), "unencrypted");
}

/// Changes the text of a node's configuration file.
pub(crate) fn edit(flock: &Flock, node: &Node, change: impl FnOnce(String) -> String) {
    let path = flock.directory().join(format!("{}.toml", node.spec.name));
    let text = std::fs::read_to_string(&path).expect("the node has a file");
    std::fs::write(path, change(text)).expect("the file can be written");
}
