//! The cluster configuration: the settings that are made once for all nodes. This module gives its entries their
//! meaning, and knows nothing of their replication.
//!
//! An entry is one key, one named section such as `bridge.kafka`, or a whole list of unnamed ones such as `rewrite`.
//! A node lays the entries under its own sources, so each setting has one owner.

mod change;
mod guard;
mod secrets;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use self::change::{apply, set, unset};
pub(crate) use self::secrets::redactor;
pub(crate) use self::view::{Difference, differences, export, shown};
use super::error::{ConfigError, Origin};
use super::keys::{self, Form};
use super::limits::Defaults;
use super::section::Reader;
use super::tree::{Node, Table, Value, parse_value};
use super::{Config, Draft, Inputs, Values, is_same_value, kind};

/// The section whose entries are asked in their order.
const ORDERED: &str = "auth.source";

/// The entries by their names.
pub(crate) type Entries = BTreeMap<String, Entry>;

/// One entry. It may have secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// One TOML value.
    pub(crate) text: String,
    /// The position of an identity source.
    pub(crate) order: usize,
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entry").finish_non_exhaustive()
    }
}

/// An entry that a node's own sources set too, with another value.
#[derive(Clone, Debug)]
pub(crate) struct Overridden {
    pub(crate) name: String,
    /// The file and line, the variable or the flag.
    pub(crate) by: String,
}

impl Config {
    /// Builds the successor of this running configuration, from the own sources of `own` and these entries.
    pub(crate) fn successor(&self, own: &Self, managed: &Entries) -> Result<Self, ConfigError> {
        let inputs = Inputs { managed: managed.clone(), ..own.values.inputs().clone() };
        super::build(|_| self.basis(), inputs, &self.server.listeners)
    }

    /// The cluster configuration that this one includes.
    pub(crate) fn managed(&self) -> &Entries {
        &self.values.inputs().managed
    }

    pub(crate) fn overridden(&self) -> &[Overridden] {
        &self.values.inputs().overridden
    }
}

/// Checks the entries against each other. The result is the same on every node, because it depends on none of a node's
/// own sources or files.
pub(crate) fn check_together(entries: &Entries) -> Result<(), String> {
    let mut clashes = entries.keys().filter_map(|name| name.strip_prefix("webhook."));
    if let Some(name) = clashes.find(|name| entries.contains_key(&format!("bridge.{name}"))) {
        return Err(format!("a bridge and a webhook are both named {name:?}"));
    }
    let mut standalone = entries.clone();
    standalone.retain(|name, _| named(name).is_none_or(|(section, _)| !guard::can_name_files(section)));
    let mut root = Table::new();
    let checked = overlay(&mut root, &standalone).and_then(|_| {
        let mut reader = Reader::new(root);
        Draft::read(&mut reader, Defaults::default(), &[])?;
        reader.finish()
    });
    checked.map_err(|error| error.to_string())
}

/// Splits the name of a named section's entry into the section and the rest.
pub(crate) fn named(name: &str) -> Option<(&'static str, &str)> {
    let mut sections = keys::sections().filter(|it| it.is_managed && it.key("name").is_some());
    sections.find_map(|it| Some((it.name, name.strip_prefix(it.name)?.strip_prefix('.')?)))
}

/// The dotted key under which the declarations have an entry's value.
fn key_of(name: &str) -> &str {
    named(name).map_or(name, |(section, _)| section)
}

/// Whether the cluster configuration may have an entry of this name.
fn is_managed(name: &str) -> bool {
    let is_list =
        |it: &'static keys::Section| it.is_managed && it.form == Form::Repeated && it.key("name").is_none();
    named(name).is_some()
        || keys::section(name).is_some_and(is_list)
        || keys::find(name)
            .is_some_and(|it| it.is_managed() && !it.section.is_in_list() && it.dotted() == name)
}

/// The entries in the order in which a file would have them.
fn in_order(entries: &Entries) -> Vec<(&String, &Entry)> {
    let ordered: BTreeMap<_, _> = entries.iter().map(|it| ((it.1.order, it.0), it)).collect();
    ordered.into_values().collect()
}

