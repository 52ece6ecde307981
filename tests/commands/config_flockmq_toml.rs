//! `config/flockmq.toml` describes every key there is, with the defaults of the code; and the configuration of
//! the three example nodes loads.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use flockmq::config::{Config, Overrides, keys, load};

fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("config").join(name)
}

/// One `#key = value` line of the file.
struct Entry {
    section: String,
    header: String,
    line: String,
    has_default: bool,
}

impl Entry {
    fn key(&self) -> String {
        let key = self.line.split('=').next().unwrap().trim();
        if self.section.is_empty() { key.to_owned() } else { format!("{}.{key}", self.section) }
    }

    /// The sections that must come before this key's section.
    fn preamble(&self) -> &'static str {
        match self.section.as_str() {
            "listener.auth" => "[[listener]]\n",
            "listener.tls" => "[[listener]]\ntype = \"tls\"\n",
            "listener.tls.sni" => "[[listener]]\ntype = \"tls\"\n[listener.tls]\ncert = \"c\"\nkey = \"k\"\n",
            _ => "",
        }
    }

    /// The key's line, with the keys that it needs in its section.
    fn lines(&self) -> String {
        let needed = match self.key().as_str() {
            "cluster.etcd.cert" => "key = \"k\"",
            "cluster.etcd.key" => "cert = \"c\"",
            "rate_limit.name" => "user = \"u\"\nmax_message_rate = 1",
            "rate_limit.client_id" | "rate_limit.user" => "name = \"n\"\nmax_message_rate = 1",
            "rate_limit.max_message_rate" | "rate_limit.max_byte_rate" => "name = \"n\"\nuser = \"u\"",
            "listener.interface" => "bind = \"0.0.0.0:1883\"",
            "listener.path" | "listener.allowed_origins" => "type = \"ws\"",
            "listener.mode" => "type = \"unix\"\nbind = \"mqtt.sock\"",
            "listener.forwarded_header" => "type = \"ws\"\nforwarded_from = [\"127.0.0.1\"]",
            "listener.max_record_size" => "type = \"tls\"\ntls = { cert = \"c\", key = \"k\" }",
            "listener.proxy_user_name" | "listener.proxy_require" => "proxy_protocol_from = [\"127.0.0.1\"]",
            _ if self.section == "store" => {
                // The examples of the password files are not there.
                let section = entries()
                    .into_iter()
                    .filter(|it| it.section == "store" && !it.key().ends_with("password_file"));
                return section.map(|entry| entry.line + "\n").collect();
            }
            _ if self.section.contains(".tls") => {
                let section = entries().into_iter().filter(|entry| entry.section == self.section);
                return section.map(|entry| entry.line + "\n").collect();
            }
            _ => "",
        };
        format!("{needed}\n{}", self.line)
    }
}

/// The file's commented-out keys with their sections. A comment that is prose has a space after its `#`.
fn entries() -> Vec<Entry> {
    let text = std::fs::read_to_string(shipped("flockmq.toml")).unwrap();
    let mut entries = Vec::new();
    let (mut section, mut header) = (String::new(), String::new());
    for line in text.lines() {
        let bare = line.strip_prefix('#').unwrap_or(line);
        if bare.starts_with('[') {
            header = bare.to_owned();
            section = bare.trim_matches(['[', ']']).to_owned();
        } else if !bare.is_empty() && !bare.starts_with([' ', '#']) {
            assert!(line.starts_with('#'), "{line:?} sets something: every key is commented out");
            let has_default = !bare.ends_with("# no default");
            let (section, header) = (section.clone(), header.clone());
            entries.push(Entry { section, header, line: bare.to_owned(), has_default });
        }
    }
    entries
}

fn load_text(text: &str) -> Config {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    load(Some(file.path()), [("HOSTNAME".to_owned(), "here".to_owned())], &Overrides::default())
        .unwrap_or_else(|error| panic!("{error}\n{text}"))
}

#[test]
fn every_key_of_the_code_is_described_and_every_described_key_exists() {
    let described: BTreeSet<String> = entries().iter().map(Entry::key).collect();
    let known: BTreeSet<String> = keys().into_iter().collect();
    assert_eq!(described, known);
    assert_eq!(described.len(), entries().len(), "a key is described twice");
}

#[test]
fn the_file_is_what_the_declarations_give() {
    let text = std::fs::read_to_string(shipped("flockmq.toml")).unwrap();
    let is_current = text.trim_end() == flockmq::config::reference().trim_end();
    assert!(is_current, "run `flockmq config reference > config/flockmq.toml`");
}

#[test]
fn unedited_config_file_equals_the_defaults() {
    let environment = || [("HOSTNAME".to_owned(), "here".to_owned())];
    let shipped = load(Some(&shipped("flockmq.toml")), environment(), &Overrides::default()).unwrap();
    let defaults = load(None, environment(), &Overrides::default()).unwrap();
    assert_eq!(format!("{shipped:#?}"), format!("{defaults:#?}"));
}

