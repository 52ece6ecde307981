//! Decides which configured values may be displayed. A key that is not listed here counts as a secret.

use flockmq_runtime::secret::HIDDEN;

use super::section::unnumbered;

/// The sections that have only limits, switches, names and topics.
const PLAIN_SECTIONS: &str = "auth.rule auto_subscribe black_box cluster.health cluster.raft delayed flapping \
                              listener.mqtt log mqtt node retained rewrite sessions shared stream subscriptions sys";

/// The other keys that are safe to display, by section. `bridge` stands for its rules and for web-hooks too.
const PLAIN_KEYS: &[(&str, &str)] = &[
    ("", "data_dir disk_reserve durability flush_interval"),
    (
        "auth",
        "acl_file allow_anonymous bind_sessions deny_action forbidden_will no_match password_file subscribe",
    ),
    (
        "auth.source",
        "acl_claim applies_to audience base_dn bind_dn cache cafile cert connections encoding groups_attribute \
         groups_claim hash hash_iterations hash_key_file hash_mac headers_file identity issuer jwks_refresh key layout \
         leeway max_pending method name on_error password_file path public_key_file require_exp response \
         salt_position secret_base64 secret_file sentinel_password_file sentinel_user stale starttls superuser_claim \
         timeout token_from type user_attribute user_claim",
    ),
    (
        "bridge",
        "alpn batch cafile cert clean_start client_id compression dead_letter enabled events format group integers \
         keep_alive key max_inflight max_message_rate max_packet_size max_queue max_queue_bytes max_retry_delay method \
         name password_file qos queue_drop queue_qos0 retain sasl secret_file session_expiry skip_levels source start \
         start_delay state_topic target timeout token_file try_private type version workers",
    ),
    ("bridge.will", "qos retain topic"),
    (
        "cluster",
        "accepted_secret_file advertise autoclean consistency dead_after directory_min_nodes drain_rate drain_timeout \
         forward_timeout gossip_interval heartbeat_interval join_grace join_required link_buffer listen \
         max_held_will_bytes max_spool_age max_spool_bytes max_spool_disk_bytes name node_address route_log secret_file \
         server_reference session_timeout sessions suback suback_timeout",
    ),
    ("cluster.dns", "servers"),
    ("cluster.etcd", "cafile cert key password_file ttl user"),
    ("cluster.k8s", "address_type cafile port_name suffix token_file"),
    ("cluster.mcast", "interface listen loop ttl"),
    ("cluster.tls", "ca cert key"),
    ("http", "allow_changes bind host_names token_file users_file"),
    ("http.tls", "cert key"),
    (
        "listener",
        "allowed_origins bind connect_timeout connect_wait connection_group forwarded_from forwarded_header interface \
         ipv6_only max_connect_rate max_connections max_handshakes max_record_size mode mountpoint name path \
         proxy_protocol_from proxy_require proxy_user_name type",
    ),
    ("listener.auth", "acl_file allow_anonymous password_file sources"),
    ("listener.tls", "cert chain client_ca client_cert crl key legacy_certificates min_version user_name"),
    ("listener.tls.sni", "cert key"),
    ("opentelemetry", "cafile sample_percent service_name"),
    (
        "store",
        "assume_fsync cafile cert key password_file prefix sentinel_password_file sentinel_user timeout type",
    ),
];

/// The keys with URLs, of which the servers are safe to display.
const URL_KEYS: &[(&str, &str)] = &[
    ("auth.source", "acl_url jwks_url superuser_url url"),
    ("bridge", "proxy servers url"),
    ("cluster.k8s", "server"),
    ("opentelemetry", "endpoint"),
    ("store", "url"),
];
/// The schemes whose path is the name of a database. Any other path may be a token.
const DATABASE_SCHEMES: &str =
    "mariadb mysql mysql2 postgres postgresql redis redis+sentinel rediss rediss+sentinel valkey valkeys";

/// The secret keys with a statement, in which only the quoted texts can be secrets.
const STATEMENT_KEYS: &[(&str, &str)] =
    &[("auth.source", "acl_query query superuser_query"), ("bridge", "sql when")];

