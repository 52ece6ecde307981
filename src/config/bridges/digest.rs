//! The digest by which nodes notice that they configure a bridge differently. Nodes of all releases compare it, so its
//! input must not change. It is not for display.

use std::borrow::Cow;

use flockmq_bridges::marks;
use flockmq_bridges::server::tokens_in_path;

use crate::config::Values;

const HIDDEN: &str = "(not shown)";
/// The keys in which the nodes of a flock may differ, and `workers`, which counts only as it is in force.
const LEFT_OUT: [&str; 9] =
    ["cafile", "cert", "key", "password", "password_file", "proxy", "secret_file", "token_file", "workers"];

/// Hashes the keys that begin with `prefix` and their values, without credentials, so that these can be rotated.
pub(super) fn of(values: &Values, prefix: &str) -> u64 {
    let own = values.texts_below(prefix).filter(|(key, _)| !LEFT_OUT.contains(key));
    let input = |(key, value): (_, &str)| {
        (key, masked(&str::split(key, '.').collect::<Vec<_>>(), value).unwrap_or_else(|| value.to_owned()))
    };
    let own: Vec<(&str, String)> = own.map(input).collect();
    marks::digest(own.iter().flat_map(|(key, value)| [*key, value.trim_matches('"')]))
}

/// A value without its credentials, if it has any. `key` has the parts behind the bridge's number.
fn masked(key: &[&str], value: &str) -> Option<String> {
    match key {
        ["out"] | ["headers", ..] | ["out", _, "headers", ..] => Some(HIDDEN.to_owned()),
        ["url"] if !value.starts_with("\"file:") => {
            let tokens = tokens_in_path(value.splitn(4, '/').nth(3).unwrap_or_default());
            Some(tokens.fold(masked_url(value), |url, token| url.replace(token, HIDDEN)))
        }
        ["servers"] if value.contains(['@', '?']) => Some(match value.strip_prefix('[') {
            Some(list) => {
                let urls = list.trim_end_matches(']').split_inclusive("\", ");
                let urls: Vec<String> = urls.map(|url| masked_url(url.trim_end_matches(", "))).collect();
                format!("[{}]", urls.join(", "))
            }
            None => masked_url(value),
        }),
        _ => None,
    }
}

/// Hides the credentials and the query of a quoted URL.
fn masked_url(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://").filter(|(scheme, _)| !scheme.contains('=')) else {
        return HIDDEN.to_owned();
    };
    let rest: Cow<'_, str> = match rest.rsplit_once('@') {
        // Either the password has a `?`, or the query has an `@`.
        Some((before, _)) if before.contains('?') => return HIDDEN.to_owned(),
        Some((_, host)) => format!("{HIDDEN}@{host}").into(),
        None => rest.into(),
    };
    match rest.split_once('?') {
        Some((path, _)) => format!("{scheme}://{path}?{HIDDEN}\""),
        None => format!("{scheme}://{rest}"),
    }
}
