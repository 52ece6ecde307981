//! The keys of the HTTP API, the commands, the log and tracing.

use super::Form::{Optional, Plain};
use super::Reload::{Always, IfSet};
use super::Scope::{InheritedNode, Node};
use super::Secrecy::Url;
use super::Type::{Auto, Boolean, Integer, List, Path, Size, Text, Word};
use super::{Key, Keys, Section};
use crate::config::kind::{self, host_name, list, path, socket_address, text, word};
use crate::config::{CliSettings, log, opentelemetry};

sections! {
    HTTP in "http" for flockmq_http::Settings, form(Plain) {
        /// Address for health checks, metrics and the API, which the `flockmq` commands use.
        bind as HTTP_BIND: Text, default(r#""127.0.0.1:8080""#).scope(InheritedNode) => fill(bind, socket_address);
        /// Allow requests without a token to make changes (join, leave, forget, kick, publish and so on) and to read
        /// retained payloads. If unset: true only if `bind` is a loopback address. Has no effect with `users_file`.
        allow_changes as HTTP_ALLOW_CHANGES: Boolean, example("true");
        /// A file with a token of at least 16 characters, which allows changes on any `bind` address. Commands take it
        /// from --token-file, FLOCKMQ_TOKEN_FILE or --config. Use the same token on all nodes.
        token_file as HTTP_TOKEN_FILE: Path, example(r#""/etc/flockmq/token""#).reload(Always);
        /// Users with passwords or tokens, managed with `flockmq passwd FILE USER --role viewer|operator`. With this
        /// file every request except the health checks and the login page needs a login. Use the same file on all
        /// nodes.
        users_file as HTTP_USERS_FILE: Path, example(r#""/etc/flockmq/api-users""#).reload(Always);
        /// Additional host names to accept in requests, besides IP addresses, names without a dot, the node's own names
        /// and those in `[cluster]`. Others are refused, to prevent DNS rebinding.
        host_names: List, example(r#"["flock.example.org"]"#) => fill(host_names, list(host_name));
    }

    /// This section turns the HTTP port into an HTTPS port. Changed files are picked up without a restart.
    HTTP_TLS in "http.tls", form(Optional) {
        /// The certificate chain, as PEM. `flockmq cert demo` creates one for testing.
        cert as HTTP_TLS_CERT: Path, example(r#""/etc/flockmq/http.crt""#).reload(IfSet);
        /// The certificate's private key.
        key as HTTP_TLS_KEY: Path, example(r#""/etc/flockmq/http.key""#).reload(IfSet);
    }

    /// Defaults for commands that get this file with --config. A node does not use them.
    CLI in "cli" for CliSettings, form(Plain).scope(Node) {
        /// The node to query, as for --node. If unset: http.bind.
        node: Text, example(r#""https://flock.example.org:8080""#) => fill_optional(node, text);
        /// The user of http.users_file to log in as.
        user: Text, example(r#""ann""#) => fill_optional(user, text);
        /// A file with that user's password. If unset: FLOCKMQ_HTTP_PASSWORD, or the command prompts for it.
        password_file: Path, example(r#""~/.flockmq/password""#) => fill_optional(password_file, path);
        /// A file with a token, which is sent if there is no user. If unset: http.token_file.
        token_file: Path, example(r#""~/.flockmq/token""#) => fill_optional(token_file, path);
        /// The CA certificates for verifying the node. If unset: the system's CAs.
        cafile: Path, example(r#""~/.flockmq/ca.crt""#) => fill_optional(cafile, path);
    }

    BLACK_BOX in "black_box" for flockmq_runtime::black_box::Settings, form(Plain).reloadable().managed() {
        /// Record every step of the last messages in memory, for `flockmq why` and the dashboard.
        enabled: Boolean, default("true") => set(enabled);
        /// The number of recent messages to record.
        messages: Integer(1, 1_000_000_000), default("1000000") => set(messages_max);
        /// Memory for the records. Messages with many subscribers reach this limit first.
        max_bytes: Auto(&Size(1 << 20, u64::MAX)), default(r#""auto""#) => set_limit(bytes_max);
        /// Number of leading bytes of each payload to record, so that a message can be found by them. Only operators
        /// see them; 0 records none.
        payload_bytes: Size(0, 1_024), default("32") => set(payload_bytes);
    }

    LOG in "log" for log::Settings, form(Plain).managed() {
        /// "error", "warn", "info", "debug" or "trace", or per module: "info,flockmq::cluster=debug".
        level: Text, default(r#""info""#).reload(Always) => fill(level, log::level);
        /// "text" for people, or "json" for one JSON object per line.
        format as LOG_FORMAT: Word(&["text", "json"]), default(r#""text""#) => fill(format, word(log::FORMATS));
        /// Log every connect and disconnect. Refused and forcibly disconnected clients are always logged.
        connections: Boolean, default("false").reload(Always) => set(connections);
        /// Write the log to this file instead of stdout. Its directory must exist.
        file as LOG_FILE: Path, example(r#""/var/log/flockmq/flockmq.log""#).scope(Node) => fill_optional(file, path);
        /// Rotate the file at this size, "daily" (at midnight UTC), or "never" (for example with logrotate).
        rotation: Text, default(r#""100MiB""#) => fill(rotation, log::rotation);
        /// Older files to keep, as flockmq.log.1 (the newest), flockmq.log.2 and so on.
        keep: Integer(1, 1_000), default("7") => set(keep);
    }

    /// Spans for messages with the User Property "traceparent". Needs a build with the cargo feature "opentelemetry".
    OPENTELEMETRY in "opentelemetry" for flockmq_spans::Settings, form(Plain) {
        /// The collector's URL for OTLP over HTTP. Without a path, /v1/traces is added.
        endpoint as OPENTELEMETRY_ENDPOINT: Text, example(r#""http://127.0.0.1:4318""#).secrecy(Url)
            => fill(endpoint, opentelemetry::endpoint);
        /// The CA certificates for an https endpoint; the system's CAs if not set.
        cafile: Path, example(r#""/etc/flockmq/collector-ca.crt""#) => fill_optional(cafile, path);
        /// The service.name of the spans.
        service_name: Text, default(r#""flockmq""#) => fill(service_name, kind::name);
        /// The share of the publishers' sampled traces that get spans. Give all nodes the same value.
        sample_percent: Integer(0, 100), default("100") => set(sample_percent);
    }
}
