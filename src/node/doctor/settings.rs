//! Finds the settings in which nodes differ, and decides which values a report may show.

use std::collections::BTreeMap;

use flockmq_api::config::VARIANT;
use flockmq_api::doctor::{Finding, Severity};
use flockmq_runtime::secret::HIDDEN;
use serde_json::Value;

use crate::config::differences::{Difference, Node, differences};

/// The sections whose values a report may show. Any other may have a password in a URL, a query or a template.
const SHAREABLE_SECTIONS: &[&str] = &[
    "",
    "auth",
    "black_box",
    "cluster",
    "cluster.health",
    "cluster.raft",
    "cluster.tls",
    "delayed",
    "emqx",
    "flapping",
    "http",
    "http.tls",
    "log",
    "mqtt",
    "node",
    "retained",
    "sessions",
    "shared",
    "subscriptions",
    "sys",
];
/// The endings of keys that name files. Nodes may keep the same file at different paths.
const FILE_ENDINGS: &[&str] = &["file", ".cert", ".key", ".ca", "_ca", ".chain", ".crl"];
const ALIGN: &str = "Give all nodes the same value, and run `flockmq reload` on those that you change. It lists the \
     keys that need a restart. `flockmq config diff --cluster` shows every difference.";

/// Returns a displayed value, in which known secrets are hidden already, as strangers may see it.
pub(crate) fn shareable<'a>(key: &str, value: &'a str) -> &'a str {
    let (section, name) = key.rsplit_once('.').unwrap_or(("", key));
    let is_kind = name == "type" && section.ends_with(|c: char| c.is_ascii_digit());
    let is_known = SHAREABLE_SECTIONS.contains(&section) || section.starts_with("listener.") || is_kind;
    // A variable can put a whole section, in braces, under one key.
    if is_known && !value.contains('{') && !value.contains("://") { value } else { HIDDEN }
}

pub(super) fn compare(nodes: Vec<Value>) -> Vec<Finding> {
    let nodes: Vec<Node> = nodes.into_iter().filter_map(|node| serde_json::from_value(node).ok()).collect();
    let mut findings: Vec<Finding> = Vec::new();
    let differences = differences(&nodes, false);
    // A variable can set a whole section under one key, which cannot be compared with the keys of a file.
    let keys = || differences.iter().map(|(key, _)| *key);
    let is_below = |key: &str, section: &str| key.strip_prefix(section).is_some_and(|it| it.starts_with('.'));
    let is_comparable = |key: &str| !keys().any(|other| is_below(key, other) || is_below(other, key));
    for (key, settings) in differences.iter().filter(|it| matters(it) && is_comparable(it.0)) {
        let finding = missing_entry(&nodes, key).unwrap_or_else(|| {
            let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            for (node, setting) in nodes.iter().zip(settings) {
                groups.entry(setting.map_or("", |it| &it.value)).or_default().push(&node.node);
            }
            let groups = groups.into_iter().map(|(value, names)| {
                let value = match value.rsplit_once(VARIANT) {
                    Some((_, number)) => format!("variant {}", number.trim_end_matches(')')),
                    None if value.is_empty() => "not set".to_owned(),
                    None => shareable(key, value).to_owned(),
                };
                format!("{value} on {}", names.join(", "))
            });
            differing(key, format!("`{key}` differs: {}.", groups.collect::<Vec<_>>().join("; ")))
        });
        if findings.last() != Some(&finding) {
            findings.push(finding);
        }
    }
    if findings.is_empty() && 1 < nodes.len() {
        findings.push(Finding::passed("settings", format!("The settings of {} nodes match.", nodes.len())));
    }
    for Node { node, .. } in nodes.iter().filter(|node| node.secrets_compared == Some(false)) {
        let text = "The node's secrets were not compared with those of the others.".to_owned();
        let remedy =
            "That needs a working link to the node, a release after 0.3.0, and `cluster.sessions = true`.";
        findings.push(Finding::new("settings", Severity::Note, text, remedy).at(node));
    }
    findings
}

fn matters((key, settings): &Difference<'_>) -> bool {
    let is_file = FILE_ENDINGS.iter().any(|end| key.ends_with(end))
        || (key.starts_with("auth.source.") && key.ends_with(".path"));
    // Linked nodes have proven the secret, whether it comes from a file or not.
    let is_secret = key.starts_with("cluster.") && key.contains("secret");
    let is_only_path = is_file && settings.iter().all(|it| it.is_some_and(|it| !it.value.contains(VARIANT)));
    !(is_secret || is_only_path)
}

/// One finding for all keys of an entry, such as `listener.1`, that some nodes lack.
fn missing_entry(nodes: &[Node], key: &str) -> Option<Finding> {
    let mut sections = key.match_indices('.').map(|(at, _)| &key[..at]);
    let entry = sections.find(|section| section.ends_with(|c: char| c.is_ascii_digit()))?;
    let prefix = format!("{entry}.");
    let lacking = nodes.iter().filter(|node| node.settings.iter().all(|it| !it.key.starts_with(&prefix)));
    let names: Vec<&str> = lacking.map(|node| node.node.as_str()).collect();
    (!names.is_empty()).then(|| differing(entry, format!("`{entry}` is missing on {}.", names.join(", "))))
}

fn differing(key: &str, text: String) -> Finding {
    // These keys change nothing for clients.
    let is_harmless = key.starts_with("log.") || ["http.host_names", "http.allow_changes"].contains(&key);
    Finding::new("settings", if is_harmless { Severity::Note } else { Severity::Warning }, text, ALIGN)
        .about(key)
}
