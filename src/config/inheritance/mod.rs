//! The configuration that a node passes on to one that it invites.
//!
//! Every key in force travels, with the file that it names, unless it describes one node. A new section therefore needs no
//! code. Private keys never travel.

mod document;
mod heir;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_server::Carrier;
use serde::{Deserialize, Serialize};

use self::document::{Document, get, remove, set, strings};
pub(crate) use self::heir::Heir;
pub(super) use self::heir::move_listener;
use super::error::Origin;
use super::keys::{self, Scope};
use super::section::{KeyForm, unnumbered};
use super::tree::{Node, Value};
use super::{Config, kind, text_file};

/// The keys of an outline, and those of its listeners. They decide whether a node can open its ports.
const OUTLINE_KEYS: &[&str] = &["cluster.listen", "http.bind", "auth.allow_anonymous"];
const OUTLINE_LISTENER_KEYS: &[&str] = &["type", "bind", "interface", "ipv6_only", "auth.allow_anonymous"];
/// Size limit of all files together.
const FILES_BYTES_MAX: u64 = 256 << 20;

/// A configuration on its way to a new node. It has secrets.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Inheritance {
    /// The keys, with the addresses of the inviting node.
    settings: toml::Table,
    /// The contents of files in base64, by the keys that name them.
    files: BTreeMap<String, String>,
    /// The files that do not travel and that the new node needs, by their keys.
    pub(crate) needed: BTreeMap<String, PathBuf>,
    /// Sentences for the operator about everything that does not travel.
    #[serde(skip)]
    pub(crate) notes: Vec<String>,
}

impl Inheritance {
    /// Collects the keys in force and reads their files. `members` are the cluster addresses of the flock.
    pub(crate) fn of(config: &Config, members: Vec<String>) -> Result<Self, String> {
        let Document { root, forms } = Document::of(&config.values.tree()).map_err(|it| it.to_string())?;
        let mut this = Self { settings: root, ..Self::default() };
        // Nobody expects these to travel, so they get no note.
        for key in ["data_dir", "node.name", "cluster.advertise"] {
            remove(&mut this.settings, key);
        }
        let own: Vec<String> = strings(&mut this.settings)
            .into_iter()
            .map(|(key, _)| key)
            .filter(|key| keys::find(key).is_some_and(|it| it.scope() == Scope::Node))
            .collect();
        if !own.is_empty() {
            this.notes
                .push(format!("these keys are specific to this node and are omitted: {}", own.join(", ")));
        }
        for key in keys::all().filter(|it| it.scope() == Scope::Node) {
            remove(&mut this.settings, &key.dotted());
        }
        // An empty section would turn the store on.
        remove(&mut this.settings, "store");
        this.take_cluster(config, members)?;
        this.take_listeners(config)?;
        this.take_http(config);
        this.take_files(&forms)?;
        Ok(this)
    }

    /// The part without secrets, by which the new node tries its ports before it uses the token.
    pub(crate) fn outline(&self) -> Self {
        let pick = |from: &toml::Table, keys: &[&str]| {
            let mut picked = toml::Table::new();
            for (key, value) in keys.iter().filter_map(|key| Some((key, get(from, key)?))) {
                set(&mut picked, key, value.clone());
            }
            picked
        };
        let mut settings = pick(&self.settings, OUTLINE_KEYS);
        let listeners = self.settings.get("listener").and_then(toml::Value::as_array).into_iter().flatten();
        let listeners = listeners.filter_map(toml::Value::as_table).map(|it| pick(it, OUTLINE_LISTENER_KEYS));
        set(&mut settings, "listener", listeners.collect::<Vec<_>>().into());
        if get(&self.settings, "cluster.secret").is_some() {
            set(&mut settings, "cluster.secret", "withheld from the outline".into());
        }
        Self { settings, needed: self.needed.clone(), ..Self::default() }
    }

    fn take_cluster(&mut self, config: &Config, members: Vec<String>) -> Result<(), String> {
        let cluster = config.cluster.as_ref().filter(|it| it.tls.is_none()).ok_or(
            "this cluster authenticates nodes with [cluster.tls], and private keys are not copied: issue a \
             certificate for the new node, and start it with a copy of this node's configuration file",
        )?;
        // The secrets in force count, whatever their files have by now.
        for (key, secret) in [("secret", &cluster.secret), ("accepted_secret", &cluster.accepted_secret)] {
            remove(&mut self.settings, &format!("cluster.{key}_file"));
            if let Some(secret) = secret {
                let text = String::from_utf8_lossy(secret.expose()).into_owned();
                set(&mut self.settings, &format!("cluster.{key}"), text.into());
            }
        }
        let configured = get(&self.settings, "cluster.node_address").and_then(toml::Value::as_array);
        // The configured seeds come first, so that a note names them by their numbers in this node's file.
        let mut seeds: Vec<String> =
            configured.into_iter().flatten().filter_map(toml::Value::as_str).map(str::to_owned).collect();
        for member in members {
            if !seeds.contains(&member) {
                seeds.push(member);
            }
        }
        set(&mut self.settings, "cluster.node_address", seeds.into());
        set(&mut self.settings, "cluster.listen", cluster.listen.to_string().into());
        if cluster.listen.ip().is_loopback() {
            let note = "cluster.listen is on loopback, so the invitation works only on this machine: add --listen, \
                 --cluster-listen and --http with free ports";
            self.notes.push(note.to_owned());
        }
        Ok(())
    }

