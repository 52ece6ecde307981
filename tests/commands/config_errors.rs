//! Configuration errors take one line: the source (file and line, variable or flag), the key and the reason.

use flockmq::config::{Config, ConfigError, Overrides, load};

fn load_with(text: &str, environment: &[(&str, &str)], flags: &Overrides) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, text).unwrap();
    let environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    load(Some(&path), environment, flags)
        .map_err(|error| error.to_string().replace(&format!("{}/", dir.path().display()), ""))
}

fn check(text: &str, expected: &str) {
    let error = load_with(text, &[], &Overrides::default()).expect_err(text);
    assert_eq!(error, expected, "{text}");
    assert!(!error.contains('\n'));
}

fn check_environment(text: &str, environment: &[(&str, &str)], expected: &str) {
    let error = load_with(text, environment, &Overrides::default()).expect_err(text);
    assert_eq!(error, expected, "{text} {environment:?}");
}

#[test]
fn discovery_settings_of_other_brokers_get_a_hint() {
    for (line, hint) in [
        ("node_address = ['dns:host:7946']", "begins with srv:, etcd:, k8s: or mcast:"),
        ("node_address = ['fd00::1:7946']", "must be in brackets"),
        ("seeds = []", "use cluster.node_address"),
        ("discovery = 'etcd'", "use cluster.node_address"),
        ("etcd.server = 'x'", "etcd:http://HOST:PORT/PREFIX"),
        ("etcd.node_ttl = '1m'", "use cluster.etcd.ttl"),
        ("mcast.iface = 'lo'", "use cluster.mcast.interface"),
    ] {
        let error = load_with(&format!("[cluster]\n{line}"), &[], &Overrides::default()).expect_err(line);
        assert!(error.contains(hint), "{line}: {error}");
    }
}

#[test]
fn an_unknown_key_comes_with_the_nearest_name() {
    check(
        "[cluster]\nname = \"flock\"\nlisen = \"127.0.0.1:7946\"\n",
        "node.toml:3: cluster.lisen: unknown key, did you mean \"listen\"?",
    );
    check("data_dri = \"x\"", "node.toml:1: data_dri: unknown key, did you mean \"data_dir\"?");
    check("[clutser]\nname = \"x\"", "node.toml:1: clutser: unknown key, did you mean \"cluster\"?");
    check(
        "[[listener]]\nbind = \"127.0.0.1:1\"\n[[listener]]\n\nbnd = \"127.0.0.1:2\"",
        "node.toml:5: listener.1.bnd: unknown key, did you mean \"bind\"?",
    );
    check("\n\nfrobnicate = 1", "node.toml:3: frobnicate: unknown key");
    check("[http]\nzzz = 1", "node.toml:2: http.zzz: unknown key");
}

#[test]
fn limits_that_contradict_each_other_are_refused() {
    check(
        "[mqtt]\nmin_keep_alive = 60\nmax_keep_alive = 10",
        "node.toml:2: mqtt.min_keep_alive: 60 is more than max_keep_alive, 10",
    );
    check(
        "[mqtt]\nmin_keep_alive = 60\n[[listener]]\n[listener.mqtt]\nmax_keep_alive = 10",
        "node.toml:4: listener.0.mqtt.min_keep_alive: 60 is more than max_keep_alive, 10",
    );
    check(
        "[mqtt]\nsession_expiry_max = \"500ms\"",
        "node.toml:2: mqtt.session_expiry_max: must be a whole number of seconds",
    );
    check(
        "[mqtt]\nresponse_information = \"a\\u0000\"",
        "node.toml:2: mqtt.response_information: an MQTT string cannot contain U+0000 or exceed 65535 bytes",
    );
    check(
        "[[rewrite]]\nsource = \"a\"\npattern = \"a\"\ntarget = \"$SYS/a\"",
        "node.toml:4: rewrite.0.target: a message could not be published to it: topics that begin with $ \
         are reserved for the broker",
    );
}

