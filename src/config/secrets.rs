//! Decides which configured values may be displayed. A key that is not declared counts as a secret.

use flockmq_runtime::secret::HIDDEN;

use super::keys::{self, Secrecy};

/// The schemes whose path is the name of a database. Any other path may be a token.
const DATABASE_SCHEMES: &str =
    "mariadb mysql mysql2 postgres postgresql redis redis+sentinel rediss rediss+sentinel valkey valkeys";

/// Returns a value in TOML syntax as it may be displayed, if that differs from the value.
pub(crate) fn masked(key: &str, value: &str) -> Option<String> {
    if keys::is_plain(key) || is_placeholder(value) {
        return None;
    }
    let shown = has_secrecy(key, Secrecy::Url).then(|| masked_urls(value)).flatten();
    Some(shown.unwrap_or_else(|| HIDDEN.to_owned())).filter(|shown| shown != value)
}

pub(super) fn is_shared_file(key: &str) -> bool {
    keys::find(key).is_some_and(|it| it.key.is_compared)
}

/// The parts of a hidden value that could be a password or a token. Ordinary words are left out, because errors have
/// them too.
pub(super) fn secret_words<'a>(key: &str, value: &'a str) -> Vec<&'a str> {
    const WORD_BYTES_MIN: usize = 8;
    const ORDINARY_BYTES_MAX: usize = 15;
    let texts: Vec<&str> = match has_secrecy(key, Secrecy::Statement) {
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

fn has_secrecy(key: &str, secrecy: Secrecy) -> bool {
    keys::find(key).is_some_and(|it| it.key.secrecy == secrecy)
}

/// Whether a value is one variable of a template, such as `"${json.temp}"`.
pub(super) fn is_placeholder(value: &str) -> bool {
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

    fn general(key: &str) -> String {
        let of_bridge = ["bridge.out.", "bridge.in.", "webhook."].iter().find_map(|it| key.strip_prefix(it));
        of_bridge.map_or_else(|| key.to_owned(), |rest| format!("bridge.{rest}"))
    }

    fn is_in(table: &[(&str, &str)], key: &str) -> bool {
        let (section, name) = key.rsplit_once('.').unwrap_or(("", key));
        table.iter().any(|(own, names)| *own == section && names.split(' ').any(|it| it == name))
    }

    #[test]
    fn every_key_whose_name_suggests_a_secret_is_hidden() {
        let suggests =
            |key: &String| ["password", "secret", "hash_key", "headers"].iter().any(|it| key.ends_with(it));
        let shown: Vec<String> =
            crate::config::keys().into_iter().filter(suggests).filter(|it| keys::is_plain(it)).collect();
        assert_eq!(shown, [""; 0]);
    }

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
