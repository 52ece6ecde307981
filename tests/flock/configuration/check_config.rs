//! Warnings, hints and the listing of `flockmq check-config`.

use crate::fixtures::terminal::{Terminal, assert_has};
use crate::support::ports::free_port;

const CHECK: &str = "flockmq check-config node.toml";

/// A terminal with this `node.toml`. The ports are free ones, because the check binds them for a moment.
fn with_config(text: &str) -> Terminal {
    let mut terminal = Terminal::new();
    terminal.export("FLOCKMQ__HTTP__BIND", "127.0.0.1:0");
    if !text.contains("[[listener]]") {
        terminal.export("FLOCKMQ__LISTENER__0__BIND", "127.0.0.1:0");
    }
    terminal.replace("PORT", free_port());
    terminal.save("node.toml", text);
    terminal
}

#[track_caller]
fn check_warning(text: &str, warning: &str) {
    assert_has(&with_config(text).run(CHECK), warning);
}

#[track_caller]
fn check_error(text: &str, error: &str) {
    let said = with_config(text).fail(CHECK);
    assert_has(&said, error);
    assert_eq!(said.lines().count(), 1, "{said}");
}

#[test]
fn an_environment_variable_with_single_underscores_is_told_a_name_that_works() {
    let terminal = with_config("");
    for (written, meant, value) in [
        ("DATA_DIR", "DATA_DIR", "data"),
        ("LISTENER_BIND", "LISTENER__0__BIND", "127.0.0.1:0"),
        ("LISTENER_1_BIND", "LISTENER__1__BIND", "127.0.0.1:0"),
        ("LISTENER_0_MQTT_MAX_QOS", "LISTENER__0__MQTT__MAX_QOS", "1"),
        ("AUTH_RULE_0_PERMISSION", "AUTH__RULE__0__PERMISSION", "deny"),
    ] {
        assert_has(
            &terminal.run(&format!("FLOCKMQ_{written}={value} {CHECK}")),
            &format!("is FLOCKMQ__{meant}\n"),
        );
        assert_has(&terminal.run(&format!("FLOCKMQ__{meant}={value} {CHECK} --show")), meant);
    }
}

#[test]
fn a_duration_in_months_gets_a_warning() {
    check_warning(
        "[mqtt]\nsession_expiry_max = '5M'",
        "node.toml:2: mqtt.session_expiry_max: M means months: use",
    );
    assert!(!with_config("[mqtt]\nsession_expiry_max = '5 Minutes'").run(CHECK).contains("month"));
}

#[test]
fn loopback_only_listeners_get_a_warning() {
    check_warning("", "every listener is on loopback");
    let open = with_config("[[listener]]\ntype = 'TCP'\nbind = '0.0.0.0:0'\n[auth]\nallow_anonymous = true");
    assert_eq!(open.run(CHECK), "node.toml: ok\n");
}

#[test]
fn one_authority_for_nodes_and_clients_gets_a_warning_and_a_client_certificate_is_no_node() {
    let config = |own: &str| {
        let pair = "cert = 'certs/server.crt'\nkey = 'certs/server.key'";
        format!(
            "[[listener]]\ntype = 'tls'\nbind = '127.0.0.1:0'\n[listener.tls]\n{pair}\nclient_ca = 'certs/ca.crt'\n\
             [cluster]\nlisten = '127.0.0.1:0'\n[cluster.tls]\n{}\nca = 'certs/ca.crt'",
            pair.replace("server", own)
        )
    };
    let terminal = with_config(&config("server"));
    terminal.run("flockmq cert demo");
    assert_has(&terminal.run(CHECK), "give the nodes their own");
    terminal.save("node.toml", &config("client"));
    assert_has(
        &terminal.fail(CHECK),
        "node.toml:11: cluster.tls.cert: certs/client.crt: the certificate is not for a node",
    );
}

#[test]
fn authentication_that_admits_nobody_gets_a_warning() {
    check_warning("[auth]\nallow_anonymous = false", "nobody can connect");
    let terminal = with_config("[auth]\nallow_anonymous = false\npassword_file = 'passwords'");
    assert_has(&terminal.run(&format!("touch passwords && {CHECK}")), "nobody can connect");
}

#[test]
fn a_weak_cluster_secret_gets_a_warning() {
    for secret in ["short", "change-me-feathers-of-a-flock"] {
        let text =
            format!("[cluster]\nlisten = '0.0.0.0:PORT'\nadvertise = '127.0.0.1:PORT'\nsecret = '{secret}'");
        check_warning(&text, "can be guessed");
    }
}

