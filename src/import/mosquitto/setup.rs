//! Sorts the lines of `mosquitto.conf` by what they apply to, as versions 1.6 to 2.1 do. Sans-io.

use std::collections::BTreeMap;
use std::path::Path;

use super::launch::{Launch, Version};
use super::lines::{ImportError, Line, Note, Options, Weight};
use super::unsupported;

/// Most listeners, most plugins, most bridges and most nodes. Each is compared with the others.
pub(super) const PARTS_MAX: usize = 1_000;

/// The options of the whole broker.
pub(super) const GENERAL: &str = "allow_duplicate_messages clientid_prefixes connection_messages global_max_clients \
    global_max_connections max_inflight_bytes max_inflight_messages max_keepalive max_packet_size max_queued_bytes \
    max_queued_messages message_size_limit per_listener_settings persistence persistence_file persistence_location \
    persistent_client_expiration queue_qos0_messages retain_available sys_interval";
/// The options of the listener above them.
pub(super) const OF_LISTENER: &str = "accept_protocol_versions bind_interface cafile capath certfile ciphers ciphers_tls1.3 \
    crlfile dhparamfile enable_proxy_protocol keyfile max_connections max_qos max_topic_alias max_topic_alias_broker \
    mount_point protocol proxy_protocol_v2_require_tls psk_hint require_certificate socket_domain tls_engine \
    tls_engine_kpass_sha1 tls_keyform tls_version use_identity_as_username use_subject_as_username \
    use_username_as_clientid";
/// The options of all listeners, or with `per_listener_settings` of the one above them.
pub(super) const SECURITY: &str =
    "acl_file allow_anonymous allow_zero_length_clientid auto_id_prefix password_file psk_file";
/// The options that versions before 2.1 refuse.
const SINCE_2_1: &str = "accept_protocol_versions disable_client_cert_date_checks enable_control_api \
    enable_proxy_protocol global_max_clients global_max_connections global_plugin listener_allow_anonymous \
    listener_auto_id_prefix max_topic_alias_broker packet_buffer_size plugin_load plugin_use \
    proxy_protocol_v2_require_tls websockets_origin";

/// Whether a list of words has this one.
pub(super) fn is_among(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it == word)
}

/// One listener of mosquitto.
pub(super) struct Listener {
    /// The line that opened it.
    pub(super) line: Line,
    /// 0 for a Unix socket.
    pub(super) port: u16,
    /// An address, a host name, an interface, or the path of a Unix socket.
    pub(super) host: Option<String>,
    /// Whether mosquitto opens it on loopback because the file has no listener.
    pub(super) is_local_only: bool,
    /// Whether it takes anonymous clients unless `allow_anonymous` says otherwise.
    pub(super) is_open_by_default: bool,
    /// Its own options, and those of `SECURITY` that are in force for it.
    pub(super) options: Options,
    pub(super) origins: Vec<String>,
    /// The positions of its plugins in `Setup::plugins`.
    pub(super) plugins: Vec<usize>,
}

impl Listener {
    fn new(line: Line, port: u16, host: Option<String>) -> Self {
        let (options, origins, plugins) = Default::default();
        Self { line, port, host, is_local_only: false, is_open_by_default: false, options, origins, plugins }
    }

    pub(super) fn is_websocket(&self) -> bool {
        self.options.word("protocol") == "websockets"
    }

    /// Whether libwebsockets serves it, to which mosquitto passes only some of its options.
    pub(super) fn has_libwebsockets(&self, version: Version) -> bool {
        self.is_websocket() && version < Version::V2_1
    }
}

/// A plugin, with its options without their prefix.
pub(super) struct Plugin {
    pub(super) line: Line,
    pub(super) options: Options,
    is_global: bool,
}

/// One bridge of mosquitto.
pub(super) struct Connection {
    pub(super) line: Line,
    pub(super) options: Options,
    pub(super) topics: Vec<Line>,
}

impl Connection {
    fn take(&mut self, line: &Line) {
        match line.option.as_str() {
            "topic" => self.topics.push(line.clone()),
            "addresses" => self.options.set("address", line),
            old @ ("clientid" | "username" | "password") => self.options.set(&format!("remote_{old}"), line),
            option => self.options.set(option, line),
        }
    }
}

/// A whole configuration of mosquitto.
pub(super) struct Setup {
    pub(super) version: Version,
    /// Never empty. While lines are read, the first is the default listener, which `port` and `bind_address` describe.
    pub(super) listeners: Vec<Listener>,
    pub(super) general: Options,
    pub(super) plugins: Vec<Plugin>,
    pub(super) connections: Vec<Connection>,
    /// The lines that only mosquitto-cluster knows, in their order.
    pub(super) cluster: Vec<Line>,
    pub(super) notes: Vec<Note>,
}

/// The listener and the plugin that options apply to. Each file begins anew, with the default listener.
#[derive(Default)]
struct Cursor {
    listener: usize,
    plugin: Option<usize>,
}

