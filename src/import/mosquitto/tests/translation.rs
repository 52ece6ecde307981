//! Configurations that the tests with real processes cannot run: those that listen beyond loopback, and wrong ones.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use proptest::prelude::{ProptestConfig, prop_assert_eq, proptest};
use proptest::test_runner::RngSeed;

use crate::mosquitto::setup::{GENERAL, OF_LISTENER, SECURITY};
use crate::mosquitto::unsupported::{REMARKS, SWITCHES};
use crate::mosquitto::{Host, ImportError, Launch, Target, Translation};

pub(super) const USER: &str = "ann:$6$AAAAAAAAAAAAAAAA$\
    AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA==";

struct Files<'a>(&'a [(&'a str, &'a str)]);

impl Host for Files<'_> {
    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        let found = self.0.iter().find(|(path, _)| Path::new(path) == file);
        found.map(|(_, text)| text.as_bytes().to_vec()).ok_or_else(|| io::Error::other("no such file"))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self
            .0
            .iter()
            .map(|(path, _)| PathBuf::from(path))
            .filter(|path| path.starts_with(directory))
            .collect())
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        if name == "hub" { vec![[192, 0, 2, 1].into(); 2] } else { Vec::new() }
    }

    fn has_ipv6(&self) -> bool {
        true
    }
}

fn translate(text: &str, others: &[(&str, &str)]) -> Result<Translation, ImportError> {
    translate_launched(text, others, &Launch::default())
}

pub(super) fn translate_launched(
    text: &str,
    others: &[(&str, &str)],
    launch: &Launch,
) -> Result<Translation, ImportError> {
    let files =
        [&[("m.conf", text)], others, &[("/m/passwd", USER), ("/m/acl", "user ann\ntopic a")]].concat();
    let http = [8080, 8081].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let target = Target { directory: Some(Path::new("/new")), http: &http };
    Translation::of_launch(&Files(&files), Path::new("m.conf"), Path::new("/m"), target, launch)
}

fn config(text: &str) -> toml::Table {
    translate(text, &[]).unwrap().config.parse().unwrap()
}

/// Each listener as `type bind`.
pub(super) fn listeners(config: &toml::Table) -> Vec<String> {
    let shown =
        |it: &toml::Value| format!("{} {}", it["type"].as_str().unwrap(), it["bind"].as_str().unwrap());
    config["listener"].as_array().unwrap().iter().map(shown).collect()
}

pub(super) fn notes(translation: &Translation) -> String {
    translation.notes.iter().map(|note| format!("{note}\n")).collect()
}

#[test]
fn listeners_have_the_addresses_that_mosquitto_opens() {
    let check = |text: &str, expected: &[&str]| assert_eq!(listeners(&config(text)), expected, "{text}");
    check("", &["tcp 127.0.0.1:1883", "tcp [::1]:1883"]);
    check("listener 1884 # all", &["tcp 0.0.0.0:1884", "tcp [::]:1884"]);
    check("listener 1884\nsocket_domain ipv4", &["tcp 0.0.0.0:1884"]);
    check("listener 1884 hub", &["tcp 192.0.2.1:1884"]);
    check("listener 0 run/socket", &["unix /m/run/socket"]);
    check("bind_address ::1\nlistener 1 hub\nprotocol websockets", &["tcp [::1]:1883", "ws 192.0.2.1:1"]);
    check("protocol mqtt\ntls_version tlsv1.3\nlistener 1 hub", &["tcp 192.0.2.1:1"]);
    check("max_connections 5\nlistener 1 hub", &["tcp 0.0.0.0:1883", "tcp [::]:1883", "tcp 192.0.2.1:1"]);
}

#[test]
fn anonymous_clients_are_taken_only_where_mosquitto_takes_them() {
    let check = |text, expected| {
        assert_eq!(config(text)["auth"]["allow_anonymous"].as_bool(), Some(expected), "{text}")
    };
    check("", true);
    check("allow_anonymous false", false);
    check("listener 1883", false);
    check("listener 1883\nallow_anonymous true", true);
    check("per_listener_settings true\nallow_anonymous true\nlistener 1883", false);
}

#[test]
fn a_listener_that_would_be_less_protected_is_left_out() {
    for lines in [
        "psk_hint x",
        "bind_interface eth0",
        "mount_point tenant",
        "certfile a",
        "certfile a\nkeyfile b\nrequire_certificate true\ncapath c",
        "require_certificate true",
        "protocol http_api",
    ] {
        let text = format!(
            "per_listener_settings true\nlistener 1 hub\npassword_file passwd\nacl_file acl\nlistener 2\n{lines}"
        );
        assert_eq!(listeners(&config(&text)), ["tcp 192.0.2.1:1"], "{lines}");
        assert!(notes(&translate(&text, &[]).unwrap()).contains("so this listener is omitted"), "{lines}");
    }
}

