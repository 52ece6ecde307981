//! Every configured key with its value and source location, for display and for detecting changes.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use flockmq_runtime::secret::{Redactor, Secret};

use super::effective::items;
use super::error::Origin;
use super::http::CLI;
use super::kind::{self, parse_bytes};
use super::secrets::{is_shared_file, masked, secret_words};
use super::tree::{Branch, Node, Table, Value};
use super::{Inputs, text_file};

/// The source of a value that no source sets.
pub(super) const DEFAULT: &str = "default";
/// Size limit of a file whose contents are compared.
const COMPARED_BYTES_MAX: u64 = 1 << 20;

/// Keys with their values, as `section.key`, entries of lists with their numbers.
#[derive(Clone, Default)]
pub struct Values(BTreeMap<String, Set>, Arc<Inputs>);

impl PartialEq for Values {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Eq for Values {}

#[derive(Clone, Debug)]
struct Set {
    text: String,
    /// The text that is displayed in place of one with a secret.
    masked: Option<String>,
    /// The contents of the file that the value names, if nodes compare them.
    contents: Option<Secret>,
    /// The source, as people read it.
    from: String,
    /// The value as its source has it, and the way to it; `None` for a default.
    leaf: Option<(Vec<Branch>, Node)>,
}

/// Equality compares values and ignores their origin.
impl PartialEq for Set {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Set {}

impl Set {
    /// The value as a variable would have it: without quotes, and with commas between the items of a list.
    fn canonical(&self) -> String {
        match self.text.starts_with('[') {
            true => items(&self.text).join(","),
            false => self.text.trim_matches('"').to_owned(),
        }
    }
}

impl Values {
    pub(super) fn of(root: &Table) -> Self {
        let mut values = BTreeMap::new();
        add(&mut values, String::new(), &[], root);
        // A node has none of these in force.
        values.retain(|key, _| key.split('.').next() != Some(CLI));
        Self(values, Arc::default())
    }

    pub(super) fn with_inputs(self, inputs: Inputs) -> Self {
        Self(self.0, Arc::new(inputs))
    }

    /// The sources as they were read last.
    pub(super) fn inputs(&self) -> &Inputs {
        &self.1
    }

    /// Keeps the contents of the files with secrets, because the files may change before a reload puts that in force.
    pub(super) fn with_files(mut self) -> Self {
        for (_, set) in self.0.iter_mut().filter(|(key, _)| is_shared_file(key)) {
            let path =
                set.leaf.as_ref().and_then(|(_, leaf)| kind::path(leaf).ok()).filter(|it| it.is_file());
            let text = path.and_then(|path| text_file::read(&path, COMPARED_BYTES_MAX).ok());
            set.contents =
                text.map(|it| Secret::new(it.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r'])));
        }
        self
    }

    pub(super) fn set(&mut self, key: String, text: &str, from: &str) {
        let masked = masked(&key, text);
        self.0.insert(
            key,
            Set { text: text.to_owned(), masked, contents: None, from: from.to_owned(), leaf: None },
        );
    }

    /// Replaces the value of a key that is present and has another one.
    pub(super) fn overrule(&mut self, key: &str, text: &str, reason: &str) {
        if self.0.get(key).is_some_and(|set| set.text != text) {
            self.set(key.to_owned(), text, reason);
        }
    }

    /// Takes all values of `over`, except an `"auto"` for which this has the chosen value.
    pub(super) fn overlay(&mut self, over: &Self) {
        for (key, set) in &over.0 {
            if set.text != "\"auto\"" || self.0.get(key).is_none_or(|own| own.from == DEFAULT) {
                self.0.insert(key.clone(), set.clone());
            }
        }
    }

    /// Keys that were changed, added or removed since `before`. Defaults that come and go with their section do not
    /// count.
    #[must_use]
    pub fn changed_since(&self, before: &Self) -> Vec<String> {
        let all: std::collections::BTreeSet<&String> = self.0.keys().chain(before.0.keys()).collect();
        let is_changed = |key: &&String| {
            let both = [self.0.get(*key), before.0.get(*key)];
            both[0] != both[1] && both.iter().flatten().any(|set| set.from != DEFAULT)
        };
        all.into_iter().filter(is_changed).cloned().collect()
    }

    /// Copies the wanted keys from `other`, removing those that it lacks.
    pub(super) fn take(&mut self, other: &Self, is_wanted: impl Fn(&str) -> bool) {
        self.1 = Arc::clone(&other.1);
        self.0.retain(|key, _| !is_wanted(key));
        let wanted = other.0.iter().filter(|(key, _)| is_wanted(key));
        self.0.extend(wanted.map(|(key, set)| (key.clone(), set.clone())));
    }

    /// The tree of the values that the node's own sources set. After a reload it has only those that are in force.
    pub(super) fn tree(&self) -> Table {
        let mut root = Node { value: Value::Table(Table::new()), origin: Origin::Default };
        let leaves = self.0.values().filter_map(|set| set.leaf.as_ref());
        leaves
            .filter(|(_, leaf)| !matches!(leaf.origin, Origin::Cluster(_)))
            .for_each(|(way, leaf)| root.graft(way, leaf));
        kind::table(&root).unwrap_or_default()
    }

    /// The keys whose values are counts or sizes, with those values.
    pub(crate) fn amounts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.iter().filter_map(|(key, value, _)| Some((key, parse_bytes(value.trim_matches('"'))?)))
    }

    /// The keys behind `prefix`, with their values in TOML syntax. These may be secrets.
    pub(super) fn texts_below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.below(prefix).map(|(key, set)| (&key[prefix.len()..], set.text.as_str()))
    }

    fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a String, &'a Set)> {
        let from = self.0.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// The keys whose values or files are not displayed whole, with those in a form that is the same for every source.
    pub(crate) fn hidden(&self) -> impl Iterator<Item = (&str, Secret)> {
        self.0.iter().filter_map(|(key, set)| {
            let text = || set.masked.as_ref().map(|_| Secret::new(set.canonical()));
            Some((key.as_str(), set.contents.clone().or_else(text)?))
        })
    }

    /// Hides the secrets of the keys that begin with `prefix` in the errors of the system that they are for.
    pub(super) fn redactor(&self, prefix: &str) -> Redactor {
        let words = self.below(prefix).flat_map(|(key, set)| {
            let hidden =
                set.contents.as_ref().map(Secret::expose).or(set.masked.as_ref().map(|_| &*set.text));
            let is_shown = |word: &str| set.masked.as_ref().is_some_and(|shown| shown.contains(word));
            secret_words(key, hidden.unwrap_or_default()).into_iter().filter(move |word| !is_shown(word))
        });
        Redactor::new(words.map(Secret::new))
    }

    /// Each key, its value in TOML syntax as it may be displayed, and its source location.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, String)> {
        self.0
            .iter()
            .map(|(key, set)| (key.as_str(), set.masked.as_deref().unwrap_or(&set.text), set.from.clone()))
    }
}

/// Without the values: one of them is a secret.
impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Values(..)")
    }
}

fn add(values: &mut BTreeMap<String, Set>, prefix: String, way: &[Branch], table: &Table) {
    for (name, node) in table {
        let key = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        let way = [way, &[Branch::Name(name.clone())]].concat();
        match &node.value {
            Value::Table(table) => add(values, key, &way, table),
            Value::Array(items) if items.iter().any(|item| matches!(item.value, Value::Table(_))) => {
                for (n, item) in items.iter().enumerate() {
                    if let Value::Table(table) = &item.value {
                        add(values, format!("{key}.{n}"), &[&way[..], &[Branch::Entry(n)]].concat(), table);
                    }
                }
            }
            value => {
                let from = node.origin.to_string().trim_end_matches([':', ' ']).to_owned();
                let text = shown(value);
                let masked = masked(&key, &text);
                values
                    .insert(key, Set { text, masked, contents: None, from, leaf: Some((way, node.clone())) });
            }
        }
    }
}

fn shown(value: &Value) -> String {
    match value {
        Value::Text(text) | Value::String(text) => format!("{text:?}"),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}"),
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
        known.take(&new, |key| key == "auth.no_match");
        assert_eq!(new.changed_since(&known), ["data_dir"]);
        assert_eq!(
            values("[auth]\n\nno_match = \"deny\"\n").changed_since(&old),
            ["data_dir"],
            "not where it stands"
        );
    }
}
