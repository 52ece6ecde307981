//! The features of the broker, and the features that each may call.

use super::folders::{Folders, folder};

/// `mod.rs`, `wiring.rs` and `inbound.rs` have no row: they compose the features, and no feature may import `Broker`.
pub(crate) const BROKER: Folders = Folders {
    module: "broker",
    rows: &[
        folder("streams", &["workers", "capture", "subscribe", "topics"]),
        folder("workers", &["connect", "takeover", "sessions", "publish", "capture", "topics", "retained"]),
        folder(
            "admin",
            &[
                "grants",
                "sessions",
                "publish",
                "capture",
                "subscribe",
                "shared",
                "subscriptions",
                "access",
                "topics",
                "persistence",
                "retained",
            ],
        ),
        folder(
            "backup",
            &["takeover", "wills", "publish", "capture", "shared", "bans", "retained", "backup_watch"],
        ),
        folder("recovery", &["takeover", "wills", "publish", "subscribe", "bans", "persistence", "retained"]),
        folder("standby", &["takeover", "publish", "shared"]),
        folder(
            "connect",
            &["takeover", "sessions", "wills", "subscribe", "shared", "access", "topics", "bans"],
        ),
        folder("takeover", &["sessions", "wills", "subscribe", "subscriptions", "access"]),
        folder("sessions", &["wills", "subscribe", "shared"]),
        folder("wills", &["publish", "capture", "access", "topics", "retained"]),
        folder(
            "publish",
            &["capture", "shared", "subscriptions", "access", "topics", "persistence", "retained"],
        ),
        folder("capture", &["subscribe", "shared", "subscriptions", "topics"]),
        folder("grants", &["subscribe", "access", "topics"]),
        folder("subscribe", &["shared", "subscriptions", "access", "persistence", "retained"]),
        folder("shared", &["subscriptions", "strategy", "retained"]),
        folder("subscriptions", &["strategy"]),
        folder("access", &["topics"]),
        folder("topics", &[]),
        folder("bans", &[]),
        folder("persistence", &[]),
        folder("clients", &["retained", "strategy"]),
        folder("retained", &[]),
        folder("strategy", &[]),
        folder("clock_jump", &[]),
        folder("context", &["backup_watch"]),
        folder("backup_watch", &[]),
        folder("counters", &[]),
        folder("event_queue", &[]),
        folder("events", &[]),
        folder("settings", &[]),
    ],
    open: &["clients", "clock_jump", "context", "counters", "event_queue", "events", "settings"],
};