#[test]
fn per_listener_limits_are_validated_like_the_mqtt_section() {
    let check_limits = |lines: &str, expected: &str| {
        let text = format!("[[listener]]\nbind = \"127.0.0.1:1883\"\n[listener.mqtt]\n{lines}");
        check(&text, &format!("node.toml:4: listener.0.mqtt.{expected}"));
    };
    check_limits("max_inflght = 5", "max_inflght: unknown key, did you mean \"max_inflight\"?");
    check_limits("max_payload = 5", "max_payload: unknown key, did you mean \"retained.max_payload\"?");
    check_limits("max_inflight = 0", "max_inflight: 0 is out of range: from 1 to 65535");
    check_limits("max_inflight = true", "max_inflight: expected a whole number, found a boolean");
    let section = "listener.0.mqtt: expected a section, found an integer";
    check("[[listener]]\nmqtt = 5", &format!("node.toml:2: {section}"));
    check("[[listener]]\n[listener.mqt]", "node.toml:2: listener.0.mqt: unknown key, did you mean \"mqtt\"?");
    check(
        "[[listener]]\nmax_inflight = 5",
        "node.toml:2: listener.0.max_inflight: unknown key, did you mean \"mqtt.max_inflight\"?",
    );
    let variable = |name, value, problem: &str| {
        check_environment("", &[(name, value)], &format!("{name}: {problem}"));
    };
    variable("FLOCKMQ__LISTENER__0__MQTT", "5", section);
    variable(
        "FLOCKMQ__LISTENER__0__MQTT__MAX_QOS",
        "3",
        "listener.0.mqtt.max_qos: 3 is out of range: from 0 to 2",
    );
    variable(
        "FLOCKMQ__LISTENER__0__MQTT__MAX_QS",
        "3",
        "listener.0.mqtt.max_qs: unknown key, did you mean \"max_qos\"?",
    );
}

#[test]
fn a_key_in_the_wrong_section_is_shown_the_right_one() {
    check(
        "[mqtt]\nallow_anonymous = true",
        "node.toml:2: mqtt.allow_anonymous: unknown key, did you mean \"auth.allow_anonymous\"?",
    );
    check("max_inflight = 5", "node.toml:1: max_inflight: unknown key, did you mean \"mqtt.max_inflight\"?");
}

#[test]
fn a_line_added_at_the_end_of_the_file_is_told_its_place() {
    check(
        "[auth]\ndata_dir = \"data\"",
        "node.toml:2: auth.data_dir: unknown key in this section: move the line above the first section",
    );
    check(
        "[http]\nlistener.proxy_protocol_from = []",
        "node.toml:2: http.listener: unknown key in this section: move the line into the section listener, without \
         \"listener.\"",
    );
    check(
        "[auth]\nallow_anonymous = true\n[auth]\nbind_sessions = true",
        "node.toml:3: the file has this section twice: put its lines under one heading",
    );
}

#[test]
fn a_separate_port_and_a_missing_underscore_get_a_remedy() {
    check(
        "[[listener]]\nport = 1883",
        "node.toml:2: listener.0.port: unknown key: address and port are one value, bind = \"IP:port\"",
    );
    check_environment(
        "",
        &[("FLOCKMQ__AUTH_ALLOW_ANONYMOUS", "no")],
        "FLOCKMQ__AUTH_ALLOW_ANONYMOUS: auth_allow_anonymous: unknown key, did you mean FLOCKMQ__AUTH__ALLOW_ANONYMOUS?",
    );
}

#[test]
fn of_several_unknown_keys_the_first_is_named() {
    check("[mqtt]\nzzz = 1\n[auth]\nzzz = 1", "node.toml:2: mqtt.zzz: unknown key");
    check("[auth]\nzzz = 1\n[mqtt]\nzzz = 1", "node.toml:2: auth.zzz: unknown key");
}

#[test]
fn type_error_names_the_expected_type() {
    check("data_dir = 5", "node.toml:1: data_dir: expected a string, found an integer");
    check("data_dir = [\"a\"]", "node.toml:1: data_dir: expected a string, found an array");
    check("data_dir = \"\"", "node.toml:1: data_dir: the path is empty");
    check(
        "[[auth.rule]]\npermision = \"allow\"",
        "node.toml:2: auth.rule.0.permision: unknown key, did you mean \"permission\"?",
    );
    check("cluster = 5", "node.toml:1: cluster: expected a section [cluster], found an integer");
    check(
        "[listener]\nbind = \"127.0.0.1:1883\"",
        "node.toml:1: listener: expected sections [[listener]] in double brackets, found a section",
    );
    check(
        "[auth]\nallow_anonymous = \"perhaps\"",
        "node.toml:2: auth.allow_anonymous: expected true or false, found \"perhaps\"",
    );
    check(
        "[mqtt]\nmax_inflight = \"twelve\"",
        "node.toml:2: mqtt.max_inflight: expected a whole number, found \"twelve\"",
    );
    check(
        "[mqtt]\nmax_inflight = 1.5",
        "node.toml:2: mqtt.max_inflight: expected a whole number, found a floating-point number",
    );
    check(
        "[cluster]\nsuback_timeout = 500",
        "node.toml:2: cluster.suback_timeout: expected a duration such as \"500ms\" or \"24h\", found an integer",
    );
    check(
        "[cluster]\nsuback_timeout = \"soon\"",
        "node.toml:2: cluster.suback_timeout: expected a duration such as \"500ms\" or \"24h\", found \"soon\"",
    );
    check(
        "[cluster]\nnode_address = \"127.0.0.1:7946\"",
        "node.toml:2: cluster.node_address: expected an array, found a string",
    );
    check(
        "[cluster]\nnode_address = [\n  \"127.0.0.1:7946\",\n  7947,\n]",
        "node.toml:4: cluster.node_address.1: expected a string, found an integer",
    );
    check(
        "[http]\nbind = \"8080\"",
        "node.toml:2: http.bind: expected IP:port such as \"127.0.0.1:1883\" or \"[::]:1883\", found \"8080\"",
    );
    check(
        "[cluster]\nsuback = \"all\"",
        "node.toml:2: cluster.suback: expected \"reachable\" or \"local\", found \"all\"",
    );
    check(
        "[log]\nlevel = \"loud\"",
        "node.toml:2: log.level: expected error, warn, info, debug or trace, or a list such as \
         \"info,flockmq::cluster=debug\", found \"loud\"",
    );
    check(
        "[node]\nname = \"two words\"",
        "node.toml:2: node.name: \"two words\" is not a valid name: use 1 to 64 bytes without spaces or control characters",
    );
}