impl Setup {
    pub(super) fn new(file: &Path, lines: &[Line], launch: &Launch) -> Result<Self, ImportError> {
        let is_new = lines.iter().any(|line| is_among(SINCE_2_1, &line.option));
        // mosquitto itself refuses the options of its fork, so an installed version says nothing about such a file.
        let is_fork = lines.iter().any(|line| unsupported::is_of_cluster(&line.option));
        let version = if is_fork { Version::V1_6 } else { launch.version.unwrap_or(Version::V2_0_21) };
        let version = if is_new { version.max(Version::V2_1) } else { version };
        let listeners = vec![Listener::new(Line::implied(file, "listener", ""), 1883, None)];
        let (general, plugins, connections, cluster, notes) = Default::default();
        let mut setup = Self { version, listeners, general, plugins, connections, cluster, notes };
        let mut cursors: BTreeMap<&Path, Cursor> = BTreeMap::new();
        for line in lines {
            setup.take(line, cursors.entry(&line.file).or_default())?;
            if PARTS_MAX < (setup.listeners.len() - 1).max(setup.plugins.len()).max(setup.connections.len()) {
                return Err(line.error(format!("the import supports at most {PARTS_MAX} of these")));
            }
        }
        setup.note_launch(file, launch);
        let flags = launch.values(["-p", "--port"]).into_iter().map(|port| Line::implied(file, "port", port));
        setup.settle_default_listener(flags.collect())?;
        let global: Vec<usize> = (0..setup.plugins.len()).filter(|it| setup.plugins[*it].is_global).collect();
        for listener in &mut setup.listeners {
            listener.plugins = [&global[..], &listener.plugins].concat();
            for (name, line) in setup.general.iter().filter(|(name, _)| is_among(SECURITY, name)) {
                if listener.options.get(name).is_none() {
                    listener.options.set(name, line);
                }
            }
        }
        Ok(setup)
    }

    fn take(&mut self, line: &Line, cursor: &mut Cursor) -> Result<(), ImportError> {
        let is_per_listener = self.general.on("per_listener_settings")?.is_some();
        let option = line.option.as_str();
        let is_of_listener = is_among(OF_LISTENER, option) || (is_per_listener && is_among(SECURITY, option));
        // mosquitto keeps a pointer to the listener, which a listener of an included file can invalidate.
        if is_of_listener && (1..self.listeners.len() - 1).contains(&cursor.listener) {
            let text =
                "mosquitto may lose this option, because include_dir comes between it and its listener";
            self.notes.push(line.note(Weight::Missing, text));
        }
        let listener = &mut self.listeners[cursor.listener];
        if let Some(key) = option.strip_prefix("plugin_opt_").or_else(|| option.strip_prefix("auth_opt_")) {
            match cursor.plugin {
                Some(plugin) => self.plugins[plugin].options.set(key, line),
                None => self.notes.push(line.note(Weight::Missing, "no plugin precedes this line")),
            }
            return Ok(());
        }
        if let Some(connection) = self.connections.last_mut().filter(|_| unsupported::is_of_bridge(option)) {
            connection.take(line);
            return Ok(());
        }
        match option {
            "connection" => self.connections.push(Connection {
                line: line.clone(),
                options: Options::default(),
                topics: Vec::new(),
            }),
            "listener" => {
                let host = line.value.split_ascii_whitespace().nth(1).filter(|host| !host.starts_with('#'));
                cursor.listener = self.listeners.len();
                self.listeners.push(Listener::new(
                    line.clone(),
                    line.port(self.version)?,
                    host.map(str::to_owned),
                ));
            }
            "port" | "bind_address" => {
                self.listeners[0].options.set(option, line);
                if Version::V2_1 <= self.version {
                    cursor.listener = 0;
                }
            }
            "plugin" | "auth_plugin" | "global_plugin" | "plugin_load" => {
                let is_plain = matches!(option, "plugin" | "auth_plugin");
                cursor.plugin = Some(self.plugins.len());
                listener.plugins.extend(cursor.plugin.filter(|_| is_plain && is_per_listener));
                let is_global = option == "global_plugin" || (is_plain && !is_per_listener);
                self.plugins.push(Plugin { line: line.clone(), options: Options::default(), is_global });
            }
            "plugin_use" => {
                let is_named = |it: &Plugin| it.line.option == "plugin_load" && it.line.word() == line.word();
                cursor.plugin = self.plugins.iter().position(is_named);
                listener
                    .plugins
                    .push(cursor.plugin.ok_or_else(|| line.error("no plugin_load has this name"))?);
            }
            "websockets_origin" => listener.origins.push(line.text()?.to_owned()),
            "maximum_qos" => listener.options.set("max_qos", line),
            "listener_allow_anonymous" => listener.options.set("allow_anonymous", line),
            "listener_auto_id_prefix" => listener.options.set("auto_id_prefix", line),
            "retained_persistence" => self.general.set("persistence", line),
            "log_type" if matches!(line.word(), "all" | "debug") => self.general.set(option, line),
            // From 2.1 on the switch cannot be turned off again.
            "per_listener_settings" if is_per_listener && Version::V2_1 <= self.version => {}
            "per_listener_settings" if is_per_listener && !line.flag()? => {
                return Err(line.error("an earlier line says true: remove one of the two"));
            }
            "auto_id_prefix" if is_per_listener && cursor.listener == 0 && self.version < Version::V2_1 => {
                self.notes
                    .push(line.note(Weight::Remark, "mosquitto ignores this before the first listener"));
            }
            _ if unsupported::is_of_cluster(option) => self.cluster.push(line.clone()),
            _ if is_of_listener => listener.options.set(option, line),
            _ if is_among(SECURITY, option) || is_among(GENERAL, option) => self.general.set(option, line),
            _ => self.notes.extend(unsupported::explain(line)?),
        }
        Ok(())
    }