#[test]
fn an_unknown_plugin_leaves_nothing_open() {
    let config = config("listener 1883\nallow_anonymous true\nplugin mosquitto_dynamic_security.so");
    assert_eq!(config["auth"]["no_match"].as_str(), Some("deny"));
}

#[test]
fn http_avoids_the_ports_of_listeners() {
    assert_eq!(config("listener 8080\nprotocol websockets")["http"]["bind"].as_str(), Some("127.0.0.1:8081"));
}

#[test]
fn limits_keep_their_meaning() {
    let check = |text, key: &str, expected: &str| {
        assert_eq!(config(text)["mqtt"][key].to_string(), expected, "{text}")
    };
    check("max_inflight_messages 0", "max_inflight", "65535");
    check("max_queued_messages -1", "max_queue", "10000000");
    check("queue_qos0_messages true", "queue_qos0", "true");
    check("message_size_limit 0", "max_packet_size", "268435456");
    check("max_packet_size 2000\nmessage_size_limit 0", "max_packet_size", "2002");
    check("message_size_limit 1000", "max_payload_size", "1000");
    check("persistent_client_expiration 2m", "session_expiry_max", "\"5184000s\"");
    check("persistent_client_expiration 999y", "session_expiry_max", "\"4294967294s\"");
}

#[test]
fn included_files_are_read_in_the_order_of_mosquitto() {
    let files = [
        ("/m/d/B.conf", "listener 3 hub"),
        ("/m/d/a.conf", "\u{feff}listener\t2 hub\r\n"),
        ("/m/d/A.conf", "listener 1 hub\ninclude_dir d"),
        ("/m/d/c.conf.old", "listener 9 hub"),
    ];
    let translation = translate("include_dir d\nlistener 4 hub", &files).unwrap();
    let expected = [1, 2, 3, 4].map(|port| format!("tcp 192.0.2.1:{port}"));
    assert_eq!(listeners(&translation.config.parse().unwrap()), expected);
}

#[test]
fn notes_name_the_line_but_no_secret() {
    let text = "connection up\nremote_password hunter2\nHunter2!\nplugin_opt_key hunter2\npassword_file p";
    let translation =
        translate(text, &[("/m/p", &format!("bob:hunter2\n{USER}\n# kept\n{USER}\n"))]).unwrap();
    let notes = notes(&translation);
    for part in
        ["missing: m.conf:2: remote_password: ", "m.conf:3: this line: ", "note: /m/p:1: ", "note: /m/p:2: "]
    {
        assert!(notes.contains(part), "{part:?} in {notes}");
    }
    assert!(!translation.config.contains("unter2"), "{}", translation.config);
    assert_eq!(translation.files[0].text, format!("# kept\n{USER}\n"));
}

#[test]
fn user_names_that_nothing_proves_are_reported() {
    let check = |text, is_reported| {
        assert_eq!(
            notes(&translate(text, &[]).unwrap()).contains("anybody can use the rules"),
            is_reported,
            "{text}"
        );
    };
    check("acl_file acl", true);
    assert_eq!(config("acl_file acl")["listener"][0]["auth"]["trust_user_name"].as_bool(), Some(true));
    check("acl_file acl\npassword_file passwd", false);
}

#[test]
fn a_wrong_line_stops_the_import() {
    let check = |text, expected: &str| assert_eq!(translate(text, &[]).err().unwrap().to_string(), expected);
    check("\nlistener x", "m.conf:2: listener: expected a port");
    check("listener 1 nowhere", "m.conf:1: listener: the host has no address");
    check("allow_anonymous yes", "m.conf:1: allow_anonymous: expected true or false");
    check("password_file", "m.conf:1: password_file: the value is missing");
    check("acl_file gone", "m.conf:1: acl_file: cannot read /m/gone: no such file");
    check(
        "persistent_client_expiration 5",
        "m.conf:1: persistent_client_expiration: expected a time such as 14d",
    );
}

#[test]
fn the_manual_names_every_option_without_a_counterpart() {
    let page = include_str!("../../../../docs/from-mosquitto.md");
    for option in REMARKS.iter().flat_map(|(options, _)| *options).chain(SWITCHES.iter().map(|it| &it.0)) {
        assert!(page.contains(&format!("`{option}")), "{option}");
    }
}

#[test]
fn the_manual_names_every_option_that_is_translated() {
    let page = include_str!("../../../../docs/from-mosquitto.md");
    for option in [GENERAL, OF_LISTENER, SECURITY].iter().flat_map(|list| list.split(' ')) {
        assert!(page.contains(&format!("`{option}")), "{option}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

    #[test]
    fn a_value_stays_one_text(value in "x[\\x00-\\x09\\x0b-\\x7f\u{80}-\u{a0}\u{2028}é]{0,20}x") {
        let value = value + "/";
        let config = config(&format!("listener 1 hub\nmount_point {value}\n{value}"));
        prop_assert_eq!(config["listener"][0]["mountpoint"].as_str(), Some(value.as_str()));
    }
}