#[test]
fn a_value_out_of_range_is_named_with_the_range() {
    check("[mqtt]\nmax_inflight = 0", "node.toml:2: mqtt.max_inflight: 0 is out of range: from 1 to 65535");
    check(
        "[mqtt]\nmax_inflight = 65536",
        "node.toml:2: mqtt.max_inflight: 65536 is out of range: from 1 to 65535",
    );
    check("[mqtt]\nmax_inflight = -1", "node.toml:2: mqtt.max_inflight: -1 is out of range: from 1 to 65535");
    check(
        "[mqtt]\nmax_packet_size = \"1GiB\"",
        "node.toml:2: mqtt.max_packet_size: 1GiB is out of range: from 128 bytes to 268435460 bytes",
    );
    check(
        "[mqtt]\nmax_packet_size = -5",
        "node.toml:2: mqtt.max_packet_size: -5 is out of range: from 128 bytes to 268435460 bytes",
    );
    check(
        "[cluster]\ndead_after = \"0s\"",
        "node.toml:2: cluster.dead_after: 0s is out of range: from 100ms to 1h",
    );
    check(
        "[cluster]\ngossip_interval = \"2s\"",
        "node.toml:1: cluster.dead_after: 2s 500ms is too short: it must be at least twice cluster.gossip_interval and \
         cluster.heartbeat_interval, 4s",
    );
}

#[test]
fn two_ports_of_one_node_do_not_collide() {
    check(
        "[[listener]]\nbind = \"127.0.0.1:1883\"\n[[listener]]\nbind = \"127.0.0.1:1883\"",
        "node.toml:4: listener.1.bind: 127.0.0.1:1883 is already used by listener.0.bind (line 2), 127.0.0.1:1883",
    );
    check(
        "auth.allow_anonymous = true\n[[listener]]\nbind = \"0.0.0.0:1883\"\n[[listener]]\nbind = \"127.0.0.1:1883\"",
        "node.toml:5: listener.1.bind: 127.0.0.1:1883 is already used by listener.0.bind (line 3), 0.0.0.0:1883",
    );
    check(
        "[[listener]]\nbind = \"127.0.0.1:8080\"\n[http]\nbind = \"127.0.0.1:8080\"",
        "node.toml:2: listener.0.bind: 127.0.0.1:8080 is already used by http.bind (line 4), 127.0.0.1:8080",
    );
    let two_of_zero = "[[listener]]\nbind = \"127.0.0.1:0\"\n[[listener]]\nbind = \"127.0.0.1:0\"";
    assert_eq!(load_with(two_of_zero, &[], &Overrides::default()).unwrap().server.listeners.len(), 2);
}

