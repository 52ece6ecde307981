//! Checks a configuration's paths and addresses against this machine.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

use flockmq_runtime::net::clock;
use flockmq_server::{Carrier, read_certificates};
use flockmq_storage::AccessFile;

use super::http_files::HttpFiles;
use super::{authenticator, cluster_credentials, identity_sources};
use crate::config::{Config, ConfigError};

/// Checks everything that startup would open, without side effects. Returns notes on conditions that may have
/// changed by the time the node starts.
///
/// # Errors
/// The first problem that would prevent startup, with its key and source location.
pub fn check(config: &Config) -> Result<Vec<String>, ConfigError> {
    let users = authenticator(config)?.users();
    identity_sources::open(config)?;
    super::bridges::open(config)?;
    super::streams::check(config)?;
    if let Some(path) = &config.data_dir {
        check_data_dir(path).map_err(|problem| config.places.error("data_dir", problem))?;
    }
    if let Some(store) = &config.store {
        store
            .server_with_files()
            .client_config()
            .map_err(|problem| config.places.error("store.url", problem))?;
    }
    if let Some(path) = &config.log.file {
        check_log_file(path).map_err(|problem| config.places.error("log.file", problem))?;
    }
    super::span_exporter(config)?;
    super::seed_sources(config)?;
    let mut notes = access_notes(config, users);
    if let Some(files) = cluster_credentials::read(config)? {
        notes.extend(
            files
                .expired(clock::unix_ms())
                .map(|path| format!("cluster.tls: {} has expired", path.display())),
        );
    }
    if HttpFiles::read(config)?.users.is_some_and(|users| users.is_empty()) {
        notes.push(
            "http.users_file has no user; `flockmq passwd FILE USER --role operator` adds one".to_owned(),
        );
    }
    let mut binds: Vec<(String, SocketAddr)> = Vec::new();
    for (n, listener) in config.server.listeners.iter().enumerate() {
        let loaded =
            read_certificates(n, listener).map_err(|error| config.places.error(&error.key, &error))?;
        let expired = loaded.iter().flat_map(|loaded| loaded.expired(clock::unix_ms()));
        notes.extend(expired.map(|path| format!("listener.{n}.tls: {} has expired", path.display())));
        let key = format!("listener.{n}.bind");
        match &listener.carrier {
            Carrier::Tcp => binds.push((key, listener.bind)),
            Carrier::Unix { path, .. } => {
                check_socket(path).map_err(|problem| config.places.error(&key, problem))?
            }
            Carrier::Quic => {
                note_bind(config, &key, listener.bind, UdpSocket::bind(listener.bind).err(), &mut notes)?
            }
        }
    }
    binds.push(("http.bind".to_owned(), config.http.bind));
    binds.extend(config.cluster.as_ref().map(|cluster| ("cluster.listen".to_owned(), cluster.listen)));
    for (key, bind) in binds {
        note_bind(config, &key, bind, TcpListener::bind(bind).err(), &mut notes)?;
    }
    Ok(notes)
}

/// Judges the error of binding an address, if there was one.
fn note_bind(
    config: &Config,
    key: &str,
    bind: SocketAddr,
    error: Option<std::io::Error>,
    notes: &mut Vec<String>,
) -> Result<(), ConfigError> {
    match error {
        None => {}
        // Most likely in use by the node that this file configures.
        Some(error) if error.kind() == ErrorKind::AddrInUse => {
            notes.push(format!("{key}: {bind} is currently in use"));
        }
        Some(error) => return Err(config.places.error(key, format!("cannot listen on {bind}: {error}"))),
    }
    Ok(())
}

/// Whether a node could make a Unix socket there.
fn check_socket(path: &Path) -> Result<(), String> {
    socket2::SockAddr::unix(path).map_err(|error| format!("cannot listen on {}: {error}", path.display()))?;
    if path.is_file() || path.is_dir() {
        return Err(format!("{} exists and is not a socket", path.display()));
    }
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if !directory.exists() {
        return Err(format!("the directory {} does not exist", directory.display()));
    }
    check_data_dir(directory)
}

/// Notes on settings that let in fewer clients, or more peers, than is likely meant.
fn access_notes(config: &Config, users: Option<usize>) -> Vec<String> {
    let mut notes = Vec::new();
    if config.server.listeners.iter().all(|listener| listener.bind.ip().is_loopback()) {
        notes.push(
            "only this machine can connect: every listener is on loopback; bind = \"0.0.0.0:1883\" in [[listener]] \
             accepts connections from the network",
        );
    }
    let may_have_built_in_users =
        config.store.is_some() || config.data_dir.as_deref().is_some_and(AccessFile::exists_in);
    if users.unwrap_or(0) == 0
        && !may_have_built_in_users
        && !config.identity.has_users()
        && !config.auth.allow_anonymous
        && config.auth.listeners.is_empty()
    {
        notes.push("nobody can connect until a user exists: `flockmq users add NAME` creates one");
    }
    let exposed = config.cluster.as_ref().filter(|cluster| !cluster.listen.ip().is_loopback());
    let secret = exposed.and_then(|cluster| cluster.secret.as_ref());
    if secret.is_some_and(|secret| secret.is_example() || secret.is_short()) {
        notes.push(
            "cluster.secret is short or from the example files, so it can be guessed; `openssl rand -hex 16` \
             generates one for all nodes",
        );
    }
    let authority =
        |tls: &Option<flockmq_runtime::tls::Settings>| Some(tls.as_ref()?.client_cert.as_ref()?.ca.clone());
    let of_nodes = config.cluster.as_ref().and_then(|cluster| authority(&cluster.tls));
    if of_nodes.is_some()
        && config.server.listeners.iter().any(|listener| authority(&listener.tls) == of_nodes)
    {
        notes.push(
            "cluster.tls.ca is also a listener's client_ca, so a client's certificate may be able to join the \
             cluster; give the nodes their own CA",
        );
    }
    notes.into_iter().map(str::to_owned).collect()
}

/// Whether a node could keep its data there. The directory need not be there yet.
fn check_log_file(path: &Path) -> Result<(), String> {
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if path.is_dir() {
        return Err(format!("{} is a directory", path.display()));
    }
    if !directory.exists() {
        return Err(format!("the directory {} does not exist", directory.display()));
    }
    if path.exists() {
        let access = rustix::fs::access(path, rustix::fs::Access::WRITE_OK);
        return access
            .map_err(|error| format!("cannot write {}: {}", path.display(), std::io::Error::from(error)));
    }
    check_data_dir(directory)
}

fn check_data_dir(path: &Path) -> Result<(), String> {
    let existing = path.ancestors().find(|it| it.exists() || it.as_os_str().is_empty()).unwrap_or(path);
    let existing = if existing.as_os_str().is_empty() { Path::new(".") } else { existing };
    if !existing.is_dir() {
        return Err(format!("{} is not a directory", existing.display()));
    }
    if let Err(error) =
        rustix::fs::access(existing, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK)
    {
        return Err(format!(
            "this user cannot write to {}: {}",
            existing.display(),
            std::io::Error::from(error)
        ));
    }
    Ok(())
}
