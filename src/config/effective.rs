//! The effective configuration: every key with the value that counts, whether a source sets it or not.

use flockmq_runtime::tls::MinVersion;
use flockmq_server::{Carrier, Listener};

use super::Basis;
use super::keys::listeners as key;
use super::kind::parse_bytes;
use super::values::{DEFAULT, Values};
use super::{Config, keys};

/// The source of an automatic limit.
pub const CHOSEN: &str = "chosen for this machine";

impl Config {
    /// Whether the node's identity and state outlive its process, in a data directory or in `[store]`.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.data_dir.is_some() || self.store.is_some()
    }

    /// The facts from which this configuration's automatic limits were derived.
    #[must_use]
    pub fn basis(&self) -> Basis {
        let own = self.server.listeners.iter().filter_map(|listener| listener.session.as_ref());
        let sizes = own.chain([&self.session]).map(|limits| limits.packet_size_max as usize);
        Basis {
            packet_size_max: sizes.max().unwrap_or_default(),
            machine: self.machine,
            has_data_dir: self.data_dir.is_some(),
            is_in_cluster: self.cluster.is_some(),
        }
    }

    /// The configured values, the automatic limits and the defaults of all other keys. A key that is overruled by
    /// another has the value in force, and the reason as its source.
    #[must_use]
    pub fn effective(&self) -> Values {
        let mut values = self.requested();
        if !self.cluster.as_ref().is_some_and(|cluster| cluster.sessions) {
            values.overrule("sessions.copies", "1", "needs a cluster with cluster.sessions");
        }
        if self.cluster.is_some() {
            let listeners = (0..self.server.listeners.len()).map(|number| format!("listener.{number}."));
            for prefix in listeners.chain([String::new()]) {
                values.overrule(&format!("{prefix}mqtt.exclusive_available"), "false", "never in a cluster");
            }
        }
        if self.http.users_file.is_some() {
            values.overrule("http.allow_changes", "false", "http.users_file requires a login");
        }
        values
    }

    /// Like [`Config::effective`], before any key is overruled.
    pub(super) fn requested(&self) -> Values {
        let mut values = Values::default();
        for (key, value) in defaults() {
            if self.cluster.is_some() || !key.starts_with("cluster.") {
                values.set(key, value, DEFAULT);
            }
        }
        for (key, value) in self.derived_defaults() {
            values.set(key.to_owned(), &value, DEFAULT);
        }
        for (key, value) in self.store.iter().flat_map(|store| store.defaults()) {
            values.set(format!("store.{key}"), &value, DEFAULT);
        }
        for (number, listener) in self.server.listeners.iter().enumerate() {
            for (key, value) in listener_defaults(listener) {
                values.set(format!("listener.{number}.{key}"), &value, DEFAULT);
            }
        }
        for (key, value) in self.bridges.iter().flat_map(|bridge| bridge.shared_values()) {
            values.set(key, &value, DEFAULT);
        }
        for number in 0..self.streams.len() {
            for (key, value) in super::streams::DEFAULTS {
                values.set(format!("stream.{number}.{key}"), value, DEFAULT);
            }
        }
        for (key, value) in self.chosen_limits.iter().filter_map(|limit| limit.split_once('=')) {
            values.set(key.to_owned(), value, CHOSEN);
        }
        values.overlay(&self.values);
        values
    }

    /// The defaults that follow from other keys or from the machine, read from the settings that the node runs with.
    fn derived_defaults(&self) -> [(&'static str, String); 4] {
        [
            ("node.name", quoted(&self.node_name)),
            ("sessions.copies", self.broker.sessions.copies.to_string()),
            ("auth.no_match", quoted(if self.auth.rules.allows_unmatched() { "allow" } else { "deny" })),
            ("http.allow_changes", self.http.changes_allowed().to_string()),
        ]
    }
}

/// Whether two values of [`Values`] mean the same, such as `"60s"` in a file and `1m` in a variable.
#[must_use]
pub fn is_same_value(a: &str, b: &str) -> bool {
    match (&items(a)[..], &items(b)[..]) {
        (a, b) if a == b => true,
        ([a], [b]) => match (humantime::parse_duration(a), humantime::parse_duration(b)) {
            (Ok(a), Ok(b)) => a == b,
            _ => parse_bytes(a).is_some_and(|a| Some(a) == parse_bytes(b)),
        },
        _ => false,
    }
}

/// The items of a list, or the one value, without quotes.
pub(super) fn items(value: &str) -> Vec<&str> {
    let list = value.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(value);
    list.split(',').map(|item| item.trim().trim_matches('"')).collect()
}

/// Every key that has a default, except those in and below repeatable sections.
fn defaults() -> impl Iterator<Item = (String, &'static str)> {
    let single = keys::sections().filter(|it| !it.is_in_list()).flat_map(keys::Section::keys);
    single.filter_map(|it| Some((it.dotted(), it.key.default_value()?)))
}

/// The defaults of a listener; a later entry replaces an earlier one. Its session limits are those of `[mqtt]`.
fn listener_defaults(listener: &Listener) -> Vec<(&'static str, String)> {
    let common = keys::all().filter(|it| it.section.name == "listener" && it.key.name != key::MQTT);
    let mut defaults: Vec<_> =
        common.filter_map(|it| Some((it.key.name, it.key.default_value()?.to_owned()))).collect();
    defaults.extend([(key::NAME, quoted(&listener.name)), (key::BIND, quoted(&listener.bind.to_string()))]);
    if let Carrier::Unix { mode, .. } = &listener.carrier {
        defaults.push((key::MODE, quoted(&format!("{mode:o}"))));
    }
    if let Some(websocket) = &listener.websocket {
        defaults.push((key::PATH, quoted(websocket.path.as_deref().unwrap_or("*"))));
    }
    if let Some(tls) = &listener.tls {
        let version = MinVersion::WORDS.iter().find(|(_, version)| *version == tls.min_version);
        defaults.extend(version.map(|(word, _)| ("tls.min_version", quoted(word))));
        let demand = tls.client_cert.as_ref().map(|it| if it.is_required { "required" } else { "optional" });
        defaults.extend(demand.map(|word| ("tls.client_cert", quoted(word))));
    }
    defaults
}

fn quoted(text: &str) -> String {
    format!("{text:?}")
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
