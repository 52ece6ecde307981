//! Hides passwords, tokens and keys in the values that are displayed.

use std::borrow::Cow;

use flockmq_bridges::server::tokens_in_path;

const HIDDEN: &str = "(not shown)";
/// Keys whose values are never displayed. A variable can set a whole section at once.
const KEYS: &[&str] =
    &["cluster.secret", "cluster.accepted_secret", "cluster.etcd", "cluster.etcd.password", "auth.source"];

/// Returns a value in TOML syntax as it may be displayed, if that differs from the value.
pub(super) fn masked(key: &str, value: &str) -> Option<String> {
    if let ["bridge" | "webhook", rest @ ..] = &key.split('.').collect::<Vec<_>>()[..] {
        return masked_of_bridge(rest, value);
    }
    let of_source = key.strip_prefix("auth.source.").and_then(|rest| rest.split('.').nth(1));
    let is_placeholder =
        value.strip_prefix("\"${").and_then(|it| it.split_once('}')).is_some_and(|(_, rest)| rest == "\"");
    match of_source.or(key.strip_prefix("store.")) {
        Some("password" | "sentinel_password" | "secret" | "hash_key" | "headers") => Some(HIDDEN.to_owned()),
        Some("params" | "acl_params") if !is_placeholder => Some(HIDDEN.to_owned()),
        Some(name) if name.ends_with("url") => Some(masked_url(value)),
        _ => KEYS.contains(&key).then(|| HIDDEN.to_owned()),
    }
}

/// Like [`masked`], for the parts of a key behind `bridge` or `webhook`. A variable can set whole sections at once.
fn masked_of_bridge(key: &[&str], value: &str) -> Option<String> {
    match key {
        [] | [_, "password" | "out"] | [_, "headers", ..] | [_, "out", _, "headers", ..] => {
            Some(HIDDEN.to_owned())
        }
        [_, "url"] if !value.starts_with("\"file:") => {
            let tokens = tokens_in_path(value.splitn(4, '/').nth(3).unwrap_or_default());
            Some(tokens.fold(masked_url(value), |url, token| url.replace(token, HIDDEN)))
        }
        [_, "proxy"] if value.contains('@') => Some(masked_url(value)),
        [_, "servers"] if value.contains(['@', '?']) => Some(match value.strip_prefix('[') {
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