/// Adds the entries that the node's own sources do not have. Returns those that they have with another value.
pub(super) fn overlay(root: &mut Table, entries: &Entries) -> Result<Vec<Overridden>, ConfigError> {
    let node = root.get("node").and_then(|it| kind::table(it).ok());
    let files_dir = node.and_then(|it| kind::path(it.get("files_dir")?).ok());
    let mut overridden = Vec::new();
    for (name, entry) in in_order(entries) {
        let origin = Origin::Cluster(name.as_str().into());
        let wrong = |problem: String| ConfigError::new(&origin, "", problem);
        if !is_managed(name) {
            return Err(wrong(
                "this release does not accept it in the cluster-wide configuration".to_owned(),
            ));
        }
        let mut new =
            Node { value: parse_value(&entry.text, &origin).map_err(wrong)?, origin: origin.clone() };
        if let (Some((section, _)), Value::Table(table)) = (named(name), &mut new.value) {
            guard::confine(section, table, files_dir.as_deref()).map_err(wrong)?;
        }
        match own_value(root, name) {
            Some(own) if is_same(&own, &new) => {}
            Some(own) => {
                let by = own.origin.to_string().trim_end_matches([':', ' ']).to_owned();
                overridden.push(Overridden { name: name.clone(), by });
            }
            None => insert(root, name, new).map_err(|it| wrong(it.problem))?,
        }
    }
    Ok(overridden)
}

/// The value that the node's own sources have for an entry's name.
fn own_value(root: &Table, name: &str) -> Option<Node> {
    let get = |key: &str| match key.split_once('.') {
        Some((section, key)) => kind::table(root.get(section)?).ok()?.remove(key),
        None => root.get(key).cloned(),
    };
    let Some((section, wanted)) = named(name) else { return get(name) };
    let is_wanted = |item: &Node| {
        let name = kind::table(item).ok().and_then(|it| kind::text(it.get("name").or(it.get("type"))?).ok());
        name.as_deref() == Some(wanted) && !matches!(item.origin, Origin::Cluster(_))
    };
    // Bridges and webhooks share their names.
    let sections =
        if ["bridge", "webhook"].contains(&section) { vec!["bridge", "webhook"] } else { vec![section] };
    sections.into_iter().filter_map(|it| items(&get(it)?).ok()).flatten().find(is_wanted)
}

fn items(list: &Node) -> kind::Fit<Vec<Node>> {
    kind::list(|item| Ok(item.clone()))(list)
}

fn is_same(own: &Node, new: &Node) -> bool {
    let values = |node: &Node| Values::of(&Table::from([("entry".to_owned(), node.clone())]));
    let (own, new) = (values(own), values(new));
    let (own, new): (Vec<_>, Vec<_>) = (own.texts_below("").collect(), new.texts_below("").collect());
    own.len() == new.len() && own.iter().zip(&new).all(|(a, b)| a.0 == b.0 && is_same_value(a.1, b.1))
}

fn insert(root: &mut Table, name: &str, new: Node) -> kind::Fit<()> {
    let made = |value| Node { value, origin: new.origin.clone() };
    let (table, key) = match key_of(name).split_once('.') {
        Some((section, key)) => {
            match &mut root
                .entry(section.to_owned())
                .or_insert_with(|| made(Value::Table(Table::new())))
                .value
            {
                Value::Table(table) => (table, key),
                other => return Err(format!("{section} is {}, not a section", other.kind()).into()),
            }
        }
        None => (root, key_of(name)),
    };
    if named(name).is_none() {
        table.insert(key.to_owned(), new);
        return Ok(());
    }
    let list = table.entry(key.to_owned()).or_insert_with(|| made(Value::Array(Vec::new())));
    match &mut list.value {
        Value::Array(items) => items.push(new),
        _ => list.value = Value::Array([items(list)?, vec![new]].concat()),
    }
    Ok(())
}