#[test]
fn the_described_defaults_are_those_of_the_code() {
    let mut text = String::new();
    let mut header = String::new();
    for entry in entries().iter().filter(|entry| entry.has_default) {
        if header != entry.header {
            header.clone_from(&entry.header);
            text.push_str(&format!("{header}\n"));
        }
        text.push_str(&format!("{}\n", entry.line));
    }
    let described = load_text(&text);
    let mut defaults = load_text("[cluster]");
    // The mere presence of `suback` or `suback_timeout` selects the wait of earlier releases.
    assert!(std::mem::take(&mut defaults.cluster.as_mut().unwrap().persistent_suback_waits));
    assert_eq!(format!("{described:#?}"), format!("{defaults:#?}"));
}

/// Optional sections whose keys depend on each other, so they are tested as a whole.
const WHOLE_SECTIONS: [&str; 6] =
    ["[cluster.tls]", "[http.tls]", "[[rewrite]]", "[[auto_subscribe]]", "[[stream]]", AUTH_RULE];
const AUTH_RULE: &str = "[[auth.rule]]";

#[test]
fn optional_section_examples_load_as_a_whole() {
    for header in WHOLE_SECTIONS {
        let lines = |entries: &[Entry]| {
            let lines = entries.iter().filter(|entry| entry.header == header);
            lines.map(|entry| format!("{}\n", entry.line)).collect::<String>()
        };
        let whole = lines(&entries());
        // Rules that name users require a password file.
        let before = if header == AUTH_RULE { "[auth]\npassword_file = \"passwords\"\n" } else { "" };
        let config = load_text(&format!("{before}{header}\n{whole}"));
        assert_ne!(format!("{config:#?}"), format!("{:#?}", load_text(before)), "{header} changes something");
        // Optional keys are shown with their default values.
        let needed: Vec<Entry> =
            entries().into_iter().filter(|entry| is_needed(header, &entry.line)).collect();
        let shortest = load_text(&format!("{before}{header}\n{}", lines(&needed)));
        assert_eq!(format!("{config:#?}"), format!("{shortest:#?}"));
    }
}

/// Whether the key on this line is required in the section.
fn is_needed(header: &str, line: &str) -> bool {
    let keys: &[&str] = match header {
        "[cluster.tls]" => &["cert", "key", "ca"],
        "[http.tls]" => &["cert", "key"],
        "[[rewrite]]" => &["source", "pattern", "target"],
        "[[stream]]" => &["name", "source"],
        AUTH_RULE => return true, // What is left out fits everything: no value says that.
        _ => &["filter"],
    };
    keys.iter().any(|key| line.starts_with(&format!("{key} =")))
}

/// `[listener.mqtt]` accepts exactly the keys of `[mqtt]`, so the file does not describe them again.
#[test]
fn every_limit_of_a_session_can_be_set_for_one_listener() {
    let lines: Vec<String> =
        entries().into_iter().filter(|entry| entry.section == "mqtt").map(|entry| entry.line).collect();
    assert!(lines.len() > 20, "{lines:?}");
    let config = load_text(&format!("[[listener]]\n[listener.mqtt]\n{}\n", lines.join("\n")));
    assert_eq!(config.server.listeners[0].session, Some(config.session));
}

#[test]
fn examples_of_keys_without_a_default_are_right() {
    let alone = |entry: &&Entry| !entry.has_default && !WHOLE_SECTIONS.contains(&entry.header.as_str());
    for entry in entries()
        .iter()
        .filter(alone)
        .filter(|entry| !is_of_bridge(entry))
        .filter(|entry| entry.section != AUTH_SOURCE)
    {
        let text = format!("{}{}\n{}\n", entry.preamble(), entry.header, entry.lines());
        if matches!(entry.key().as_str(), "auth.acl_file" | "cluster.secret_file" | "http.token_file") {
            continue; // Its example is a file that is not there.
        }
        let text = match entry.key().as_str() {
            "cluster.accepted_secret_file" | "cluster.etcd.password_file" => continue, // As above.
            "listener.auth.acl_file" => text.replace("/etc/flockmq/acl-of-devices", ACL_FILE),
            "cluster.accepted_secret" => format!("{text}secret = \"down\"\n"),
            _ => text,
        };
        load_text(&text);
    }
}

const ACL_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mosquitto/acl");
const AUTH_SOURCE: &str = "auth.source";
/// Sources that lack at most one key.
const SOURCES: &[&str] = &[
    "type = 'http'\nlayout = 'go-auth'\nurl = 'https://a.example'\nacl_url = 'https://a.example'\ncert = 'c'\nkey = 'k'",
    "type = 'jwt'",
    "type = 'jwt'\nsecret = 's'",
    "type = 'postgres'\nurl = 'postgres://u@a.example/d'\nquery = 'SELECT ${username}'",
    "type = 'redis'\nurl = 'redis://a.example'\nhash = 'sha256'",
    "type = 'redis'\nurl = 'redis://a.example'\nhash = 'hmac-sha256'",
    "type = 'redis'\nurl = 'redis://a.example'\nhash = 'pbkdf2'\nhash_iterations = 1",
    "type = 'ldap'\nurl = 'ldap://a.example'\nbase_dn = 'dc=a'\nbind_dn = 'cn=a'\npassword = 'p'",
    "type = 'file'",
];

