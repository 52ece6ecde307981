//! One blocking connection, with typed answers and the errors of store.lua.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flockmq_databases::ServerSettings;
use flockmq_databases::redis::{
    BlockingConnection, Cmd, FromRedisValue, RedisConnector, RedisFailure, cmd, from_redis_value,
};
use flockmq_runtime::memory;
use flockmq_runtime::tls::FileError;

/// Twice the longest string of Redis.
const ANSWER_BYTES_MAX: u64 = 1 << 30;
/// An answer may have 1/N of the memory: its buffer is copied as it grows, and again when it is parsed.
const PART_OF_MEMORY: u64 = 3;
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
    #[error("the store is damaged: {0}. Restore its data, or restart the node to continue with what is left")]
    Behind(String),
    /// The store has another owner.
    #[error("the store is in use by another process; each node needs its own node.name")]
    Fenced,
}

impl From<RedisFailure> for RedisError {
    fn from(failure: RedisFailure) -> Self {
        let RedisFailure::Refused { code, details } = &failure else {
            return match failure {
                RedisFailure::Tls(_) | RedisFailure::Login(_) => Self::Refused(failure.to_string()),
                _ => Self::Unavailable(failure.to_string()),
            };
        };
        match code.as_str() {
            // These three codes are those of store.lua.
            "FENCED" => Self::Fenced,
            "BEHIND" => Self::Behind(details.clone()),
            "DAMAGED" => Self::Refused(format!("the store is damaged: {details}")),
            _ if failure.is_unexplained() => {
                Self::Refused(format!("the server responded with {:?}", format!("{code} {details}")))
            }
            _ => Self::Refused(failure.to_string()),
        }
    }
}

/// The way to a server, with the store's limit on answers. `timeout` is its longest silence during a small request.
///
/// # Errors
/// A file for TLS cannot be used.
pub fn connector(server: &ServerSettings, timeout: Duration) -> Result<RedisConnector, FileError> {
    let affordable = memory::limit().map_or(u64::MAX, |memory| memory / PART_OF_MEMORY);
    RedisConnector::new(server, timeout, affordable.min(ANSWER_BYTES_MAX))
}

/// A connection that has logged in. It cannot be used after [`RedisError::Unavailable`].
pub struct Connection(BlockingConnection);

impl Connection {
    /// Connects, logs in and selects the database.
    ///
    /// # Errors
    /// One of these steps fails.
    pub fn open(server: &RedisConnector) -> Result<Self, RedisError> {
        Ok(Self(server.connect_blocking()?))
    }

    /// Lists the keys with this prefix, in steps that do not block the server.
    ///
    /// # Errors
    /// A request fails.
    pub fn keys_with_prefix(&mut self, prefix: &str) -> Result<BTreeSet<Vec<u8>>, RedisError> {
        let pattern: Vec<u8> = prefix.bytes().flat_map(|byte| [b'\\', byte]).chain(*b"*").collect();
        let keys = self.scan(|cursor| cmd("SCAN").arg(cursor).arg("MATCH").arg(&pattern).clone())?;
        Ok(keys.into_iter().collect())
    }

    /// Reads a hash, in steps that do not block the server.
    ///
    /// # Errors
    /// A request fails, or the key has another type.
    pub fn hash(&mut self, key: &[u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, RedisError> {
        let mut strings = self.scan(|cursor| cmd("HSCAN").arg(key).arg(cursor).clone())?.into_iter();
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
        let answer = from_redis_value(self.0.ask(command)?);
        answer.map_err(|_| RedisError::Unavailable("the response does not match the command".to_owned()))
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