/// The keys that name a file whose contents all nodes must agree on.
const SHARED_FILE_KEYS: &[(&str, &str)] = &[
    (
        "auth.source",
        "hash_key_file headers_file password_file public_key_file secret_file sentinel_password_file",
    ),
    ("bridge", "password_file secret_file"),
    ("cluster.etcd", "password_file"),
];

/// Returns a value in TOML syntax as it may be displayed, if that differs from the value.
pub(crate) fn masked(key: &str, value: &str) -> Option<String> {
    let key = general(key);
    let is_below = |section| key.strip_prefix(section).is_some_and(|it| it.is_empty() || it.starts_with('.'));
    if PLAIN_SECTIONS.split(' ').any(is_below) || is_in(PLAIN_KEYS, &key) || is_placeholder(value) {
        return None;
    }
    let shown = is_in(URL_KEYS, &key).then(|| masked_urls(value)).flatten();
    Some(shown.unwrap_or_else(|| HIDDEN.to_owned())).filter(|shown| shown != value)
}

pub(super) fn is_shared_file(key: &str) -> bool {
    is_in(SHARED_FILE_KEYS, &general(key))
}

/// The parts of a hidden value that could be a password or a token. Ordinary words are left out, because errors have
/// them too.
pub(super) fn secret_words<'a>(key: &str, value: &'a str) -> Vec<&'a str> {
    const WORD_BYTES_MIN: usize = 8;
    const ORDINARY_BYTES_MAX: usize = 15;
    let texts: Vec<&str> = match is_in(STATEMENT_KEYS, &general(key)) {
        true => value.split('\'').skip(1).step_by(2).collect(),
        false => vec![value.trim_matches('"')],
    };
    let mut words = Vec::new();
    for text in texts {
        let is_ordinary = |word: &str| {
            word.len() <= ORDINARY_BYTES_MAX && word.bytes().skip(1).all(|it| it.is_ascii_lowercase())
        };
        let mut pieces = text.split("${");
        let first = pieces.next();
        let literals = first.into_iter().chain(pieces.filter_map(|it| Some(it.split_once('}')?.1)));
        let all = literals.flat_map(|it| it.split(|c: char| !c.is_alphanumeric() && !"-_~+%".contains(c)));
        words
            .extend(all.filter(|word| WORD_BYTES_MIN <= word.len() && (*word == text || !is_ordinary(word))));
    }
    words
}

/// A key as the tables have it.
fn general(key: &str) -> String {
    let key = unnumbered(key);
    let of_bridge = ["bridge.out.", "bridge.in.", "webhook."].iter().find_map(|it| key.strip_prefix(it));
    of_bridge.map_or_else(|| key.clone(), |rest| format!("bridge.{rest}"))
}

fn is_in(table: &[(&str, &str)], key: &str) -> bool {
    let (section, name) = key.rsplit_once('.').unwrap_or(("", key));
    table.iter().any(|(own, names)| *own == section && names.split(' ').any(|it| it == name))
}

/// Whether a value is one variable of a template, such as `"${json.temp}"`.
fn is_placeholder(value: &str) -> bool {
    let name = value.strip_prefix("\"${").and_then(|it| it.strip_suffix("}\""));
    name.is_some_and(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || "._[]".contains(c)))
}

/// Masks a quoted URL or a list of them. Returns `None` unless the form of each is certain.
fn masked_urls(value: &str) -> Option<String> {
    let Some(list) = value.strip_prefix("[\"").and_then(|it| it.strip_suffix("\"]")) else {
        return masked_url(value.strip_prefix('"')?.strip_suffix('"')?);
    };
    let urls: Option<Vec<String>> = list.split("\", \"").map(masked_url).collect();
    Some(format!("[{}]", urls?.join(", ")))
}