#[test]
fn listener_keys_must_fit_its_type() {
    let tls = "[listener.tls]\ncert = \"c\"\nkey = \"k\"";
    for (lines, error) in [
        (
            "type = \"tls\"",
            "2: listener.0.type: needs [listener.tls] with cert and key; `flockmq cert demo` creates them",
        ),
        (tls, "3: listener.0.tls.cert: needs a listener of type tls, wss or quic"),
        (
            "type = \"wss\"\n[listener.tls]\ncert = \"c\"",
            "3: listener.0.tls.key: is missing: the file of the private key; `flockmq cert demo` creates one",
        ),
        (
            &format!("type = \"tls\"\n{tls}\nuser_name = \"cn\""),
            "6: listener.0.tls.user_name: needs client_ca, the CA of the client certificates",
        ),
        (
            &format!("type = \"tls\"\n{tls}\nclientca = \"x\""),
            "6: listener.0.tls.clientca: unknown key, did you mean \"client_ca\"?",
        ),
        ("path = \"/mqtt\"", "2: listener.0.path: needs a listener of type ws or wss"),
        (
            "type = \"ws\"\npath = \"mqtt\"",
            "3: listener.0.path: expected a path such as \"/mqtt\", or \"*\" for all, found \"mqtt\"",
        ),
        (
            "type = \"ws\"\nallowed_origins = [\"example.org\"]",
            "3: listener.0.allowed_origins.0: expected an origin such as \"https://app.example.org\", found \"example.org\"",
        ),
        ("max_record_size = 1024", "2: listener.0.max_record_size: needs a listener of type tls or wss"),
        ("forwarded_from = [\"::1\"]", "2: listener.0.forwarded_from: needs a listener of type ws or wss"),
        (
            "forwarded_header = \"forwarded\"",
            "2: listener.0.forwarded_header: needs forwarded_from, the addresses of the HTTP proxies",
        ),
        (
            "proxy_require = \"tls\"",
            "2: listener.0.proxy_require: needs proxy_protocol_from, the addresses of the load balancers",
        ),
        (
            &format!("type = \"tls\"\n{tls}\nlegacy_certificates = true"),
            "6: listener.0.tls.legacy_certificates: needs client_ca, the CA of the client certificates",
        ),
        ("type = \"unix\"", "1: listener.0.bind: is missing: the path of the socket"),
        (
            "interface = \"lo\"",
            "2: listener.0.interface: needs 0.0.0.0 or [::] in bind, which chooses between IPv4 and IPv6",
        ),
        (
            "bind = \"0.0.0.0:1\"\ninterface = \"none\"",
            "3: listener.0.interface: no interface \"none\" has an IPv4 address",
        ),
        (
            "ipv6_only = true",
            "2: listener.0.ipv6_only: needs a TCP port on an IPv6 address, such as bind = \"[::]:1883\"",
        ),
        (
            "type = \"unix\"\nmode = 660",
            "3: listener.0.mode: expected octal digits in quotes, such as \"660\"",
        ),
        (
            "proxy_user_name = \"cn\"",
            "2: listener.0.proxy_user_name: needs proxy_protocol_from, the addresses of the load balancers",
        ),
        (
            "name = \"a\"\n[[listener]]\nname = \"a\"",
            "4: listener.1.name: \"a\" is already used by another listener, or by the node itself",
        ),
        (
            "type = \"udp\"",
            "2: listener.0.type: expected \"tcp\" or \"tls\" or \"ws\" or \"wss\" or \"unix\" or \"quic\", found \"udp\"",
        ),
    ] {
        check(&format!("[[listener]]\n{lines}"), &format!("node.toml:{error}"));
    }
}

#[test]
fn a_cluster_that_others_can_reach_needs_a_secret() {
    check(
        "[cluster]\nlisten = \"10.0.0.5:7946\"",
        "node.toml:2: cluster.listen: 10.0.0.5:7946 can be reached from other machines: set cluster.secret or \
         cluster.secret_file, or [cluster.tls]",
    );
    check(
        "[cluster]\nlisten = \"0.0.0.0:7946\"\nsecret = \"feathers\"",
        "node.toml:1: cluster.advertise: needed because cluster.listen is 0.0.0.0:7946: set the host:port at which \
         peers reach this node",
    );
    let right = "[cluster]\nlisten = \"0.0.0.0:7946\"\nsecret = \"feathers\"\nadvertise = \"node1:7946\"";
    let config = load_with(right, &[], &Overrides::default()).unwrap();
    assert!(config.cluster.unwrap().secret.is_some());
}

#[test]
fn an_address_of_a_peer_has_a_host_and_a_port() {
    check(
        "[cluster]\nadvertise = \"7946\"",
        "node.toml:2: cluster.advertise: expected host:port such as \"10.0.0.5:7946\", found \"7946\": the port \
         is missing",
    );
    check(
        "[cluster]\nnode_address = [\"a:1\", \"b\"]",
        "node.toml:2: cluster.node_address.1: expected host:port such as \"10.0.0.5:7946\", found \"b\": the port is \
         missing",
    );
}

