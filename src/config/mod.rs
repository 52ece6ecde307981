//! The configuration: one TOML file, environment variables over it, flags over those.
//!
//! It fills the `Settings` that each module owns and checks what they must agree on. Nothing else reads the
//! file or the environment. `keys` declares every key.

mod auth_http;
mod auth_jwt;
mod auth_sources;
mod auth_stores;
mod bridges;
mod cluster;
mod databases;
pub(crate) mod differences;
mod discovery;
mod effective;
mod environment;
mod error;
mod hints;
mod http;
mod inheritance;
mod interface;
mod invitation_file;
mod keys;
mod kind;
mod limits;
mod listener;
pub mod log;
mod login_paths;
mod machine;
pub(crate) mod managed;
mod mqtt;
mod node;
mod opentelemetry;
mod places;
mod raft;
mod rate_limits;
mod reloadable;
mod rules;
mod secrets;
mod section;
pub(crate) mod store;
mod streams;
mod text_file;
mod tls;
mod toml_size;
mod transport;
mod tree;
mod typed;
mod values;

pub(crate) use login_paths::UncoveredLogin;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

pub use bridges::ConfiguredBridge;
pub use effective::{CHOSEN, is_same_value};
pub use error::ConfigError;
use error::Origin;
pub use http::{CliSettings, cli_settings};
pub(crate) use inheritance::{Heir, Inheritance};
pub(crate) use invitation_file::InvitationFile;
pub(crate) use keys::is_own_key;
pub use keys::{reference, schema};
pub use limits::Basis;
use limits::{Defaults, Needs};
pub use machine::Machine;
pub use places::Places;
pub use reloadable::Changed;
pub(crate) use secrets::masked;
use section::{Placed, Reader};
pub use store::StoreSettings;
pub use text_file::{read_password, read_token};
use tree::{Node, Table, Value, overlay};
pub use values::Values;

/// Size limit of a configuration file. Real ones are a page or two, so anything larger is the wrong file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Everything that a node needs to know to start; every value has been checked.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for the node's identity and state. Without it or `store`, everything is in memory.
    pub data_dir: Option<PathBuf>,
    /// The Redis that takes the place of that directory.
    pub store: Option<StoreSettings>,
    /// Storage settings for either.
    pub storage: flockmq_storage::Settings,
    /// A human-readable label; need not be unique.
    pub node_name: String,
    /// Whether clients and bridges wait until a backup has been restored into the cluster.
    pub waits_for_restore: bool,
    /// Whether the node takes the cluster configuration.
    pub takes_cluster_config: bool,
    /// The number of worker threads of `flockmq serve`. An embedded node uses the runtime of its program.
    pub threads: Option<usize>,
    /// The interval at which events are handled while many clients are active; zero turns batching off.
    pub batch_interval: std::time::Duration,
    /// Cluster settings; `None` for a standalone node.
    pub cluster: Option<flockmq_cluster::Settings>,
    /// The settings of the sources that the cluster's seeds name.
    pub discovery: flockmq_discovery::Settings,
    /// The MQTT listeners.
    pub server: flockmq_server::Settings,
    /// The rates of single clients and users.
    pub rate_limits: Vec<flockmq_server::RateLimitSettings>,
    /// Limits of one client's session, where its listener has none of its own.
    pub session: flockmq_mqtt::session::Settings,
    /// Node-wide limits and broker settings.
    pub broker: flockmq_broker::Settings,
    /// Authentication and authorization.
    pub auth: flockmq_auth::Settings,
    /// The systems that are asked about users and permissions.
    pub identity: flockmq_identity::Settings,
    /// The bridges, and behind them the web-hooks.
    pub bridges: Vec<ConfiguredBridge>,
    /// The streams.
    pub streams: Vec<flockmq_broker::StreamSettings>,
    /// Health, metrics and API.
    pub http: flockmq_http::Settings,
    /// Logging.
    pub log: log::Settings,
    /// The export of spans.
    pub opentelemetry: flockmq_spans::Settings,
    /// The records of the last messages.
    pub black_box: flockmq_runtime::black_box::Settings,
    /// Source locations of the paths and addresses.
    pub places: Places,
    /// Everything that the sources set.
    pub values: Values,
    /// One-line warnings about settings that are valid but probably unintended.
    pub warnings: Vec<String>,
    /// Those of the warnings that are about who may do what.
    #[doc(hidden)]
    pub access_warnings: Vec<String>,
    /// The resources from which automatic limits were derived.
    pub machine: Machine,
    /// The automatic limits, each as `section.key=value`.
    pub chosen_limits: Vec<String>,
}