/// Returns the scheme and the server of a URL, in quotes.
fn masked_url(url: &str) -> Option<String> {
    if url.starts_with("file:") {
        return Some(format!("\"{url}\""));
    }
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
    let (login, rest) = match rest.rsplit_once('@') {
        // Either the password has such a character, or the path or the query has an `@`.
        Some((login, _)) if login.contains(['/', '?', '#']) => return None,
        Some((_, rest)) => (format!("{HIDDEN}@"), rest),
        None => (String::new(), rest),
    };
    let (server, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (path, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
    let has_only = |text: &str, signs: &str| text.chars().all(|c| c.is_alphanumeric() || signs.contains(c));
    let name = scheme.trim_end_matches("://");
    let is_database = DATABASE_SCHEMES.split(' ').any(|it| it == name) && has_only(path, "/-_.");
    let path = if is_database || path.len() <= 1 { path.to_owned() } else { format!("/{HIDDEN}") };
    let query = if query.is_empty() { String::new() } else { format!("?{HIDDEN}") };
    (has_only(name, "+:") && has_only(server, "-_.:[],%"))
        .then(|| format!("\"{scheme}{login}{server}{path}{query}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new key must be put into a table above, or into this list.
    #[test]
    fn only_these_keys_are_hidden() {
        let keys = crate::config::keys();
        let is_section = |key: &String| keys.iter().any(|it| it.starts_with(&format!("{key}.")));
        let hidden = keys.iter().filter(|key| !is_section(key) && !key.starts_with("cli."));
        let hidden = hidden.filter(|key| masked(key, "\"host\"").is_some()).map(|key| general(key));
        let expected = [
            (
                "auth.source",
                "acl acl_command acl_params acl_query claims command filter hash_key headers params password query \
                 secret sentinel_password superuser_query",
            ),
            ("bridge", "body fields headers partition_key password sql tags time user when will"),
            ("cluster", "accepted_secret secret"),
            ("cluster.etcd", "password"),
            ("store", "password sentinel_password"),
        ];
        assert_eq!(hidden.filter(|key| !is_in(&expected, key)).collect::<Vec<_>>(), [""; 0]);
    }

    #[test]
    fn only_the_known_parts_of_a_value_are_shown() {
        for (key, value, shown) in [
            ("webhook.0.url", r#""https://u:hush@h:1/hush?hush""#, r#""https://*@h:1/*?*""#),
            ("webhook.0.url", r#""https://h/hush/a@hush""#, "*"),
            ("webhook.0.url", r#""file:///log""#, r#""file:///log""#),
            ("bridge.0.servers", r#"["h:1", "ws://[::1]/hush"]"#, r#"["h:1", "ws://[::1]/*"]"#),
            ("bridge.0.servers", r#""mqtt://h,mqtt://u:hush@h""#, "*"),
            ("auth.source.1.url", r#""postgres://u:hush@h/db""#, r#""postgres://*@h/db""#),
            ("auth.source.1.url", r#""host=h password=hush""#, "*"),
            ("webhook.0.body.name", r#""hush""#, "*"),
            ("webhook.0.body.pin", "1234", "*"),
            ("bridge.0.out.1.fields.t", r#""${json.t}""#, r#""${json.t}""#),
            ("bridge.0.out.1.fields.t", r#""${'hush'}""#, "*"),
            ("listener.0.mqtt.max_qos", "1", "1"),
            ("bridge", r#""[{ password = 'hush' }]""#, "*"),
            ("later.key", "1", "*"),
        ] {
            let mask = |value: &str| masked(key, value).unwrap_or_else(|| value.to_owned());
            let shown = shown.replace('*', HIDDEN);
            assert_eq!([mask(value), mask(&shown)], [&*shown; 2], "{key}");
        }
    }

    #[test]
    fn secret_words_are_those_that_no_error_would_have() {
        for (key, value, words) in [
            ("bridge.0.user", r#""feathers""#, &["feathers"][..]),
            ("webhook.0.headers.a", r#""Bearer abc123def456""#, &["abc123def456"]),
            ("webhook.0.body", r#""connection of ${client_name} lost, key=A1b2C3d4""#, &["A1b2C3d4"]),
            (
                "auth.source.0.query",
                r#""SELECT password_hash FROM t WHERE k = 'tenant-key'""#,
                &["tenant-key"],
            ),
        ] {
            assert_eq!(secret_words(key, value), words);
        }
    }
}