#[test]
fn the_secret_has_one_source_and_is_never_shown() {
    check(
        "[cluster]\nsecret = \"hush-hush\"\nsecret_file = \"/nowhere\"",
        "node.toml:3: cluster.secret_file: cluster.secret is also set: set only one of the two",
    );
    check("[cluster]\nsecret = \"\"", "node.toml:2: cluster.secret: the secret is empty");
    check("[cluster]\nsecret = 4711", "node.toml:2: cluster.secret: expected a string, found an integer");
    check(
        "[cluster]\nsecret_file = \"/nowhere/at/all\"",
        "node.toml:2: cluster.secret_file: cannot read /nowhere/at/all: No such file or directory (os error 2)",
    );
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    let text = format!("[cluster]\nsecret_file = {:?}", file.display().to_string());
    std::fs::write(&file, "\n").unwrap();
    check(&text, "node.toml:2: cluster.secret_file: the secret is empty");
    std::fs::write(&file, "hush-hush\n").unwrap();
    let from_file = load_with(&text, &[], &Overrides::default()).unwrap();
    let direct = load_with("[cluster]\nsecret = \"hush-hush\"", &[], &Overrides::default()).unwrap();
    assert_eq!(from_file.cluster.as_ref().unwrap().secret, direct.cluster.unwrap().secret);
    assert!(!format!("{from_file:?}").contains("hush"));
}

#[test]
fn tls_between_nodes_needs_three_files_and_no_secret() {
    let pair = "[cluster.tls]\ncert = \"node.crt\"\nkey = \"node.key\"\n";
    check(
        pair,
        "node.toml:1: cluster.tls.ca: is missing: the certificate of the CA that issues the nodes' certificates",
    );
    let whole = format!("{pair}ca = \"ca.crt\"");
    check(
        &format!("[cluster]\nsecret = \"hush\"\n{whole}"),
        "node.toml:4: cluster.tls.cert: TLS replaces the secret: remove cluster.secret and cluster.secret_file",
    );
    let exposed = format!("[cluster]\nlisten = \"10.0.0.5:7946\"\n{whole}");
    assert!(load_with(&exposed, &[], &Overrides::default()).unwrap().cluster.unwrap().tls.is_some());
}

#[test]
fn the_accepted_secret_stands_beside_a_secret_and_is_never_shown() {
    check(
        "[cluster]\naccepted_secret = \"hush\"",
        "node.toml:2: cluster.accepted_secret: also needs cluster.secret or cluster.secret_file",
    );
    let both = "[cluster]\nsecret = \"old\"\naccepted_secret = \"hush\"\n";
    check(
        &format!("{both}accepted_secret_file = \"/nowhere\""),
        "node.toml:4: cluster.accepted_secret_file: cluster.accepted_secret is also set: set only one of the two",
    );
    let config = load_with(both, &[], &Overrides::default()).unwrap();
    assert!(config.cluster.as_ref().unwrap().accepted_secret.is_some());
    assert!(!format!("{config:?} {:?}", config.values.iter().collect::<Vec<_>>()).contains("hush"));
}

#[test]
fn a_secret_that_breaks_the_syntax_is_not_shown_either() {
    check_line("[cluster]\nsecret = hush-hush", 2, "cluster.secret");
    check_line("[cluster]\nsecret = \"hush-hush", 2, "cluster.secret");
    check_line("[cluster]\nsecret = \"hush\\qhush\"", 2, "cluster.secret");
    check_line("[cluster]\nsecret = \"hush\"\nsecret = \"hush\"", 3, "cluster.secret");
}

fn check_line(text: &str, line: usize, key: &str) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, text).unwrap();
    let error: ConfigError = load(Some(&path), [], &Overrides::default()).expect_err(text);
    assert_eq!((error.line(), error.key()), (Some(line), key), "{error}");
    assert!(!error.to_string().contains("hush"), "{error}");
    assert!(!format!("{error:?}").contains("hush"), "{error:?}");
    assert!(!error.to_string().contains('\n'), "{error}");
}

#[test]
fn syntax_error_names_the_line_and_the_key_if_known() {
    check_line("data_dir = \"x\"\n\n[mqtt\nmax_inflight = 1", 3, "");
    check_line("data_dir = \"x\"\n[mqtt]\nmax_inflight = 1 2", 3, "mqtt.max_inflight");
    check_line("just words", 1, "");
}

#[test]
fn non_loopback_listener_requires_explicit_allow_anonymous() {
    check(
        "[[listener]]\n# everywhere\nbind = \"0.0.0.0:1883\"",
        "node.toml:3: listener.0.bind: 0.0.0.0:1883 can be reached from other machines: set auth.allow_anonymous to \
         true or false, to decide whether clients without credentials are accepted",
    );
    for allow in [true, false] {
        let text = format!("[[listener]]\nbind = \"0.0.0.0:1883\"\n[auth]\nallow_anonymous = {allow}");
        let config = load_with(&text, &[], &Overrides::default()).unwrap();
        assert_eq!(config.auth.allow_anonymous, allow);
    }
}

