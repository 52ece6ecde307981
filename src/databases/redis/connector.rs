//! Finds the server, dials it, logs in and selects the database.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::http_client::dial_tcp;
use flockmq_runtime::net::{Stream, dial_tls};
use flockmq_runtime::secret::{Secret, ServerPassword};
use flockmq_runtime::tls::FileError;
use redis::Value;
use rustls::ClientConfig;

use super::blocking::{self, BlockingConnection};
use super::connection::{RedisConnection, RedisFailure};
use super::sentinel::Sentinels;
use crate::{Address, ServerSettings};

/// The way to one Redis. Clones share their knowledge of the primary. `Display` shows only the address.
#[derive(Clone)]
pub struct RedisConnector {
    server: Arc<ServerSettings>,
    dialer: Dialer,
    account: Arc<Account>,
    sentinels: Option<Arc<Sentinels>>,
}

/// The settings of a stream.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) timeout: Duration,
    pub(super) response_bytes_max: u64,
}

/// A user and a password, which may both be missing.
pub(super) struct Account {
    user: Option<String>,
    password: Option<ServerPassword>,
}

impl RedisConnector {
    /// Reads the files for TLS, and connects to nothing. `timeout` limits dialing, and the silence of the server during
    /// a small blocking request.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn new(
        server: &ServerSettings,
        timeout: Duration,
        response_bytes_max: u64,
    ) -> Result<Self, FileError> {
        let dialer = Dialer { tls: server.client_config()?, timeout, response_bytes_max };
        let account = Arc::new(Account::new(server.user.clone(), server.password.clone()));
        let sentinels = server.sentinel.as_ref().map(|it| Sentinels::new(it, dialer.tls.clone(), &account));
        Ok(Self { server: Arc::new(server.clone()), dialer, account, sentinels })
    }

    /// Connects. The caller applies the timeout, also to each request.
    ///
    /// # Errors
    /// The step that has failed.
    pub async fn connect(&self) -> Result<RedisConnection, RedisFailure> {
        let address = match &self.sentinels {
            Some(sentinels) => sentinels.primary().await?,
            None => self.server.address(),
        };
        self.prepare(self.dialer.dial(&address).await?, address).await
    }

    /// Connects for a thread that blocks.
    ///
    /// # Errors
    /// The step that has failed.
    pub fn connect_blocking(&self) -> Result<BlockingConnection, RedisFailure> {
        let address = match &self.sentinels {
            Some(sentinels) => sentinels.primary_blocking(self.dialer.timeout)?,
            None => self.server.address(),
        };
        blocking::finish(self.prepare(self.dialer.dial_blocking(&address)?, address)).map(BlockingConnection)
    }

    async fn prepare(
        &self,
        mut connection: RedisConnection,
        address: Address,
    ) -> Result<RedisConnection, RedisFailure> {
        self.account.log_in(&mut connection).await?;
        if let Some(database) = self.server.database.as_ref().filter(|it| *it != "0") {
            connection.ask(redis::cmd("SELECT").arg(database)).await.map_err(|failure| match failure {
                _ if failure.is_unexplained() => {
                    RedisFailure::Login(format!("the server refused SELECT {database}"))
                }
                failure => failure,
            })?;
        }
        if let Some(sentinels) = &self.sentinels {
            if !is_primary(&mut connection).await? {
                return Err(RedisFailure::Unavailable(format!(
                    "the sentinels report {address}, which is not a primary"
                )));
            }
            connection.primary = Some((Arc::clone(sentinels), address));
        }
        Ok(connection)
    }
}

/// Asks with `HELLO`, which every user may send, and with `ROLE` where that is unknown.
async fn is_primary(connection: &mut RedisConnection) -> Result<bool, RedisFailure> {
    let is = |value: &Value, word: &str| matches!(value, Value::BulkString(it) if it == word.as_bytes());
    let fields = |value: Value| value.into_sequence().unwrap_or_default();
    match connection.ask(redis::cmd("HELLO").arg(2)).await {
        Err(failure) if failure.is_unexplained() => {
            Ok(fields(connection.ask(&redis::cmd("ROLE")).await?).first().is_some_and(|it| is(it, "master")))
        }
        hello => {
            let fields = fields(hello?);
            let (pairs, _) = fields.as_chunks();
            Ok(pairs.iter().any(|[name, value]| is(name, "role") && is(value, "master")))
        }
    }
}

impl Dialer {
    async fn dial(&self, address: &Address) -> Result<RedisConnection, RedisFailure> {
        let address = address.to_string();
        let socket = dial_tcp(&address, self.timeout).await.map_err(RedisFailure::Unavailable)?;
        Ok(self.connection(match &self.tls {
            Some(tls) => Box::new(dial_tls(Arc::clone(tls), &address, socket).await?),
            None => Box::new(socket),
        }))
    }

    pub(super) fn dial_blocking(&self, address: &Address) -> Result<RedisConnection, RedisFailure> {
        let (stream, socket) = blocking::dial(address, self.tls.as_ref(), self.timeout)?;
        Ok(RedisConnection { blocking: Some((socket, self.timeout)), ..self.connection(stream) })
    }

    fn connection(&self, stream: Box<dyn Stream>) -> RedisConnection {
        RedisConnection { stream, blocking: None, response_bytes_max: self.response_bytes_max, primary: None }
    }
}

impl Account {
    pub(super) fn new(user: Option<String>, password: Option<Secret>) -> Self {
        let is_set = user.is_some() || password.is_some();
        Self { user, password: is_set.then(|| ServerPassword::new(password)) }
    }

    pub(super) async fn log_in(&self, connection: &mut RedisConnection) -> Result<(), RedisFailure> {
        let Some(password) = &self.password else { return Ok(()) };
        let auth = |password: &str| redis::cmd("AUTH").arg(&self.user).arg(password).clone();
        let first = password.first();
        let mut outcome = connection.ask(&auth(first)).await;
        if outcome.as_ref().is_err_and(RedisFailure::is_unexplained)
            && let Some(other) = password.after(first)
        {
            outcome = connection.ask(&auth(other)).await;
        }
        // The text of a refusal may quote the password.
        outcome.map(drop).map_err(|failure| match failure {
            _ if failure.is_unexplained() => {
                RedisFailure::Login("the server refused the user or password".to_owned())
            }
            failure => failure,
        })
    }
}

impl fmt::Display for RedisConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redis at {}/{}", self.server, self.server.database.as_deref().unwrap_or("0"))
    }
}
