//! The address of a database or directory, and the node's account there. Sans-io.

use std::fmt;

use percent_encoding::percent_decode_str;
use url::Url;

use crate::Secret;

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
    /// A name or an IP address, without brackets.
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
    /// Most connections.
    pub connections: usize,
}

impl ServerKind {
    /// The schemes of URLs, each with its port and whether it means TLS.
    fn schemes(self) -> [(&'static str, u16, bool); 2] {
        match self {
            Self::Redis => [("redis", 6379, false), ("rediss", 6379, true)],
            Self::Postgres => [("postgres", 5432, false), ("postgresql", 5432, false)],
            Self::MySql => [("mysql", 3306, false), ("mariadb", 3306, false)],
            Self::Ldap => [("ldap", 389, false), ("ldaps", 636, true)],
        }
    }
}

impl ServerSettings {
    /// Reads a URL.
    ///
    /// # Errors
    /// A sentence that quotes nothing of the URL, because any part of a mistyped one may be the password.
    pub fn parse(kind: ServerKind, text: &str) -> Result<Self, String> {
        let schemes = kind.schemes();
        let expected = || {
            let [(first, ..), (second, ..)] = schemes;
            format!(
                "expected a URL with {first}:// or {second}:// and one host; in a password, write / ? # as %2F %3F %23"
            )
        };
        let url = Url::parse(text).ok().filter(|url| url.fragment().is_none() && !url.path().contains('@'));
        let url = url.ok_or_else(expected)?;
        let (_, port, is_tls) = schemes.into_iter().find(|it| it.0 == url.scheme()).ok_or_else(expected)?;
        let decode = |text: &str| match percent_decode_str(text).decode_utf8() {
            Ok(text) => Ok((!text.is_empty()).then(|| text.into_owned())),
            Err(_) => Err(expected()),
        };
        let mut server = Self {
            kind,
            host: decode(url.host_str().unwrap_or_default().trim_matches(['[', ']']))?.unwrap_or_default(),
            port: url.port().unwrap_or(port),
            socket: None,
            user: decode(url.username())?,
            password: decode(url.password().unwrap_or_default())?.map(Secret::new),
            database: decode(url.path().trim_matches('/'))?,
            tls: is_tls.then_some(true),
            connections: 8,
        };
        url.query_pairs().try_for_each(|(key, value)| server.set_option(&key, &value))?;
        match kind {
            _ if server.host.is_empty() && server.socket.is_none() => Err(expected()),
            ServerKind::Redis if server.database.as_ref().is_some_and(|it| it.parse::<u32>().is_err()) => {
                Err("the database of Redis is a number".into())
            }
            ServerKind::Ldap if server.database.is_some() || server.user.is_some() => {
                Err("the URL has only host and port: set base_dn and bind_dn".into())
            }
            _ => Ok(server),
        }
    }

    fn set_option(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        match (self.kind, key) {
            (ServerKind::Redis | ServerKind::Ldap, _) => return Err("the URL takes no options"),
            (_, "host" | "socket") if value.starts_with('/') => self.socket = Some(value.to_owned()),
            // These are the spellings of libpq, of MySQL, and of its drivers for Rust and Go.
            (_, "sslmode" | "ssl-mode" | "require_ssl" | "tls") => {
                self.tls = Some(match value.to_ascii_lowercase().replace('_', "-").as_str() {
                    "disable" | "disabled" | "false" => false,
                    "require" | "required" | "verify-ca" | "verify-full" | "verify-identity" | "true" => true,
                    _ => {
                        return Err(
                            "TLS is either verified or off: write sslmode=require or sslmode=disable",
                        );
                    }
                });
            }
            _ => {
                return Err(
                    "the URL takes only the options sslmode, and host or socket with the path of a socket; \
                            cafile, cert, key and timeout are keys of the source",
                );
            }
        }
        Ok(())
    }
}

/// Displays the address, without the account.
impl fmt::Display for ServerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.socket {
            Some(socket) => f.write_str(socket),
            None if self.host.contains(':') => write!(f, "[{}]:{}", self.host, self.port),
            None => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl fmt::Debug for ServerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {self}", self.kind)
    }
}