#[test]
fn a_wrong_variable_is_named() {
    check_environment(
        "",
        &[("FLOCKMQ__CLUSTER__LISEN", "127.0.0.1:7946")],
        "FLOCKMQ__CLUSTER__LISEN: cluster.lisen: unknown key, did you mean \"listen\"?",
    );
    check_environment(
        "",
        &[("FLOCKMQ__MQTT__MAX_INFLIGHT", "many")],
        "FLOCKMQ__MQTT__MAX_INFLIGHT: mqtt.max_inflight: expected a whole number, found \"many\"",
    );
    check_environment(
        "",
        &[("FLOCKMQ__CLUSTER__NODE_ADDRESS", "a:1,b")],
        "FLOCKMQ__CLUSTER__NODE_ADDRESS: cluster.node_address.1: expected host:port such as \"10.0.0.5:7946\", found \
         \"b\": the port is missing",
    );
    check_environment(
        "",
        &[("FLOCKMQ__LISTENER__1__BIND", "127.0.0.1:1883")],
        "FLOCKMQ__LISTENER__1__BIND: listener.1.bind: there is no entry 0 before it: numbers start at 0",
    );
    check_environment(
        "[[listener]]\nbind = \"127.0.0.1:1883\"",
        &[("FLOCKMQ__LISTENER__BIND", "127.0.0.1:1884")],
        "FLOCKMQ__LISTENER__BIND: listener.bind: needs the entry's number, as in FLOCKMQ__LISTENER__0__BIND",
    );
    check_environment(
        "[http]\nbind = \"127.0.0.1:8080\"",
        &[("FLOCKMQ__HTTP__BIND__PORT", "1")],
        "FLOCKMQ__HTTP__BIND__PORT: http.bind.port: bind is a string, not a section",
    );
    check_environment("", &[("FLOCKMQ__", "1")], "FLOCKMQ__: is not of the form FLOCKMQ__SECTION__KEY");
}

#[test]
fn a_wrong_flag_is_named() {
    let flags = Overrides::default().with("--http", "http.bind", Some("nowhere"));
    let error = load_with("", &[], &flags).unwrap_err();
    assert_eq!(
        error,
        "--http: http.bind: expected IP:port such as \"127.0.0.1:1883\" or \"[::]:1883\", found \"nowhere\""
    );
    let flags = Overrides::default().with_listeners("--listen", ["0.0.0.0:1883".to_owned()]);
    let error = load_with("", &[], &flags).unwrap_err();
    assert!(error.starts_with("--listen: listener.0.bind: 0.0.0.0:1883 can be reached"), "{error}");
}

#[test]
fn a_file_that_is_not_there_is_named() {
    let error = load(Some("/nowhere/node.toml".as_ref()), [], &Overrides::default()).unwrap_err();
    assert_eq!(error.to_string(), "/nowhere/node.toml: cannot read: No such file or directory (os error 2)");
}

/// The error names the offending key and line, not only the section.
#[test]
fn invalid_rewrite_rule_is_reported_with_key_and_reason() {
    let rule = |key: &str, text: &str| {
        let mut keys = [("source", "a/#"), ("pattern", "a/(.*)"), ("target", "b/$1")];
        keys.iter_mut().filter(|(name, _)| *name == key).for_each(|(_, value)| *value = text);
        let lines = keys.map(|(key, value)| format!("{key} = '{value}'\n"));
        format!("[[rewrite]]\n{}", lines.concat())
    };
    load_with(&rule("", ""), &[], &Overrides::default()).expect("unchanged it is right");
    check(
        &rule("source", "a/#/b"),
        "node.toml:2: rewrite.0.source: # must be a whole level, and the last one",
    );
    check(
        &rule("pattern", "a/(.*"),
        "node.toml:3: rewrite.0.pattern: not a regular expression: unclosed group",
    );
    check(
        &rule("target", "b/$2"),
        "node.toml:4: rewrite.0.target: unknown placeholder \"2\": use ${clientid}, ${username} or a \
         group of the pattern",
    );
    check(
        &rule("target", "b/#"),
        "node.toml:4: rewrite.0.target: a message could not be published to it: a topic name must not \
         contain the wildcards + and #",
    );
    check(
        &format!("{}[[rewrite]]\n\nsource = 'a'\npattern = 'a'", rule("", "")),
        "node.toml:5: rewrite.1.target: must be set",
    );
    check(
        &format!("{}action = 'both'", rule("", "")),
        "node.toml:5: rewrite.0.action: expected \"all\" or \"publish\" or \"subscribe\", found \"both\"",
    );
    check(
        &format!("{}tarket = 'b'", rule("", "")),
        "node.toml:5: rewrite.0.tarket: unknown key, did you mean \"target\"?",
    );
    check_environment(
        "",
        &[("FLOCKMQ__REWRITE__0__SOURCE", "a")],
        "FLOCKMQ__REWRITE__0__SOURCE: rewrite.0.pattern: must be set",
    );
    let many = rule("", "").repeat(257);
    check(&many, "node.toml:1026: rewrite.256.source: the limit of 256 rules is reached");
}

