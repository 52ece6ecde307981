//! Every configured key with its value and source location, for display and for detecting changes.

use std::collections::BTreeMap;
use std::fmt;

use super::error::Origin;
use super::tree::{Node, Table, Value};

/// Keys whose values are never displayed.
const SECRETS: &[&str] = &["cluster.secret", "cluster.accepted_secret"];
const HIDDEN: &str = "(not shown)";

/// All keys that a source sets, as `section.key`, entries of lists with their numbers.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Values(BTreeMap<String, Set>);

#[derive(Clone, Debug)]
struct Set {
    text: String,
    origin: Origin,
}

/// Equality compares values and ignores their origin.
impl PartialEq for Set {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Set {}

impl Values {
    pub(super) fn of(root: &Table) -> Self {
        let mut values = BTreeMap::new();
        add(&mut values, String::new(), root);
        Self(values)
    }

    /// Keys that were changed, added or removed since `before`.
    #[must_use]
    pub fn changed_since(&self, before: &Self) -> Vec<String> {
        let all: std::collections::BTreeSet<&String> = self.0.keys().chain(before.0.keys()).collect();
        all.into_iter().filter(|key| self.0.get(*key) != before.0.get(*key)).cloned().collect()
    }

    /// Copies these keys from `other`, removing those that it lacks.
    pub fn take(&mut self, other: &Self, keys: &[String]) {
        for key in keys {
            match other.0.get(key) {
                Some(set) => _ = self.0.insert(key.clone(), set.clone()),
                None => _ = self.0.remove(key),
            }
        }
    }

    /// Each key, its value in TOML syntax, and its source location.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, String)> {
        self.0.iter().map(|(key, Set { text, origin })| {
            let text = if SECRETS.contains(&key.as_str()) { HIDDEN } else { text.as_str() };
            (key.as_str(), text, origin.to_string().trim_end_matches([':', ' ']).to_owned())
        })
    }
}

/// Without the values: one of them is a secret.
impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Values(..)")
    }
}

fn add(values: &mut BTreeMap<String, Set>, prefix: String, table: &Table) {
    for (name, node) in table {
        let key = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        match &node.value {
            Value::Table(table) => add(values, key, table),
            Value::Array(items) if items.iter().any(|item| matches!(item.value, Value::Table(_))) => {
                for (n, item) in items.iter().enumerate() {
                    if let Value::Table(table) = &item.value {
                        add(values, format!("{key}.{n}"), table);
                    }
                }
            }
            value => _ = values.insert(key, Set { text: shown(value), origin: node.origin.clone() }),
        }
    }
}

fn shown(value: &Value) -> String {
    match value {
        Value::Text(text) | Value::String(text) => format!("{text:?}"),
        Value::Integer(number) => number.to_string(),
        Value::Boolean(flag) => flag.to_string(),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(|Node { value, .. }| shown(value)).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Table(_) | Value::Other(_) => value.kind().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tree::parse_file;
    use super::*;

    fn values(text: &str) -> Values {
        Values::of(&parse_file("node.toml", text).unwrap())
    }

    #[test]
    fn every_key_has_its_value_and_source_location() {
        let text = "data_dir = \"/d\"\n[cluster]\nsecret = \"hush\"\nnode_address = [\"a:1\", \"b:1\"]\n\
                    [[listener]]\nbind = \"[::]:1883\"\n[[listener]]\nmax_connections = 5\n";
        let values = values(text);
        let shown: Vec<String> =
            values.iter().map(|(key, value, from)| format!("{key} = {value} # {from}")).collect();
        assert_eq!(
            shown,
            [
                "cluster.node_address = [\"a:1\", \"b:1\"] # node.toml:4",
                "cluster.secret = (not shown) # node.toml:3",
                "data_dir = \"/d\" # node.toml:1",
                "listener.0.bind = \"[::]:1883\" # node.toml:6",
                "listener.1.max_connections = 5 # node.toml:8",
            ]
        );
        assert!(!format!("{values:?}").contains("hush"));
    }

    #[test]
    fn changed_config_keys_are_detected() {
        let (old, new) = (
            values("data_dir = \"a\"\n[auth]\nno_match = \"deny\"\n"),
            values("\n[auth]\nno_match = \"allow\"\n"),
        );
        assert_eq!(new.changed_since(&old), ["auth.no_match", "data_dir"]);
        let mut known = old.clone();
        known.take(&new, &["auth.no_match".to_owned()]);
        assert_eq!(new.changed_since(&known), ["data_dir"]);
        assert_eq!(
            values("[auth]\n\nno_match = \"deny\"\n").changed_since(&old),
            ["data_dir"],
            "not where it stands"
        );
    }
}