    fn take_listeners(&mut self, config: &Config) -> Result<(), String> {
        let written = self.settings.remove("listener");
        let (mut kept, mut has_tcp) = (Vec::new(), false);
        for (number, listener) in config.server.listeners.iter().enumerate() {
            if listener.tls.is_some() || listener.carrier != Carrier::Tcp {
                let part = if listener.tls.is_some() { "TLS key" } else { "socket file" };
                let name = &listener.name;
                self.notes.push(format!("the listener {name} is omitted: its {part} is not copied"));
                continue;
            }
            let mut table =
                written.as_ref().and_then(|all| all.get(number)?.as_table().cloned()).unwrap_or_default();
            table.entry("bind").or_insert(listener.bind.to_string().into());
            has_tcp |= listener.websocket.is_none();
            kept.push(table);
        }
        if !has_tcp {
            return Err(
                "this node has no plain TCP listener, and TLS keys are not copied: start the new node with a copy of \
                 this node's configuration file and its own certificates"
                    .to_owned(),
            );
        }
        set(&mut self.settings, "listener", kept.into());
        Ok(())
    }

    fn take_http(&mut self, config: &Config) {
        let mut bind = config.http.bind;
        if remove(&mut self.settings, "http.tls").is_some() {
            bind = SocketAddr::from((Ipv4Addr::LOCALHOST, bind.port()));
            let note =
                "[http.tls] is omitted, because its key is not copied: the new node serves HTTP on loopback";
            self.notes.push(note.to_owned());
        }
        set(&mut self.settings, "http.bind", bind.to_string().into());
        // The default follows the address, which may be loopback at the new node.
        if !config.http.changes_allowed() && config.http.users_file.is_none() {
            set(&mut self.settings, "http.allow_changes", false.into());
        }
    }

    fn take_files(&mut self, forms: &BTreeMap<String, KeyForm>) -> Result<(), String> {
        let mut room = FILES_BYTES_MAX;
        for (key, text) in strings(&mut self.settings) {
            if ["/", "@"]
                .iter()
                .any(|lead| ["127.0.0.1", "localhost"].iter().any(|it| text.contains(&format!("{lead}{it}"))))
            {
                self.notes.push(format!(
                    "{key} refers to a server on loopback, which another machine cannot reach"
                ));
            }
            if key == "node.files_dir" {
                self.notes.push(format!("the files of {key} are not copied: the new machine needs {text}"));
                continue;
            }
            // Only the listeners that were left out have a path as their address.
            if forms.get(&unnumbered(&key)) != Some(&KeyForm::Path) || key.ends_with(".bind") {
                continue;
            }
            let written = Node { value: Value::String(text.clone()), origin: Origin::Default };
            let path = kind::path(&written).map_err(|it| format!("{key}: {}", it.problem))?;
            let failed = |error: std::io::Error| format!("{key}: cannot copy {}: {error}", path.display());
            if !std::fs::metadata(&path).map_err(failed)?.is_file() {
                return Err(failed(std::io::Error::other("it is not a regular file")));
            }
            let bytes = text_file::read_bytes(&path, room).map_err(failed)?;
            // The file is encoded, serialised and encrypted.
            flockmq_runtime::memory::check_room(4 * bytes.len() as u64).map_err(failed)?;
            let is_key_pair = key.ends_with(".key") || key.ends_with(".cert");
            if is_key_pair || String::from_utf8_lossy(&bytes).contains("PRIVATE KEY-----") {
                let path = std::path::absolute(&path).map_err(failed)?;
                *text = path.display().to_string();
                self.notes.push(format!(
                    "{key} is part of a key pair and is not copied: the new machine needs {text}"
                ));
                self.needed.insert(key, path);
            } else {
                room -= bytes.len() as u64;
                self.files.insert(key, STANDARD.encode(bytes));
            }
        }
        if !self.files.is_empty() {
            let keys = self.files.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            self.notes.push(format!(
                "the new node gets copies of these files, which later edits here do not change: {keys}"
            ));
        }
        Ok(())
    }
}
