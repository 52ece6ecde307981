//! The options behind the `?` of a URL, as the databases' clients and the drivers of other languages spell them.
//! Sans-io.
//!
//! An option is applied, or ignored if it only tunes a driver, or else refused. None turns the verification of TLS off.

use std::path::PathBuf;

use flockmq_runtime::secret::Secret;
use flockmq_runtime::tls::KeyPairSettings;
use percent_encoding::percent_decode_str;

use crate::server::ServerKind::{Ldap, MySql, Postgres, Redis};
use crate::server::ServerSettings;

/// The options that tune a driver's pool, timeouts or conversions, or that tag a URL, in the form of [`normalized`].
const IGNORED: &str = "abortconnect allowpublickeyretrieval autoreconnect characterencoding charset clientencoding \
    clientname connectionlimit connecttimeout decoderesponses dialtimeout fallbackapplicationname family \
    healthcheckinterval interpolateparams keepalives keepalivescount keepalivesidle keepalivesinterval loc parsetime \
    pgbouncer pool poolmode poolsize pooltimeout preparedstatements preparethreshold protocol readtimeout reconnect \
    servertimezone socketconnecttimeout sockettimeout sslnegotiation sslsni statementcachesize supa timeout timezone \
    uselibpqcompat useunicode workaround writetimeout";

const UNVERIFIED: &str = "TLS is either verified or off: write sslmode=require, sslmode=verify-ca with a cafile, or \
                          sslmode=disable";
const UNKNOWN: &str = "it is not supported: remove it";
const BAD_VALUE: &str = "its value is not supported";

/// Applies the options in their order.
pub(crate) fn apply(server: &mut ServerSettings, query: &str) -> Result<(), String> {
    let mut options = Options { server, cert: None, key: None };
    for (number, pair) in (1..).zip(query.split('&').filter(|pair| !pair.is_empty())) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = normalized(name);
        // As in libpq, a plus sign in a password is no blank.
        let value = if name == "password" { value.to_owned() } else { value.replace('+', " ") };
        // The name is not quoted: it may be the rest of a password with a `?` or an `&`.
        options
            .set(&name, &percent_decode_str(&value).decode_utf8_lossy())
            .map_err(|problem| format!("option {number} of the URL: {problem}"))?;
    }
    let Options { server, cert, key } = options;
    match (cert, key) {
        (Some(cert), Some(key)) => server.key_pair = Some(KeyPairSettings { cert, key }),
        // Prisma's `sslcert` is the CA.
        (Some(cafile), None) if server.kind == MySql && server.cafile.is_none() => {
            server.cafile = Some(cafile)
        }
        (None, None) => {}
        _ => return Err("a client certificate and its key must be set together".to_owned()),
    }
    if server.cafile.is_some() || server.key_pair.is_some() {
        server.tls.get_or_insert(true);
    }
    Ok(())
}

struct Options<'a> {
    server: &'a mut ServerSettings,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
}

impl Options<'_> {
    fn set(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        let (server, word) = (&mut *self.server, normalized(value));
        let text = || (!value.is_empty()).then(|| value.to_owned());
        match (server.kind, name, word.as_str()) {
            (Ldap, ..) => return Err("an LDAP URL cannot have options"),
            (_, "user" | "username", _) => server.user = text(),
            (_, "password", _) => server.password = text().map(Secret::new),
            (Redis, "db", _) | (Postgres, "dbname", _) => server.database = text(),
            (Postgres | MySql, "host" | "socket" | "unixsocket", _) if value.starts_with('/') => {
                server.socket = text()
            }
            (Postgres, "host", _) if !value.contains(',') => value.clone_into(&mut server.host),
            (Postgres, "port", _) => server.port = value.parse().map_err(|_| BAD_VALUE)?,

            (
                _,
                "sslmode" | "ssl" | "tls" | "usessl" | "requiressl" | "sslaccept" | "sslcertreqs"
                | "verifypeer",
                _,
            ) => {
                set_mode(server, name, &word)?;
            }
            (_, "sslcheckhostname" | "sslverifyidentity" | "verifyidentity", _) => {
                server.is_verify_ca = !flag(&word)?
            }
            (_, "sslverifycert" | "verifyservercertificate" | "verifyca", _) if flag(&word)? => {
                server.tls = Some(true)
            }
            (_, "sslverifycert" | "verifyservercertificate" | "verifyca", _) => return Err(UNVERIFIED),
            (_, "skipverify", _) if flag(&word)? => return Err(UNVERIFIED),
            (_, "skipverify", _) => {}
            (_, "sslrootcert", "system") => _ = server.tls.get_or_insert(true),
            (_, "sslrootcert" | "sslca" | "sslcacerts", _) => server.cafile = path(value),
            (_, "sslcert" | "sslcertfile", _) => self.cert = path(value),
            (_, "sslkey" | "sslkeyfile", _) => self.key = path(value),

            (Postgres, "applicationname", _) => server.postgres.application_name = text(),
            (Postgres, "options", _) => server.postgres.options.extend(text()),
            // Poolers refuse a search path, and Prisma's URLs name the default one.
            (Postgres, "schema" | "currentschema", _) if value == "public" => {}
            (Postgres, "schema" | "currentschema", _) if !value.contains([' ', '\\']) => {
                server.postgres.options.push(format!("-c search_path={value}"));
            }
            (Postgres, "channelbinding", "prefer") => server.postgres.channel_binding = None,
            (Postgres, "channelbinding", "require" | "disable") => {
                server.postgres.channel_binding = Some(word == "require");
            }
            (Postgres, "targetsessionattrs", "readwrite" | "primary") => server.postgres.needs_writes = true,
            (Postgres, "targetsessionattrs", "any" | "preferstandby")
            | (Postgres, "gssencmode", "disable" | "prefer") => {}
            (
                Postgres,
                "host" | "schema" | "currentschema" | "channelbinding" | "targetsessionattrs" | "gssencmode",
                _,
            ) => {
                return Err(BAD_VALUE);
            }

            _ if IGNORED.split(' ').any(|ignored| ignored == name) => {}
            _ => return Err(UNKNOWN),
        }
        Ok(())
    }
}

fn set_mode(server: &mut ServerSettings, name: &str, word: &str) -> Result<(), &'static str> {
    // For these options, "false" means TLS without verification.
    let is_about_verification = matches!(name, "sslaccept" | "sslcertreqs" | "verifypeer");
    (server.tls, server.is_verify_ca) = match word {
        // JDBC's `useSSL=true&requireSSL=false` does not turn TLS off.
        "false" if name == "requiressl" && server.tls.is_some() => return Ok(()),
        "disable" | "disabled" | "false" | "0" if !is_about_verification => (Some(false), false),
        "verifyca" | "ca" => (Some(true), true),
        "verifyfull" | "verifyidentity" | "full" => (Some(true), false),
        "require" | "required" if name == "sslmode" => (Some(true), false),
        "require" | "required" | "certrequired" | "strict" | "true" | "1" => {
            (Some(true), server.is_verify_ca)
        }
        r#"{"rejectunauthorized":true}"# => (Some(true), server.is_verify_ca),
        _ => return Err(UNVERIFIED),
    };
    Ok(())
}

fn flag(word: &str) -> Result<bool, &'static str> {
    match word {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(BAD_VALUE),
    }
}

fn path(value: &str) -> Option<PathBuf> {
    (!value.is_empty()).then(|| value.into())
}

/// Makes `ssl-mode`, `sslMode` and `SSL_MODE` one word.
fn normalized(text: &str) -> String {
    text.replace(['-', '_', ' '], "").to_ascii_lowercase()
}
