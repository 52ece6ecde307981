//! The node, its cluster, its HTTP port, and the settings of MQTT.

use toml::{Table, Value};

use super::draft::{Draft, HIDDEN, duration, put, table};
use super::tree::Node;

const CLUSTER_PORT: u16 = 7946;

/// Cookies from EMQX's examples, which are no secret.
const PUBLIC_COOKIES: [&str; 3] = ["emqxsecretcookie", "emqx50elixir", HIDDEN];

type Convert = fn(&str) -> Option<Value>;

/// The keys of `mqtt` that have a counterpart, each with EMQX's default. A default is written only where it is
/// `is_kept`: elsewhere FlockMQ's own default admits at least as much.
const MQTT: [(&str, &str, bool, &str, Convert); 18] = [
    ("max_packet_size", "1MB", false, "max_packet_size", size),
    ("max_clientid_len", "65535", true, "max_client_id_len", number),
    ("max_topic_levels", "128", false, "max_topic_levels", number),
    ("max_topic_alias", "65535", true, "topic_alias_maximum", number),
    ("max_qos_allowed", "2", false, "max_qos", number),
    ("max_inflight", "32", true, "max_inflight", number),
    ("max_awaiting_rel", "100", false, "receive_maximum", receive_maximum),
    ("max_mqueue_len", "1000", false, "max_queue", |text| limit(text, "auto".into())),
    ("max_subscriptions", "infinity", true, "max_subscriptions_per_client", |text| {
        limit(text, 10_000_000.into())
    }),
    ("server_keepalive", "disabled", false, "max_keep_alive", |text| limit(text, 65_535.into())),
    ("server_keepalive", "disabled", false, "min_keep_alive", |text| limit(text, 0.into())),
    ("message_expiry_interval", "infinity", false, "queue_expiry", |text| {
        Some(if text == "infinity" { "never".into() } else { duration(text).into() })
    }),
    ("mqueue_store_qos0", "true", true, "queue_qos0", flag),
    ("retain_available", "true", false, "retain_available", flag),
    ("wildcard_subscription", "true", false, "wildcard_available", flag),
    ("shared_subscription", "true", false, "shared_available", flag),
    ("use_username_as_clientid", "false", false, "use_username_as_clientid", flag),
    ("response_information", "", false, "response_information", |text| Some(text.into())),
];

/// Keys of other sections with their counterparts and defaults.
const OTHERS: [(&str, &str, &str, Convert); 6] = [
    ("mqtt.shared_subscription_strategy", "round_robin", "shared.strategy", |text| Some(text.into())),
    ("retainer.max_payload_size", "1MB", "retained.max_payload", size),
    ("retainer.backend.max_retained_messages", "0", "retained.max_messages", number),
    ("delayed.max_delayed_messages", "0", "delayed.max_messages", number),
    ("node.name", "", "node.name", |text| Some(text.into())),
    ("dashboard.token_expired_time", "60m", "emqx.token_lifetime", |text| Some(duration(text).into())),
];

