//! The crates of the workspace: their files as one tree of modules, and the rules that cargo cannot check.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use toml::Table;

use super::Source;

/// Crates that hold several modules of the table.
const GROUPS: [&str; 3] = ["import", "mqtt", "runtime"];
/// Crates that are one module of the table.
pub(super) const MODULES: [&str; 13] = [
    "api",
    "auth",
    "bridges",
    "broker",
    "cluster",
    "databases",
    "discovery",
    "http",
    "identity",
    "redis_store",
    "server",
    "spans",
    "storage",
];
/// Libraries that take long to build, with the only crates that may use them.
const HEAVY: [(&str, &str); 15] = [
    ("axum", "http"),
    ("chitchat", "cluster"),
    ("fjall", "storage"),
    ("hickory-resolver", "discovery"),
    ("jsonwebtoken", "identity"),
    ("krafka", "bridges"),
    ("ldap3", "identity"),
    ("minijinja", "bridges"),
    ("mysql_async", "identity"),
    ("openraft", "cluster"),
    ("opentelemetry", "spans"),
    ("pulsar", "bridges"),
    ("quinn", "server"),
    ("redis", "databases"),
    ("tokio-postgres", "databases"),
];

/// Rewrites a file below src/ as if all crates were the modules of one. Returns `None` for the list of a group's modules.
pub(super) fn in_one_tree(path: &str, text: &str) -> Option<Source> {
    let (first, rest) = path.split_once('/').unwrap_or_default();
    let mut text = text.to_owned();
    let path = match (first, rest) {
        (_, "lib.rs") if GROUPS.contains(&first) => return None,
        _ if GROUPS.contains(&first) => rest.to_owned(),
        _ if MODULES.contains(&first) => {
            text = text.replace("crate::", &format!("crate::{first}::"));
            path.replace("/lib.rs", "/mod.rs")
        }
        _ => path.to_owned(),
    };
    for module in MODULES {
        text = text.replace(&format!("flockmq_{module} as {module}"), &format!("flockmq_{module}"));
        text = text.replace(&format!("self as {module}"), "self");
        text = text.replace(&format!("flockmq_{module}"), &format!("crate::{module}"));
    }
    for group in GROUPS {
        text = text.replace(&format!("flockmq_{group}::"), "crate::");
    }
    // The macros of the log stand at the root of their crate, and belong to `logs`.
    for name in ["debug", "error", "info", "log_line", "warn"] {
        for opening in ["", "{"] {
            text = text.replace(&format!("crate::{opening}{name}"), &format!("crate::logs::{opening}{name}"));
        }
    }
    Some(Source { path, text })
}

fn manifest(folder: &str) -> Table {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).join("Cargo.toml");
    fs::read_to_string(path).unwrap().parse().unwrap()
}

/// The names in a table of dependencies, for all targets.
fn names(manifest: &Table, kind: &str) -> BTreeSet<String> {
    let targets = manifest.get("target").into_iter().flat_map(|it| it.as_table().unwrap().values());
    let tables = targets.filter_map(|target| target.get(kind)).chain(manifest.get(kind));
    tables.flat_map(|table| table.as_table().unwrap().keys().cloned()).collect()
}

fn folders() -> BTreeSet<String> {
    GROUPS.iter().chain(&MODULES).map(|name| format!("src/{name}")).collect()
}

#[test]
fn paths_in_a_crate_become_paths_in_the_tree() {
    let check = |path, text, expected: (&str, &str)| {
        let source = in_one_tree(path, text).unwrap();
        assert_eq!((source.path.as_str(), source.text.as_str()), expected);
    };
    check("mqtt/topic/mod.rs", "use crate::codec;", ("topic/mod.rs", "use crate::codec;"));
    check("cluster/lib.rs", "use crate::link;", ("cluster/mod.rs", "use crate::cluster::link;"));
    check("broker/a.rs", "use flockmq_mqtt::codec;", ("broker/a.rs", "use crate::codec;"));
    check("config/a.rs", "use flockmq_http as http;", ("config/a.rs", "use crate::http;"));
    check("node.rs", "use flockmq_runtime::{info, warn};", ("node.rs", "use crate::logs::{info, warn};"));
}

/// Cargo runs the tests of the default members, and says nothing about the others.
#[test]
fn every_crate_is_a_default_member() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let entries = fs::read_dir(root.join("src")).unwrap().map(|entry| entry.unwrap());
    let crates = entries.filter(|entry| entry.path().join("Cargo.toml").exists());
    let found: BTreeSet<String> = crates.map(|it| format!("src/{}", it.file_name().display())).collect();
    assert_eq!(found, folders());
    let workspace = manifest(".");
    let members = workspace["workspace"]["default-members"].as_array().unwrap();
    let members = members.iter().map(|it| it.as_str().unwrap().to_owned()).filter(|it| it != ".");
    assert_eq!(members.collect::<BTreeSet<_>>(), found);
}

#[test]
fn every_build_of_tests_has_the_same_libraries() {
    let workspace = manifest(".");
    let mut libraries = names(workspace["workspace"].as_table().unwrap(), "dependencies");
    // Building pulsar needs protoc, which `scripts/test` must not need.
    libraries.retain(|name| !name.starts_with("flockmq-") && name != "pulsar");
    assert_eq!(names(&manifest("tests/libraries"), "dependencies"), libraries);
    for folder in folders().iter().map(String::as_str).chain([".", "jepsen", "jepsen/sim"]) {
        assert!(names(&manifest(folder), "dev-dependencies").contains("flockmq-test-libraries"), "{folder}");
    }
}

#[test]
fn heavy_libraries_stay_in_their_crates() {
    for folder in folders() {
        let used = names(&manifest(&folder), "dependencies");
        for (library, _) in HEAVY {
            let is_home = HEAVY.contains(&(library, folder.trim_start_matches("src/")));
            assert_eq!(used.contains(library), is_home, "{library} in {folder}");
        }
    }
    assert!(!names(&manifest("src/mqtt"), "dependencies").iter().any(|name| name.starts_with("tokio")));
}
