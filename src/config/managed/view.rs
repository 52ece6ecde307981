//! Shows entries without their secrets: as a file, and as the differences between two revisions.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use super::change::sources;
use super::{Entries, ORDERED, in_order, key_of, named, secrets};

/// One key that differs, with its values in TOML syntax.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) key: String,
    pub(crate) before: Option<String>,
    pub(crate) after: Option<String>,
}

/// The name and the value of each entry, in their order.
pub(crate) fn shown(entries: &Entries) -> Vec<(String, Value)> {
    let all = in_order(entries).into_iter();
    all.map(|(name, entry)| (name.clone(), secrets::hidden(key_of(name), &entry.value()))).collect()
}

/// A file for `flockmq config apply`, which leaves the hidden values as they are.
pub(crate) fn export(entries: &Entries) -> String {
    let mut root = Table::new();
    for (name, value) in shown(entries) {
        let (table, key) = match key_of(&name).split_once('.') {
            Some((section, key)) => (root.entry(section).or_insert(Table::new().into()).as_table_mut(), key),
            None => (Some(&mut root), key_of(&name)),
        };
        let Some(table) = table else { continue };
        if named(&name).is_none() {
            table.insert(key.to_owned(), value);
        } else if let Value::Array(items) = table.entry(key).or_insert(Value::Array(Vec::new())) {
            items.push(value);
        }
    }
    root.to_string()
}

pub(crate) fn differences(before: &Entries, after: &Entries) -> Vec<Difference> {
    let mut found = Vec::new();
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    for name in names.into_iter().filter(|name| before.get(*name) != after.get(*name)) {
        let [old, new] = [before, after].map(|entries| {
            let mut leaves = BTreeMap::new();
            entries.get(name).into_iter().for_each(|it| flatten(String::new(), it.value(), &mut leaves));
            leaves
        });
        let paths: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        for path in paths.into_iter().filter(|path| old.get(*path) != new.get(*path)) {
            let show = |value: &Value| secrets::hidden(&format!("{}{path}", key_of(name)), value).to_string();
            let (before, after) = (old.get(path).map(show), new.get(path).map(show));
            found.push(Difference { key: format!("{name}{path}"), before, after });
        }
    }
    let [old, new] = [before, after].map(sources);
    if old != new && 1 < new.len() {
        let list = |names: Vec<String>| {
            let names: Vec<&str> = names.iter().filter_map(|name| Some(named(name)?.1)).collect();
            (!names.is_empty()).then(|| Value::from(names).to_string())
        };
        found.push(Difference { key: ORDERED.to_owned(), before: list(old), after: list(new) });
    }
    found
}

fn flatten(path: String, value: Value, leaves: &mut BTreeMap<String, Value>) {
    match value {
        Value::Table(table) if !table.is_empty() => {
            table.into_iter().for_each(|(name, it)| flatten(format!("{path}.{name}"), it, leaves));
        }
        Value::Array(items) if items.iter().any(Value::is_table) => {
            items.into_iter().enumerate().for_each(|(at, it)| flatten(format!("{path}.{at}"), it, leaves));
        }
        leaf => drop(leaves.insert(path, leaf)),
    }
}
