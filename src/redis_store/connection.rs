//! One blocking connection. The library encodes and parses; the stream is ours, for TLS and for a limit on answers.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, FromRedisValue, Parser, Value};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::settings::ServerSettings;

/// Twice the longest string of Redis.
const ANSWER_BYTES_MAX: u64 = 1 << 30;
/// A request gets one more second for this many bytes. With a fixed time, a large commit could fail for ever.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// Keys or fields that one step of a scan asks for.
const SCAN_COUNT: usize = 256;

/// The reason that a request failed.
#[derive(Debug, thiserror::Error)]
pub enum RedisError {
    /// The connection is broken or the server is not ready. The request may or may not have been run.
    #[error("{0}")]
    Unavailable(String),
    /// The server has refused the request, or is unfit for a store.
    #[error("{0}")]
    Refused(String),
    /// The store lacks commits that the server had confirmed.
    #[error("the store is damaged: {0}. Restore its data, or restart the node to go on with what is left")]
    Behind(String),
    /// The TLS handshake has failed.
    #[error("TLS: {0}")]
    Tls(io::Error),
    /// The store has another owner.
    #[error("the store is in use by another process; each node needs a node.name of its own")]
    Fenced,
}

impl From<io::Error> for RedisError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::Tls(error),
            io::ErrorKind::WouldBlock => Self::Unavailable(SILENT.to_owned()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

const SILENT: &str = "the server does not answer in time";

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A connection that has logged in. It cannot be used after [`RedisError::Unavailable`].
pub struct Connection {
    stream: Box<dyn Stream>,
    /// The socket below `stream`, for its time limits.
    socket: TcpStream,
    timeout: Duration,
}

impl Connection {
    /// Connects, logs in and selects the database.
    ///
    /// # Errors
    /// One of these steps fails.
    pub fn open(server: &ServerSettings) -> Result<Self, RedisError> {
        let socket = dial(server)?;
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(server.timeout))?;
        let stream: Box<dyn Stream> = match &server.tls {
            None => Box::new(socket.try_clone()?),
            Some(tls) => {
                let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
                let client = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;
                Box::new(StreamOwned::new(client, socket.try_clone()?))
            }
        };
        let mut connection = Self { stream, socket, timeout: server.timeout };
        if server.user.is_some() || server.password.is_some() {
            let password = server.password.as_ref().map_or("", |it| it.expose());
            // The text of a refusal may quote the password.
            connection
                .ask_if_allowed::<()>(redis::cmd("AUTH").arg(&server.user).arg(password))?
                .ok_or_else(|| RedisError::Refused("the server refuses the user or password".to_owned()))?;
        }
        if server.database != 0 {
            connection.ask::<()>(redis::cmd("SELECT").arg(server.database))?;
        }
        Ok(connection)
    }

    /// Lists the keys with this prefix, in steps that do not block the server.
    ///
    /// # Errors
    /// A request fails.
    pub fn keys_with_prefix(&mut self, prefix: &str) -> Result<BTreeSet<Vec<u8>>, RedisError> {
        let pattern: Vec<u8> = prefix.bytes().flat_map(|byte| [b'\\', byte]).chain(*b"*").collect();
        let keys = self.scan(|cursor| redis::cmd("SCAN").arg(cursor).arg("MATCH").arg(&pattern).clone())?;
        Ok(keys.into_iter().collect())
    }

    /// Reads a hash, in steps that do not block the server.
    ///
    /// # Errors
    /// A request fails, or the key has another type.
    pub fn hash(&mut self, key: &[u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, RedisError> {
        let mut strings = self.scan(|cursor| redis::cmd("HSCAN").arg(key).arg(cursor).clone())?.into_iter();
        Ok(std::iter::from_fn(|| strings.next().zip(strings.next())).collect())
    }

    /// Follows a cursor to its end. Redis may return an element more than once.
    fn scan(&mut self, step: impl Fn(u64) -> Cmd) -> Result<Vec<Vec<u8>>, RedisError> {
        let (mut cursor, mut all) = (0, Vec::new());
        loop {
            let (next, strings): (u64, Vec<Vec<u8>>) = self.ask(step(cursor).arg("COUNT").arg(SCAN_COUNT))?;
            all.extend(strings);
            if next == 0 {
                return Ok(all);
            }
            cursor = next;
        }
    }

    pub(crate) fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, RedisError> {
        let request = command.get_packed_command();
        let extra = Duration::from_secs(request.len() as u64 / BYTES_PER_SECOND_MIN);
        self.socket.set_read_timeout(Some(self.timeout + extra))?;
        self.stream.write_all(&request)?;
        self.stream.flush()?;
        let broken = |problem: &str| RedisError::Unavailable(problem.to_owned());
        match Parser::new().parse_value(Read::take(&mut self.stream, ANSWER_BYTES_MAX)) {
            Ok(Value::ServerError(error)) => Err(refusal(error.code(), error.details().unwrap_or_default())),
            Ok(value) => {
                redis::from_redis_value(value).map_err(|_| broken("the answer does not fit the command"))
            }
            Err(error) if error.is_timeout() => Err(broken(SILENT)),
            Err(error) if error.is_io_error() => Err(broken(&format!("the connection is lost: {error}"))),
            Err(_) => Err(broken("the answer is not in the protocol of Redis")),
        }
    }

    /// Runs a command that a server may have disabled; `None` if it is refused.
    pub(crate) fn ask_if_allowed<T: FromRedisValue>(
        &mut self,
        command: &Cmd,
    ) -> Result<Option<T>, RedisError> {
        match self.ask(command) {
            Err(RedisError::Refused(_)) => Ok(None),
            outcome => outcome.map(Some),
        }
    }
}

fn dial(server: &ServerSettings) -> io::Result<TcpStream> {
    let mut outcome = Err(io::Error::other("the host has no address"));
    for address in (server.host.as_str(), server.port).to_socket_addrs()? {
        outcome = outcome.or_else(|_| TcpStream::connect_timeout(&address, server.timeout));
    }
    outcome
}

fn refusal(code: &str, details: &str) -> RedisError {
    RedisError::Refused(match code {
        // These three codes are those of store.lua.
        "FENCED" => return RedisError::Fenced,
        "BEHIND" => return RedisError::Behind(details.to_owned()),
        "DAMAGED" => format!("the store is damaged: {details}"),
        "LOADING" | "BUSY" | "MASTERDOWN" => {
            return RedisError::Unavailable(format!("the server is not ready ({code})"));
        }
        "NOAUTH" => "the server needs a password".to_owned(),
        "MOVED" | "ASK" | "CLUSTERDOWN" => "Redis Cluster is not supported".to_owned(),
        _ => format!("the server answers {:?}", format!("{code} {details}")),
    })
}