#[test]
fn invalid_auto_subscribe_is_reported_with_key_and_reason() {
    check("[[auto_subscribe]]\nqos = 1", "node.toml:1: auto_subscribe.0.filter: must be set");
    check(
        "[[auto_subscribe]]\nfilter = 'a/${name}'",
        "node.toml:2: auto_subscribe.0.filter: unknown placeholder \"name\": use ${clientid}, ${username} or a \
         group of the pattern",
    );
    check(
        "[[auto_subscribe]]\nfilter = '$share//a'",
        "node.toml:2: auto_subscribe.0.filter: a share name must not be empty",
    );
    check(
        "[[auto_subscribe]]\nfilter = '$share/g/a'\nno_local = true",
        "node.toml:3: auto_subscribe.0.no_local: a shared subscription does not support this option",
    );
    check(
        "[[auto_subscribe]]\nfilter = 'a'\nqos = 3",
        "node.toml:3: auto_subscribe.0.qos: 3 is out of range: from 0 to 2",
    );
    check(
        "[[auto_subscribe]]\nfilter = 'a'\nretain_handling = -1",
        "node.toml:3: auto_subscribe.0.retain_handling: -1 is out of range: from 0 to 2",
    );
    let many = "[[auto_subscribe]]\nfilter = 'a'\n".repeat(65);
    check(&many, "node.toml:130: auto_subscribe.64.filter: the limit of 64 is reached");
}

#[test]
fn invalid_auth_rule_is_reported_with_key_and_line() {
    let check_rule = |lines: &str, expected: &str| {
        let text = format!("[auth]\npassword_file = \"x\"\n[[auth.rule]]\npermission = \"deny\"\n{lines}");
        check(&text, &format!("node.toml:5: auth.rule.0.{expected}"));
    };
    check_rule(
        "action = \"read\"",
        "action: expected \"all\" or \"publish\" or \"subscribe\", found \"read\"",
    );
    check_rule("topic = [\"a\", \"a#\"]", "topic.1: # must be a whole level, and the last one");
    check_rule(
        "topic = [\"$delayed/5/a\"]",
        "topic.0: rules see the topic without $delayed/ and the seconds: omit them",
    );
    check_rule("user = [\"\"]", "user.0: a name cannot be empty");
    check_rule("user = []", "user: the list is empty and would match nothing: omit it to match everything");
    check_rule(
        "address = [\"10.0.0.0/33\"]",
        "address.0: expected a network such as \"10.0.0.0/8\" or \"2001:db8::/32\", found \"10.0.0.0/33\"",
    );
    check_rule("qos = [3]", "qos.0: 3 is out of range: from 0 to 2");
    check_rule(
        "retain = true",
        "retain: retain applies only to publishing: the rule needs action = \"publish\"",
    );
    check_rule("topics = [\"a\"]", "topics: unknown key, did you mean \"topic\"?");
    check("[[auth.rule]]\ntopic = [\"a\"]", "node.toml:1: auth.rule.0.permission: must be set");
    check("[[auth.rules]]", "node.toml:1: auth.rules: unknown key, did you mean \"rule\"?");
    check(
        "[auth]\nno_match = \"no\"",
        "node.toml:2: auth.no_match: expected \"allow\" or \"deny\", found \"no\"",
    );
    let unproven = "user names cannot be verified: set auth.password_file";
    check(
        "[[auth.rule]]\npermission = \"deny\"\nuser = [\"fin\"]",
        &format!("node.toml:3: auth.rule.0.user: {unproven}"),
    );
    check(
        "[[auth.rule]]\npermission = \"allow\"\ntopic = [\"%u/#\"]",
        &format!("node.toml:3: auth.rule.0.topic: {unproven}"),
    );
    check_environment(
        "",
        &[("FLOCKMQ__AUTH__RULE__0__PERMISSION", "deny"), ("FLOCKMQ__AUTH__RULE__0__TOPIC", "a/#/b")],
        "FLOCKMQ__AUTH__RULE__0__TOPIC: auth.rule.0.topic.0: # must be a whole level, and the last one",
    );
    let many = "[[auth.rule]]\npermission = \"deny\"\n".repeat(1_001);
    check(&many, "node.toml:2001: auth.rule.1000.permission: the limit of 1000 rules is reached");
}

