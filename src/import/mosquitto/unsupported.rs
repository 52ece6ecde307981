//! The options of mosquitto without a counterpart, and their notes.

use super::lines::{ImportError, Line, Note, Weight};

/// Options that clients do not depend on, and the reason for each group.
pub(super) const REMARKS: &[(&[&str], &str)] = &[
    (&["user"], "FlockMQ runs as the user who starts it"),
    (&["pid_file"], "FlockMQ does not write this file"),
    (
        &["log_dest", "log_facility", "log_timestamp", "log_timestamp_format", "websockets_log_level"],
        "FlockMQ has its own log format: see [log]",
    ),
    (&["log_type"], "FlockMQ logs by level: see log.level"),
    (&["autosave_interval", "autosave_on_changes"], "FlockMQ stores every change before it acknowledges it"),
    (&["memory_limit"], "FlockMQ derives its limits from the machine and its cgroup"),
    (&["include_dir"], "mosquitto ignores this option in an included file"),
    (
        &[
            "retry_interval",
            "store_clean_interval",
            "trace_level",
            "trace_output",
            "ffdc_output",
            "max_log_entries",
        ],
        "mosquitto ignores this option too",
    ),
    (
        &["set_tcp_nodelay", "retain_expiry_interval", "packet_buffer_size", "websockets_headers_size"],
        "FlockMQ needs no such setting",
    ),
];

/// Switches: the value that a node behaves as, and the consequence of the other one.
pub(super) const SWITCHES: &[(&str, bool, &str)] = &[
    ("upgrade_outgoing_qos", false, "a message is never delivered above the QoS of its publisher"),
    ("enable_control_api", false, "FlockMQ has an HTTP API instead of $CONTROL topics"),
    ("disable_client_cert_date_checks", false, "expired client certificates are refused"),
    (
        "check_retain_source",
        false,
        "a retained message stays when its publisher loses the permission for its topic",
    ),
    ("auth_plugin_deny_special_chars", true, "a name with + or # gets no permissions through %u or %c"),
];

/// The options of a bridge, besides those that begin with `bridge_`, `remote_` or `local_`.
const BRIDGE: &[&str] = &[
    "address",
    "addresses",
    "cleansession",
    "clientid",
    "idle_timeout",
    "keepalive_interval",
    "notification_topic",
    "notifications",
    "notifications_local_only",
    "password",
    "restart_timeout",
    "round_robin",
    "start_type",
    "threshold",
    "topic",
    "try_private",
    "username",
];

pub(super) fn is_of_bridge(option: &str) -> bool {
    BRIDGE.contains(&option) || ["bridge_", "remote_", "local_"].iter().any(|it| option.starts_with(it))
}

/// Whether only mosquitto-cluster knows the option.
pub(super) fn is_of_cluster(option: &str) -> bool {
    matches!(option, "node_name" | "node_address" | "enable_cluster_session")
        || cluster_remark(option).is_some()
}

/// The reason that a flock does not need an option of mosquitto-cluster.
pub(super) fn cluster_remark(option: &str) -> Option<&'static str> {
    Some(match option {
        "node_keepalive" => "nodes detect an unresponsive peer after cluster.dead_after",
        "cluster_retain_delay" => "every node has all retained messages, so no subscriber waits for them",
        "node_remote_username"
        | "node_remote_password"
        | "node_remote_clientid"
        | "node_identity"
        | "node_psk" => "nodes authenticate each other with cluster.secret_file",
        "node_cafile" | "node_capath" | "node_certfile" | "node_keyfile" | "node_insecure"
        | "node_tls_version" => "cluster.secret_file encrypts the links; for certificates see [cluster.tls]",
        _ => return None,
    })
}

/// The note for an option without a counterpart; `None` if a node does what the line says.
pub(super) fn explain(line: &Line) -> Result<Option<Note>, ImportError> {
    let option = line.option.as_str();
    if let Some((_, usual, text)) = SWITCHES.iter().find(|(name, ..)| *name == option) {
        return Ok((line.flag()? != *usual).then(|| line.note(Weight::Missing, text)));
    }
    let text = match (option, REMARKS.iter().find(|(options, _)| options.contains(&option))) {
        ("log_dest", _) if line.word() == "topic" => "FlockMQ publishes no log below $SYS/broker/log",
        (_, Some((_, text))) => return Ok(Some(line.note(Weight::Remark, text))),
        _ if is_of_bridge(option) => "no connection precedes this line",
        ("http_dir", _) => "a listener serves no files",
        _ => "the option is unknown",
    };
    Ok(Some(line.note(Weight::Missing, text)))
}
