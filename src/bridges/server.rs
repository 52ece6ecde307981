//! The address of another system. Sans-io.

use std::fmt;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_databases::ServerSettings;
use flockmq_runtime::secret::Secret;
use percent_encoding::percent_decode_str;
use url::{Position, Url};

use crate::kinds::{Scheme, Traits, Wire};
use crate::settings::{BridgeKind, Login};

/// One entry of `servers`. It is displayed as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// A name or an IP address without brackets, or the directory of PostgreSQL's Unix socket.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// Whether the connection has TLS.
    pub is_tls: bool,
    /// Whether MQTT travels in WebSocket frames.
    pub is_websocket: bool,
    /// The path and query of the URL, which may hold a password.
    pub resource: Secret,
    /// The HTTP proxy through which it is reached.
    pub proxy: Option<Proxy>,
    /// The whole URL, if it is one of PostgreSQL.
    pub postgres: Option<Box<ServerSettings>>,
}

/// An HTTP proxy. It is displayed as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proxy {
    address: String,
    /// The value of `Proxy-Authorization`.
    pub(crate) authorization: Option<Secret>,
}

impl Server {
    /// Reads a URL and the account in it. A bare `host:port` of a broker has TLS if `has_tls_keys`. PostgreSQL's URLs
    /// are read by [`ServerSettings::parse`] instead.
    ///
    /// # Errors
    /// A sentence that quotes nothing of the URL, because any part of a mistyped one may be the password.
    pub fn parse(kind: BridgeKind, text: &str, has_tls_keys: bool) -> Result<(Self, Login), String> {
        let Traits { schemes, wire, .. } = kind.traits();
        let usual = |is_tls| schemes.iter().find(|it| it.is_tls == is_tls).map_or("", |it| it.name);
        let expected = || {
            format!(
                "expected a URL with {}:// or {}:// and one host; in a password, write / ? # as %2F %3F %23",
                usual(false),
                usual(true)
            )
        };
        let url = match text.trim() {
            text if *wire == Wire::Http || text.contains("://") => Url::parse(text),
            text => Url::parse(&format!("{}://{text}", usual(has_tls_keys))),
        };
        let url = url.map_err(|_| expected())?;
        let (host, resource) = (url.host_str().unwrap_or_default(), &url[Position::BeforePath..]);
        let Scheme { port, is_tls, is_websocket, .. } =
            *schemes.iter().find(|it| it.name == url.scheme()).ok_or_else(expected)?;
        let is_valid = !(host.is_empty() || host.contains(',') || url.port() == Some(0))
            && url.fragment().is_none()
            && (*wire == Wire::Http || is_websocket || matches!(resource, "" | "/"));
        if !is_valid {
            return Err(expected());
        }
        let decode = |text: &str| {
            (!text.is_empty()).then(|| percent_decode_str(text).decode_utf8_lossy().into_owned())
        };
        let server = Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(port),
            is_tls,
            is_websocket,
            resource: Secret::new(resource),
            proxy: None,
            postgres: None,
        };
        Ok((
            server,
            Login {
                user: decode(url.username()),
                password: url.password().and_then(decode).map(Secret::new),
            },
        ))
    }

    /// Whether the host is the directory of a Unix socket.
    #[must_use]
    pub fn is_socket(&self) -> bool {
        self.host.starts_with('/')
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl Proxy {
    /// Reads `http://[user:password@]host:port`.
    ///
    /// # Errors
    /// A sentence that quotes nothing of the URL.
    pub fn parse(text: &str) -> Result<Self, String> {
        let parsed = Server::parse(BridgeKind::Webhook, text, false).ok();
        let (server, login) = parsed.filter(|(it, _)| !it.is_tls && it.resource.expose() == "/").ok_or(
            "expected http://host:port or http://user:password@host:port; in a password, write / ? # as %2F %3F %23",
        )?;
        Ok(Self { address: server.to_string(), authorization: basic_authorization(&login).map(Secret::new) })
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// An account in HTTP's scheme `Basic`; `None` if it has neither a user nor a password.
pub(crate) fn basic_authorization(login: &Login) -> Option<String> {
    let pair = [login.user.as_deref(), login.password.as_ref().map(Secret::expose)];
    (pair != [None; 2])
        .then(|| format!("Basic {}", STANDARD.encode(pair.map(Option::unwrap_or_default).join(":"))))
}

/// The segments of a configured path that are long enough to be a token, as in the URLs of Slack and Telegram.
pub fn tokens_in_path(path: &str) -> impl Iterator<Item = &str> {
    let segments = path.split('?').next().unwrap_or_default().split(['/', '"']);
    segments.filter(|segment| 20 <= segment.len() && !segment.contains("${"))
}

/// Reads the part of a URL behind `file:`. A path without a leading slash is relative to the working directory.
///
/// # Errors
/// The URL names a host, a variable or no file.
pub fn file_path(text: &str) -> Result<PathBuf, String> {
    let path = text.strip_prefix("//").map_or(Some(text), |path| path.starts_with('/').then_some(path));
    match path.filter(|path| !path.is_empty() && !path.ends_with('/') && !path.contains("${")) {
        Some(path) => Ok(percent_decode_str(path).decode_utf8_lossy().into_owned().into()),
        None => Err("expected one fixed file, such as \"file:///var/log/flockmq/events.jsonl\"".to_owned()),
    }
}
