//! EMQX's names for the values in events. The bridge format `emqx` and the presence topics share them.

use super::{Event, EventKind};

/// The value that EMQX reports for a client without a user name.
pub const UNDEFINED: &str = "undefined";

/// The reason of the disconnects that other nodes report for the clients of a failed node.
pub const NODE_DOWN: &str = "node_down";

/// The reason of a CONNACK, a disconnect or a drop. EMQX names most of MQTT's Reason Codes in snake case.
#[must_use]
pub fn reason(event: &Event) -> Option<String> {
    let word = match (event.kind, event.reason.as_deref()?) {
        (EventKind::ClientDisconnected, "disconnect") => "normal",
        (EventKind::ClientDisconnected, "connection_lost") => "tcp_closed",
        (EventKind::ClientDisconnected, "AdministrativeAction") => "kicked",
        (EventKind::ClientDisconnected, NODE_DOWN) => "internal_error",
        (EventKind::MessageDropped, "offline") => "qos0_msg",
        (_, "SessionTakenOver") if event.session_present == Some(false) => "discarded",
        (_, "SessionTakenOver") => "takenover",
        (_, "KeepAliveTimeout") => "keepalive_timeout",
        (_, "BadUserNameOrPassword") => "bad_username_or_password",
        (_, other) => other,
    };
    let separator = |at: usize, c: char| (0 < at && c.is_ascii_uppercase()).then_some('_');
    Some(
        word.char_indices()
            .flat_map(|(at, c)| separator(at, c).into_iter().chain([c.to_ascii_lowercase()]))
            .collect(),
    )
}

/// The Protocol Name that belongs to a Protocol Level.
#[must_use]
pub fn protocol_name(level: u8) -> &'static str {
    if level == 3 { "MQIsdp" } else { "MQTT" }
}