/// The keys of a source depend on its type, so each example is tried in several sources.
#[test]
fn examples_of_the_keys_of_sources_are_right() {
    let [file, secret] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
    std::fs::write(secret.path(), "name: value").unwrap();
    for entry in entries().iter().filter(|entry| entry.section == AUTH_SOURCE) {
        let key = entry.line.split_inclusive('=').next().unwrap();
        let is_secret = entry.line.contains("/run/secrets/");
        let line = if is_secret { format!("{key} {:?}", secret.path()) } else { entry.line.clone() };
        let loads = |source: &&str| {
            let others: Vec<&str> = source.lines().filter(|other| !other.starts_with(key)).collect();
            std::fs::write(file.path(), format!("{}\n{line}\n{}", entry.header, others.join("\n"))).unwrap();
            load(Some(file.path()), [], &Overrides::default()).is_ok()
        };
        assert!(SOURCES.iter().any(loads), "{line}");
    }
}

fn is_of_bridge(entry: &Entry) -> bool {
    entry.section.starts_with("bridge") || entry.section == "webhook"
}

/// One bridge of each type that has keys of its own, as its sections.
const BRIDGES: &[&[&str]] = &[
    &["[[webhook]]\nname = 'a'\nurl = 'https://a.example'\ncert = 'c'\nkey = 'k'"],
    &[
        "[[bridge]]\nname = 'a'\ntype = 'mqtt'\nservers = ['a.example']\nclient_id = 'a'\ncert = 'c'\nkey = 'k'",
        "[[bridge.out]]\nsource = 'a'",
        "[[bridge.in]]\nsource = 'b'",
    ],
    &[
        "[[bridge]]\nname = 'a'\ntype = 'kafka'\nservers = ['u:p@a.example']\nsasl = 'plain'\ngroup = 'g'",
        "[[bridge.out]]\nsource = 'a'",
        "[[bridge.in]]\nsource = 'b'",
    ],
    &[
        "[[bridge]]\nname = 'a'\ntype = 'postgres'\nservers = ['postgres://a.example']",
        "[[bridge.out]]\nsource = 'a'",
    ],
    &[
        "[[bridge]]\nname = 'a'\ntype = 'influxdb'\nservers = ['http://a.example/write?db=a']",
        "[[bridge.out]]\nsource = 'a'\nfields = { temp = 1 }",
    ],
];

/// The keys of a bridge depend on its type, so each example is tried in several bridges.
#[test]
fn examples_of_the_keys_of_bridges_are_right() {
    let [file, secret] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
    std::fs::write(secret.path(), "whsec_c2VjcmV0\n").unwrap();
    for entry in entries().into_iter().filter(is_of_bridge) {
        let key = entry.line.split_inclusive('=').next().unwrap();
        let is_secret = entry.line.contains("/run/secrets/");
        let line = if is_secret { format!("{key} {:?}", secret.path()) } else { entry.line.clone() };
        let with_line = |section: &&str| match section.starts_with(&entry.header) {
            true => section
                .lines()
                .filter(|it| !it.starts_with(key))
                .chain([&*line])
                .collect::<Vec<_>>()
                .join("\n"),
            false => (*section).to_owned(),
        };
        let loads = |bridge: &&[&str]| {
            let text = bridge.iter().map(with_line).collect::<Vec<_>>().join("\n");
            std::fs::write(file.path(), &text).unwrap();
            text.contains(&line) && load(Some(file.path()), [], &Overrides::default()).is_ok()
        };
        assert!(BRIDGES.iter().any(loads), "{}: {line}", entry.section);
    }
}

#[test]
fn every_config_key_has_a_description() {
    let text = std::fs::read_to_string(shipped("flockmq.toml")).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    for (n, line) in lines.iter().enumerate() {
        let is_key = line.starts_with('#') && !line.starts_with("# ") && line.contains(" = ");
        if is_key {
            assert!(lines[n - 1].starts_with("# "), "line {}: {line:?} has no description", n + 1);
        }
    }
}

#[test]
fn the_three_example_nodes_are_one_cluster_on_ports_of_their_own() {
    let nodes: Vec<Config> = (1..=3)
        .map(|n| load(Some(&shipped(&format!("node{n}.toml"))), [], &Overrides::default()).unwrap())
        .collect();
    let cluster = |n: usize| nodes[n].cluster.as_ref().unwrap();
    let mut ports = BTreeSet::new();
    for (n, node) in nodes.iter().enumerate() {
        assert_eq!(node.node_name, format!("node{}", n + 1));
        assert_eq!(node.data_dir, Some(PathBuf::from(format!("data/node{}", n + 1))));
        assert_eq!(cluster(n).name, cluster(0).name);
        assert_eq!(cluster(n).node_address, cluster(0).node_address);
        assert!(cluster(n).secret.is_some() && cluster(n).secret == cluster(0).secret);
        assert!(cluster(n).node_address.contains(&cluster(n).listen.to_string()));
        ports.extend([cluster(n).listen, node.server.listeners[0].bind, node.http.bind]);
    }
    assert_eq!(ports.len(), 9);
}
