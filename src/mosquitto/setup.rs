//! The meaning of each option of `mosquitto.conf`, for versions 2.0 and 2.1. Sans-io.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::lines::{ImportError, Line, Note, Weight};

/// Largest MQTT packet.
const PACKET_BYTES_MAX: i64 = 256 << 20;
/// Bytes for a packet's topic and properties, where mosquitto limits the payload alone.
const HEADER_BYTES: i64 = 4_096;
/// Largest value of `mqtt.max_queue` and `max_connections`.
const COUNT_MAX: i64 = 10_000_000;

/// Options without a counterpart that clients do not depend on, and the reason for each group.
pub(super) const REMARKS: &[(&[&str], &str)] = &[
    (&["user"], "a node runs as the user who starts it"),
    (&["pid_file"], "a node writes no such file"),
    (
        &["log_dest", "log_facility", "log_timestamp", "log_timestamp_format", "websockets_log_level"],
        "a node logs to stderr, in its own format",
    ),
    (&["autosave_interval", "autosave_on_changes"], "a node stores every change before it acknowledges it"),
    (&["memory_limit"], "a node derives its limits from the machine and its cgroup"),
    (&["ciphers", "ciphers_tls1.3", "dhparamfile"], "a node offers only ECDHE with AES-GCM or ChaCha20"),
    (&["auto_id_prefix", "listener_auto_id_prefix"], "a node assigns client identifiers in its own form"),
    (&["check_retain_source"], "a retained message stays when its publisher loses the right to its topic"),
    (
        &["global_max_clients", "global_max_connections"],
        "set sessions.max_sessions or a listener's max_connections",
    ),
    (&["accept_protocol_versions"], "every listener takes MQTT 3.1, 3.1.1 and 5"),
    (&["include_dir"], "mosquitto ignores this option in an included file"),
    (
        &[
            "set_tcp_nodelay",
            "retry_interval",
            "retain_expiry_interval",
            "packet_buffer_size",
            "websockets_headers_size",
            "auth_plugin_deny_special_chars",
        ],
        "a node needs no such setting",
    ),
];

/// Switches without a counterpart: the value that a node behaves as, and the consequence of the other one.
pub(super) const SWITCHES: &[(&str, bool, &str)] = &[
    ("allow_zero_length_clientid", true, "a client without an identifier is assigned one"),
    ("use_username_as_clientid", false, "clients keep their own identifiers"),
    ("upgrade_outgoing_qos", false, "a message is never delivered above the QoS of its publisher"),
    ("queue_qos0_messages", false, "messages of QoS 0 do not wait for offline clients"),
    ("enable_control_api", false, "a node has an HTTP API instead of $CONTROL topics"),
    ("disable_client_cert_date_checks", false, "expired client certificates are refused"),
    ("proxy_protocol_v2_require_tls", false, "a node does not check that the balancer used TLS"),
];

