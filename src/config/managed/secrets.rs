//! Hides the secrets of entries, and puts them back into an entry that was exported and edited.
//!
//! Only operators see entries, and they have to edit templates and statements. So these are shown, except for the words
//! that look like tokens.

use std::collections::BTreeSet;

use flockmq_runtime::secret::{HIDDEN, Redactor, Secret};
use toml::Value;

use super::guard::UrlParts;
use super::{Entry, key_of};
use crate::config::keys::{self, Secrecy};
use crate::config::secrets::{is_placeholder, secret_words};

/// The longest segment of a path that counts as a word, such as `messages`.
const WORD_BYTES_MAX: usize = 9;

/// A value as it may be shown. `key` is its dotted key without the entry's name.
pub(super) fn hidden(key: &str, value: &Value) -> Value {
    match (value, secrecy(key)) {
        (Value::Table(table), _) => {
            let parts = table.iter().map(|(name, it)| (name.clone(), hidden(&format!("{key}.{name}"), it)));
            Value::Table(parts.collect())
        }
        (Value::Array(items), _) => Value::Array(items.iter().map(|it| hidden(key, it)).collect()),
        (_, Secrecy::Secret) if !is_placeholder(&value.to_string()) => HIDDEN.into(),
        (Value::String(url), Secrecy::Url) => hidden_url(url).into(),
        (Value::String(text), Secrecy::Private | Secrecy::Statement) => {
            tokens(key, text).fold(text.clone(), |text, token| text.replace(token, HIDDEN)).into()
        }
        _ => value.clone(),
    }
}

fn secrecy(key: &str) -> Secrecy {
    keys::find(key).map_or(Secrecy::Secret, |it| it.key.secrecy)
}

fn tokens<'a>(key: &str, text: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
    secret_words(key, text).into_iter().filter(|word| word.contains(|c: char| c.is_ascii_digit()))
}

fn hidden_url(url: &str) -> String {
    let Ok(UrlParts { scheme, login, hosts, path, query }) = UrlParts::of(url) else {
        return HIDDEN.to_owned();
    };
    let login = if login.is_empty() { String::new() } else { format!("{HIDDEN}@") };
    let shown = |segment| if may_be_token(scheme, segment) { HIDDEN } else { segment };
    let path = path.split('/').map(shown).collect::<Vec<_>>().join("/");
    let query = if query.is_empty() { String::new() } else { format!("?{HIDDEN}") };
    format!("{scheme}{login}{hosts}{path}{query}")
}

/// Whether a segment of a URL's path is anything but a short word, a version, a placeholder or the name of a database.
fn may_be_token(scheme: &str, segment: &str) -> bool {
    let is_word = |it: &str| it.len() <= WORD_BYTES_MAX && it.bytes().all(|it| it.is_ascii_lowercase());
    let is_version = segment.strip_prefix('v').is_some_and(|it| it.parse::<u8>().is_ok());
    let is_placeholder = segment.strip_prefix("${").is_some_and(|it| it.find('}') == Some(it.len() - 1));
    let is_web = ["http", "ws"].iter().any(|it| scheme.to_ascii_lowercase().starts_with(it));
    is_web && !(is_word(segment) || is_version || is_placeholder)
}

/// Hides the tokens of an entry in the preview of a message.
pub(crate) fn redactor(name: &str, entry: &Entry) -> Redactor {
    let (value, mut words) = (entry.value(), Vec::new());
    each_string(key_of(name), &value, &mut |key, text| {
        if !keys::is_plain(key) {
            words.extend(tokens(key, text).map(Secret::new));
        }
        if let (Secrecy::Url, Ok(UrlParts { scheme, path, query, .. })) = (secrecy(key), UrlParts::of(text)) {
            let segments = path.split('/').filter(|it| may_be_token(scheme, it));
            // Short ones would hide parts of the message.
            words.extend(segments.chain([query]).filter(|it| 4 < it.len()).map(Secret::new));
        }
    });
    Redactor::new(words)
}

fn each_string(key: &str, value: &Value, visit: &mut impl FnMut(&str, &str)) {
    match value {
        Value::Table(table) => {
            table.iter().for_each(|(name, it)| each_string(&format!("{key}.{name}"), it, visit))
        }
        Value::Array(items) => items.iter().for_each(|it| each_string(key, it, visit)),
        Value::String(text) => visit(key, text),
        _ => {}
    }
}

/// Replaces each hidden value in `new` by the one in `old`. A secret stays only with the servers that have had it.
pub(super) fn restore(name: &str, new: &mut Value, old: Option<&Value>) -> Result<(), String> {
    let (key, mut kept) = (key_of(name), BTreeSet::new());
    let shown = |part: &str| format!("{name}{}", &part[key.len()..]);
    restore_below(key, new, old, &mut kept).map_err(|part| {
        format!("{} has a hidden part and is new or changed: enter all of it", shown(&part))
    })?;
    let servers = |value: &Value| {
        let mut servers = BTreeSet::new();
        each_string(key, value, &mut |key, url| {
            let parts = (secrecy(key) == Secrecy::Url).then(|| UrlParts::of(url).ok());
            servers.extend(parts.map(|it| it.map(|it| format!("{}{}", it.scheme, it.hosts))));
        });
        servers
    };
    if kept.is_empty() || old.is_some_and(|old| servers(new).is_subset(&servers(old))) {
        return Ok(());
    }
    let kept: Vec<String> = kept.iter().map(|it| shown(it)).collect();
    Err(format!("{name} has a new address, so its secrets must be entered again: {}", kept.join(", ")))
}

/// Fails with the key of a hidden value that `old` does not have.
fn restore_below(
    key: &str,
    new: &mut Value,
    old: Option<&Value>,
    kept: &mut BTreeSet<String>,
) -> Result<(), String> {
    match new {
        Value::Table(table) => table.iter_mut().try_for_each(|(name, it)| {
            restore_below(&format!("{key}.{name}"), it, old.and_then(|old| old.get(name)), kept)
        }),
        Value::Array(items) => items
            .iter_mut()
            .enumerate()
            .try_for_each(|(at, it)| restore_below(key, it, old.and_then(|old| old.get(at)), kept)),
        Value::String(text) if text.contains(HIDDEN) => {
            let old = old.filter(|old| hidden(key, old).as_str() == Some(text)).ok_or(key)?;
            new.clone_from(old);
            kept.insert(key.to_owned());
            Ok(())
        }
        _ => Ok(()),
    }
}