/// Values from command-line flags, which override all other sources.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    values: Vec<(&'static str, &'static str, String)>,
    listeners: Vec<(&'static str, String)>,
    /// Whether those listeners get the keys of the one that they replace.
    keeps_listener_keys: bool,
}

impl Overrides {
    /// Sets the dotted `key`; `flag` is for messages. Without a value nothing is set.
    #[must_use]
    pub fn with(mut self, flag: &'static str, key: &'static str, value: Option<impl Into<String>>) -> Self {
        self.values.extend(value.map(|value| (flag, key, value.into())));
        self
    }

    /// Replaces all listeners by TCP listeners at these addresses; without any the listeners stay.
    #[must_use]
    pub fn with_listeners(mut self, flag: &'static str, addresses: impl IntoIterator<Item = String>) -> Self {
        self.listeners.extend(addresses.into_iter().map(|address| (flag, address)));
        self
    }

    /// Makes these the flags of an invited node, whose listener stays guarded at another address.
    pub(crate) fn of_invited(self) -> Self {
        Self { keeps_listener_keys: true, ..self }
    }

    /// The data directory that these flags or the environment name.
    pub(crate) fn data_dir(
        &self,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Option<PathBuf> {
        let variable =
            environment.into_iter().filter(|(name, _)| name.eq_ignore_ascii_case("FLOCKMQ__DATA_DIR"));
        kind::path(read_sources(None, variable, self).ok()?.0.get(keys::node::DATA_DIR)?).ok()
    }

    fn overlay(&self, root: &mut Table) -> Result<(), ConfigError> {
        for (flag, key, value) in &self.values {
            let path: Vec<String> = key.split('.').map(str::to_owned).collect();
            overlay(root, &path, value.clone(), &Origin::Flag(flag))?;
        }
        let listeners: Vec<Node> = self
            .listeners
            .iter()
            .enumerate()
            .map(|(number, (flag, address))| {
                let node = |value| Node { value, origin: Origin::Flag(flag) };
                let mut table = if self.keeps_listener_keys {
                    inheritance::move_listener(root, address)
                } else {
                    Table::new()
                };
                table.retain(|key, _| number == 0 || key != keys::listeners::NAME);
                table.insert(keys::listeners::BIND.to_owned(), node(Value::Text(address.clone())));
                node(Value::Table(table))
            })
            .collect();
        if let Some(first) = listeners.first() {
            let origin = first.origin.clone();
            root.insert("listener".to_owned(), Node { value: Value::Array(listeners), origin });
        }
        Ok(())
    }
}

/// Reads and validates the whole configuration. Without a file the default is one in-memory node on loopback.
/// Unset limits get machine-independent defaults.
///
/// # Errors
/// The first problem, with its key and source location.
pub fn load(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: &Overrides,
) -> Result<Config, ConfigError> {
    load_for(|_| Machine::default(), file, environment, flags)
}

/// Checks the text of a configuration file, without the environment. The error has the key and the problem.
#[doc(hidden)]
pub fn check_text(text: &str) -> Result<(), String> {
    load_text("", text).map(drop).map_err(|error| error.without_origin())
}

/// Reads the text of a configuration file that has this name, without the environment.
pub(crate) fn load_text(name: &str, text: &str) -> Result<Config, ConfigError> {
    let basis = |draft: &Draft| Basis {
        packet_size_max: draft.needs().packet_size_max,
        machine: Machine::default(),
        has_data_dir: false,
        is_in_cluster: draft.cluster.is_some(),
    };
    build(basis, Inputs { root: tree::parse_file(name, text)?, ..Inputs::default() }, &[])
}

/// Like `load`, but derives unset limits from the resources that `machine` reports for the data directory.
///
/// # Errors
/// As for `load`.
pub fn load_for(
    machine: impl FnOnce(Option<&Path>) -> Machine,
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: &Overrides,
) -> Result<Config, ConfigError> {
    let basis = |draft: &Draft| {
        let data_dir = draft.data_dir.as_ref().map(|placed| placed.value.as_path());
        Basis {
            packet_size_max: draft.needs().packet_size_max,
            machine: machine(data_dir),
            has_data_dir: data_dir.is_some(),
            is_in_cluster: draft.cluster.is_some(),
        }
    };
    load_on(basis, file, environment, flags)
}

/// Like `load`, for a reload. The automatic limits are derived from the `basis` of the running node, so they do
/// not follow the free disk space or a `data_dir` or a packet size that is not in force.
///
/// # Errors
/// As for `load`.
pub fn load_again(
    basis: Basis,
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: &Overrides,
) -> Result<Config, ConfigError> {
    load_on(|_| basis, file, environment, flags)
}

fn load_on(
    basis: impl FnOnce(&Draft) -> Basis,
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: &Overrides,
) -> Result<Config, ConfigError> {
    let environment: Vec<(String, String)> = environment.into_iter().collect();
    let (root, host_name) = read_sources(file, environment.clone(), flags)?;
    build(basis, Inputs { root, environment, host_name, ..Inputs::default() }, &[])
}

/// The sources of a configuration. A running node keeps them, so that a change of the cluster configuration does not
/// bring in edits of its file.
#[derive(Clone, Default)]
struct Inputs {
    /// The file, the variables and the flags.
    root: Table,
    environment: Vec<(String, String)>,
    host_name: Option<String>,
    managed: managed::Entries,
    /// The entries of `managed` that have no effect, because `root` has them too.
    overridden: Vec<managed::Overridden>,
}

/// `open` are the listeners of a running node.
fn build(
    basis: impl FnOnce(&Draft) -> Basis,
    mut inputs: Inputs,
    open: &[flockmq_server::Listener],
) -> Result<Config, ConfigError> {
    let (mut root, environment, host_name) =
        (inputs.root.clone(), inputs.environment.clone(), inputs.host_name.clone());
    inputs.overridden = managed::overlay(&mut root, &inputs.managed)?;
    let api_server = discovery::api_server_of_pod(&environment);
    let mut reader = Reader::new(root.clone());
    let draft = Draft::read(&mut reader, Defaults::default(), open)?;
    reader.finish()?;
    let keys = keys();
    let mut warnings: Vec<String> =
        environment.iter().filter_map(|(name, _)| environment::misnamed(name, &keys)).collect();
    // The automatic defaults depend on configured values, so read the sources again with those defaults.
    let Basis { machine, has_data_dir, is_in_cluster, packet_size_max } = basis(&draft);
    let defaults =
        limits::choose(&machine, Needs { has_data_dir, is_in_cluster, packet_size_max, ..draft.needs() });
    let values = Values::of(&root).with_files().with_inputs(inputs);
    let mut reader = Reader::new(root);
    let draft = Draft::read(&mut reader, defaults, open)?;
    warnings.append(&mut reader.take_warnings());
    let mut config = draft.settle(machine, host_name, values)?;
    config.discovery.kubernetes.server = config.discovery.kubernetes.server.or(api_server);
    bridges::apply_environment(&mut config, &environment)?;
    warnings.append(&mut config.warnings);
    let mut access_warnings = combined_access_warnings(&config);
    warnings.extend(access_warnings.iter().cloned());
    access_warnings.append(&mut reader.take_access_warnings());
    Ok(Config { warnings, access_warnings, ..config })
}

/// The warnings about access that follow from several sections together.
fn combined_access_warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    for bridge in &config.bridges {
        if let Some(problem) = bridge.dead_letter_warning() {
            warnings.push(config.places.error(&format!("{}dead_letter", bridge.prefix), problem).to_string());
        }
    }
    warnings.extend(auth_sources::hidden_grants(&config.auth.rules, &config.identity));
    warnings.extend(UncoveredLogin::all_of(config, false).iter().map(UncoveredLogin::warning));
    warnings
}

