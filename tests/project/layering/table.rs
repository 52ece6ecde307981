//! The table of modules (docs/internals/architecture.md) and the rules that go with it, as data.
//! A new arrow is a change here, alone in its commit.

use super::folders::Folders;

/// One module of the top level and what it may import.
pub(crate) struct Row {
    pub(crate) module: &'static str,
    pub(crate) may_import: &'static [Arrow],
    /// Whether the module may import [`LEAVES`], for example to count metrics and spawn tasks.
    pub(crate) leaves: bool,
}

/// An allowed import: a whole module, or only paths that contain one of the given names. `*Name` matches
/// every name with that suffix.
pub(crate) struct Arrow {
    pub(crate) to: &'static str,
    pub(crate) only: Option<&'static [&'static str]>,
}

const fn all(to: &'static str) -> Arrow {
    Arrow { to, only: None }
}

const fn only(to: &'static str, names: &'static [&'static str]) -> Arrow {
    Arrow { to, only: Some(names) }
}

const fn row(module: &'static str, may_import: &'static [Arrow], leaves: bool) -> Row {
    Row { module, may_import, leaves }
}

/// The names that `config` may import: module settings, the types of their fields, and their parsers.
const SETTINGS: &[&str] = &[
    "*Settings",
    "Carrier",
    "Limited",
    "Compression",
    "Consistency",
    "CopyDurability",
    "Durability",
    "ForwardedHeader",
    "Isolated",
    "Listener",
    "MinVersion",
    "Mountpoint",
    "Overlapping",
    "ProxyRequirement",
    "RetainedMode",
    "Secret",
    "SharedStrategy",
    "SubackMode",
    "UserNameField",
    "parse_network",
];

/// The types of `message` that the black box records.
pub(crate) const RECORDED: &[&str] = &["Step", "Steps", "Summary", "Tag", "TagError"];

/// From the top down: a row may name rows below it only.
pub(crate) const TABLE: &[Row] = &[
    row("main", &[all("cli"), all("memory")], false),
    row("lib", &[all("exports")], false),
    // The public paths of the library. Only `lib` imports them.
    row(
        "exports",
        &[
            all("mosquitto"),
            all("http"),
            all("api"),
            all("server"),
            all("spans"),
            all("trace"),
            all("broker"),
            all("auth"),
            all("cluster"),
            all("storage"),
            all("compat"),
            all("session_log"),
            all("session"),
            all("tls"),
            all("metrics"),
            all("black_box"),
            all("message"),
            all("log_position"),
            all("topic"),
            all("codec"),
            all("net"),
            all("incidents"),
            all("visible"),
            all("hashing"),
            all("tasks"),
            all("logs"),
            all("seeded_bugs"),
            all("simulated"),
        ],
        false,
    ),
    // Its own MQTT client tools (pub, sub, bench) speak the protocol without a broker, and `passwd` changes the
    // file of credentials without a node.
    row(
        "cli",
        &[
            all("node"),
            all("api"),
            all("mosquitto"),
            only("broker", &["backup", "StreamOffset"]),
            all("comqtt"),
            all("emqx"),
            only("server", SETTINGS),
            all("config"),
            all("auth"),
            all("codec"),
            all("topic"),
            all("tls"),
            all("net"),
        ],
        true,
    ),
    // The composition root: the one place that wires everything.
    row(
        "node",
        &[
            all("config"),
            all("http"),
            all("api"),
            all("bridges"),
            all("discovery"),
            all("redis_store"),
            all("databases"),
            all("workers"),
            all("identity"),
            all("server"),
            all("spans"),
            all("trace"),
            all("broker"),
            all("auth"),
            all("cluster"),
            all("storage"),
            all("session"),
            all("message"),
            all("topic"),
            all("codec"),
            all("tls"),
            all("net"),
        ],
        true,
    ),
    // Reads the files of EMQX, and shares the notes and the store builder of mosquitto's importer.
    row(
        "emqx",
        &[
            all("mosquitto"),
            only("broker", &["Banned"]),
            only("cluster", &["AccessEntry", "NodeId", "Stamp"]),
            all("workers"),
            all("auth"),
            all("storage"),
            all("codec"),
            only("net", &["clock"]),
        ],
        true,
    ),
    // Reads the records of comqtt, and gives them the form of mosquitto's.
    row("comqtt", &[all("mosquitto"), all("redis_store"), all("databases"), all("codec")], true),
    // Reads the files of mosquitto, and turns them into a configuration's text and a store's contents.
    row(
        "mosquitto",
        &[
            all("bridges"),
            all("workers"),
            only("broker", &["WorkerAddress"]),
            all("tls"),
            all("auth"),
            all("storage"),
            all("session"),
            all("message"),
            all("topic"),
            all("codec"),
            all("net"),
        ],
        true,
    ),
    row(
        "config",
        &[
            // The settings of a source are templates, URLs and queries, each with its parser.
            all("identity"),
            all("bridges"),
            all("discovery"),
            only("databases", &["*Settings", "ServerKind"]),
            all("workers"),
            only("topic", &["TopicFilter"]),
            only("redis_store", SETTINGS),
            only("http", SETTINGS),
            only("server", SETTINGS),
            only("spans", SETTINGS),
            only("trace", SETTINGS),
            only("broker", SETTINGS),
            only("auth", SETTINGS),
            only("cluster", SETTINGS),
            only("storage", SETTINGS),
            only("session", SETTINGS),
            only("tls", SETTINGS),
            only("net", SETTINGS),
        ],
        true,
    ),
    row(
        "http",
        &[
            all("api"),
            all("trace"),
            all("broker"),
            only("auth", &["hashes", "http_users", "managed"]),
            only("workers", &["WORKER_PREFIX", "emqx"]),
            all("cluster"),
            all("topic"),
            all("tls"),
            all("net"),
        ],
        true,
    ),
    // The replies contain the reports of the broker and the cluster as they are.
    row("api", &[all("trace"), all("broker"), only("auth", &["managed"]), all("cluster"), all("net")], true),
    row(
        "server",
        &[
            all("trace"),
            all("broker"),
            all("session"),
            all("message"),
            all("topic"),
            all("codec"),
            all("tls"),
            all("net"),
        ],
        true,
    ),
    row("spans", &[all("trace"), all("tls"), all("net")], true),
    row("trace", &[all("topic"), all("tls"), all("net")], true),
    row(
        "broker",
        &[
            all("workers"),
            only("net", &["clock"]),
            all("cluster"),
            all("storage"),
            all("auth"),
            all("session_log"),
            all("session"),
            all("message"),
            all("topic"),
            all("codec"),
            all("log_position"),
            all("seeded_bugs"),
        ],
        true,
    ),
    row(
        "bridges",
        &[
            all("databases"),
            all("workers"),
            all("topic"),
            all("codec"),
            all("tls"),
            all("net"),
            all("seeded_bugs"),
        ],
        true,
    ),
    row("discovery", &[all("tls"), all("net")], true),
    row("redis_store", &[all("databases"), all("storage"), all("tls"), all("net")], true),
    row(
        "identity",
        &[
            all("databases"),
            all("auth"),
            only("session", &["ClientId"]),
            all("topic"),
            all("tls"),
            all("net"),
        ],
        true,
    ),
    row("databases", &[all("tls"), all("net")], true),
    row("auth", &[only("session", &["ClientId"]), all("topic"), all("net")], true),
    row(
        "cluster",
        &[
            only("compat", &["DotOf"]),
            all("session_log"),
            only(
                "session",
                &["Change", "ClientId", "DiskState", "Mountpoint", "QueueStore", "ReadCopy", "Snapshot"],
            ),
            all("message"),
            all("topic"),
            all("tls"),
            all("net"),
            all("log_position"),
            all("seeded_bugs"),
        ],
        true,
    ),
    row(
        "storage",
        &[
            all("session_log"),
            only(
                "session",
                &[
                    "Absent",
                    "Change",
                    "ClientId",
                    "DiskState",
                    "QueueStore",
                    "Queued",
                    "ReadCopy",
                    "Snapshot",
                ],
            ),
            all("message"),
            all("topic"),
            all("log_position"),
            all("seeded_bugs"),
        ],
        true,
    ),
    // The names that earlier versions had in the crate `mqtt`.
    row("compat", &[all("session"), all("message"), all("log_position")], false),
    row(
        "session_log",
        &[
            all("hashing"),
            all("session"),
            all("message"),
            all("topic"),
            all("codec"),
            all("log_position"),
            all("seeded_bugs"),
        ],
        false,
    ),
    row("session", &[all("message"), all("topic"), all("codec"), all("sorting"), all("seeded_bugs")], false),
    row("tls", &[all("net")], true),
    row("workers", &[all("codec"), all("metrics")], false),
    row("metrics", &[all("black_box"), all("incidents"), all("logs"), all("visible")], false),
    row(
        "black_box",
        &[all("hashing"), all("sorting"), only("net", &["clock"]), only("message", RECORDED)],
        false,
    ),
    row("message", &[all("topic"), all("codec")], false),
    row("log_position", &[], false),
    row("topic", &[all("hashing")], false),
    row("codec", &[], false),
    row("tasks", &[only("net", &["clock"]), all("logs"), all("os"), all("simulated")], false),
    row("net", &[all("budget"), all("os"), all("simulated")], false),
    row("incidents", &[all("logs")], false),
    row("secret", &[only("files", &["decode_utf16"])], false),
    row("files", &[all("memory")], false),
    row("budget", &[all("headroom"), all("memory")], false),
    row("headroom", &[all("os"), all("logs")], false),
    row("memory", &[all("os")], false),
    // It imports nothing, so that it can be compiled for another system by itself.
    row("os", &[], false),
    row("json", &[], false),
    row("plural", &[], false),
    row("visible", &[], false),
    row("sorting", &[], false),
    row("hashing", &[], false),
    row("logs", &[], false),
    row("test_clock", &[], false),
    row("seeded_bugs", &[], false),
    // A leaf of the simulation only, not part of a normal build.
    row("simulated", &[], false),
];

/// The modules whose folders have rows of their own.
pub(crate) const FOLDERS: &[Folders] = &[super::broker::BROKER, super::cluster::CLUSTER, super::http::HTTP];

/// Imported by every module that does I/O, so that not every row has to say so.
pub(crate) const LEAVES: &[&str] = &[
    "black_box",
    "budget",
    "files",
    "hashing",
    "headroom",
    "incidents",
    "json",
    "logs",
    "memory",
    "metrics",
    "os",
    "plural",
    "secret",
    "sorting",
    "tasks",
    "visible",
];

/// Extra modules that tests may import, for example to read the clock or run tasks.
pub(crate) const LEAVES_OF_TESTS: &[&str] =
    &["net", "incidents", "metrics", "redis_store", "tasks", "test_clock", "visible"];

/// Sans-io modules, including all their submodules except the `driver` of a cluster feature.
pub(crate) const SANS_IO: &[&str] = &[
    "codec",
    "compat",
    "topic",
    "message",
    "session",
    "session_log",
    "cluster::frame",
    "cluster::routing",
    "cluster::takeover",
    "cluster::retained",
    "cluster::shared",
    "cluster::wills",
    "cluster::bans",
    "cluster::access",
    "cluster::standby",
    "cluster::raft",
    "cluster::forwarding::frame",
    "cluster::forwarding::queue",
    "cluster::membership::frame",
    "cluster::admin::remote_query::frame",
    "cluster::rendezvous",
];

/// Token sequences (space-separated) that are forbidden in sans-io modules, each with the alternative.
pub(crate) const SANS_IO_WORDS: &[(&str, &str)] = &[
    ("tokio", "a driver around it uses the runtime"),
    ("async", "it returns, it does not wait"),
    (". await", "it returns, it does not wait"),
    ("TcpListener", "a driver around it has the sockets"),
    ("TcpStream", "a driver around it has the sockets"),
    ("UdpSocket", "a driver around it has the sockets"),
    ("UnixListener", "a driver around it has the sockets"),
    ("UnixStream", "a driver around it has the sockets"),
    ("ToSocketAddrs", "a driver around it resolves names"),
    ("fs ::", "a driver around it has the files"),
    ("thread ::", "a driver around it has the threads"),
    ("Mutex", "who owns it needs no lock"),
    ("RwLock", "who owns it needs no lock"),
    ("Condvar", "who owns it needs no lock"),
    ("DashMap", "who owns it needs no lock"),
    ("Instant :: now", "time is an argument"),
    (". elapsed", "time is an argument"),
    ("SystemTime", "time is an argument"),
];

/// Modules that a sans-io file inside a driver's module does not import, though its neighbours may.
pub(crate) const NOT_FOR_SANS_IO: &[&str] = &["files", "net", "metrics", "os", "tasks"];

/// A file should have 150 to 400 lines. Tables and tests may make a file longer, but above this limit it
/// covers more than one subject.
pub(crate) const LINES_MAX: usize = 800;

/// Forbidden module names, which are so vague that they attract unrelated code.
pub(crate) const EMPTY_NAMES: &[&str] =
    &["utils", "util", "common", "helpers", "helper", "types", "manager", "misc"];
