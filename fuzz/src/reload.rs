//! A history of reloads. Each pair of bytes sets one key of the configuration, or removes it.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use flockmq::config::{self, Changed, Config, Overrides};

/// The bit of the second byte that says: more keys change before the next reload.
const MORE: u8 = 0x80;
const STEPS_MAX: usize = 24;
/// Keys whose files are read with the configuration.
const FILES: [&str; 4] = ["secret_file", "token_file", "acl_file", "cli."];

const VALUES: &[&str] = &[
    "true",
    "false",
    "0",
    "1",
    "77",
    "77s",
    "2h",
    "77KiB",
    "32MiB",
    "auto",
    "never",
    "debug",
    "json",
    "deny",
    "allow",
    "fetch",
    "each",
    "async",
    "a-word-of-some-length",
    "another-word-of-some-length",
    "127.0.0.1:9",
    "0.0.0.0:9",
];
/// Values for whole sections. A variable reports each as one key, so none has a key that needs a restart beside
/// reloadable ones.
const SECTIONS: &[(&str, &str)] = &[
    ("listener", "[{ bind = '127.0.0.1:1' }]"),
    ("listener", "[{ bind = '127.0.0.1:1', max_connections = 7, mountpoint = 'a/' }]"),
    ("listener", "[{ bind = '127.0.0.1:1', mqtt = { max_qos = 1 } }]"),
    ("listener", "[{ bind = '127.0.0.1:1', mqtt = { max_message_rate = 5 } }]"),
    ("listener", "[{ bind = '127.0.0.1:1', auth = { allow_anonymous = false, password_file = 'own' } }]"),
    ("listener", "[{ bind = '127.0.0.1:1', type = 'ws', path = '/a' }]"),
    ("listener", "[{ bind = '127.0.0.1:1', type = 'tls', tls = { cert = 'a', key = 'b' } }]"),
    (
        "listener",
        "[{ bind = '127.0.0.1:1', type = 'tls', tls = { cert = 'c', key = 'd', client_ca = 'e' } }]",
    ),
    ("listener", "[{ bind = '127.0.0.1:1' }, { bind = '127.0.0.1:2', auth = { allow_anonymous = true } }]"),
    ("listener", "[{ bind = '127.0.0.1:2', auth = { allow_anonymous = true } }, { bind = '127.0.0.1:1' }]"),
    ("auth.rule", "[{ permission = 'deny', topic = ['a/#'] }]"),
    ("rewrite", "[{ source = 'a/#', pattern = '^a/(.+)$', target = 'b/${1}' }]"),
    ("auto_subscribe", "[{ filter = 'to/${clientid}/#' }]"),
];

static KEYS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let is_plain = |key: &String| !FILES.iter().any(|file| key.contains(file));
    config::keys().into_iter().filter(is_plain).collect()
});

/// Reloads after each change that leaves a valid configuration. The first such configuration starts the node.
pub fn check(input: &[u8]) {
    let (mut valid, mut edited) = (BTreeMap::new(), BTreeMap::new());
    let mut node: Option<(Config, Config)> = None;
    for &[key, value] in input.as_chunks().0.iter().take(STEPS_MAX) {
        let (at, choice) = (usize::from(key), usize::from(value & !MORE));
        let (key, text) = match KEYS.get(at) {
            Some(key) => (key.as_str(), VALUES.get(choice % (VALUES.len() + 1)).copied()),
            None => {
                let (key, text) = SECTIONS[choice % SECTIONS.len()];
                (key, (at != usize::from(u8::MAX)).then_some(text))
            }
        };
        match text {
            Some(text) => edited.insert(key, text),
            None => edited.remove(key),
        };
        if value & MORE != 0 {
            continue;
        }
        let Some(new) = load(&edited, node.as_ref().map(|(first, _)| first)) else {
            edited.clone_from(&valid);
            continue;
        };
        valid.clone_from(&edited);
        let (_, in_force) = node.get_or_insert_with(|| (new.clone(), new.clone()));
        reload(in_force, &new);
    }
    if let Some((first, mut in_force)) = node {
        let Changed { needs_restart, .. } = reload(&mut in_force, &first);
        assert_eq!(needs_restart, [""; 0], "the configuration of the start needs no restart");
    }
}

/// Reads the configuration as a start does, or as a reload of the node that started with `first`.
fn load(values: &BTreeMap<&str, &str>, first: Option<&Config>) -> Option<Config> {
    let variable = |(key, value): (&&str, &&str)| {
        (format!("FLOCKMQ__{}", key.replace('.', "__").to_uppercase()), (*value).to_owned())
    };
    let (variables, flags) = (values.iter().map(variable), Overrides::default());
    match first {
        Some(first) => config::load_again(first.basis(), None, variables, &flags).ok(),
        None => config::load(None, variables, &flags).ok(),
    }
}

fn reload(in_force: &mut Config, new: &Config) -> Changed {
    let before = in_force.clone();
    let changed = in_force.adopt(new);
    let Changed { applied, needs_restart } = &changed;
    assert!(!applied.iter().any(|key| needs_restart.contains(key)), "{changed:?}");
    assert_eq!(fixed(in_force), fixed(&before), "a reload moves no port and no directory");
    if needs_restart.is_empty() {
        assert_eq!(settings(in_force), settings(new), "the node is like one that started so: {changed:?}");
    }
    let again = in_force.clone().adopt(new);
    assert_eq!(again, Changed { applied: Vec::new(), needs_restart: needs_restart.clone() });
    changed
}

/// The settings that only a start can change.
fn fixed(config: &Config) -> String {
    let ports: Vec<_> = config.server.listeners.iter().map(|listener| listener.bind).collect();
    let mesh = config.cluster.as_ref().map(|cluster| (&cluster.name, cluster.listen));
    format!(
        "{:?}",
        (&config.data_dir, &config.storage, ports, mesh, config.http.bind, config.session.packet_size_max)
    )
}

fn settings(config: &Config) -> String {
    let Config { data_dir, storage, cluster, server, session, broker, auth, http, log, .. } = config;
    format!("{:?}", (data_dir, storage, cluster, server, session, broker, auth, http, log))
}
