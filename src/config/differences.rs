//! Compares the settings that running nodes report.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::effective::{CHOSEN, is_same_value};
use super::keys::is_own_key;

/// One entry of `nodes` in `GET /api/v1/config`.
#[derive(Deserialize)]
pub(crate) struct Node {
    pub(crate) node: String,
    pub(crate) node_id: String,
    pub(crate) settings: Vec<Setting>,
    pub(crate) needs_restart: Vec<String>,
    /// Whether its hidden values were compared with those of the others; `None` in an answer of 0.3.0.
    pub(crate) secrets_compared: Option<bool>,
}

#[derive(Deserialize)]
pub(crate) struct Setting {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) from: String,
}

/// A key, and its setting on each node that has it.
pub(crate) type Difference<'a> = (&'a str, Vec<Option<&'a Setting>>);

/// The keys that differ. Without `all`, those in which nodes are meant to differ are left out.
pub(crate) fn differences(nodes: &[Node], all: bool) -> Vec<Difference<'_>> {
    let keys: BTreeSet<&str> =
        nodes.iter().flat_map(|node| &node.settings).map(|it| it.key.as_str()).collect();
    let rows = keys.into_iter().map(|key| {
        (key, nodes.iter().map(|node| node.settings.iter().find(|it| it.key == key)).collect::<Vec<_>>())
    });
    let is_wanted = |(key, settings): &Difference<'_>| {
        let is_same = settings.windows(2).all(|pair| match pair {
            [Some(a), Some(b)] => is_same_value(&a.value, &b.value),
            _ => pair.iter().all(Option::is_none),
        });
        // A listener that a node lacks shows by its address.
        let is_own = is_own_key(key) && (!key.ends_with(".bind") || settings.iter().all(Option::is_some));
        let is_chosen = settings.iter().all(|it| it.is_some_and(|it| it.from == CHOSEN));
        // Releases differ in the defaults that they list.
        let is_unset = settings.iter().any(Option::is_none)
            && settings.iter().flatten().all(|it| it.from == "default")
            && !key.ends_with(".bind");
        !is_same && (all || !(is_own || is_chosen || is_unset))
    };
    rows.filter(is_wanted).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_that_are_not_meant_are_shown_by_default() {
        let node = |settings: &[(&str, &str, &str)]| Node {
            node: String::new(),
            node_id: String::new(),
            settings: settings
                .iter()
                .map(|&(key, value, from)| Setting {
                    key: key.into(),
                    value: value.into(),
                    from: from.into(),
                })
                .collect(),
            needs_restart: Vec::new(),
            secrets_compared: None,
        };
        let nodes = [
            node(&[
                ("a.chosen", "1GiB", CHOSEN),
                ("a.half_chosen", "1GiB", CHOSEN),
                ("a.newer", "5", "default"),
                ("a.spelling", "\"1m\"", "default"),
                ("listener.0.bind", "\"10.0.0.1:1883\"", "f:1"),
                ("listener.1.bind", "\"10.0.0.1:1884\"", "f:2"),
                ("node.name", "\"a\"", "f:3"),
            ]),
            node(&[
                ("a.chosen", "2GiB", CHOSEN),
                ("a.half_chosen", "\"2GiB\"", "f:1"),
                ("a.spelling", "\"60s\"", "f:2"),
                ("listener.0.bind", "\"10.0.0.2:1883\"", "f:3"),
                ("node.name", "\"b\"", "f:4"),
            ]),
        ];
        let keys = |all| differences(&nodes, all).into_iter().map(|(key, _)| key).collect::<Vec<_>>();
        assert_eq!(keys(false), ["a.half_chosen", "listener.1.bind"]);
        assert_eq!(
            keys(true),
            ["a.chosen", "a.half_chosen", "a.newer", "listener.0.bind", "listener.1.bind", "node.name"]
        );
    }
}