#[test]
fn raft_keys_without_a_use_say_what_replaces_them() {
    let check = |line: &str, problem: &str| {
        let key = line.split(' ').next().unwrap();
        let text = format!("[cluster]\nconsistency = \"raft\"\n[cluster.raft]\n{line}\n");
        let error = load_with(&text, &[], &Overrides::default()).expect_err(line);
        assert!(error.starts_with(&format!("node.toml:4: cluster.raft.{key}: {problem}")), "{error}");
    };
    check("batch_append = true", "Batching is automatic, and");
    check("max_inflight_msgs = 256", "Each node has one batch in flight");
    check("skip_bcast_commit = false", "Every node must learn of a commit immediately, because");
    check("health = { exit_code = 1 }", "These keys are under [cluster.health]");
    check("leader_id = 1", "Leaders are elected");
    check("grpc_timeout = \"6s\"", "Raft uses the links between nodes");
    check("task_exec_queue_max = 1", "Raft uses the links between nodes");
    check("pre_vote = false", "This protects the cluster");
    check("read_only_option = \"LeaseBased\"", "Reads use a quorum");
    check("election_tick = 5", "5 ticks is too few");
    check(
        "election_tick = 20",
        "an election may take 4s 450ms, and leases last cluster.dead_after, 2s 500ms",
    );
    check("voters = [\"a\", \"a\"]", "\"a\" is listed twice");
}

#[test]
fn raft_mode_needs_sessions_and_the_suback_barrier() {
    check(
        "[cluster]\nconsistency = \"raft\"\nsessions = false",
        "node.toml:2: cluster.consistency: Raft mode needs cluster.sessions = true",
    );
    check(
        "[cluster]\nconsistency = \"raft\"\nsuback = \"local\"",
        "node.toml:2: cluster.consistency: a SUBACK waits for all nodes in Raft mode: remove cluster.suback",
    );
}

const STREAM: &str = "[[stream]]\nname = 'climate'\nsource = 'sensors/#'\n";

#[test]
fn invalid_stream_is_reported_with_key_and_reason() {
    let many: String = (0..257).map(|number| STREAM.replace("climate", &number.to_string())).collect();
    for (text, expected) in [
        ("[[stream]]\nsource = '#'".to_owned(), "1: stream.0.name: must be set"),
        ("[[stream]]\nname = 'a'".to_owned(), "1: stream.0.source: must be set"),
        ("[stream]\nname = 'a'".to_owned(), "1: stream: expected sections [[stream]] in double brackets"),
        (STREAM.replace("source", "sorce"), "3: stream.0.sorce: unknown key, did you mean \"source\"?"),
        (STREAM.replace("climate", "a/b"), "2: stream.0.name: \"a/b\" is not a valid name"),
        (STREAM.replace("sensors/#", "#/a"), "3: stream.0.source: "),
        (STREAM.replace("sensors", "$stream/a"), "3: stream.0.source: no message has a topic in $stream/"),
        (STREAM.repeat(2), "5: stream.1.name: another stream is also named \"climate\""),
        (format!("{STREAM}max_age = '0s'"), "4: stream.0.max_age: 0s is out of range: from 1s to 100years"),
        (
            format!("{STREAM}max_bytes = 100"),
            "4: stream.0.max_bytes: 100 is out of range: from 1048576 bytes",
        ),
        (many, "770: stream.256.name: the limit of 256 streams is reached"),
    ] {
        let error = load_with(&text, &[], &Overrides::default()).expect_err(&text);
        assert!(error.starts_with(&format!("node.toml:{expected}")), "{error}");
    }
    let config =
        load_with(&format!("{STREAM}[cluster]\nsessions = false"), &[], &Overrides::default()).unwrap();
    let error = flockmq::node::check(&config).unwrap_err().to_string();
    assert!(
        error.contains(":2: stream.0.name: a stream in a cluster needs cluster.sessions = true"),
        "{error}"
    );
}

#[test]
fn stream_from_the_environment_is_shown_with_its_defaults() {
    let variables = [("FLOCKMQ__STREAM__0__NAME", "climate"), ("FLOCKMQ__STREAM__0__SOURCE", "sensors/#")];
    let config = load_with("", &variables, &Overrides::default()).unwrap();
    let effective = config.effective();
    let line =
        |(key, value, _): (&str, &str, _)| Some(format!("{} = {value}", key.strip_prefix("stream.0.")?));
    let shown: Vec<String> = effective.iter().filter_map(line).collect();
    assert_eq!(shown.len(), 5, "{shown:?}");
    for text in [STREAM.to_owned(), format!("[[stream]]\n{}", shown.join("\n"))] {
        assert_eq!(load_with(&text, &[], &Overrides::default()).unwrap().streams, config.streams);
    }
}
