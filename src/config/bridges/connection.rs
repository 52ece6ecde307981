//! The servers of a bridge, with TLS and the account there.

use flockmq_bridges::check_write_url;
use flockmq_bridges::rules::Target;
use flockmq_bridges::server::{Server, file_path};
use flockmq_bridges::settings::{BridgeKind, BridgeSettings, Login, TlsSettings, TypeSettings};
use flockmq_bridges::template::Template;
use flockmq_databases::{ServerKind, ServerSettings};
use flockmq_runtime::secret::Secret;

use super::syntax::Syntax;
use super::{needed, optional, proxy, short_text};
use crate::config::auth_sources::take_secret;
use crate::config::databases::warn_of_skipped_name;
use crate::config::error::ConfigError;
use crate::config::keys::bridges as key;
use crate::config::kind::{Fit, list, name, parsed, path, text};
use crate::config::section::{Place, Section};
use crate::config::text_file::{read_secret, trim_token};
use crate::config::tls::take_client_key_pair;
use crate::config::tree::{Node, Value};

const SERVERS_MAX: usize = 256;
const TLS_KEYS: [&str; 4] = [key::CAFILE, key::CERT, key::KEY, key::ALPN];
const HTTP_KEYS: [&str; 8] = [
    key::WEBHOOK_METHOD,
    key::PROXY,
    key::USER,
    key::PASSWORD,
    key::PASSWORD_FILE,
    key::TOKEN_FILE,
    key::WEBHOOK_SECRET_FILE,
    key::RULE_HEADERS,
];

pub(super) fn read_servers(
    section: &mut Section,
    syntax: &Syntax,
    settings: &mut BridgeSettings,
) -> Result<(), ConfigError> {
    let place = section.place_of(key::SERVERS);
    let has_tls_keys = TLS_KEYS.iter().any(|key| section.has(key));
    let server = |text: &str| match text.contains("${") {
        true => Err("a server is not a template, so it cannot contain ${…}".to_owned()),
        false => (syntax.server)(syntax.kind, text, has_tls_keys),
    };
    let entries = needed(section, key::SERVERS, one_or_list(parsed(server)))?;
    let Some((first, login)) = entries.first().filter(|_| entries.len() <= SERVERS_MAX) else {
        return Err(place.error(format!("expected 1 to {SERVERS_MAX} servers")));
    };
    if entries.iter().any(|(_, other)| other != login) {
        return Err(place.error("all servers must use one account: set user and password_file"));
    }
    if syntax.has_one_security && entries.iter().any(|(other, _)| other.is_tls != first.is_tls) {
        return Err(place.error("either all servers must use TLS, or none"));
    }
    section.refuse(|key| syntax.lacks.0.contains(&key), syntax.lacks.1)?;
    settings.login = login.clone();
    settings.servers = entries.into_iter().map(|(server, _)| server).collect();
    proxy::read(section, settings)?;
    read_tls(section, settings)?;
    merge_postgres_files(section, &place, settings)?;
    read_login(section, settings)
}

/// Gives the bridge the TLS files that URLs of PostgreSQL name, and the URLs those of the keys.
fn merge_postgres_files(
    section: &mut Section,
    place: &Place,
    settings: &mut BridgeSettings,
) -> Result<(), ConfigError> {
    let TlsSettings { cafile, key_pair, .. } = &mut settings.tls;
    let urls =
        settings.servers.iter_mut().filter(|server| server.is_tls).flat_map(|server| &mut server.postgres);
    let mut urls: Vec<_> = urls.collect();
    urls.iter_mut().for_each(|url| url.set_files(cafile.as_deref(), key_pair.as_ref()));
    let Some(first) = urls.first() else { return Ok(()) };
    if urls.iter().any(|url| (&url.cafile, &url.key_pair) != (&first.cafile, &first.key_pair)) {
        return Err(place.error("all servers must use the same TLS files: set cafile, cert and key"));
    }
    (*cafile, *key_pair) = (first.cafile.clone(), first.key_pair.clone());
    urls.iter().for_each(|url| warn_of_skipped_name(section, place, url));
    Ok(())
}

