//! The effective configuration: every key with the value that counts, whether a source sets it or not.

use super::Config;
use super::kind::parse_bytes;
use super::values::{DEFAULT, Values};

/// Describes every key, with the defaults.
const REFERENCE: &str = include_str!("../../config/flockmq.toml");
/// The source of an automatic limit.
pub const CHOSEN: &str = "chosen for this machine";

impl Config {
    /// The configured values, the automatic limits and the defaults of all other keys.
    #[must_use]
    pub fn effective(&self) -> Values {
        let mut values = Values::default();
        let of_listeners = (0..self.server.listeners.len()).flat_map(listener_defaults);
        for (key, value) in defaults().chain(of_listeners) {
            if self.cluster.is_some() || !key.starts_with("cluster.") {
                values.set(key, value, DEFAULT);
            }
        }
        for (key, value) in self.chosen_limits.iter().filter_map(|limit| limit.split_once('=')) {
            values.set(key.to_owned(), value, CHOSEN);
        }
        values.overlay(&self.values);
        values
    }
}

/// Whether two values of [`Values`] mean the same, such as `"60s"` in a file and `1m` in a variable.
#[must_use]
pub fn is_same_value(a: &str, b: &str) -> bool {
    let items = |value: &str| -> Vec<String> {
        let list = value.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(value);
        list.split(',').map(|item| item.trim().trim_matches('"').to_owned()).collect()
    };
    match (&items(a)[..], &items(b)[..]) {
        (a, b) if a == b => true,
        ([a], [b]) => match (humantime::parse_duration(a), humantime::parse_duration(b)) {
            (Ok(a), Ok(b)) => a == b,
            _ => parse_bytes(a).is_some_and(|a| Some(a) == parse_bytes(b)),
        },
        _ => false,
    }
}

/// Every key that has a default, except those in repeatable sections.
fn defaults() -> impl Iterator<Item = (String, &'static str)> {
    let mut section = String::new();
    let mut is_single = true;
    REFERENCE.lines().filter_map(move |line| {
        let bare = line.strip_prefix('#').unwrap_or(line);
        if bare.starts_with('[') {
            is_single = !bare.starts_with("[[") && !bare.starts_with("[listener.");
            section = bare.trim_matches(['[', ']']).to_owned();
            return None;
        }
        let is_key = line.starts_with('#') && !bare.is_empty() && !bare.starts_with([' ', '#']);
        let (key, value) =
            bare.split_once('=').filter(|_| is_key && is_single && !bare.ends_with("# no default"))?;
        let key = key.trim();
        let key = if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") };
        Some((key, value.trim()))
    })
}

/// The defaults of the listener with this number. Its session limits are those of `[mqtt]`.
fn listener_defaults(number: usize) -> impl Iterator<Item = (String, &'static str)> {
    let section = REFERENCE.lines().skip_while(|line| *line != "#[[listener]]").skip(1);
    let lines = section.map(|line| line.trim_start_matches('#')).take_while(|line| !line.starts_with('['));
    let keys = lines.filter(|line| !line.starts_with(' ')).filter_map(|line| line.split_once(" = "));
    keys.filter(|(key, _)| *key != "mqtt")
        .map(move |(key, value)| (format!("listener.{number}.{key}"), value))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn defaults_are_those_of_the_reference() {
        let defaults: BTreeMap<_, _> = defaults().collect();
        assert_eq!(defaults["mqtt.max_topic_levels"], "128");
        assert_eq!(defaults["http.bind"], "\"127.0.0.1:8080\"");
        assert!(
            !defaults.contains_key("listener.max_connections") && !defaults.contains_key("cluster.secret")
        );
        assert!(50 < defaults.len());
    }

    #[test]
    fn a_value_is_the_same_in_any_spelling() {
        for (a, b, expected) in [
            ("5", "\"5\"", true),
            ("true", "\"true\"", true),
            ("\"60s\"", "\"1m\"", true),
            ("16MiB", "\"16384 KiB\"", true),
            ("[\"a\", \"b\"]", "\"a,b\"", true),
            ("\"60s\"", "60", false),
            ("\"a b\"", "\"ab\"", false),
            ("\"1m\"", "\"1M\"", false),
            ("[\"a\", \"b\"]", "[\"b\", \"a\"]", false),
        ] {
            assert_eq!(is_same_value(a, b), expected, "{a} {b}");
        }
    }
}