pub(super) fn write(draft: &mut Draft<'_>, root: &Node) {
    draft.put("data_dir", draft.request.directory.join("data").to_string_lossy().into_owned());
    // EMQX lets clients publish on `$` topics, drops the oldest queued message, and binds no session to a user.
    draft.put("sys.client_topics", true);
    let limits = mqtt(draft, root.get("mqtt"), true);
    draft.put("mqtt", limits);
    draft.put("mqtt.queue_drop", "oldest");
    draft.put("auth.bind_sessions", false);
    draft.put("auth.disconnect_on_password_change", false);
    let events = ["client_connected", "client_disconnected"]
        .map(|it| root.flag(&format!("sys_topics.sys_event_messages.{it}")));
    draft.put(
        "emqx",
        table! {
            "access" => true, "api" => true, "client_events" => events != [Some(false); 2], "extend_tokens" => true,
            "bans_disconnect" => false,
        },
    );
    if events.iter().filter(|it| **it == Some(false)).count() == 1 {
        draft.missing(
            root.nearest("sys_topics.sys_event_messages"),
            "connects and disconnects are published together",
        );
    }
    if let Some(groups) = root.get("broker.shared_subscription_group").filter(|it| !it.children().is_empty())
    {
        draft.missing(groups, "all groups have the strategy of shared.strategy");
    }
    if root.text("mqtt.retry_interval").is_some_and(|it| it != "infinity") {
        draft.remark(root.nearest("mqtt.retry_interval"), "a message is sent again only after a reconnect");
    }
    for (key, default, own, convert) in OTHERS {
        if let Some(value) = changed(root.get(key), Some(default), convert) {
            draft.set(root.nearest(key), own, value);
        }
    }
    root.text("mqtt.session_expiry_interval");
    draft.remark(root.nearest("mqtt"), "persistent MQTT 3 sessions do not expire");
    for (section, text) in [("retainer", "retained messages are kept"), ("delayed", "$delayed/ works")] {
        if let Some(node) = root.get(section).filter(|it| !it.is_enabled()) {
            draft.missing(node, format!("this cannot be turned off: {text}"));
        }
    }
    if let Some(node) =
        root.get("durable_sessions").inspect(|it| it.skip()).filter(|it| it.flag("enable") == Some(true))
    {
        draft.remark(node, "all persistent sessions are durable, but those of EMQX are not imported");
    }
    write_flapping(draft, root);
    let is_cluster = write_cluster(draft, root);
    match root.flag("mqtt.exclusive_subscription") {
        Some(true) if is_cluster => {
            draft.missing(root.nearest("mqtt.exclusive_subscription"), "only a single node has $exclusive/")
        }
        flag => draft.put("mqtt.exclusive_available", flag.unwrap_or(false)),
    }
    write_http(draft, root);
}

/// Translates a section `mqtt`. A zone has no defaults of its own.
pub(super) fn mqtt(draft: &mut Draft<'_>, section: Option<&Node>, has_defaults: bool) -> Table {
    let mut values = Vec::new();
    for (key, default, is_kept, own, convert) in MQTT {
        let node = section.and_then(|it| it.get(key));
        let given = changed(node, has_defaults.then_some(default), convert);
        values.push((node, own, given.or_else(|| convert(default).filter(|_| is_kept && has_defaults))));
    }
    if let Some(section) = section {
        let multiplier = keep_alive_multiplier(section).filter(|it| *it != 1.5 || !has_defaults);
        values.push((
            Some(section.nearest("keepalive_multiplier")),
            "keep_alive_multiplier",
            multiplier.map(Value::from),
        ));
    }
    let mut limits = Table::new();
    for (node, own, value) in values {
        let Some(value) = value else { continue };
        match draft.check(&format!("mqtt.{own}"), value.clone()) {
            Ok(()) => put(&mut limits, own, value),
            Err(problem) => node.into_iter().for_each(|it| draft.missing(it, problem.clone())),
        }
    }
    limits
}

/// The older `keepalive_backoff` is half of the multiplier, and counts unless the multiplier differs from its default.
fn keep_alive_multiplier(section: &Node) -> Option<f64> {
    let read = |key| {
        let node = section.get(key)?;
        node.peek()?.parse::<f64>().ok().inspect(|_| node.skip())
    };
    let (multiplier, backoff) = (read("keepalive_multiplier"), read("keepalive_backoff"));
    multiplier.filter(|it| (it * 100.0).round() != 150.0).or(backoff.map(|it| 2.0 * it)).or(multiplier)
}

/// The converted value of a key that differs from its default. One that cannot be converted stays unread.
fn changed(node: Option<&Node>, default: Option<&str>, convert: Convert) -> Option<Value> {
    let (node, text) = node.and_then(|it| Some((it, it.peek()?)))?;
    let value = convert(text).filter(|_| Some(text) != default);
    if value.is_some() || Some(text) == default || text == "infinity" {
        node.skip();
    }
    value
}

/// A number, or `unlimited` for EMQX's ways to say that there is no limit.
fn limit(text: &str, unlimited: Value) -> Option<Value> {
    if matches!(text, "0" | "infinity" | "disabled") { Some(unlimited) } else { number(text) }
}

