//! Turns the values of all sources back into one TOML document.

use std::collections::BTreeMap;

use crate::config::error::ConfigError;
use crate::config::limits::Defaults;
use crate::config::section::{KeyForm, Reader, unnumbered};
use crate::config::tree::{Node, Table, Value};
use crate::config::{Draft, kind};

/// A configuration as a file would have it.
pub(super) struct Document {
    pub(super) root: toml::Table,
    /// The forms of the keys, by their names without the numbers of entries.
    pub(super) forms: BTreeMap<String, KeyForm>,
}

impl Document {
    pub(super) fn of(tree: &Table) -> Result<Self, ConfigError> {
        let mut reader = Reader::new(tree.clone());
        Draft::read(&mut reader, Defaults::default(), &[])?;
        let forms = reader.into_forms();
        Ok(Self { root: convert_table(tree, "", &forms), forms })
    }
}

fn convert_table(table: &Table, prefix: &str, forms: &BTreeMap<String, KeyForm>) -> toml::Table {
    let in_force = table.iter().filter(|(name, node)| !is_overridden(table, name, node));
    in_force.map(|(name, node)| (name.clone(), convert(node, &format!("{prefix}{name}"), forms))).collect()
}

/// Whether a secret and its `_file` key are both set, and the other one wins. One file must not have both.
fn is_overridden(table: &Table, name: &str, node: &Node) -> bool {
    let other = name.strip_suffix("_file").map_or_else(|| format!("{name}_file"), str::to_owned);
    let is_text = |node: &Node| kind::text(node).is_ok() && kind::table(node).is_err();
    table.get(&other).is_some_and(|it| is_text(it) && is_text(node) && node.origin.rank() < it.origin.rank())
}

fn convert(node: &Node, key: &str, forms: &BTreeMap<String, KeyForm>) -> toml::Value {
    let section = |table: &Table| toml::Value::Table(convert_table(table, &format!("{key}."), forms));
    let array = |items: &[Node]| {
        let item =
            |item: &Node| kind::text(item).map_or_else(|_| convert(item, key, forms), toml::Value::String);
        toml::Value::Array(items.iter().map(item).collect())
    };
    match &node.value {
        Value::Text(text) => {
            // A variable that holds whole sections is no key, and so has no form.
            let is_compound = match forms.get(&unnumbered(key)) {
                Some(form) => *form == KeyForm::Compound,
                None => text.trim_start().starts_with(['[', '{']),
            };
            match (kind::table(node), kind::list(|item| Ok(item.clone()))(node)) {
                (Ok(table), _) if is_compound => section(&table),
                (_, Ok(items)) if is_compound => array(&items),
                _ => text.as_str().into(),
            }
        }
        Value::String(text) => text.as_str().into(),
        Value::Integer(number) => (*number).into(),
        Value::Float(number) => (*number).into(),
        Value::Boolean(flag) => (*flag).into(),
        Value::Array(items) => array(items),
        Value::Table(table) => section(table),
        Value::Other(kind) => (*kind).into(),
    }
}

/// Every string of a document with its dotted key, such as `listener.0.bind`.
pub(super) fn strings(root: &mut toml::Table) -> Vec<(String, &mut String)> {
    let mut open: Vec<(String, &mut toml::Value)> =
        root.iter_mut().map(|(key, it)| (key.clone(), it)).collect();
    let mut found = Vec::new();
    while let Some((key, value)) = open.pop() {
        match value {
            toml::Value::String(text) => found.push((key, text)),
            toml::Value::Table(table) => {
                open.extend(table.iter_mut().map(|(name, it)| (format!("{key}.{name}"), it)));
            }
            toml::Value::Array(items) => {
                open.extend(items.iter_mut().enumerate().map(|(n, it)| (format!("{key}.{n}"), it)));
            }
            _ => {}
        }
    }
    found.reverse();
    found
}

/// The value of a dotted key outside of lists.
pub(super) fn get<'a>(table: &'a toml::Table, key: &str) -> Option<&'a toml::Value> {
    match key.split_once('.') {
        Some((section, rest)) => get(table.get(section)?.as_table()?, rest),
        None => table.get(key),
    }
}

/// Removes a dotted key or a whole section.
pub(super) fn remove(table: &mut toml::Table, key: &str) -> Option<toml::Value> {
    match key.split_once('.') {
        Some((section, rest)) => remove(table.get_mut(section)?.as_table_mut()?, rest),
        None => table.remove(key),
    }
}

/// Sets a dotted key, and makes its sections.
pub(super) fn set(table: &mut toml::Table, key: &str, value: toml::Value) {
    let Some((section, rest)) = key.split_once('.') else {
        table.insert(key.to_owned(), value);
        return;
    };
    if let toml::Value::Table(inner) = table.entry(section).or_insert(toml::Table::new().into()) {
        set(inner, rest, value);
    }
}
