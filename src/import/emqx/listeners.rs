//! EMQX's listeners. One that would admit other clients than in EMQX is left out.

use toml::{Table, Value};

use super::draft::{Draft, put, table};
use super::general::{self, address, number, size};
use super::tree::Node;
use crate::mosquitto::{ImportError, Weight};

/// EMQX's types, each with ours and the port of its listener `default`, which exists unless it is removed.
const TYPES: [(&str, &str, &str); 5] = [
    ("tcp", "tcp", "1883"),
    ("ssl", "tls", "8883"),
    ("ws", "ws", "8083"),
    ("wss", "wss", "8084"),
    ("quic", "quic", "14567"),
];

const EXAMPLE_CERTIFICATE: &str = "etc/certs/cert.pem";

pub(super) fn write(draft: &mut Draft<'_>, root: &Node, needs_login: bool) -> Result<(), ImportError> {
    for (kind, own, port) in TYPES {
        let section = format!("listeners.{kind}");
        let implied = Node::subject(root.place.clone(), format!("{section}.default"));
        let is_implied = kind != "quic" && root.get(&implied.key).is_none();
        if is_implied && matches!(kind, "ssl" | "wss") && draft.read(EXAMPLE_CERTIFICATE).is_err() {
            draft.remark(
                &implied,
                format!("EMQX also opens port {port} with its example certificate, which is not here"),
            );
        } else if is_implied {
            add(draft, root, &implied, (own, "default", port), needs_login);
        }
        for (name, listener) in root.fields(&section).filter(|(_, it)| it.is_enabled()) {
            add(draft, root, listener, (own, name, port), needs_login);
        }
    }
    if draft.sections("listener").next().is_some() {
        return Ok(());
    }
    let reasons = draft
        .notes
        .iter()
        .filter(|note| note.weight == Weight::Missing && note.subject.starts_with("listeners"));
    Err(ImportError(format!(
        "no listener can be converted{}",
        String::from_iter(reasons.map(|it| format!("; {it}")))
    )))
}

fn add(
    draft: &mut Draft<'_>,
    root: &Node,
    listener: &Node,
    (kind, name, port): (&str, &str, &str),
    needs_login: bool,
) {
    let keys = table! { "type" => kind, "name" => format!("{kind}-{name}"), "bind" => address(listener.text("bind").unwrap_or(port)) };
    let added = translate(draft, root, listener, keys).and_then(|keys| draft.append("listener", keys));
    if let Err(problem) = added {
        return draft.leave_out(listener, problem, "listener");
    }
    // The sources exist only in the whole configuration, so this part is added after the check.
    if listener.text("enable_authn") == Some("false") && needs_login {
        let only_rules = draft
            .sections("auth.source")
            .filter_map(|it| it["name"].as_str())
            .filter(|it| it.starts_with("acl-"));
        let auth = table! { "allow_anonymous" => true, "sources" => Vec::from_iter(only_rules) };
        let last = draft.config["listener"].as_array_mut().and_then(|all| all.last_mut()?.as_table_mut());
        last.into_iter().for_each(|it| put(it, "auth", auth.clone()));
        draft.remark(
            listener.nearest("enable_authn"),
            "a client that sends the name of a built-in user needs its password here too, and is a superuser if that user is",
        );
    }
}