/// EMQX limits only the messages of QoS 2, so a low limit must not reach those of QoS 1.
fn receive_maximum(text: &str) -> Option<Value> {
    let count = limit(text, 65_535.into())?.as_integer()?;
    Some(count.clamp(256, 65_535).into())
}

fn write_flapping(draft: &mut Draft<'_>, root: &Node) {
    let is_on = root.flag("flapping_detect.enable") == Some(true);
    for (_, zone) in root.fields("zones") {
        let Some(own) = zone.get("flapping_detect").inspect(|it| it.skip()) else { continue };
        if is_on || own.flag("enable") == Some(true) {
            draft.missing(own, "all listeners have the settings of the global flapping_detect");
        }
    }
    if let Some(flapping) =
        root.get("flapping_detect").inspect(|it| it.skip()).filter(|it| it.flag("enable") == Some(true))
    {
        let time = |key, default| duration(flapping.text(key).unwrap_or(default));
        let count = flapping.text("max_count").and_then(number).unwrap_or(15.into());
        let keys = table! { "max_connects" => count, "window" => time("window_time", "1m"), "ban_time" => time("ban_time", "5m") };
        draft.set(flapping, "flapping", keys);
    }
}

/// Translates rewrites and automatic subscriptions.
pub(super) fn write_topics(draft: &mut Draft<'_>, root: &Node, restricts_topics: bool) {
    for (key, text) in [
        ("rewrite", "ACL rules see the rewritten topic, and in EMQX the original one: check the rules"),
        (
            "auto_subscribe.topics",
            "unlike in EMQX, a client gets these subscriptions only if the ACL allows them",
        ),
    ] {
        if restricts_topics && !root.items(key).is_empty() {
            draft.missing(root.nearest(key), text);
        }
    }
    for rule in root.items("rewrite") {
        let text = |key| rule.text(key).unwrap_or_default();
        let keys = table! {
            "action" => text("action"), "source" => text("source_topic"), "pattern" => text("re"), "target" => text("dest_topic"),
        };
        draft.append("rewrite", keys).unwrap_or_else(|problem| draft.leave_out(rule, problem, "rewrite"));
    }
    if 1 < root.items("rewrite").len() {
        draft.remark(root.nearest("rewrite"), "a rewrite whose pattern does not match leads to the next one");
    }
    for topic in root.items("auto_subscribe.topics") {
        let level = |key| topic.text(key).and_then(|it| it.parse::<i64>().ok()).unwrap_or_default();
        let keys = table! {
            "filter" => topic.text("topic").unwrap_or_default(), "qos" => level("qos"), "retain_handling" => level("rh"),
            "no_local" => level("nl") == 1, "retain_as_published" => level("rap") == 1,
        };
        draft
            .append("auto_subscribe", keys)
            .unwrap_or_else(|problem| draft.leave_out(topic, problem, "subscription"));
    }
}

