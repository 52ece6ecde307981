//! The address of a database or directory, and the node's account there, as a URL gives them.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flockmq_runtime::secret::Secret;
use flockmq_runtime::tls::{self, FileError, KeyPairSettings};
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use url::Url;

use crate::options;

const SENTINEL_PORT: u16 = 26_379;
const SENTINELS_MAX: usize = 16;

/// A kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerKind {
    /// Redis, or a server with its protocol.
    Redis,
    /// PostgreSQL.
    Postgres,
    /// MySQL or MariaDB.
    MySql,
    /// A directory.
    Ldap,
}

/// The way to one server. `Debug` shows only its address.
#[derive(Clone, PartialEq, Eq)]
pub struct ServerSettings {
    /// The protocol that the server speaks.
    pub kind: ServerKind,
    /// A name or an IP address, without brackets. With `sentinel` it is not used.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// A Unix socket that replaces the host; for PostgreSQL, its directory.
    pub socket: Option<String>,
    /// The node's user; for LDAP, its DN.
    pub user: Option<String>,
    /// The node's password.
    pub password: Option<Secret>,
    /// The name of the database; for Redis, its number.
    pub database: Option<String>,
    /// Whether TLS is used; `None` if the URL leaves that open.
    pub tls: Option<bool>,
    /// Whether the URL asks for `verify-ca`. See [`ServerSettings::skips_name`].
    pub is_verify_ca: bool,
    /// The CAs to trust; `None` for those of the system.
    pub cafile: Option<PathBuf>,
    /// The certificate that the node shows.
    pub key_pair: Option<KeyPairSettings>,
    /// Most connections.
    pub connections: usize,
    /// The options that only PostgreSQL has.
    pub postgres: PostgresSettings,
    /// The sentinels that know the address of Redis.
    pub sentinel: Option<SentinelSettings>,
}

/// The options in a URL of PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PostgresSettings {
    /// The name in `pg_stat_activity`; `None` for `flockmq`.
    pub application_name: Option<String>,
    /// Command-line options of the session, such as `-c search_path=iot`.
    pub options: Vec<String>,
    /// Whether SCRAM must or must not use channel binding; `None` uses it if it is offered.
    pub channel_binding: Option<bool>,
    /// Whether a read-only server is refused.
    pub needs_writes: bool,
}

/// A group of Redis Sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentinelSettings {
    /// The sentinels.
    pub addresses: Vec<Address>,
    /// The name under which they monitor the primary.
    pub name: String,
    /// The node's user at the sentinels.
    pub user: Option<String>,
    /// Its password. Without one, a sentinel that asks gets the account for Redis.
    pub password: Option<Secret>,
}

/// A host and a port. It is displayed as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl ServerKind {
    /// The schemes of URLs, each with its port and whether it means TLS. Errors name the first two.
    fn schemes(self) -> &'static [(&'static str, u16, bool)] {
        match self {
            Self::Redis => &[
                ("redis", 6379, false),
                ("rediss", 6379, true),
                ("valkey", 6379, false),
                ("valkeys", 6379, true),
            ],
            Self::Postgres => &[("postgres", 5432, false), ("postgresql", 5432, false)],
            Self::MySql => &[("mysql", 3306, false), ("mariadb", 3306, false), ("mysql2", 3306, false)],
            Self::Ldap => &[("ldap", 389, false), ("ldaps", 636, true)],
        }
    }

    fn expected(self) -> String {
        let (first, second) = (self.schemes()[0].0, self.schemes()[1].0);
        format!(
            "expected a URL with {first}:// or {second}:// and one host; in a password, write / ? # as %2F %3F %23"
        )
    }
}

impl ServerSettings {
    /// Reads a URL.
    ///
    /// # Errors
    /// A sentence that quotes nothing of the URL, because any part of a mistyped one may be the password.
    pub fn parse(kind: ServerKind, text: &str) -> Result<Self, String> {
        let text = text.trim();
        let text = text.strip_prefix("jdbc:").unwrap_or(text);
        let (scheme, rest) = text.split_once(':').ok_or_else(|| kind.expected())?;
        let server = match (kind, scheme.split_once('+')) {
            (ServerKind::Redis, Some((scheme, "sentinel"))) => Self::parse_sentinel(scheme, rest)?,
            // SQLAlchemy names its driver there.
            (ServerKind::Postgres | ServerKind::MySql, Some((scheme, _))) => {
                Self::parse_one(kind, &format!("{scheme}:{rest}"))?
            }
            _ => Self::parse_one(kind, text)?,
        };
        match kind {
            ServerKind::Redis if server.database.as_ref().is_some_and(|it| it.parse::<u32>().is_err()) => {
                Err("the Redis database must be a number".into())
            }
            ServerKind::Ldap if server.database.is_some() || server.user.is_some() => {
                Err("the URL may have only a host and a port: set base_dn and bind_dn".into())
            }
            _ => Ok(server),
        }
    }

