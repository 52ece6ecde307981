//! The folders of `src/http`. Each resource has a row, so that no two of them can import each other.

use super::folders::{Folder, Folders, folder};

pub(crate) const HTTP: Folders =
    Folders { module: "http", rows: ROWS, open: &["executor", "state", "settings", "responses", "counters"] };

const ROWS: &[Folder] = &[
    folder(
        "router",
        &["resources", "resources::dashboard", "resources::emqx", "resources::health", "logins"],
    ),
    // The list of all resources.
    folder(
        "resources",
        &[
            "resources::emqx",
            "resources::doctor",
            "resources::archives",
            "resources::auth",
            "resources::backups",
            "resources::clients",
            "resources::cluster",
            "resources::config",
            "resources::dashboard",
            "resources::health",
            "resources::log",
            "resources::monitor",
            "resources::retained",
            "resources::streams",
            "resources::topics",
            "resources::traces",
            "resources::access",
            "resources::bans",
            "resources::bridges",
            "resources::messages",
        ],
    ),
    folder(
        "resources::emqx",
        &["resources::access", "resources::bans", "resources::clients", "resources::messages", "logins"],
    ),
    folder("resources::doctor", &["resources::config", "resources::monitor", "resources::node_labels"]),
    folder("resources::archives", &[]),
    folder("resources::auth", &[]),
    folder("resources::backups", &["resources::access", "resources::node_labels"]),
    folder("resources::clients", &["resources::messages"]),
    folder("resources::cluster", &["resources::bridges"]),
    folder("resources::config", &["resources::access", "logins"]),
    folder("resources::dashboard", &["logins"]),
    folder("resources::health", &[]),
    folder("resources::log", &[]),
    folder("resources::monitor", &["resources::access", "resources::node_labels"]),
    folder("resources::retained", &[]),
    folder("resources::streams", &["resources::messages"]),
    folder("resources::topics", &[]),
    folder("resources::traces", &[]),
    // Resources that others build on.
    folder("resources::access", &[]),
    folder("resources::bans", &[]),
    folder("resources::bridges", &[]),
    folder("resources::messages", &[]),
    folder("resources::node_labels", &[]),
    // All that handlers share.
    folder("executor", &["logins"]),
    folder("state", &["logins"]),
    folder("settings", &["logins"]),
    folder("logins", &[]),
    folder("responses", &[]),
    folder("counters", &[]),
];
