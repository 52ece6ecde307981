//! Keeps the cluster configuration from reaching a node's own files, and from sending its secrets to new addresses.
//!
//! An entry can name only files in `node.files_dir`. A file with a secret needs a second one, `NAME.hosts`, in which the
//! owner of the node lists the servers that may get the secret.

use std::path::{Component, Path, PathBuf};

use flockmq_databases::{ServerKind, ServerSettings};

use crate::config::keys::{self, Secrecy, Type};
use crate::config::tree::{Node, Table, Value};
use crate::config::{kind, text_file};

const HOSTS_BYTES_MAX: u64 = 64 << 10;

pub(super) fn can_name_files(section: &str) -> bool {
    keys::section(section).is_some_and(|it| it.keys().any(|it| it.key.kind == Type::Path))
}

/// Checks the addresses of an entry, and replaces its file names by paths in `files_dir`.
pub(super) fn confine(section: &str, entry: &mut Table, files_dir: Option<&Path>) -> Result<(), String> {
    let declared = || keys::section(section).into_iter().flat_map(keys::Section::keys).map(|it| it.key);
    let mut hosts = Vec::new();
    for key in declared().filter(|it| it.secrecy == Secrecy::Url) {
        for url in entry.get(key.name).map(texts).unwrap_or_default() {
            let parts = UrlParts::of(&url).map_err(|problem| format!("{}: {problem}", key.name))?;
            hosts.extend(parts.hosts.split(',').map(str::to_lowercase));
        }
    }
    for key in declared().filter(|it| it.kind == Type::Path) {
        let Some(node) = entry.get_mut(key.name) else { continue };
        let resolved = kind::text(node).map_err(|it| it.problem).and_then(|name| {
            let path = resolve(Path::new(&name), files_dir)?;
            if key.secrecy == Secrecy::Credential && !hosts.is_empty() {
                check_hosts(&path, &hosts)?;
            }
            Ok(path)
        });
        let path = resolved.map_err(|problem| format!("{}: {problem}", key.name))?;
        node.value = Value::String(path.display().to_string());
    }
    Ok(())
}

fn texts(node: &Node) -> Vec<String> {
    kind::list(kind::text)(node).or_else(|_| kind::text(node).map(|it| vec![it])).unwrap_or_default()
}

fn resolve(name: &Path, files_dir: Option<&Path>) -> Result<PathBuf, String> {
    let directory = files_dir.ok_or("refers to a file, and this node has no node.files_dir")?;
    let name = name.strip_prefix(directory).unwrap_or(name);
    match name.components().all(|it| matches!(it, Component::Normal(_))) && name.file_name().is_some() {
        true => Ok(directory.join(name)),
        false => Err(format!(
            "only files in node.files_dir can be used, which on this node is {}",
            directory.display()
        )),
    }
}

fn check_hosts(secret: &Path, hosts: &[String]) -> Result<(), String> {
    let list = secret.with_added_extension("hosts");
    let text = text_file::read(&list, HOSTS_BYTES_MAX).map_err(|error| {
        format!("{} must list the servers that may receive this secret: {error}", list.display())
    })?;
    let text = text.trim_start_matches('\u{feff}').to_lowercase();
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let allowed: Vec<&str> = lines.flat_map(|line| line.split([' ', '\t', ',', '\r'])).collect();
    let is_allowed = |host: &str| {
        let bare =
            host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map(|(bare, _)| bare);
        [Some(host), bare].into_iter().flatten().any(|it| !it.is_empty() && allowed.contains(&it))
    };
    match hosts.iter().find(|host| !is_allowed(host)) {
        Some(host) => Err(format!("{} does not list {host}", list.display())),
        None => Ok(()),
    }
}

/// A URL or a bare `host:port`, in a form on which all parsers agree.
pub(super) struct UrlParts<'a> {
    /// With its `://`, as `login` has its `@` and `query` its `?`.
    pub(super) scheme: &'a str,
    pub(super) login: &'a str,
    pub(super) hosts: &'a str,
    pub(super) path: &'a str,
    pub(super) query: &'a str,
}

impl<'a> UrlParts<'a> {
    /// Quotes nothing of the URL in an error.
    pub(super) fn of(url: &'a str) -> Result<Self, &'static str> {
        let url = url.trim();
        if url.get(..5).is_some_and(|it| it.eq_ignore_ascii_case("file:")) {
            return Err("a file belongs to one node: put this webhook into that node's configuration file");
        }
        let kinds = [ServerKind::Postgres, ServerKind::MySql, ServerKind::Redis, ServerKind::Ldap];
        let mut databases = kinds.into_iter().filter_map(|kind| ServerSettings::parse(kind, url).ok());
        if databases.any(|it| it.socket.is_some() || it.cafile.is_some() || it.key_pair.is_some()) {
            return Err("the URL cannot refer to a socket or a file here: use the keys cafile, cert and key");
        }
        let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
        let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (login, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        let (path, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
        let has_only =
            |text: &str, signs: &str| text.chars().all(|c| c.is_alphanumeric() || signs.contains(c));
        let is_plain = has_only(scheme.trim_start_matches("jdbc:").trim_end_matches("://"), "+")
            && !hosts.is_empty()
            && has_only(hosts, "-_.:[],")
            && !login.contains('\\')
            && !(scheme.contains("sentinel") && rest.contains('@'));
        let problem = "expected a URL with a fixed host; in a password, write / ? # as %2F %3F %23";
        is_plain.then_some(Self { scheme, login, hosts, path, query }).ok_or(problem)
    }
}