/// The HTTP address in this configuration, for CLI commands that contact the node. The rest of the
/// configuration may be invalid or meant for another machine.
///
/// # Errors
/// The file cannot be read, or `http.bind` is not an address.
pub fn http_bind(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<SocketAddr, ConfigError> {
    let (mut root, _) = read_sources(file, environment, &Overrides::default())?;
    if let Some(Value::Table(http)) = root.get_mut("http").map(|http| &mut http.value) {
        // The token file may be readable only by the node.
        http.remove(keys::operations::HTTP_TOKEN_FILE);
    }
    Ok(http::read(&mut Reader::new(root))?.settings.bind)
}

/// The HTTP token in this configuration, if readable, for CLI commands that contact the node.
#[must_use]
pub fn http_token(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Option<String> {
    let (root, _) = read_sources(file, environment, &Overrides::default()).ok()?;
    http::read(&mut Reader::new(root)).ok()?.settings.token.map(|token| token.expose())
}

/// Every key there is, as `section.key`, sorted.
#[must_use]
pub fn keys() -> Vec<String> {
    keys::all().map(keys::Declared::dotted).collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

/// The merged tree of all sources, and `HOSTNAME` from the environment if set.
fn read_sources(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: &Overrides,
) -> Result<(Table, Option<String>), ConfigError> {
    let mut root = match file {
        Some(file) => invitation_file::read_file(file)?,
        None => Table::new(),
    };
    let mut host_name = None;
    let variables = environment.into_iter().inspect(|(name, value)| {
        if name == "HOSTNAME" {
            host_name = Some(value.clone());
        }
    });
    environment::overlay_environment(&mut root, variables)?;
    flags.overlay(&mut root)?;
    Ok((root, host_name))
}

/// Reads `node.threads` before the runtime exists. The start reports any error.
pub(crate) fn peek_threads(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: &Overrides,
) -> Option<usize> {
    // A pipe cannot be read a second time.
    let (root, _) = read_sources(file.filter(|file| file.is_file()), environment, flags).ok()?;
    Some(Reader::new(root).section(keys::node::NODE.section).ok()?.get(keys::node::NODE_THREADS).ok()??.value)
}

/// Reads a configuration file in any usual encoding.
pub(crate) fn read_text(file: &Path) -> Result<String, ConfigError> {
    let path = file.display().to_string();
    let whole = Origin::File { path: path.as_str().into(), line: None };
    let unreadable = |error: std::io::Error| ConfigError::new(&whole, "", format!("cannot read: {error}"));
    let size = std::fs::metadata(file).map_err(unreadable)?.len();
    if size > FILE_BYTES_MAX {
        let problem = format!("{size} bytes is too large for a configuration file");
        return Err(ConfigError::new(&whole, "", problem));
    }
    let bytes = text_file::read_bytes(file, FILE_BYTES_MAX).map_err(unreadable)?;
    text_file::decode(&bytes).map_err(|line| {
        let origin = Origin::File { path: path.as_str().into(), line: Some(line) };
        ConfigError::new(&origin, "", "a character is not UTF-8: save the file as UTF-8")
    })
}

/// The configured values, each validated individually.
struct Draft {
    data_dir: Option<Placed<PathBuf>>,
    store: Option<Placed<StoreSettings>>,
    storage: flockmq_storage::Settings,
    node: node::Draft,
    rate_limits: Vec<flockmq_server::RateLimitSettings>,
    cluster: Option<cluster::Draft>,
    session: flockmq_mqtt::session::Settings,
    broker: flockmq_broker::Settings,
    listeners: listener::Listeners,
    auth: listener::AuthDraft,
    bridges: bridges::Draft,
    streams: streams::Draft,
    http: http::Draft,
    log: (log::Settings, section::Place),
    opentelemetry: (flockmq_spans::Settings, section::Place),
    black_box: flockmq_runtime::black_box::Settings,
    chosen_limits: Vec<String>,
}

/// The settings that the keys of `[emqx]` change, after their own sections have been read.
struct EmqxDraft {
    broker: flockmq_broker::Settings,
    http: http::Draft,
    auth: listener::AuthDraft,
}

impl Draft {
    /// Reads all sections; `defaults` apply to unset keys.
    fn read(
        reader: &mut Reader,
        defaults: Defaults,
        open: &[flockmq_server::Listener],
    ) -> Result<Self, ConfigError> {
        let mut root = reader.root();
        let data_dir = root.take(keys::node::DATA_DIR, kind::path)?;
        let mut storage = flockmq_storage::Settings::default();
        keys::node::TOP_LEVEL.read(&mut root, &mut storage)?;
        reader.close(root);
        let node = node::read(reader)?;
        let zone = node.zone.clone();
        let cluster = cluster::read(reader, flockmq_cluster::Settings { zone, ..defaults.cluster })?;
        let store = store::read(reader, data_dir.as_ref().map(|it| &it.place), node.name.is_some())?;
        let session = mqtt::read(reader, defaults.session)?;
        let mut broker = defaults.broker;
        broker.sessions.copies = cluster.as_ref().map_or(1, cluster::Draft::default_copies);
        let mut broker = mqtt::read_broker(reader, broker, data_dir.is_some())?;
        broker.rewrite = rules::read_rewrites(reader)?;
        broker.auto_subscribe = rules::read_auto_subscribe(reader)?;
        let listeners = listener::read(reader, &session, open)?;
        let rate_limits = rate_limits::read(reader)?;
        let auth = listener::read_auth(reader)?;
        let bridges = bridges::read(reader)?;
        let streams = streams::read(reader)?;
        let http = http::read(reader)?;
        http::read_cli(reader)?;
        let mut emqx = EmqxDraft { broker, http, auth };
        keys::limits::EMQX.read_section(reader, &mut emqx)?;
        let EmqxDraft { broker, http, auth } = emqx;
        let log = log::read(reader)?;
        let opentelemetry = opentelemetry::read(reader)?;
        let mut black_box = defaults.black_box;
        keys::operations::BLACK_BOX.read_section(reader, &mut black_box)?;
        let is_in_force = |limit: &&String| cluster.is_some() || !limit.starts_with("cluster.");
        let chosen_limits = reader.left_to_node().iter().filter(is_in_force).cloned().collect();
        Ok(Self {
            data_dir,
            store,
            storage,
            node,
            rate_limits,
            cluster,
            session,
            broker,
            listeners,
            auth,
            bridges,
            streams,
            http,
            log,
            opentelemetry,
            black_box,
            chosen_limits,
        })
    }

    /// The configured values that automatic limits depend on.
    fn needs(&self) -> Needs {
        let all: Vec<_> = self.listeners.sessions().chain([&self.session]).collect();
        let most =
            |limit: fn(&flockmq_mqtt::session::Settings) -> usize| all.iter().map(|it| limit(it)).max();
        Needs {
            packet_size_max: most(|limits| limits.packet_size_max as usize).unwrap_or_default(),
            queue_len_max: most(|limits| limits.queue_len_max).unwrap_or_default(),
            outbox_bytes_max: most(|limits| limits.outbox_bytes_max).unwrap_or_default(),
            queue_bytes_max: most(|limits| limits.queue_bytes_max).unwrap_or_default(),
            has_data_dir: self.data_dir.is_some(),
            is_in_cluster: self.cluster.is_some(),
        }
    }

    /// Cross-checks the values and builds the configuration.
    fn settle(
        self,
        machine: Machine,
        host_name: Option<String>,
        values: Values,
    ) -> Result<Config, ConfigError> {
        let mut places: Vec<&section::Place> = vec![&self.http.bind, &self.log.1, &self.opentelemetry.1];
        places.extend(&self.http.files);
        places.extend(self.data_dir.as_ref().map(|data_dir| &data_dir.place));
        places.extend(self.store.as_ref().map(|store| &store.place));
        places.extend(self.auth.password_file.as_ref().map(|file| &file.place));
        places.extend(self.cluster.as_ref().map(|cluster| cluster.listen().0));
        places.extend(self.cluster.as_ref().and_then(cluster::Draft::tls));
        places.extend(self.cluster.as_ref().map(cluster::Draft::node_address));
        places.extend(self.listeners.places());
        places.extend(&self.bridges.places);
        places.extend(&self.streams.places);
        places.extend(self.auth.sources.iter().map(|source| &source.place));
        let places = Places::new(places);
        let mut identity = self.listeners.settle_sources(&self.auth)?;
        for (number, source) in identity.sources.iter_mut().enumerate() {
            source.common.redactor = values.redactor(&format!("auth.source.{number}."));
        }
        let auth = self.listeners.settle_auth(self.auth)?;
        let mut ports = vec![(&self.http.bind, self.http.settings.bind)];
        ports.extend(self.cluster.as_ref().map(cluster::Draft::listen));
        let server = self.listeners.settle(&ports)?;
        let discovery = self.cluster.as_ref().map(|cluster| cluster.discovery.clone()).unwrap_or_default();
        let mut warnings = Vec::new();
        let cluster = self.cluster.map(|cluster| cluster.settle(&mut warnings)).transpose()?;
        let store = self.store.map(|store| store::settle(store, cluster.as_ref())).transpose()?;
        let mut http = self.http.settings;
        // Accept the names by which peers and the machine's operator know this node.
        http.host_names.extend(host_name.clone().or_else(system_host_name));
        http.host_names.extend(self.node.name.clone());
        http.host_names.extend(cluster.iter().flat_map(cluster::host_names));
        let retained_memory_max = self.broker.retained.memory_max;
        let mut broker = self.broker;
        broker.sessions.mountpoints =
            server.listeners.iter().filter_map(|it| it.mountpoint.clone()).collect();
        Ok(Config {
            data_dir: self.data_dir.map(|data_dir| data_dir.value),
            store,
            storage: flockmq_storage::Settings { retained_memory_max, ..self.storage },
            node_name: self.node.name.unwrap_or_else(|| default_name(host_name)),
            waits_for_restore: self.node.waits_for_restore,
            takes_cluster_config: self.node.takes_cluster_config,
            threads: self.node.threads,
            batch_interval: self.node.batch_interval,
            rate_limits: self.rate_limits,
            cluster,
            discovery,
            server,
            session: self.session,
            broker,
            auth,
            identity,
            bridges: self.bridges.settle(&values),
            streams: self.streams.streams,
            http,
            log: self.log.0,
            opentelemetry: self.opentelemetry.0,
            black_box: self.black_box,
            places,
            values,
            warnings,
            access_warnings: Vec::new(),
            machine,
            chosen_limits: self.chosen_limits,
        })
    }
}

fn system_host_name() -> Option<String> {
    flockmq_runtime::os::host_name()
}

/// The host name if it is a valid node name, otherwise "node".
fn default_name(from_environment: Option<String>) -> String {
    let host_name = from_environment.or_else(system_host_name).unwrap_or_default();
    let node = Node { value: Value::Text(host_name.trim().to_owned()), origin: Origin::Default };
    kind::name(&node).unwrap_or_else(|_| "node".to_owned())
}