fn translate(draft: &mut Draft<'_>, root: &Node, listener: &Node, mut keys: Table) -> Result<Table, String> {
    if !matches!(listener.texts("access_rules")[..], [] | ["allow all"]) {
        return Err("a listener has no access_rules: use a firewall, or bans".to_owned());
    }
    if listener.text("enable_authn") == Some("quick_deny_anonymous") {
        let takes_nameless = |it: &Value| {
            it.get("ask_anonymous").and_then(Value::as_bool) == Some(true)
                || it["type"].as_str() == Some("jwt")
        };
        if draft.config["auth"]["allow_anonymous"].as_bool() == Some(true) {
            return Err("only an authenticator can refuse the clients without a user name".to_owned());
        } else if draft.sections("auth.source").any(takes_nameless) {
            draft.missing(
                listener.nearest("enable_authn"),
                "the authenticators also decide on clients without a user name",
            );
        }
    }
    if !listener.items("authentication").is_empty() {
        return Err("a listener's own authentication needs [listener.auth]".to_owned());
    }
    let zone = listener.text("zone").unwrap_or("default");
    let zone = root.get("zones").and_then(|zones| zones.field(zone)?.get("mqtt"));
    let mut limits = general::mqtt(draft, zone, false);
    keys.extend(
        listener.text("max_connections").and_then(number).map(|it| ("max_connections".to_owned(), it)),
    );
    keys.extend(rate(listener, "max_conn_rate", number).map(|it| ("max_connect_rate".to_owned(), it)));
    limits.extend(rate(listener, "messages_rate", number).map(|it| ("max_message_rate".to_owned(), it)));
    limits.extend(rate(listener, "bytes_rate", size).map(|it| ("max_byte_rate".to_owned(), it)));
    keys.extend((!limits.is_empty()).then(|| ("mqtt".to_owned(), limits.into())));
    if listener.flag("proxy_protocol") == Some(true) {
        put(&mut keys, "proxy_protocol_from", vec!["0.0.0.0/0", "::/0"]);
        draft.remark(
            listener.nearest("proxy_protocol"),
            "narrow proxy_protocol_from to the addresses of the load balancers",
        );
    }
    if let Some(mountpoint) = listener.text("mountpoint").filter(|it| !it.is_empty()) {
        put(
            &mut keys,
            "mountpoint",
            Some(mountpoint)
                .filter(|it| !it.contains("${"))
                .ok_or("a mountpoint cannot contain placeholders")?,
        );
        let text =
            "unlike in EMQX, ACL rules see topics with the mountpoint: add it to the rules for these clients";
        draft.missing(listener.nearest("mountpoint"), text);
    }
    let kind = keys["type"].as_str().unwrap_or_default().to_owned();
    if kind.starts_with("ws") {
        put(&mut keys, "path", listener.text("websocket.mqtt_path").unwrap_or("/mqtt"));
        let origins = listener.texts("websocket.check_origins");
        if listener.flag("websocket.check_origin_enable") == Some(true) {
            put(
                &mut keys,
                "allowed_origins",
                if origins.is_empty() { vec!["http://localhost:18083"] } else { origins },
            );
        }
    }
    if kind != "tcp" && kind != "ws" {
        let name =
            zone.and_then(|it| it.get("peer_cert_as_username")).or(root.get("mqtt.peer_cert_as_username"));
        let tls = tls(draft, listener, name)?;
        put(&mut keys, "tls", tls);
    }
    root.text("mqtt.peer_cert_as_username");
    Ok(keys)
}

fn tls(draft: &mut Draft<'_>, listener: &Node, user_name: Option<&Node>) -> Result<Table, String> {
    let (options, mut keys) = (listener.nearest("ssl_options"), Table::new());
    if options.flag("enable_crl_check") == Some(true) {
        return Err("revoked certificates must be listed in the file listener.tls.crl".to_owned());
    }
    let verifies = options.text("verify") == Some("verify_peer");
    let is_required = options.flag("fail_if_no_peer_cert") == Some(true);
    match user_name.and_then(Node::as_text).filter(|_| verifies) {
        None | Some("disabled") => {}
        Some(field @ ("cn" | "dn")) => put(&mut keys, "user_name", field),
        Some(_) => return Err("a certificate gives only its cn or its dn as the user name".to_owned()),
    }
    for (key, own, default) in [
        ("certfile", "cert", "cert.pem"),
        ("keyfile", "key", "key.pem"),
        ("cacertfile", "client_ca", "cacert.pem"),
    ] {
        let path = options.text(key).map_or_else(|| format!("etc/certs/{default}"), str::to_owned);
        if own != "client_ca" || verifies {
            put(&mut keys, own, draft.copy(options.nearest(key), &path, default));
        }
    }
    if verifies {
        put(&mut keys, "client_cert", if is_required { "required" } else { "optional" });
    }
    if options.text("password").is_some_and(|it| !it.is_empty()) {
        return Err("the key must not be encrypted: decrypt it with `openssl pkey`, and remove the password"
            .to_owned());
    }
    let versions = options.texts("versions");
    if versions == ["tlsv1.3"] {
        put(&mut keys, "min_version", "1.3");
    } else if versions.iter().any(|it| matches!(*it, "tlsv1" | "tlsv1.1")) {
        draft.missing(options.nearest("versions"), "clients need TLS 1.2 or 1.3");
    }
    Ok(keys)
}

/// Reads a rate per second. A rate for another period stays unread.
fn rate(listener: &Node, key: &str, convert: fn(&str) -> Option<Value>) -> Option<Value> {
    let node = listener.get(key)?;
    let text = node.peek()?;
    let value = convert(text.strip_suffix("/s").or(text.strip_suffix("/1s")).unwrap_or(text));
    if value.is_some() || text == "infinity" {
        node.skip();
    }
    value
}
