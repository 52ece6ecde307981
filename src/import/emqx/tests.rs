//! The parsers and the translation, on files in memory.
//! `tests/flock/migration/from_emqx` runs the results on real nodes.

use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use toml::Table;

use super::erlang::{Term, consult};
use super::{Archive, Request, Translation};
use crate::mosquitto::{Host, Weight};

const CONFIG: &str = "/old/etc/emqx.conf";

struct Files<'a>(&'a [(&'a str, &'a str)]);

impl Host for Files<'_> {
    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        let found = self.0.iter().find(|(name, _)| file == Path::new("/old").join(name));
        found.map(|(_, text)| text.as_bytes().to_vec()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn resolve(&self, _: &str) -> Vec<IpAddr> {
        Vec::new()
    }

    fn has_ipv6(&self) -> bool {
        true
    }
}

struct Imported {
    config: Table,
    missing: Vec<String>,
}

impl Imported {
    /// The value at a dotted path, in which numbers are indexes.
    fn at(&self, path: &str) -> String {
        let root = toml::Value::Table(self.config.clone());
        let found = path
            .split('.')
            .try_fold(&root, |it, key| key.parse::<usize>().map_or(it.get(key), |n| it.get(n)));
        found.map(|it| it.as_str().map_or_else(|| it.to_string(), str::to_owned)).unwrap_or_default()
    }

    #[track_caller]
    fn assert_missing(&self, parts: &[&str]) {
        let fits = self.missing.len() == parts.len()
            && self.missing.iter().zip(parts).all(|(it, part)| it.contains(part));
        assert!(fits, "{:#?}", self.missing);
    }
}