/// Returns whether the node is a member of a cluster.
fn write_cluster(draft: &mut Draft<'_>, root: &Node) -> bool {
    let Some(cluster) = root.get("cluster") else { return false };
    let text = |key, default| cluster.text(key).unwrap_or(default);
    let mut keys = table! { "listen" => format!("0.0.0.0:{CLUSTER_PORT}"), "advertise" => "auto", "name" => text("name", "emqxcl") };
    let seeds: Vec<String> = match text("discovery_strategy", "manual") {
        "static" => {
            let hosts =
                cluster.texts("static.seeds").into_iter().map(|seed| seed.rsplit('@').next().unwrap_or(seed));
            hosts.map(|host| format!("{}:{CLUSTER_PORT}", bracketed(host))).collect()
        }
        "dns" if text("dns.record_type", "a") == "srv" => {
            draft.remark(cluster, format!("the SRV records must name the port {CLUSTER_PORT}"));
            vec![format!("srv:{}", text("dns.name", "localhost"))]
        }
        "dns" => vec![format!("{}:{CLUSTER_PORT}", text("dns.name", "localhost"))],
        "etcd" => Vec::from_iter(
            cluster
                .texts("etcd.server")
                .iter()
                .map(|it| format!("etcd:{it}/{}", text("etcd.prefix", "emqxcl"))),
        ),
        "k8s" => {
            draft.remark(
                cluster,
                format!("the service needs the port {CLUSTER_PORT} with the name \"cluster\""),
            );
            vec![format!("k8s:{}/{}", text("k8s.namespace", "default"), text("k8s.service_name", "emqx"))]
        }
        _ => Vec::new(),
    };
    if cluster.flag("etcd.ssl_options.enable") == Some(true) {
        draft.missing(cluster.nearest("etcd.ssl_options"), "set these files in [cluster.etcd]");
    }
    if !cluster.items("links").is_empty() {
        draft.missing(cluster.nearest("links"), "there is no cluster linking: use a bridge of the type mqtt");
    }
    if seeds.is_empty() {
        draft.remark(cluster, "without seeds this node is standalone: `flockmq invite` adds others");
        return false;
    }
    put(&mut keys, "node_address", seeds);
    let cookie = root.text("node.cookie").filter(|it| 16 <= it.len() && !PUBLIC_COOKIES.contains(it));
    put(&mut keys, "secret", cookie.unwrap_or("a stand-in for the check"));
    if let Err(problem) = draft.check("cluster", keys.clone().into()) {
        draft.leave_out(cluster, problem, "cluster");
        return false;
    }
    if cookie.is_none() {
        let reason = "the cookie is hidden, short or public, so all nodes need a new secret from `openssl rand -hex 32`";
        keys.remove("secret");
        put(&mut keys, "secret_file", draft.demand(root.nearest("node.cookie"), "cluster-secret", reason));
    }
    draft.put("cluster", keys);
    true
}

fn write_http(draft: &mut Draft<'_>, root: &Node) {
    let bind = |name: &str, default| {
        let listener = root.get(&format!("dashboard.listeners.{name}"));
        let text = listener.and_then(|it| it.text("bind")).unwrap_or(default);
        (text != "0" && listener.is_none_or(Node::is_enabled)).then(|| address(text))
    };
    let (plain, secure, https) =
        (bind("http", "18083"), bind("https", "0"), root.nearest("dashboard.listeners.https"));
    if let Some(address) = draft.request.http {
        return draft.put("http.bind", address.to_string());
    }
    if let Some(address) = plain.as_ref().or(secure.as_ref()) {
        draft.set(root.nearest("dashboard.listeners"), "http.bind", address.as_str());
    }
    match (plain, secure) {
        (Some(_), Some(_)) => {
            draft.missing(https, "FlockMQ has one HTTP port, so only the plain one is opened")
        }
        (None, Some(_)) => {
            for (key, own, default) in [("certfile", "cert", "cert.pem"), ("keyfile", "key", "key.pem")] {
                let path = https.text(&format!("ssl_options.{key}")).or(https.text(key)).map(str::to_owned);
                let copy =
                    draft.copy(https, &path.unwrap_or_else(|| format!("etc/certs/{default}")), default);
                draft.put(&format!("http.tls.{own}"), copy);
            }
        }
        (_, None) => {}
    }
}

/// One of EMQX's `bind` values, which may be a port alone.
pub(super) fn address(bind: &str) -> String {
    match bind.rsplit_once(':') {
        None => format!("0.0.0.0:{bind}"),
        Some(("", port)) => format!("0.0.0.0:{port}"),
        Some((host, port)) => format!("{}:{port}", bracketed(host)),
    }
}

fn bracketed(host: &str) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.to_owned() }
}

pub(super) fn number(text: &str) -> Option<Value> {
    text.parse::<i64>().ok().map(Value::from)
}

/// EMQX's units are powers of 1,024.
pub(super) fn size(text: &str) -> Option<Value> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let power = ["", "KB", "MB", "GB"]
        .iter()
        .position(|it| unit.eq_ignore_ascii_case(it))
        .or((unit == "B").then_some(0))?;
    digits.parse::<i64>().ok()?.checked_mul(1 << (10 * power)).map(Value::from)
}

fn flag(text: &str) -> Option<Value> {
    text.parse::<bool>().ok().map(Value::from)
}
