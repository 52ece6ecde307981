//! The folders of `src/cluster`. A feature has two rows: its driver, and below all drivers the rest of it.

use crate::folders::{Folder, Folders, folder};

pub(crate) const CLUSTER: Folders = Folders {
    module: "cluster",
    rows: ROWS,
    open: &[
        "feature",
        "intake",
        "context",
        "inbound",
        "link",
        "frame",
        "keyring",
        "settings",
        "rendezvous",
        "stamp",
        "node_id",
        "hash",
    ],
};

const ROWS: &[Folder] = &[
    // Drivers: locks, clocks and tasks.
    folder(
        "admin",
        &[
            "membership::driver",
            "membership::gossip::task",
            "routing::driver",
            "forwarding::driver",
            "retained::driver",
            "standby::driver",
            "standby",
            "membership",
            "routing",
        ],
    ),
    folder("admin::remote_query::driver", &["admin::remote_query"]),
    folder(
        "membership::gossip::task",
        &[
            "standby::driver",
            "retained::driver",
            "routing::driver",
            "membership::driver",
            "membership",
            "routing",
        ],
    ),
    folder(
        "standby::driver",
        &[
            "takeover::driver",
            "wills::driver",
            "forwarding::driver",
            "routing::driver",
            "membership::driver",
            "standby",
            "membership",
            "retained",
            "forwarding",
        ],
    ),
    folder(
        "connections",
        &[
            "forwarding::driver",
            "routing::driver",
            "membership::driver",
            "forwarding",
            "membership",
            "routing",
        ],
    ),
    folder(
        "takeover::driver",
        &[
            "wills::driver",
            "takeover::late_messages::driver",
            "takeover::publishers::driver",
            "takeover::session_registry::driver",
            "routing::driver",
            "membership::driver",
            "takeover",
            "membership",
            "routing",
        ],
    ),
    folder(
        "wills::driver",
        &[
            "takeover::publishers::driver",
            "takeover::session_registry::driver",
            "membership::driver",
            "wills",
        ],
    ),
    folder(
        "takeover::late_messages::driver",
        &["routing::driver", "membership::driver", "takeover", "membership"],
    ),
    folder("takeover::publishers::driver", &["takeover::session_registry::driver", "takeover"]),
    folder("takeover::session_registry::driver", &["takeover"]),
    folder("retained::driver", &["membership::driver", "retained", "forwarding", "membership"]),
    folder("shared::driver", &["forwarding::driver", "routing::driver", "shared", "forwarding"]),
    folder("bans::driver", &["bans"]),
    folder(
        "forwarding::driver",
        &[
            "routing::driver",
            "membership::driver",
            "forwarding",
            "membership",
            "retained",
            "shared",
            "routing",
        ],
    ),
    folder("routing::driver", &["membership::driver", "routing", "membership", "forwarding", "shared"]),
    folder("membership::driver", &["membership", "routing"]),
    // The ground on which every driver stands. It calls no driver.
    folder("feature", &[]),
    folder("intake", &["forwarding"]),
    folder("context", &["standby", "takeover", "forwarding"]),
    folder("inbound", &["standby", "takeover", "membership", "retained", "shared", "bans", "forwarding"]),
    folder("link", &["takeover", "forwarding", "routing"]),
    // The features' state machines, queues and frames.
    folder("admin::remote_query", &[]),
    folder("standby", &[]),
    folder("takeover", &["wills"]),
    folder("wills", &[]),
    folder("membership", &["retained", "routing"]),
    folder("retained", &[]),
    folder("shared", &[]),
    folder("bans", &[]),
    folder("forwarding", &[]),
    folder("routing", &[]),
    // Values.
    folder("frame", &[]),
    folder("keyring", &[]),
    folder("settings", &[]),
    folder("rendezvous", &[]),
    folder("stamp", &[]),
    folder("hash", &[]),
    folder("node_id", &[]),
];
