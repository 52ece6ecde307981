//! Hints for lines that are not valid TOML, and for keys of other brokers. No hint includes a value, which might be a
//! secret.

/// Quotation marks that word processors and phones write.
const TYPOGRAPHIC: &[char] = &['“', '”', '„', '‟', '‘', '’', '‚', '«', '»', '″'];
/// Line prefixes that are characteristic of mosquitto.conf.
const MOSQUITTO: &[&str] = &[
    "listener ",
    "pid_file ",
    "user ",
    "topic ",
    "address ",
    "cafile ",
    "certfile ",
    "keyfile ",
    "bind_address ",
    "max_queued_messages ",
    "max_inflight_messages ",
    "port ",
    "allow_anonymous ",
    "persistence ",
    "persistence_location ",
    "password_file ",
    "acl_file ",
    "log_dest ",
    "log_type ",
    "per_listener_settings ",
    "include_dir ",
    "connection ",
    "protocol ",
    "max_connections ",
    "autosave_interval ",
];

/// A message to show instead of the parser's; `None` if the parser's is best.
pub(super) fn hint(line: &str) -> Option<&'static str> {
    let line = line.trim();
    let line = line.split(" #").next().unwrap_or_default().trim_end();
    if line.starts_with('#') {
        return None;
    }
    if line.contains(TYPOGRAPHIC) {
        return Some("use straight quotation marks: \"");
    }
    if line.starts_with("```") {
        return Some("this line belongs to the page that the text was copied from: remove it");
    }
    if line.contains('\u{a0}') {
        return Some("there is a no-break space, probably copied from a web page: use an ordinary space");
    }
    if line.starts_with(';') || line.starts_with("//") {
        return Some("a comment begins with #");
    }
    let Some((key, value)) = line.split_once('=') else {
        if line.starts_with('{') {
            return Some(
                "this looks like JSON: the file is TOML, with sections as [name] and lines as key = value",
            );
        }
        if MOSQUITTO.iter().any(|word| line.starts_with(word)) {
            return Some("this looks like a mosquitto.conf: `flockmq import mosquitto FILE` converts it");
        }
        let is_yaml = line.split_once(':').is_some_and(|(key, value)| {
            let is_word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
            key.trim_start_matches("- ").chars().all(is_word)
                && !key.is_empty()
                && (value.is_empty() || value.starts_with(' '))
        });
        return (is_yaml || line == "---").then_some(
            "this looks like YAML: the file is TOML, with sections as [name] and lines as key = value",
        );
    };
    let (key, value) = (key.trim(), value.trim());
    if key.contains(' ') && !key.starts_with('"') {
        return Some("a key is one word: key = value");
    }
    match value.to_ascii_lowercase().as_str() {
        "" => Some("the value is missing"),
        "yes" | "on" | "true" => Some("write true"),
        "no" | "off" | "false" => Some("write false"),
        _ if value.starts_with('"') && value.get(2..4) == Some(":\\") => {
            Some("a path with backslashes must be in single quotation marks: key = 'C:\\data'")
        }
        _ if value.starts_with('"') && has_unknown_escape(value) => {
            Some(r"text with backslashes must be in single quotation marks: key = '\w+'")
        }
        _ if value.starts_with(['"', '\'', '[', '{']) => None,
        // A number with a unit, an address, a name, a path.
        _ if value.chars().any(|c| c.is_alphabetic() || matches!(c, ':' | '/' | '~' | '$'))
            || 1 < value.matches('.').count() =>
        {
            Some("text must be in quotation marks: key = \"value\"")
        }
        _ => None,
    }
}

/// The setting that takes the place of a discovery key of EMQ or EMQX.
pub(super) fn counterpart(section: &str, key: &str) -> Option<&'static str> {
    Some(match (section, key) {
        ("cluster", "seeds" | "static") | ("cluster.dns", "name") => {
            r#"cluster.node_address = ["HOST:PORT"]"#
        }
        ("cluster", "discovery" | "discovery_strategy") => {
            "cluster.node_address, whose seeds are host:port or begin with srv:, etcd:, k8s: or mcast:"
        }
        ("cluster.dns", "record_type") => r#"cluster.node_address = ["NAME:PORT"] or ["srv:NAME"]"#,
        ("cluster.etcd", "server" | "prefix") => r#"cluster.node_address = ["etcd:http://HOST:PORT/PREFIX"]"#,
        ("cluster.etcd", "node_ttl") => "cluster.etcd.ttl",
        ("cluster.k8s", "namespace" | "service_name") => {
            r#"cluster.node_address = ["k8s:NAMESPACE/SERVICE"]"#
        }
        ("cluster.k8s", "apiserver") => "cluster.k8s.server",
        ("cluster.mcast", "addr" | "ports") => r#"cluster.node_address = ["mcast:ADDRESS:PORT"]"#,
        ("cluster.mcast", "iface") => "cluster.mcast.interface",
        ("mqtt", "max_queued_messages" | "max_mqueue_len") => "mqtt.max_queue",
        ("mqtt", "max_inflight_messages") => "mqtt.max_inflight",
        _ => return None,
    })
}

/// Whether a backslash begins something that is no escape of TOML, as in a regular expression.
fn has_unknown_escape(value: &str) -> bool {
    let is_escape = |rest: &str| rest.starts_with(['b', 'e', 'f', 'n', 'r', 't', 'u', 'U', 'x', '"']);
    !value.replace(r"\\", "").split('\\').skip(1).all(is_escape)
}

#[cfg(test)]
mod tests {
    use super::hint;

    #[test]
    fn common_toml_mistakes_get_a_hint() {
        for (line, words) in [
            ("allow_anonymous = no", Some("write false")),
            ("allow_anonymous = Yes # for now", Some("write true")),
            ("bind = 0.0.0.0:1883", Some("quotation marks: key")),
            ("bind = 0.0.0.0", Some("quotation marks: key")),
            ("max_packet_size = 16MiB", Some("quotation marks: key")),
            ("data_dir = /var/lib/flockmq", Some("quotation marks: key")),
            ("data_dir = “/var/lib/flockmq”", Some("straight")),
            ("listener 1883 0.0.0.0", Some("mosquitto")),
            ("pid_file /run/mosquitto/mosquitto.pid", Some("mosquitto")),
            ("allow_anonymous true", Some("mosquitto")),
            ("http:", Some("YAML")),
            ("  bind: 0.0.0.0:1883", Some("YAML")),
            ("data_dir =", Some("missing")),
            ("```toml", Some("remove it")),
            ("data_dir =\u{a0}\"x\"", Some("no-break")),
            ("max_inflight = 1 2", None),
            (r#"pattern = "id/\w{8}""#, Some("single quotation marks")),
            (r#"pattern = "id/\\w\t"#, None),
            ("just words", None),
            ("data_dir = \"x", None),
            ("[mqtt", None),
        ] {
            let said = hint(line);
            assert_eq!(said.is_some(), words.is_some(), "{line}: {said:?}");
            assert!(said.unwrap_or_default().contains(words.unwrap_or_default()), "{line}: {said:?}");
        }
    }
}