fn try_import(files: &[(&str, &str)], variables: &[(&str, &str)]) -> Result<Imported, String> {
    let variables =
        Vec::from_iter(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    // The first file of a name counts.
    let installed = [("etc/acl.conf", "{allow, all}."), ("data/configs/cluster.hocon", "{}")];
    let translation = Translation::new(Request {
        host: &Files(&[files, &installed].concat()),
        config: Path::new(CONFIG),
        variables: &variables,
        archive: None,
        directory: Path::new("/new"),
        http: None,
        check: &|_| Ok(()),
    });
    let Translation { config, notes, .. } = translation.map_err(|error| error.to_string())?;
    let missing = notes.iter().filter(|it| it.weight == Weight::Missing).map(ToString::to_string).collect();
    Ok(Imported { config: config.parse().unwrap(), missing })
}

#[track_caller]
fn import(config: &str) -> Imported {
    try_import(&[("etc/emqx.conf", config)], &[]).unwrap()
}

#[track_caller]
fn refusal(files: &[(&str, &str)]) -> String {
    try_import(files, &[]).err().expect("the import is refused")
}

#[test]
fn all_spellings_of_hocon_mean_the_same() {
    for config in [
        "listeners.tcp.default.bind = \"10.1.1.1:1\"",
        "listeners { tcp { default { bind: \"10.1.1.1:1\" } } } # comment",
        "{\"listeners\": {\"tcp\": {\"default\": {\"bind\": \"10.1.1.1:1\",},},},}",
        "\u{feff}listeners.tcp.default {\r\n  // comment\r\n  bind = 10.1.1.1:1\r\n}\r\n",
        "listeners.tcp.default { bind = 2, acceptors = 8 }\nlisteners.tcp { default.bind = \"10.1.1.1:1\" }",
        "node.x = \"10.1.1.1:1\"\nlisteners.tcp.default.bind = ${node.x}",
    ] {
        let imported = import(config);
        assert_eq!(imported.at("listener.0.bind"), "10.1.1.1:1", "{config}");
        imported.assert_missing(&[]);
    }
    assert_eq!(import("node.name = emqx@10.1.1.1").at("node.name"), "emqx@10.1.1.1");
}

#[test]
fn an_indented_string_loses_its_smallest_indentation_and_keeps_backslashes() {
    let imported = import("mqtt.response_information = \"\"\"~\n    a\\n\n      ${b}\n    c~\"\"\"");
    assert_eq!(imported.at("mqtt.response_information"), "a\\n\n  ${b}\nc");
}

#[test]
fn later_layers_override_earlier_ones() {
    let layers = [
        ("etc/emqx.conf", "mqtt.max_inflight = 3\ninclude \"more.conf\""),
        ("etc/more.conf", "mqtt.max_topic_alias = 3"),
        ("data/configs/cluster.hocon", "mqtt { max_inflight = 2, max_mqueue_len = 2, max_topic_levels = 2 }"),
        ("etc/base.hocon", "mqtt { max_inflight = 1, max_mqueue_len = 1, max_subscriptions = 1 }"),
    ];
    let imported = try_import(&layers, &[("EMQX_MQTT__MAX_TOPIC_LEVELS", "4"), ("EMQX_HOST", "x")]).unwrap();
    let keys = [
        "max_subscriptions_per_client",
        "max_queue",
        "max_inflight",
        "topic_alias_maximum",
        "max_topic_levels",
    ];
    assert_eq!(keys.map(|key| imported.at(&format!("mqtt.{key}"))), ["1", "2", "3", "3", "4"]);
    imported.assert_missing(&[]);
}

#[test]
fn variables_address_list_items_from_1() {
    let service = |url| format!("{{mechanism = password_based, backend = http, url = \"{url}\"}}");
    let config = format!("authentication = [{}, {}]", service("http://a"), service("http://b"));
    let imported =
        try_import(&[("etc/emqx.conf", &config)], &[("EMQX_AUTHENTICATION__2__URL", "http://c")]).unwrap();
    assert_eq!(
        [imported.at("auth.source.0.url"), imported.at("auth.source.1.url")],
        ["http://a", "http://c"]
    );
}

#[test]
fn an_unknown_key_is_missing_with_its_file_and_line() {
    import("mqtt.max_inflight = 5\n\nmax_clients = 9, gateway.coap { heartbeat = 3s, notify_type = qos }")
        .assert_missing(&["/old/etc/emqx.conf:3: gateway"]);
}

#[test]
fn damaged_and_oversized_configurations_are_refused() {
    for (config, problem) in [
        ("a = 1\nmqtt {\n b = 2", "emqx.conf:2: this { is never closed"),
        ("a = 1\nb = \"x", "emqx.conf:2: this quote is never closed"),
        ("a = [1,\n2", "emqx.conf:1: this [ is never closed"),
        ("a\nb = 1", "emqx.conf:1: expected =, : or {"),
        ("include \"emqx.conf\"", "circular"),
        ("include \"absent.conf\"", "cannot read"),
        ("listener.tcp.external = 0.0.0.0:1883", "EMQX 4"),
        ("apiVersion: apps.emqx.io/v2beta1\nkind: EMQX", "spec.config.data"),
        (&format!("a = {}", "[".repeat(100_000)), "levels are nested"),
        (&"# filler\n".repeat(1 << 20), "more than 8 MiB"),
    ] {
        let error = refusal(&[("etc/emqx.conf", config)]);
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn a_hidden_secret_becomes_a_file_to_supply() {
    let imported = import("authentication { mechanism = jwt, algorithm = hmac-based, secret = \"******\" }");
    imported.assert_missing(&["EMQX hides this secret; supply it as /new/secret"]);
    assert_eq!(
        [imported.at("auth.source.0.secret_file"), imported.at("auth.source.0.secret")],
        ["/new/secret", ""]
    );
}

#[test]
fn an_authenticator_that_is_left_out_admits_nobody() {
    let imported = import("authentication = [{mechanism = password_based, backend = mongodb}]");
    imported.assert_missing(&["its users cannot log in"]);
    assert_eq!(imported.at("auth.allow_anonymous"), "false");
}

#[test]
fn nothing_behind_an_authorizer_that_is_left_out_allows() {
    let imported = import(
        "authorization { no_match = allow, sources = [{type = mongodb},\n{type = file, rules = \"{allow, all}.\"}] }",
    );
    imported.assert_missing(&["only HTTP, PostgreSQL", "an earlier source is omitted"]);
    assert_eq!([imported.at("auth.no_match"), imported.at("auth.rule")], ["deny", ""]);
}

fn with_rules(rules: &str) -> Imported {
    try_import(&[("etc/emqx.conf", "{}"), ("etc/acl.conf", rules)], &[]).unwrap()
}

#[test]
fn conditions_on_the_client_become_patterns() {
    let imported = with_rules(
        "%% comment\n{allow, {'and', [{user, {re, \"^(a|b)-.*\"}}, {ipaddr, \"10.0.0.0/8\"}]}, publish, [<<\"t/${clientid}\">>]}.\n\
         {deny, {'or', [{clientid, \"x\"}, {username, \"y\"}]}, {subscribe, [{qos, [1, 2]}]}, [{eq, \"#\"}]}.",
    );
    imported.assert_missing(&["add any other proxy"]);
    let paths = ["0.user", "0.address", "0.topic", "1.client_id", "1.topic_eq", "1.qos", "2.user"];
    assert_eq!(
        paths.map(|it| imported.at(&format!("auth.rule.{it}"))),
        [
            r#"["a-*", "b-*"]"#,
            r#"["10.0.0.0/8"]"#,
            r#"["t/${clientid}"]"#,
            r#"["x"]"#,
            r##"["#"]"##,
            "[1, 2]",
            r#"["y"]"#
        ]
    );
}

#[test]
fn a_rule_that_cannot_be_expressed_allows_less_or_denies_more() {
    let imported = with_rules(
        "{allow, {user, {re, \"^[0-9]+$\"}}, all, [\"a\"]}.\n{deny, {user, {re, \"^[0-9]+$\"}}, all, [\"b\"]}.\n\
         {allow, all, all, [\"c/${client_attrs.x}\"]}.\n{deny, all, all, [\"d/${client_attrs.x}/e\"]}.",
    );
    imported.assert_missing(&["acl.conf:1", "acl.conf:2", "acl.conf:3", "acl.conf:4"]);
    let paths = ["0.permission", "0.user", "0.topic", "1.permission", "1.topic", "2"];
    assert_eq!(
        paths.map(|it| imported.at(&format!("auth.rule.{it}"))),
        ["deny", "", r#"["b"]"#, "deny", r#"["d/#"]"#, ""]
    );
}

#[test]
fn a_damaged_acl_file_is_refused_with_its_line() {
    for rules in [
        "{allow, all}.\n{deny, all}",
        "{allow, all}.\n{permit, all}.",
        "{allow, all}.\n{deny, all, all, \"a\" [}.",
    ] {
        let error = refusal(&[("etc/emqx.conf", "{}"), ("etc/acl.conf", rules)]);
        assert!(error.starts_with("/old/etc/acl.conf:2: "), "{error}");
    }
    assert_eq!(consult(&"{".repeat(100_000)).map_err(|(line, _)| line), Err(1));
}

#[test]
fn rules_that_need_an_engine_are_missing_by_name() {
    for (sql, problem) in [
        ("FOREACH payload.a FROM \\\"t\\\"", "FOREACH is not supported"),
        ("SELECT jq('.', payload) AS a FROM \\\"t\\\"", "the function jq"),
        ("SELECT client_attrs.a AS a FROM \\\"t\\\"", "events have no field client_attrs"),
        (&format!("SELECT {}1 AS a FROM \\\"t\\\"", "(".repeat(10_000)), "nested too deeply"),
    ] {
        let imported = import(&format!(
            "rule_engine.rules.r {{ sql = \"{sql}\", actions = [{{function = republish, args.topic = x}}] }}"
        ));
        imported.assert_missing(&[problem]);
        assert_eq!(imported.at("bridge"), "");
    }
}

#[test]
fn actions_of_one_connector_share_a_bridge_in_which_all_rules_fire() {
    let imported = import(
        r#"connectors.kafka_producer.k.bootstrap_hosts = "a:9092,b:9092"
        actions.kafka_producer.one { connector = k, parameters.topic = first }
        rule_engine.rules.a { sql = "SELECT * FROM \"a/#\", \"b/#\"", actions = ["kafka_producer:one"] }
        rule_engine.rules.b { sql = "SELECT clientid FROM \"$events/client/connected\"", actions = ["kafka_producer:one"] }"#,
    );
    imported.assert_missing(&[]);
    let paths = ["servers", "match", "out.0.source", "out.0.format", "out.1.events"];
    assert_eq!(
        paths.map(|it| imported.at(&format!("bridge.0.{it}"))),
        [
            r#"["kafka://a:9092", "kafka://b:9092"]"#,
            "all",
            r#"["a/#", "b/#"]"#,
            "emqx",
            r#"["client_connected"]"#
        ]
    );
}

#[test]
fn terms_are_decoded_within_bounds() {
    let term = Term::decode(b"\x83\x68\x03\x77\x01a\x6e\x05\x00\x00\x00\x00\x00\x01\x6b\x00\x02\x00\x01");
    assert_eq!(
        term,
        Some(Term::Tuple(vec![Term::Atom("a".into()), Term::Integer(1 << 32), Term::Bytes(vec![0, 1])]))
    );
    let deep = [&b"\x83"[..], &b"\x68\x01".repeat(100_000), b"\x6a"].concat();
    for damaged in
        [&b"\x83\x6c\xff\xff\xff\xff\x6a"[..], b"\x83\x6d\xff\xff\xff\xff", b"\x83\x6a\x6a", b"\x6a", &deep]
    {
        assert_eq!(Term::decode(damaged), None);
    }
}

/// An archive with one file of this size, of which only the header is there.
fn announcing(name: &str, size: u64) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_path(name).unwrap();
    header.set_size(size);
    header.set_cksum();
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(header.as_bytes()).unwrap();
    packed.finish().unwrap()
}

#[test]
fn foreign_and_oversized_archives_are_refused() {
    let problem = |bytes: &[u8]| Archive::read(Path::new("a"), bytes).err().expect("a refusal").to_string();
    assert!(problem(br#"{"version": "4.4"}"#).contains("EMQX 4"));
    assert!(problem(&announcing("x/readme", 0)).contains("no META.hocon"));
    assert!(problem(&announcing("x/mnesia/emqx_acl", 5 << 30)).contains("more than 4 GiB"));
}

#[test]
fn a_listener_that_refuses_anonymous_clients_does_not_admit_them() {
    let imported = import("listeners.tcp.default.enable_authn = quick_deny_anonymous");
    imported.assert_missing(&[]);
    let paths = ["0.auth.require_user_name", "1.auth.require_user_name"];
    assert_eq!(paths.map(|it| imported.at(&format!("listener.{it}"))), ["true", ""]);
}

#[test]
fn a_listener_whose_clients_could_gain_permissions_is_left_out() {
    let verifies = "ssl_options.verify = verify_peer";
    for (kind, keys, others) in [
        ("ws", "websocket.proxy_address_header = x-real-ip", ""),
        (
            "ws",
            "mountpoint = \"tenant/\"",
            "authorization.sources = [{type = file, rules = \"{deny, all}.\"}]",
        ),
        ("ws", "proxy_protocol = true", "mqtt.peer_cert_as_username = dn"),
        ("ws", "proxy_protocol = true, zone = z", "zones.z.mqtt.peer_cert_as_clientid = cn"),
        ("ws", "zone = z", "zones.z.mqtt.clientid_override = username"),
        ("wss", &format!("{verifies}, ssl_options.verify_peer_ext_key_usage = clientAuth"), ""),
    ] {
        let imported = import(&format!("listeners.{kind}.default {{ {keys} }}\n{others}"));
        imported.assert_missing(&["this listener is omitted"]);
        assert!(!imported.at("listener").contains(&format!("{kind}-default")), "{keys}");
    }
}

#[test]
fn a_proxy_names_the_address_or_the_user_of_its_clients() {
    let imported = import("mqtt.peer_cert_as_username = cn\nlisteners.tcp.default.proxy_protocol = true");
    imported.assert_missing(&[]);
    let paths = ["0.proxy_user_name", "1.forwarded_from", "1.forwarded_header"];
    assert_eq!(
        paths.map(|it| imported.at(&format!("listener.{it}"))),
        ["cn", r#"["127.0.0.0/8", "::1"]"#, "X-Forwarded-For"]
    );
    with_rules("{allow, {ipaddr, \"10.0.0.0/8\"}, all, [\"#\"]}.").assert_missing(&["add any other proxy"]);
}

#[test]
fn nothing_behind_an_authenticator_that_is_left_out_admits_a_client() {
    let service = "{mechanism = password_based, backend = http, url = \"http://a\"}";
    let with_attribute =
        "{mechanism = password_based, backend = http, url = \"http://a\", body.a = \"${cert_pem}\"}";
    for first in ["{mechanism = cinfo}", with_attribute] {
        let imported = import(&format!("authentication = [{first},\n{service}]"));
        imported.assert_missing(&["its users cannot log in", "an earlier authenticator is omitted"]);
        assert_eq!(imported.at("auth.source"), "");
    }
}

#[test]
fn limits_keep_their_meaning() {
    for (keys, key, expected) in [
        ("max_mqueue_len = 0", "max_queue", "auto"),
        ("max_awaiting_rel = 5", "receive_maximum", "256"),
        ("keepalive_multiplier = 3", "keep_alive_multiplier", "3.0"),
        ("keepalive_multiplier = 1.5, keepalive_backoff = 1", "keep_alive_multiplier", "2.0"),
        ("keepalive_multiplier = 1.5, keepalive_backoff = 0.75", "keep_alive_multiplier", ""),
        ("max_mqueue_len = 5", "queue_qos0", "true"),
        ("mqueue_store_qos0 = false", "queue_qos0", "false"),
        ("message_expiry_interval = 2h", "queue_expiry", "2h"),
        ("message_expiry_interval = infinity", "queue_expiry", ""),
    ] {
        let imported = import(&format!("mqtt {{ {keys} }}"));
        imported.assert_missing(&[]);
        assert_eq!(imported.at(&format!("mqtt.{key}")), expected, "{keys}");
    }
    let lifted = import(
        "mqtt.max_mqueue_len = 5\nzones.z.mqtt.max_mqueue_len = infinity\nlisteners.tcp.default.zone = z",
    );
    assert_eq!([lifted.at("mqtt.max_queue"), lifted.at("listener.0.mqtt.max_queue")], ["5", "auto"]);
}

#[test]
fn keys_that_restrict_clients_are_not_taken_for_tuning() {
    for config in [
        "psk_authentication.enable = true",
        "zones.z.flapping_detect.enable = true",
        "broker.shared_subscription_group.g.strategy = sticky",
        "listeners.ws.default.websocket { check_origin_enable = true, allow_origin_absence = false }",
        "listeners.ws.default.websocket.max_frame_size = 100",
        "listeners.ws.default.websocket.fail_if_no_subprotocol = false",
    ] {
        assert_eq!(import(config).missing.len(), 1, "{config}");
    }
}

#[test]
fn the_output_of_conf_show_needs_no_data_directory() {
    let config =
        "node.data_dir = \"/absent\", force_gc {}, sys_topics {}, sysmon {}, authorization.sources = []";
    let imported = import(config);
    imported.assert_missing(&[]);
    assert_eq!([imported.at("auth.allow_anonymous"), imported.at("auth.no_match")], ["true", "allow"]);
    assert_eq!(import("node.data_dir = \"/absent\"").at("auth.allow_anonymous"), "false");
}

#[test]
fn a_missing_value_is_empty_for_kafka_and_mqtt_and_the_qos_of_an_action_is_fixed() {
    let imported = import(
        r#"connectors.mqtt.m.server = "a:1883"
        actions.mqtt.up { connector = m, parameters { topic = "up/${username}/${absent}", qos = 1 } }
        rule_engine.rules.a { sql = "SELECT username FROM \"a\"", actions = ["mqtt:up"] }"#,
    );
    let paths = ["target", "qos", "fixed_qos", "properties"];
    assert_eq!(
        paths.map(|it| imported.at(&format!("bridge.0.out.0.{it}"))),
        ["up/${username | default('') | text | safe}/", "1", "true", "none"]
    );
}

#[test]
fn a_service_behind_a_database_is_not_asked_about_anonymous_clients() {
    let service = "{mechanism = password_based, backend = http, url = \"http://a\"}";
    let imported = import(&format!(
        "authentication = [{service}, {{mechanism = password_based, backend = redis, cmd = x}}, {service}]"
    ));
    let paths = ["0.ask_anonymous", "2.ask_anonymous", "0.cache"];
    assert_eq!(paths.map(|it| imported.at(&format!("auth.source.{it}"))), ["true", "false", "0s"]);
}

#[test]
fn a_cache_with_exceptions_is_turned_off() {
    let imported =
        import("authorization { cache.excludes = [a], sources = [{type = http, url = \"http://a\"}] }");
    assert_eq!(imported.at("auth.source.0.cache"), "0ms");
}