/// Reads the server of a web-hook, and returns the rest of its URL.
pub(super) fn read_url(section: &mut Section, settings: &mut BridgeSettings) -> Result<Target, ConfigError> {
    let place = section.place_of(key::WEBHOOK_URL);
    let url = needed(section, key::WEBHOOK_URL, text)?;
    let wrong = |problem: String| place.error(problem);
    let mut target = Template::default();
    if let (Some(file), TypeSettings::Webhook(own)) = (url.trim().strip_prefix("file:"), &mut settings.own) {
        own.file = Some(file_path(file).map_err(wrong)?);
        section.refuse(|key| HTTP_KEYS.contains(&key), "has no effect for a file")?;
    } else {
        let (origin, rest) = Template::parse_url(url.trim()).map_err(wrong)?;
        let (server, login) = Server::parse(BridgeKind::Webhook, origin, false).map_err(wrong)?;
        (settings.servers, settings.login, target) = (vec![server], login, rest);
    }
    proxy::read(section, settings)?;
    read_tls(section, settings)?;
    read_login(section, settings)?;
    Ok(Target::Url(target))
}

pub(super) fn influxdb_server(
    kind: BridgeKind,
    text: &str,
    has_tls_keys: bool,
) -> Result<(Server, Login), String> {
    Server::parse(kind, text, has_tls_keys).and_then(|it| check_write_url(&it.0).map(|()| it))
}

pub(super) fn postgres_server(
    _: BridgeKind,
    text: &str,
    has_tls_keys: bool,
) -> Result<(Server, Login), String> {
    let mut url = ServerSettings::parse(ServerKind::Postgres, text)?;
    url.tls = Some(url.socket.is_none() && url.tls.unwrap_or(has_tls_keys));
    let login = Login { user: url.user.take(), password: url.password.take() };
    let server = Server {
        is_tls: url.tls == Some(true),
        host: url.socket.as_ref().unwrap_or(&url.host).clone(),
        port: url.port,
        is_websocket: false,
        resource: Secret::new(""),
        proxy: None,
        postgres: Some(Box::new(url)),
    };
    Ok((server, login))
}

fn read_tls(section: &mut Section, settings: &mut BridgeSettings) -> Result<(), ConfigError> {
    if !settings.servers.iter().any(|server| server.is_tls) {
        return section
            .refuse(|key| TLS_KEYS.contains(&key), "needs a URL with TLS, such as https:// or mqtts://");
    }
    settings.tls = TlsSettings {
        cafile: optional(section, key::CAFILE, path)?,
        key_pair: take_client_key_pair(section, key::CERT, key::KEY)?,
        alpn: optional(section, key::ALPN, one_or_list(name))?.unwrap_or_default(),
    };
    Ok(())
}

/// Reads the keys of the account, which override the one in a URL.
fn read_login(section: &mut Section, settings: &mut BridgeSettings) -> Result<(), ConfigError> {
    let login = &mut settings.login;
    login.user = optional(section, key::USER, short_text)?.or(login.user.take());
    if let Some(password) = take_secret(section, key::PASSWORD, key::PASSWORD_FILE)? {
        login.password = Some(Secret::new(password.value.visible()));
    }
    if login.password.is_some() {
        section.refuse(|key| key == key::TOKEN_FILE, "a password is also set: set only one of the two")?;
    }
    settings.token_file = optional(section, key::TOKEN_FILE, |node| token(node).and_then(|_| path(node)))?;
    Ok(())
}

/// The one line of the file that a key names.
pub(super) fn token(node: &Node) -> Fit<Secret> {
    match trim_token(&read_secret(&path(node)?)?) {
        "" => Err("the file is empty".to_owned().into()),
        token if token.contains(char::is_control) => Err("the file has more than one line".to_owned().into()),
        token => Ok(Secret::new(token)),
    }
}

/// An array, or a string in place of an array with one entry.
pub(super) fn one_or_list<T>(entry: impl Fn(&Node) -> Fit<T>) -> impl Fn(&Node) -> Fit<Vec<T>> {
    move |node| match node.value {
        Value::String(_) => Ok(vec![entry(node)?]),
        _ => list(&entry)(node),
    }
}