    fn note_launch(&mut self, file: &Path, launch: &Launch) {
        let version = self.version;
        let mut note = |subject, weight, text: &str| {
            self.notes.push(Line::implied(file, subject, "").note(weight, text))
        };
        if !(Version::V1_6..Version::V2_2).contains(&version) {
            note("version", Weight::Missing, &format!("the defaults of mosquitto {version} are not known"));
        } else if !self.cluster.is_empty() {
            note("version", Weight::Remark, &format!("mosquitto-cluster is read as mosquitto {version}"));
        } else if launch.version != Some(version) || launch.is_version_of_installed {
            let text = format!(
                "the defaults of mosquitto {version} are assumed; use --mosquitto-version for another version"
            );
            note("version", Weight::Remark, &text);
        }
        if 1 < launch.values(["-c", "--config-file"]).len() {
            note("flags", Weight::Missing, "mosquitto has a second -c, whose file is not read");
        }
        if launch.has(&["--tls-keylog"]) {
            note("flags", Weight::Remark, "FlockMQ has no equivalent of --tls-keylog");
        }
    }

    /// Opens, replaces or drops the default listener. `flags` has a line for each `-p`.
    fn settle_default_listener(&mut self, flags: Vec<Line>) -> Result<(), ImportError> {
        let (version, mut default) = (self.version, self.listeners.remove(0));
        let is_old = version < Version::V2_0;
        if let Some(flag) = flags.last().filter(|_| is_old) {
            default.options.set("port", flag);
        }
        let (port, host) = (default.options.get("port"), default.options.get("bind_address"));
        let has_no_port = !is_old && self.listeners.is_empty() && port.or(host).is_none();
        let closing = self.general.get("allow_anonymous").filter(|line| line.flag() == Ok(false));
        if let Some(line) = closing.filter(|_| has_no_port && version < Version::V2_0_21) {
            let text = "without a listener, this release of mosquitto still accepts anonymous clients";
            self.notes.push(line.note(Weight::Missing, text));
        }
        let lines = || {
            let plugins = default.plugins.iter().map(|plugin| &self.plugins[*plugin].line);
            default.options.iter().map(|(_, line)| line).chain(plugins)
        };
        let opener = port.or(host).or_else(|| lines().find(|line| opens_default_listener(line, version)));
        let is_local_only = has_no_port && (Version::V2_0_12 <= version || opener.is_none());
        if !is_local_only && (opener.is_some() || self.listeners.is_empty()) {
            let line = opener.unwrap_or(&default.line).clone();
            let port = port.map_or(Ok(1883), |line| line.port(version))?;
            let host = host.map(Line::text).transpose()?.map(str::to_owned);
            // Before 2.1 mosquitto forgets the default listener when it closes each listener to anonymous clients.
            let is_forgotten = version < Version::V2_1 && self.general.on("per_listener_settings")?.is_some();
            let is_open_by_default = has_no_port || is_forgotten;
            self.listeners.insert(0, Listener { line, port, host, is_open_by_default, ..default });
            return Ok(());
        }
        let text = "no listener precedes this line in its file, so mosquitto also ignores it";
        self.notes.extend(lines().map(|line| line.note(Weight::Remark, text)));
        if is_local_only {
            let usual = flags.is_empty().then(|| Line::implied(&default.line.file, "port", "1883"));
            for line in flags.into_iter().chain(usual) {
                let port = line.port(version)?;
                self.listeners.push(Listener {
                    is_local_only,
                    is_open_by_default: true,
                    ..Listener::new(line, port, None)
                });
            }
        }
        Ok(())
    }
}

/// Whether an option without a listener above it makes mosquitto open port 1883 beside its other listeners.
fn opens_default_listener(line: &Line, version: Version) -> bool {
    match line.option.as_str() {
        _ if Version::V2_1 <= version => true,
        "acl_file" | "auto_id_prefix" | "max_topic_alias" | "tls_version" => false,
        "allow_anonymous" => version < Version::V2_0,
        "allow_zero_length_clientid" => line.flag() == Ok(false),
        "max_connections" => !line.word().starts_with('-'),
        "max_qos" | "maximum_qos" => line.word() != "2",
        "protocol" => line.word() != "mqtt",
        "tls_keyform" => line.word() == "engine",
        _ => line.flag() != Ok(false),
    }
}
