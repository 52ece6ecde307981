//! One connection to Redis, and the meaning of its errors.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::Stream;
use redis::{Cmd, Value};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::sentinel::Sentinels;
use crate::{Address, with_tls_hint};

/// A blocking request gets one more second for this many bytes. With a fixed time, a large one could fail for ever.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
pub(super) const SILENT: &str = "the server did not respond in time";

/// A connection that has logged in. After any failure but [`RedisFailure::Refused`] it cannot be used.
pub struct RedisConnection {
    pub(super) stream: Box<dyn Stream>,
    /// The socket below a blocking stream, and the longest silence during a small request.
    pub(super) blocking: Option<(TcpStream, Duration)>,
    pub(super) response_bytes_max: u64,
    /// The sentinels, and the address that they had named.
    pub(super) primary: Option<(Arc<Sentinels>, Address)>,
}

/// The reason that a request failed. It is displayed without the server's text, which may quote an argument.
#[derive(Debug, thiserror::Error)]
pub enum RedisFailure {
    /// The connection is broken, or the server is not ready. The request may or may not have been run.
    #[error("{0}")]
    Unavailable(String),
    /// The TLS handshake has failed.
    #[error("TLS: {0}")]
    Tls(String),
    /// The server refuses the node's account or database.
    #[error("{0}")]
    Login(String),
    /// The response has more than this many bytes.
    #[error("the response has more than {} MiB", .0 >> 20)]
    TooLarge(u64),
    /// The server has answered with an error.
    #[error("{}", explain(.code).unwrap_or_else(|| "the server refused the command".to_owned()))]
    Refused {
        /// The first word of the error.
        code: String,
        /// The rest.
        details: String,
    },
}

impl RedisConnection {
    /// Sends a command and reads its response.
    ///
    /// # Errors
    /// See [`RedisFailure`].
    pub async fn ask(&mut self, command: &Cmd) -> Result<Value, RedisFailure> {
        let unavailable = |problem: &str| Err(RedisFailure::Unavailable(problem.to_owned()));
        // A former primary goes on answering until it hears of the failover, with data that is then discarded.
        if self.primary.as_ref().is_some_and(|(sentinels, own)| !sentinels.is_primary(own)) {
            return unavailable("the sentinels report a different primary");
        }
        let request = command.get_packed_command();
        if let Some((socket, timeout)) = &self.blocking {
            let extra = Duration::from_secs(request.len() as u64 / BYTES_PER_SECOND_MIN);
            socket.set_read_timeout(Some(*timeout + extra))?;
        }
        self.stream.write_all(&request).await?;
        self.stream.flush().await?;
        let mut response = (&mut self.stream).take(self.response_bytes_max);
        match redis::parse_redis_value_async(&mut Default::default(), &mut response).await {
            Ok(Value::ServerError(error)) => Err(refusal(error.code(), error.details().unwrap_or_default())),
            Ok(value) => Ok(value),
            Err(_) if response.limit() == 0 => Err(RedisFailure::TooLarge(self.response_bytes_max)),
            Err(error) if error.is_timeout() => unavailable(SILENT),
            Err(error) if error.is_io_error() => unavailable(&format!("the connection was lost: {error}")),
            Err(_) => unavailable("the response is not in the Redis protocol"),
        }
    }
}

impl RedisFailure {
    /// Whether this is an error of the server whose meaning is not known here.
    #[must_use]
    pub fn is_unexplained(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if explain(code).is_none())
    }
}

impl From<io::Error> for RedisFailure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::Tls(with_tls_hint(error.to_string())),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

fn refusal(code: &str, details: &str) -> RedisFailure {
    match code {
        "LOADING" | "BUSY" | "MASTERDOWN" => {
            RedisFailure::Unavailable(format!("the server is not ready ({code})"))
        }
        "READONLY" => RedisFailure::Unavailable("the server has become a replica (READONLY)".to_owned()),
        _ => RedisFailure::Refused { code: code.to_owned(), details: details.to_owned() },
    }
}

fn explain(code: &str) -> Option<String> {
    let meaning = match code {
        "NOAUTH" => "the server needs a password",
        "MOVED" | "ASK" | "CROSSSLOT" | "CLUSTERDOWN" => "Redis Cluster is not supported",
        "DENIED" => "the server is in protected mode",
        _ => return None,
    };
    Some(format!("{meaning} ({code})"))
}