    fn parse_one(kind: ServerKind, text: &str) -> Result<Self, String> {
        let expected = || kind.expected();
        // The parser wants a host behind an account, and the URL of a socket has none.
        let lacks_host = |(start, _): &(&str, &str)| start.matches('/').count() == 2;
        let with_host =
            text.split_once("@/").filter(lacks_host).map(|(start, end)| format!("{start}@-/{end}"));
        let url = Url::parse(with_host.as_deref().unwrap_or(text))
            .ok()
            .filter(|url| url.fragment().is_none() && !url.path().contains('@'));
        let url = url.ok_or_else(expected)?;
        let &(_, port, is_tls) =
            kind.schemes().iter().find(|it| it.0 == url.scheme()).ok_or_else(expected)?;
        let decode = |text: &str| match percent_decode_str(text).decode_utf8() {
            Ok(text) => Ok((!text.is_empty()).then(|| text.into_owned())),
            Err(_) => Err(expected()),
        };
        let host = url.host_str().filter(|_| with_host.is_none()).unwrap_or_default();
        let host = decode(host.trim_matches(['[', ']']))?.unwrap_or_default();
        let mut server = Self {
            kind,
            // libpq takes the directory of a socket as the host too.
            socket: host.starts_with('/').then(|| host.clone()).filter(|_| kind == ServerKind::Postgres),
            host,
            port: url.port().unwrap_or(port),
            user: decode(url.username())?,
            password: decode(url.password().unwrap_or_default())?.map(Secret::new),
            database: decode(url.path().trim_matches('/'))?,
            tls: is_tls.then_some(true),
            is_verify_ca: false,
            cafile: None,
            key_pair: None,
            connections: 8,
            postgres: PostgresSettings::default(),
            sentinel: None,
        };
        options::apply(&mut server, url.query().unwrap_or_default())?;
        if is_tls && server.tls == Some(false) {
            return Err("the scheme turns TLS on, and an option turns it off".into());
        }
        if server.host.is_empty() && server.socket.is_none() { Err(expected()) } else { Ok(server) }
    }

    /// Reads `//[ACCOUNT@]HOST[:PORT],…/NAME[/DATABASE][?OPTIONS]`.
    fn parse_sentinel(scheme: &str, rest: &str) -> Result<Self, String> {
        let expected = || {
            format!(
                "expected redis+sentinel://HOST:PORT,HOST:PORT/NAME with 1 to {SENTINELS_MAX} sentinels and the name \
                 of their primary; in a password, write / ? # as %2F %3F %23"
            )
        };
        let (authority, path) =
            rest.strip_prefix("//").and_then(|it| it.split_once('/')).ok_or_else(expected)?;
        let (account, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        let address = |text: &str| {
            let url = Url::parse(&format!("redis://{}", text.trim()))
                .ok()
                .filter(|_| !text.contains(['?', '#']))?;
            let host = url.host_str()?.trim_matches(['[', ']']).to_owned();
            Some(Address { host, port: url.port().unwrap_or(SENTINEL_PORT) })
        };
        let addresses = hosts.split(',').map(address).collect::<Option<Vec<_>>>();
        let addresses = addresses.filter(|it| it.len() <= SENTINELS_MAX).ok_or_else(expected)?;
        let (name, rest) = path.split_at(path.find(['/', '?']).unwrap_or(path.len()));
        if name.is_empty() || name.contains(['@', '#']) {
            return Err(expected());
        }
        let server =
            Self::parse_one(ServerKind::Redis, &format!("{scheme}://{account}{}{rest}", addresses[0]))?;
        let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
        Ok(Self {
            sentinel: Some(SentinelSettings { addresses, name, user: None, password: None }),
            ..server
        })
    }

    /// Takes the files of the keys `cafile`, `cert` and `key`, which override those in the URL.
    pub fn set_files(&mut self, cafile: Option<&Path>, key_pair: Option<&KeyPairSettings>) {
        self.cafile = cafile.map(Path::to_owned).or(self.cafile.take());
        self.key_pair = key_pair.cloned().or(self.key_pair.take());
    }

    /// Whether a certificate for any host is accepted. Never with the system's CAs, which certify anybody.
    #[must_use]
    pub fn skips_name(&self) -> bool {
        self.is_verify_ca && self.cafile.is_some() && self.tls == Some(true)
    }

    /// Reads the files for TLS; `None` if TLS is not used.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn client_config(&self) -> Result<Option<Arc<ClientConfig>>, FileError> {
        if self.tls != Some(true) {
            return Ok(None);
        }
        let config = tls::client_config(self.cafile.as_deref(), self.key_pair.as_ref())?;
        match self.cafile.as_deref().filter(|_| self.skips_name()) {
            Some(cafile) => tls::without_name_check(&config, cafile).map(Some),
            None => Ok(Some(config)),
        }
    }

    /// The host and the port.
    #[must_use]
    pub fn address(&self) -> Address {
        Address { host: self.host.clone(), port: self.port }
    }
}

/// Adds the remedy to a failure that is usual with hosted databases.
#[must_use]
pub fn with_tls_hint(cause: String) -> String {
    let hints = [
        ("UnknownIssuer", "set cafile to the certificate of the server's CA"),
        ("not valid for name", "with a cafile, ?sslmode=verify-ca accepts any name"),
        ("no encryption", "if the server requires TLS, add ?sslmode=require"),
        ("insecure transport", "add ?sslmode=require"),
    ];
    match hints.iter().find(|(sign, _)| cause.contains(sign)) {
        Some((_, hint)) => format!("{cause}; {hint}"),
        None => cause,
    }
}

/// Displays the address, without the account.
impl fmt::Display for ServerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.socket, &self.sentinel) {
            (Some(socket), _) => f.write_str(socket),
            (None, Some(SentinelSettings { addresses, name, .. })) => {
                write!(f, "{}/{name}", addresses.iter().map(Address::to_string).collect::<Vec<_>>().join(","))
            }
            (None, None) => write!(f, "{}", self.address()),
        }
    }
}

impl fmt::Debug for ServerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {self}", self.kind)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}