/// The options of a bridge, besides those that begin with `bridge_`, `remote_` or `local_`.
const BRIDGE: &[&str] = &[
    "connection",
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

/// Keys of one TOML section, with their values as TOML text.
pub(super) type Keys = BTreeMap<&'static str, String>;

/// A file that a line names.
#[derive(Clone)]
pub(super) struct Named {
    pub(super) path: PathBuf,
    pub(super) line: Line,
}

/// The options that `per_listener_settings` gives to each listener.
#[derive(Clone, Default)]
pub(super) struct Security {
    pub(super) allow_anonymous: Option<bool>,
    pub(super) password_file: Option<Named>,
    pub(super) acl_file: Option<Named>,
}

impl Security {
    /// These options, completed by `others`.
    fn or(&self, others: &Self) -> Self {
        Self {
            allow_anonymous: self.allow_anonymous.or(others.allow_anonymous),
            password_file: self.password_file.clone().or_else(|| others.password_file.clone()),
            acl_file: self.acl_file.clone().or_else(|| others.acl_file.clone()),
        }
    }
}

/// One listener of mosquitto.
#[derive(Default)]
pub(super) struct Listener {
    /// The line that began the listener; `None` for the default listener while no option has touched it.
    pub(super) line: Option<Line>,
    /// 0 for a Unix socket.
    pub(super) port: u16,
    /// An address, a host name, or the path of a Unix socket.
    pub(super) host: Option<String>,
    /// The choice of `socket_domain`.
    pub(super) is_ipv6: Option<bool>,
    pub(super) is_websocket: bool,
    /// Whether an option rules out serving this listener as safely as mosquitto did.
    pub(super) is_left_out: bool,
    pub(super) keys: Keys,
    pub(super) mqtt: Keys,
    pub(super) tls: Keys,
    pub(super) origins: Vec<String>,
    pub(super) ca_file: Option<Named>,
    pub(super) requires_certificate: bool,
    pub(super) security: Security,
    /// Names given by `plugin_use`.
    plugins: Vec<String>,
}

/// A plugin, whose options follow its line.
struct Plugin {
    /// The option that names its file, if the plugin is mosquitto's own for password or ACL files.
    file_option: Option<&'static str>,
    /// The name given by `plugin_load`.
    name: Option<String>,
    /// The only listener that the plugin serves.
    listener: Option<usize>,
    security: Security,
}

/// A whole configuration of mosquitto.
#[derive(Default)]
pub(super) struct Setup {
    /// Never empty. The first is the default listener, which `port` and `bind_address` describe.
    pub(super) listeners: Vec<Listener>,
    pub(super) sections: BTreeMap<&'static str, Keys>,
    pub(super) has_unknown_plugin: bool,
    pub(super) session_expiry_seconds_max: Option<u32>,
    pub(super) notes: Vec<Note>,
    directory: PathBuf,
    security: Security,
    is_per_listener: bool,
    plugins: Vec<Plugin>,
    packet_bytes_max: Option<i64>,
    is_persistent: bool,
    persistence_location: Option<PathBuf>,
    persistence_file: Option<String>,
}

/// A string as TOML text.
pub(super) fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            _ if c.is_control() => quoted.push_str(&format!("\\u{:04X}", u32::from(c))),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

/// A path as TOML text.
pub(super) fn quoted_path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

impl Setup {
    /// Interprets the lines. `directory` is mosquitto's working directory.
    pub(super) fn new(lines: &[Line], directory: &Path) -> Result<Self, ImportError> {
        let default = Listener { port: 1883, ..Listener::default() };
        let mut setup = Self { listeners: vec![default], directory: directory.to_owned(), ..Self::default() };
        for line in lines {
            let is_taken = setup.take_listener(line)?
                || setup.take_tls(line)?
                || setup.take_security(line)?
                || setup.take_limit(line)?
                || setup.take_general(line)?;
            if !is_taken {
                setup.explain(line)?;
            }
        }
        setup.settle(lines);
        Ok(setup)
    }

    /// The persistence file, if mosquitto keeps one.
    pub(super) fn database(&self) -> Option<PathBuf> {
        let name = self.persistence_file.as_deref().unwrap_or("mosquitto.db");
        let path = match &self.persistence_location {
            Some(location) => location.join(name.trim_start_matches('/')),
            None => self.directory.join(name),
        };
        self.is_persistent.then_some(path)
    }

    /// Gives each listener the options that are in force for it.
    fn settle(&mut self, lines: &[Line]) {
        for (number, listener) in self.listeners.iter_mut().enumerate() {
            let serves = |plugin: &&Plugin| match &plugin.name {
                Some(name) => listener.plugins.contains(name),
                None => plugin.listener.is_none_or(|only| only == number),
            };
            let own = listener.security.or(&self.security);
            listener.security = self.plugins.iter().filter(serves).fold(own, |all, it| all.or(&it.security));
        }
        let has_port =
            lines.iter().any(|line| matches!(line.option.as_str(), "listener" | "port" | "bind_address"));
        if !has_port {
            // Without a listener mosquitto serves this machine alone, and takes anonymous clients.
            self.listeners[0].host = Some("localhost".to_owned());
            self.listeners[0].security.allow_anonymous.get_or_insert(true);
        } else if self.listeners[0].line.is_none() {
            self.listeners.remove(0);
        }
    }

    /// The listener that an option of listeners applies to.
    fn current(&mut self) -> &mut Listener {
        self.listeners.last_mut().expect("the default listener is there")
    }

    /// Like `current`, for the options that open the default listener if they stand before any other.
    fn listener(&mut self, line: &Line) -> &mut Listener {
        let listener = self.current();
        listener.line.get_or_insert_with(|| line.clone());
        listener
    }

    fn note(&mut self, line: &Line, weight: Weight, text: &str) {
        self.notes.push(line.note(weight, text));
    }

    fn leave_out_listener(&mut self, line: &Line, reason: &str) {
        self.listener(line).is_left_out = true;
        self.note(line, Weight::Missing, &format!("{reason}, so this listener is left out"));
    }

    fn set(&mut self, section: &'static str, key: &'static str, value: impl ToString) {
        self.sections.entry(section).or_default().insert(key, value.to_string());
    }

    /// Takes an option that describes a listener. Like its siblings, returns false for any other option.
    fn take_listener(&mut self, line: &Line) -> Result<bool, ImportError> {
        let port = || line.word().parse::<u16>().map_err(|_| line.error("expected a port"));
        match line.option.as_str() {
            "listener" => {
                let host = line.value.split_ascii_whitespace().nth(1).filter(|host| !host.starts_with('#'));
                let (port, host) = (port()?, host.map(str::to_owned));
                if port == 0 && host.is_none() {
                    return Err(line.error("port 0 needs the path of a Unix socket"));
                }
                self.listeners.push(Listener { line: Some(line.clone()), port, host, ..Listener::default() });
            }
            "port" | "bind_address" => {
                let default = &mut self.listeners[0];
                default.line.get_or_insert_with(|| line.clone());
                match line.option.as_str() {
                    "port" => default.port = port()?.max(1),
                    _ => default.host = Some(line.text()?.to_owned()),
                }
            }
            "protocol" => match line.word() {
                "mqtt" => {}
                "websockets" => self.listener(line).is_websocket = true,
                _ => self.leave_out_listener(line, "a listener serves only MQTT, directly or over WebSocket"),
            },
            "socket_domain" => self.listener(line).is_ipv6 = Some(line.word() == "ipv6"),
            "bind_interface" => {
                self.leave_out_listener(line, "a listener needs the interface's address instead")
            }
            "mount_point" if line.text().is_ok_and(|text| !text.ends_with('/') || text.starts_with('$')) => {
                self.leave_out_listener(line, "a mountpoint ends with / and does not begin with $")
            }
            "mount_point" => _ = self.listener(line).keys.insert("mountpoint", quoted(line.text()?)),
            "websockets_origin" => self.listener(line).origins.push(quoted(line.text()?)),
            "enable_proxy_protocol" => {
                self.listener(line).keys.insert("proxy_protocol_from", r#"["0.0.0.0/0", "::/0"]"#.to_owned());
                self.note(
                    line,
                    Weight::Remark,
                    "narrow proxy_protocol_from to the addresses of your balancers",
                );
            }
            "max_connections" => match line.number(-1..=COUNT_MAX)? {
                -1 => {}
                count => _ = self.listener(line).keys.insert("max_connections", count.max(1).to_string()),
            },
            "max_qos" | "maximum_qos" => self.limit_listener(line, "max_qos", 2)?,
            "max_topic_alias" => self.limit_listener(line, "topic_alias_maximum", 65_535)?,
            "max_topic_alias_broker" => self.limit_listener(line, "max_topic_aliases_made", 65_535)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn limit_listener(&mut self, line: &Line, key: &'static str, max: i64) -> Result<(), ImportError> {
        let value = line.number(0..=max)?.to_string();
        self.current().mqtt.insert(key, value);
        Ok(())
    }

    fn take_tls(&mut self, line: &Line) -> Result<bool, ImportError> {
        let (key, value) = match line.option.as_str() {
            "certfile" => ("cert", quoted_path(&line.path(&self.directory)?)),
            "keyfile" => ("key", quoted_path(&line.path(&self.directory)?)),
            "crlfile" => ("crl", quoted_path(&line.path(&self.directory)?)),
            "use_identity_as_username" if line.flag()? => ("user_name", quoted("cn")),
            // mosquitto prefers the common name if both options are set.
            "use_subject_as_username" if line.flag()? && !self.current().tls.contains_key("user_name") => {
                ("user_name", quoted("dn"))
            }
            _ => return self.take_tls_choice(line),
        };
        self.listener(line).tls.insert(key, value);
        Ok(true)
    }

    /// Takes the options of TLS that are not simply one key.
    fn take_tls_choice(&mut self, line: &Line) -> Result<bool, ImportError> {
        match line.option.as_str() {
            "cafile" => self.listener(line).ca_file = Some(self.named(line)?),
            "require_certificate" if line.flag()? => self.listener(line).requires_certificate = true,
            "capath" => self.note(
                line,
                Weight::Remark,
                "a node reads the authorities of clients from one file, cafile",
            ),
            "tls_version" if line.word() == "tlsv1.3" => {
                _ = self.current().tls.insert("min_version", quoted("1.3"))
            }
            "tls_version" if line.word() != "tlsv1.2" => {
                self.note(line, Weight::Missing, "clients need TLS 1.2 or 1.3")
            }
            "psk_hint" => self.leave_out_listener(line, "TLS with pre-shared keys is not supported"),
            "psk_file" => self.note(line, Weight::Missing, "TLS with pre-shared keys is not supported"),
            "tls_keyform" if line.word() == "pem" => {}
            "tls_engine" | "tls_keyform" | "tls_engine_kpass_sha1" => {
                self.leave_out_listener(line, "a private key must be in a PEM file");
            }
            "require_certificate"
            | "tls_version"
            | "use_identity_as_username"
            | "use_subject_as_username" => {}
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn named(&self, line: &Line) -> Result<Named, ImportError> {
        Ok(Named { path: line.path(&self.directory)?, line: line.clone() })
    }

    /// The options that `allow_anonymous`, `password_file` and `acl_file` change at this point of the file.
    fn security(&mut self) -> &mut Security {
        match self.listeners.last_mut().filter(|_| self.is_per_listener) {
            Some(listener) => &mut listener.security,
            None => &mut self.security,
        }
    }

    fn take_security(&mut self, line: &Line) -> Result<bool, ImportError> {
        match line.option.as_str() {
            "per_listener_settings" => self.is_per_listener = line.flag()?,
            "allow_anonymous" => self.security().allow_anonymous = Some(line.flag()?),
            "listener_allow_anonymous" => self.listener(line).security.allow_anonymous = Some(line.flag()?),
            "password_file" => {
                self.security().password_file = Some(self.named(line)?);
                if self.is_per_listener {
                    self.listener(line);
                }
            }
            "acl_file" => self.security().acl_file = Some(self.named(line)?),
            "plugin" | "auth_plugin" | "global_plugin" | "plugin_load" => self.add_plugin(line),
            "plugin_use" => self.listener(line).plugins.push(line.word().to_owned()),
            option => {
                let key = option.strip_prefix("plugin_opt_").or_else(|| option.strip_prefix("auth_opt_"));
                let Some(key) = key else { return Ok(false) };
                let file = self.named(line);
                match self.plugins.last_mut().filter(|plugin| plugin.file_option == Some(key)) {
                    Some(plugin) if key == "acl_file" => plugin.security.acl_file = Some(file?),
                    Some(plugin) => plugin.security.password_file = Some(file?),
                    None => self.note(line, Weight::Missing, "a node loads no plugins"),
                }
            }
        }
        Ok(true)
    }

    fn add_plugin(&mut self, line: &Line) {
        let is_own = |option: &&str| line.value.ends_with(&format!("mosquitto_{option}.so"));
        let file_option = ["password_file", "acl_file"].into_iter().find(is_own);
        if file_option.is_none() {
            self.has_unknown_plugin = true;
            let text = "a node loads no plugins; since this one may restrict clients, only what an acl_file allows is allowed";
            self.note(line, Weight::Missing, text);
        }
        let is_local = self.is_per_listener && line.option != "global_plugin";
        self.plugins.push(Plugin {
            file_option,
            name: (line.option == "plugin_load").then(|| line.word().to_owned()),
            listener: is_local.then(|| self.listeners.len() - 1),
            security: Security::default(),
        });
    }

    fn take_limit(&mut self, line: &Line) -> Result<bool, ImportError> {
        // To mosquitto 0 means no limit.
        let limit = |max| line.number(0..=max).map(|value| if value == 0 { max } else { value });
        match line.option.as_str() {
            "max_inflight_messages" => self.set("mqtt", "max_inflight", limit(65_535)?),
            "max_queued_messages" => self.set("mqtt", "max_queue", limit(COUNT_MAX)?),
            "max_keepalive" => self.set("mqtt", "max_keep_alive", limit(65_535)?),
            "max_inflight_bytes" | "max_queued_bytes" => {
                let key =
                    if line.option == "max_queued_bytes" { "max_queue_bytes" } else { "max_inflight_bytes" };
                // Without a limit the node chooses one that the machine can bear.
                if let bytes @ 1.. = line.number(0..=1 << 40)? {
                    self.set("mqtt", key, bytes);
                }
            }
            "max_packet_size" => self.limit_packets(limit(PACKET_BYTES_MAX)?),
            "message_size_limit" => {
                let bytes = limit(PACKET_BYTES_MAX)?;
                if bytes < PACKET_BYTES_MAX {
                    let text =
                        format!("a node limits whole packets, so the limit is {HEADER_BYTES} bytes higher");
                    self.note(line, Weight::Remark, &text);
                }
                self.limit_packets(bytes + HEADER_BYTES);
            }
            "persistent_client_expiration" => {
                let seconds =
                    seconds_of(line.word()).ok_or_else(|| line.error("expected a time such as 14d"))?;
                self.session_expiry_seconds_max = Some(seconds);
                self.set("mqtt", "session_expiry_max", quoted(&format!("{seconds}s")));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Applies one of the two limits on size. The lower one wins.
    fn limit_packets(&mut self, bytes: i64) {
        let bytes = bytes.clamp(128, self.packet_bytes_max.unwrap_or(PACKET_BYTES_MAX));
        self.packet_bytes_max = Some(bytes);
        self.set("mqtt", "max_packet_size", bytes);
    }

    fn take_general(&mut self, line: &Line) -> Result<bool, ImportError> {
        match line.option.as_str() {
            "persistence" | "retained_persistence" => self.is_persistent = line.flag()?,
            "persistence_location" => self.persistence_location = Some(line.path(&self.directory)?),
            "persistence_file" => self.persistence_file = Some(line.text()?.to_owned()),
            "retain_available" => self.set("mqtt", "retain_available", line.flag()?),
            "allow_duplicate_messages" => {
                self.set("subscriptions", "overlapping", quoted(if line.flag()? { "each" } else { "once" }));
            }
            "sys_interval" => self.set("sys", "interval", quoted(&format!("{}s", line.number(0..=86_400)?))),
            "connection_messages" => self.set("log", "connections", line.flag()?),
            "log_type" if matches!(line.word(), "all" | "debug") => self.set("log", "level", quoted("debug")),
            "log_type" => self.note(line, Weight::Remark, "a node logs by level: see log.level"),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Adds the note for an option without a counterpart.
    fn explain(&mut self, line: &Line) -> Result<(), ImportError> {
        let option = line.option.as_str();
        let is_bridge = BRIDGE.contains(&option)
            || ["bridge_", "remote_", "local_"].iter().any(|it| option.starts_with(it));
        if let Some((_, text)) = REMARKS.iter().find(|(options, _)| options.contains(&option)) {
            self.note(line, Weight::Remark, text);
        } else if let Some((_, usual, text)) = SWITCHES.iter().find(|(name, ..)| *name == option) {
            if line.flag()? != *usual {
                self.note(line, Weight::Missing, text);
            }
        } else {
            let text = match option {
                _ if is_bridge => {
                    "a node opens no bridges; a mosquitto that keeps the bridge can connect to the node"
                }
                "clientid_prefixes" => {
                    "any identifier may connect; an [[auth.rule]] with client_id can restrict it"
                }
                "http_dir" => "a listener serves no files",
                _ => "the option is unknown",
            };
            self.note(line, Weight::Missing, text);
        }
        Ok(())
    }
}

/// Reads a time such as `14d`. The longest is the largest finite Session Expiry Interval.
fn seconds_of(word: &str) -> Option<u32> {
    let units = [('h', 1), ('d', 24), ('w', 7 * 24), ('m', 30 * 24), ('y', 365 * 24)];
    let (count, hours) = units.iter().find_map(|(unit, hours)| Some((word.strip_suffix(*unit)?, hours)))?;
    let count = count.parse::<u32>().ok().filter(|count| *count != 0)?;
    Some(count.saturating_mul(hours * 3_600).min(u32::MAX - 1))
}