#[test]
fn a_syntax_error_is_one_line_with_the_remedy() {
    check_error("[auth]\nallow_anonymous = no", "node.toml:2: auth.allow_anonymous: write false");
    check_error("[[listener]]\nbind = 0.0.0.0:1883", "quotation marks");
    check_error("[[listener]]\nbind = 1883", "\"0.0.0.0:1883\"");
    check_error("listener 1883\nallow_anonymous true", "mosquitto.conf");
    check_error("http:\n  bind: x", "YAML");
    check_error("---\nhttp:\n  bind: x", "YAML");
    check_error("{\n  \"data_dir\": \"data\"\n}", "JSON");
    check_error("; the kitchen", "a comment begins with #");
    check_error(r#"data_dir = "C:\data""#, "single quotation marks");
    let latin1 = format!(r#"printf 'data_dir = "K\374che"' > node.toml && {CHECK}"#);
    assert_has(&with_config("").fail(&latin1), "save the file as UTF-8");
}

#[test]
fn a_data_directory_below_a_file_is_an_error() {
    check_error("data_dir = 'node.toml/data'", "is not a directory");
}

#[test]
fn a_dual_stack_http_port_collides_with_an_ipv4_listener() {
    let terminal = with_config("[[listener]]\nbind = '127.0.0.1:PORT'");
    assert_has(
        &terminal.fail(&format!("FLOCKMQ__HTTP__BIND=[::]:PORT {CHECK}")),
        "is already used by http.bind",
    );
}

#[test]
fn a_password_file_of_mosquitto_is_recognized() {
    let terminal = with_config("[auth]\npassword_file = 'passwords'");
    terminal.run("mosquitto_passwd -b -c passwords phone secret");
    assert_has(&terminal.run(CHECK), ": ok");
    terminal.run("echo 'tablet:$argon2id$v=19$m=47104,t=1,p=1$c2FsdA$aGFzaA' >> passwords");
    assert_has(&terminal.fail(CHECK), "passwords:2: the only supported mosquitto hashes are $7$");
}

#[test]
fn a_secret_file_that_others_may_write_is_an_error() {
    let terminal = with_config("[cluster]\nlisten = '127.0.0.1:PORT'\nsecret_file = 'secret'");
    terminal.run("openssl rand -hex 16 > secret && chmod 666 secret");
    assert_has(&terminal.fail(CHECK), "chmod go-w");
}

#[test]
fn a_named_pipe_without_a_writer_is_an_error() {
    let terminal = with_config("");
    terminal.run("mkfifo pipe");
    assert_has(&terminal.fail(&format!("FLOCKMQ__AUTH__PASSWORD_FILE=pipe {CHECK}")), "not a regular file");
    assert_has(&terminal.fail(&format!("FLOCKMQ__CLUSTER__SECRET_FILE=pipe {CHECK}")), "it is a pipe");
    assert_has(&terminal.fail("flockmq bans --token-file pipe"), "it is a pipe");
}

#[test]
fn show_lists_effective_values_with_their_sources() {
    let terminal =
        with_config("[mqtt]\nmax_queue = 5\n[cluster]\nlisten = '127.0.0.1:PORT'\nsecret = 'hush'");
    let shown = terminal.run(&format!("FLOCKMQ__LOG__LEVEL=debug {CHECK} --show | tr -s ' '"));
    for row in [
        "mqtt.max_queue 5 node.toml:2",
        "log.level \"debug\" FLOCKMQ__LOG__LEVEL",
        "durability \"sync\" default",
        "cluster.secret (not shown) node.toml:5",
        "retained.max_payload 16MiB chosen for this machine",
        "listener.0.connect_timeout \"10s\" default",
    ] {
        assert_has(&shown, row);
    }
}

#[test]
fn minority_wait_is_questioned_for_two_nodes() {
    let table = [
        ("forever", "'127.0.0.1:PORT', '127.0.0.1:2'", true),
        ("60s", "'127.0.0.1:2'", true),
        ("60s", "'127.0.0.1:2', '127.0.0.1:3'", false),
        ("0s", "'127.0.0.1:2'", false),
    ];
    for (wait, seeds, warns) in table {
        let text = format!(
            "[cluster]\nlisten = '127.0.0.1:PORT'\nminority_wait = '{wait}'\nnode_address = [{seeds}]"
        );
        assert_eq!(with_config(&text).run(CHECK).contains("suggests two nodes"), warns, "{text}");
    }
}
