//! Fits an inherited configuration to the new node, and writes it as an ordinary file.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_runtime::files::{FileMode, replace_file};

use super::Inheritance;
use super::document::{Document, get, set, strings};
use crate::config::error::Origin;
use crate::config::tree::{Node, Table, Value, parse_file};
use crate::config::{Overrides, kind};

/// The node that takes an [`Inheritance`].
pub(crate) struct Heir<'a> {
    /// The node's name, unless a flag gives another.
    pub(crate) name: String,
    /// Its address on the way to the inviting node.
    pub(crate) own: IpAddr,
    /// The inviting node's address on that way.
    pub(crate) inviter: IpAddr,
    /// The flags of the first start. They are written down, so that later starts need none.
    pub(crate) flags: &'a Overrides,
}

impl Heir<'_> {
    /// Writes the inherited files into a directory. Returns the text of the configuration, and notes for the operator.
    pub(crate) fn settle(
        &self,
        inheritance: Inheritance,
        directory: &Path,
    ) -> Result<(String, Vec<String>), String> {
        let Inheritance { mut settings, files, .. } = inheritance;
        let mut notes = Vec::new();
        for (key, text) in strings(&mut settings) {
            if let Some(contents) = files.get(&key) {
                let path = directory.join(key.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-"));
                let bytes = STANDARD.decode(contents).map_err(|error| format!("{key}: {error}"))?;
                replace_file(&path, &[&bytes], FileMode::OwnerOnly)
                    .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
                *text = path.display().to_string();
            } else if let Ok(address) = text.parse::<SocketAddr>() {
                *text = SocketAddr::new(self.host_for(&key, address.ip(), &mut notes), address.port())
                    .to_string();
            }
        }
        set(&mut settings, "node.name", self.name.as_str().into());
        let mut tree = parse_file("the invitation", &to_text(&settings)?).map_err(|it| it.to_string())?;
        self.flags.overlay(&mut tree).map_err(|it| it.to_string())?;
        let mut root = Document::of(&tree).map_err(|it| it.to_string())?.root;
        let listen = get(&root, "cluster.listen").and_then(|it| it.as_str()?.parse::<SocketAddr>().ok());
        if let Some(listen) = listen.filter(|it| it.ip().is_unspecified()) {
            set(&mut root, "cluster.advertise", SocketAddr::new(self.own, listen.port()).to_string().into());
        }
        if listen.is_some_and(|it| it.ip().is_loopback())
            && self.own != self.inviter
            && !self.own.is_loopback()
        {
            return Err(format!(
                "--cluster-listen: other nodes cannot reach loopback: use the address {}",
                self.own
            ));
        }
        if let Some(data_dir) = directory.parent().filter(|_| root.contains_key("data_dir")) {
            set(&mut root, "data_dir", data_dir.display().to_string().into());
        }
        Ok((to_text(&root)?, notes))
    }

    /// Translates an address of the inviting node. A port is never opened to a network that it was closed to.
    fn host_for(&self, key: &str, host: IpAddr, notes: &mut Vec<String>) -> IpAddr {
        let is_bind = key == "http.bind" || (key.starts_with("listener.") && key.ends_with(".bind"));
        if key == "cluster.listen" || (is_bind && host == self.inviter) {
            return self.own;
        }
        if !is_bind || host.is_loopback() || host.is_unspecified() {
            return host;
        }
        notes.push(format!("{key}: {host} belongs to the inviting node, so the default here is loopback"));
        Ipv4Addr::LOCALHOST.into()
    }
}

fn to_text(root: &toml::Table) -> Result<String, String> {
    toml::to_string(root).map_err(|error| format!("cannot write the configuration: {error}"))
}

/// Returns the keys for a listener that a flag puts at `address`: those of the main TCP listener, so that its logins,
/// rules and mountpoint stay. If that moves it beyond loopback, the operator must decide anew about anonymous clients.
pub(in crate::config) fn move_listener(root: &mut Table, address: &str) -> Table {
    let text = |table: &Table, key: &str| table.get(key).and_then(|node| kind::text(node).ok());
    let is_local = |address: &str| address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
    let is_on_loopback = |table: &Table| text(table, "bind").is_none_or(|bind| is_local(&bind));
    let listeners =
        root.get("listener").and_then(|node| kind::list(kind::table)(node).ok()).unwrap_or_default();
    let tcp = listeners
        .into_iter()
        .filter(|it| text(it, "type").is_none_or(|kind| kind.eq_ignore_ascii_case("tcp")));
    let mut main = tcp.min_by_key(is_on_loopback).unwrap_or_default();
    if is_on_loopback(&main) && !is_local(address) {
        let is_inherited_consent = |node: &Node| {
            matches!(node.origin, Origin::File { .. }) && kind::boolean(node).is_ok_and(|it| it)
        };
        for auth in [root.get_mut("auth"), main.get_mut("auth")].into_iter().flatten() {
            if let Value::Table(auth) = &mut auth.value {
                auth.retain(|key, node| key != "allow_anonymous" || !is_inherited_consent(node));
            }
        }
    }
    main.retain(|key, _| !["interface", "ipv6_only"].contains(&key.as_str()));
    main
}
