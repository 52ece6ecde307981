//! Dials PostgreSQL and logs in. The library speaks the protocol; the stream is ours, for a limit on responses.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::{Stream, TcpStream, names};
use flockmq_runtime::secret::ServerPassword;
use flockmq_runtime::tasks::spawn_for_library;
use futures_util::FutureExt as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::UnixStream;
use tokio_postgres::config::{ChannelBinding, SslMode};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{CancelToken, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{PostgresConnection, PostgresError, describe, sqlstate};
use crate::{Allowance, Metered, ServerSettings, with_tls_hint};

const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);

/// The library's futures on it are boxed, because the compiler cannot prove that a caller which holds one is `Send`.
type Socket = Metered<Box<dyn Stream>>;

/// The way to one server. The caller applies the timeout.
pub struct PostgresConnector {
    server: ServerSettings,
    password: ServerPassword,
    /// Everything but the password.
    config: Config,
    tls: MakeRustlsConnect,
    response_bytes_max: usize,
}

/// The reason for which there is no connection.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct ConnectError {
    /// The step that has failed.
    pub step: ConnectStep,
    /// A sentence without secrets.
    pub cause: String,
}

/// The steps of connecting, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectStep {
    /// The socket.
    Dial,
    /// The TLS handshake.
    Tls,
    /// The account.
    Login,
    /// The database exists, and allows writes if they are needed.
    Database,
}

/// One address of a server.
#[derive(Clone)]
pub(super) enum Route {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl PostgresConnector {
    /// Creates the connector, which uses TLS if `tls` is given. A response of more than about `response_bytes_max`
    /// ends its connection.
    ///
    /// # Errors
    /// The TLS library has no protocol version.
    pub fn new(
        server: ServerSettings,
        tls: Option<Arc<ClientConfig>>,
        response_bytes_max: usize,
    ) -> Result<Self, rustls::Error> {
        let (mut config, own) = (Config::new(), &server.postgres);
        config.application_name(own.application_name.as_deref().unwrap_or("flockmq"));
        config.ssl_mode(if tls.is_some() { SslMode::Require } else { SslMode::Disable });
        if let Some(is_required) = own.channel_binding {
            config.channel_binding(if is_required {
                ChannelBinding::Require
            } else {
                ChannelBinding::Disable
            });
        }
        if !own.options.is_empty() {
            config.options(own.options.join(" "));
        }
        if let Some(user) = &server.user {
            config.user(user);
        }
        if let Some(database) = &server.database {
            config.dbname(database);
        }
        let tls = match tls {
            Some(tls) => Arc::unwrap_or_clone(tls),
            // The library wants a configuration even when it uses none.
            None => ClientConfig::builder_with_provider(flockmq_runtime::tls::provider())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(RootCertStore::empty())
                .with_no_client_auth(),
        };
        let (password, tls) = (ServerPassword::new(server.password.clone()), MakeRustlsConnect::new(tls));
        Ok(Self { server, password, config, tls, response_bytes_max })
    }

    /// Connects to the first address of the host that takes the node. The addresses share `timeout` for dialing.
    ///
    /// # Errors
    /// That of the address which has come furthest.
    pub async fn connect(&self, timeout: Duration) -> Result<PostgresConnection, ConnectError> {
        let routes = match &self.server.socket {
            Some(directory) => {
                vec![Route::Unix(Path::new(directory).join(format!(".s.PGSQL.{}", self.server.port)))]
            }
            None => {
                let found = names::look_up(&self.server.address().to_string()).await.map_err(undialed)?;
                found.into_iter().map(Route::Tcp).collect()
            }
        };
        let mut failure = undialed(io::Error::other("the name has no address"));
        for route in &routes {
            let attempt = |password| self.attempt(route, timeout / routes.len() as u32, password);
            let password = self.password.first();
            let mut outcome = attempt(password).await;
            if outcome.as_ref().is_err_and(|error| error.step == ConnectStep::Login)
                && let Some(other) = self.password.after(password)
            {
                outcome = attempt(other).await;
            }
            match outcome {
                Ok(connection) => return Ok(connection),
                Err(error) if failure.step <= error.step => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    /// Logs in on an open stream, such as a proxy's tunnel. The connection cannot cancel a query.
    ///
    /// # Errors
    /// The step that has failed.
    pub async fn connect_over(&self, stream: Box<dyn Stream>) -> Result<PostgresConnection, ConnectError> {
        self.log_in(stream, None, self.password.first()).await
    }

    async fn attempt(
        &self,
        route: &Route,
        timeout: Duration,
        password: &str,
    ) -> Result<PostgresConnection, ConnectError> {
        self.log_in(route.dial(timeout).await.map_err(undialed)?, Some(route.clone()), password).await
    }

    async fn log_in(
        &self,
        stream: Box<dyn Stream>,
        route: Option<Route>,
        password: &str,
    ) -> Result<PostgresConnection, ConnectError> {
        let (mut config, allowance) = (self.config.clone(), Allowance::new(self.response_bytes_max));
        if self.server.password.is_some() {
            config.password(password);
        }
        let (mut tls, host) = (self.tls.clone(), self.server.host.clone());
        let Ok(handshake) = MakeTlsConnect::<Socket>::make_tls_connect(&mut tls, &host);
        let (client, driver) =
            config.connect_raw(allowance.meter(stream), handshake).boxed().await.map_err(refused)?;
        let canceller = route.map(|route| Canceller { token: client.cancel_token(), route, tls, host });
        let driver = spawn_for_library(driver);
        let connection =
            PostgresConnection::new(client, driver, allowance, self.response_bytes_max, canceller);
        if self.server.postgres.needs_writes && connection.is_read_only().await.map_err(refused)? {
            let cause = "the database does not allow writes".to_owned();
            return Err(ConnectError { step: ConnectStep::Database, cause });
        }
        Ok(connection)
    }
}

impl Route {
    async fn dial(&self, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        match self {
            Self::Tcp(address) => {
                let stream = tokio::time::timeout(timeout, TcpStream::connect(address)).await;
                let stream = stream.map_err(|_| io::ErrorKind::TimedOut)??;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            Self::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?)),
        }
    }
}

/// The means to cancel the query of one connection, through a second connection to the same address.
pub(super) struct Canceller {
    token: CancelToken,
    route: Route,
    tls: MakeRustlsConnect,
    host: String,
}

impl Canceller {
    /// Sends the request in the background. Nothing can be done about its failure.
    pub(super) fn cancel(self) {
        if tokio::runtime::Handle::try_current().is_ok() {
            spawn_for_library(async move { tokio::time::timeout(CANCEL_TIMEOUT, self.send()).await });
        }
    }

    async fn send(mut self) -> Option<()> {
        let socket = self.route.dial(CANCEL_TIMEOUT).await.ok()?;
        let Ok(handshake) = MakeTlsConnect::<Socket>::make_tls_connect(&mut self.tls, &self.host);
        let request = self.token.cancel_query_raw(Allowance::new(1 << 20).meter(socket), handshake);
        request.boxed().await.ok()
    }
}

fn undialed(error: io::Error) -> ConnectError {
    ConnectError { step: ConnectStep::Dial, cause: format!("error connecting to server: {error}") }
}

fn refused(error: PostgresError) -> ConnectError {
    let cause = describe(&error);
    let step = match sqlstate(&error) {
        // The database does not exist.
        "3D000" => ConnectStep::Database,
        "" if cause.contains("TLS") => ConnectStep::Tls,
        _ => ConnectStep::Login,
    };
    ConnectError { step, cause: with_tls_hint(cause) }
}
