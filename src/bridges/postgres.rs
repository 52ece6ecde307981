//! Runs statements in PostgreSQL, one transaction for each batch. The statements are unnamed, because a pooler such as
//! PgBouncer gives each transaction another connection.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use flockmq_runtime::net::Stream;
use flockmq_runtime::tasks::spawn_for_library;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Config, Error, NoTls, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use crate::connector::{Connector, Rejection, SendError, Sink};
use crate::context::BridgeContext;
use crate::probe::{ProbeFailure, ProbeStep};
use crate::record::Record;
use crate::rules::Target;
use crate::server::Server;
use crate::template::SqlTemplate;
use crate::transport::{Transport, cannot_connect};

pub(crate) struct Postgres(pub(crate) Arc<BridgeContext>);

impl Postgres {
    async fn connect(&self, server: &Server, timeout: Duration) -> Result<Connection, ProbeFailure> {
        let (settings, mut config) = (&self.0.settings, Config::new());
        config.host(&server.host).port(server.port).application_name("flockmq");
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        if let Some(user) = &settings.login.user {
            config.user(user);
        }
        if let Some(password) = self.0.password().await.map_err(|error| ProbeStep::Login.failure(error))? {
            config.password(password.expose());
        }
        if !server.resource.expose().is_empty() {
            config.dbname(server.resource.expose());
        }
        let tls = self.0.tls.as_deref().filter(|_| server.is_tls).cloned().map(MakeRustlsConnect::new);
        config.ssl_mode(if tls.is_some() { SslMode::Require } else { SslMode::Disable });
        let connection = match (&server.proxy, tls) {
            (None, Some(tls)) => config.connect(tls).await.map(|it| Connection::new(it, timeout)),
            (None, None) => config.connect(NoTls).await.map(|it| Connection::new(it, timeout)),
            (Some(_), tls) => {
                let tunnel = Transport::new(&self.0, server).connect().await.map_err(cannot_connect)?;
                Connection::over(tunnel, &config, &server.host, tls, timeout).await?
            }
        };
        connection.map_err(|error| match (code(&error), describe(&error)) {
            // The database does not exist.
            ("3D000", cause) => ProbeStep::Target.failure(cause),
            ("", cause) if cause.contains("writes") => ProbeStep::Target.failure(cause),
            ("", cause) if cause.contains("TLS") => ProbeStep::Tls.failure(cause),
            (_, cause) => ProbeStep::Login.failure(cause),
        })
    }
}

#[async_trait]
impl Connector for Postgres {
    async fn sink(&self, timeout: Duration) -> Result<Box<dyn Sink>, String> {
        Ok(Box::new(
            self.0
                .first_server(
                    |server| async move { self.connect(server, timeout).await.map_err(|it| it.cause) },
                )
                .await?,
        ))
    }

    async fn probe(&self, server: Option<&Server>, sample: Option<&Record>) -> Result<(), ProbeFailure> {
        let Some(server) = server else { return Ok(()) };
        let connection = self.connect(server, self.0.settings.timeout).await?;
        for rule in &self.0.settings.outgoing {
            if let Target::Sql(sql) = &rule.target {
                let sample = sample.filter(|record| record.target == sql.statement());
                connection
                    .plan(sql, sample)
                    .await
                    .map_err(|error| ProbeStep::Target.failure(describe(&error)))?;
            }
        }
        Ok(())
    }
}

struct Connection {
    client: Client,
    /// The statements that begin a transaction.
    begin: String,
    _driver: AbortOnDropHandle<Result<(), Error>>,
}

impl Connection {
    fn new<S, T>((client, driver): (Client, tokio_postgres::Connection<S, T>), timeout: Duration) -> Self
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        // The server notices no closed socket while it waits for a lock, and no dead node at all. Without these limits,
        // abandoned transactions would use up its connections, and hold the locks of the rows that are sent again.
        let ms = timeout.as_millis() * 2;
        let begin = format!(
            "BEGIN; SET LOCAL statement_timeout = {ms}; SET LOCAL idle_in_transaction_session_timeout = {ms}"
        );
        Self { client, begin, _driver: AbortOnDropHandle::new(spawn_for_library(driver)) }
    }

    /// Logs in on an open connection. The inner error is the library's.
    fn over<'a, S: Stream + 'static>(
        stream: S,
        config: &'a Config,
        host: &'a str,
        tls: Option<MakeRustlsConnect>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Result<Self, Error>, ProbeFailure>> {
        Box::pin(async move {
            let connection = match tls {
                Some(mut tls) => {
                    let tls = MakeTlsConnect::<S>::make_tls_connect(&mut tls, host);
                    let tls = tls.map_err(|error| ProbeStep::Tls.failure(error))?;
                    config.connect_raw(stream, tls).await.map(|it| Self::new(it, timeout))
                }
                None => config.connect_raw(stream, NoTls).await.map(|it| Self::new(it, timeout)),
            };
            // The library applies `target_session_attrs` only to connections that it has dialed.
            match connection {
                Ok(connection) => match connection.is_read_only().await {
                    Ok(true) => Err(ProbeStep::Target.failure("the database does not allow writes")),
                    outcome => Ok(outcome.map(|_| connection)),
                },
                failed => Ok(failed),
            }
        })
    }

    async fn is_read_only(&self) -> Result<bool, Error> {
        let answer = self.client.simple_query("SHOW transaction_read_only").await?;
        Ok(answer
            .iter()
            .any(|it| matches!(it, SimpleQueryMessage::Row(row) if matches!(row.try_get(0), Ok(Some("on"))))))
    }

    async fn execute(&self, statement: &str, values: &[Option<String>]) -> Result<(), Error> {
        let values: Vec<_> = values.iter().map(|value| value.as_deref().map(Parameter)).collect();
        let typed: Vec<_> =
            values.iter().map(|value| (value as &(dyn ToSql + Sync), Type::UNKNOWN)).collect();
        self.client.execute_typed(statement, &typed).await.map(drop)
    }

    async fn commit(&self, batch: &[&Record]) -> Result<(), Error> {
        self.client.batch_execute(&self.begin).await?;
        // Each statement is sent when it is first polled, so all travel together and in order.
        let mut statements = FuturesOrdered::new();
        for record in batch {
            statements.push_back(self.execute(&record.target, &record.parameters));
        }
        while statements.try_next().await?.is_some() {}
        self.client.batch_execute("COMMIT").await
    }

    /// Has the server check a statement, the rights for it and the types of a sample, without running it.
    async fn plan(&self, sql: &SqlTemplate, sample: Option<&Record>) -> Result<(), Error> {
        self.client.batch_execute(&self.begin).await?;
        self.client.prepare(sql.statement()).await?;
        let nulls = vec![None; sql.parameter_count()];
        let values = sample.map_or(&nulls, |record| &record.parameters);
        match self.execute(&format!("EXPLAIN {}", sql.statement()), values).await {
            // The syntax is right, so this is a statement without a plan, such as CALL.
            Err(error) if code(&error) == "42601" || (sample.is_none() && is_rejection(&error)) => {}
            outcome => outcome?,
        }
        self.client.batch_execute("ROLLBACK").await
    }
}

#[async_trait]
impl Sink for Connection {
    async fn send(&self, batch: &[&Record]) -> Result<Vec<(usize, Rejection)>, SendError> {
        let Err(error) = self.commit(batch).await else { return Ok(Vec::new()) };
        let Some(refusal) = error.as_db_error().filter(|_| !is_outage(&error)) else {
            return Err(SendError::Failed(describe(&error)));
        };
        self.client.batch_execute("ROLLBACK").await.map_err(|error| SendError::Failed(describe(&error)))?;
        let constraint = refusal.constraint().map(|name| format!(" by the constraint {name}"));
        let cause = format!("SQLSTATE {}{}", code(&error), constraint.unwrap_or_default());
        Err(SendError::Rejected(match code(&error).get(..2) {
            _ if is_rejection(&error) => Rejection::new(cause).with_detail(refusal.message()),
            // A trigger's own message may quote the row.
            Some("P0") => Rejection::unspecific(cause).with_detail(refusal.message()),
            _ => Rejection::unspecific(describe(&error)),
        }))
    }

    async fn check(&self) -> Result<(), String> {
        self.client.batch_execute("").await.map_err(|error| describe(&error))
    }
}

fn code(error: &Error) -> &str {
    error.code().map_or("", |state| state.code())
}

/// Whether the server is busy, short of something or going away, by the classes of errors: connection, transaction
/// state, login, database, rollback, resources, locks, operator, system, snapshot, and internal errors.
fn is_outage(error: &Error) -> bool {
    let classes = ["08", "25", "28", "3D", "40", "53", "54", "55", "57", "58", "72", "XX"];
    !is_rejection(error) && code(error).get(..2).is_none_or(|class| classes.contains(&class))
}

/// Whether a row is usually at fault: by a data exception, a violated constraint, or its size or depth. An error with a position
/// is about the statement's own text. The code for sizes is also that of a database which waits for a vacuum.
fn is_rejection(error: &Error) -> bool {
    let Some(refusal) = error.as_db_error().filter(|it| it.position().is_none()) else { return false };
    let is_size = matches!(code(error), "54000" | "54001")
        && !refusal.routine().is_some_and(|routine| routine.starts_with("GetNew"));
    is_size || matches!(code(error).get(..2), Some("22" | "23"))
}

fn describe(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(refusal), _) => format!("{} (SQLSTATE {})", refusal.message(), code(error)),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// A value in text format, which the server converts to the type that the statement needs.
struct Parameter<'a>(&'a str);

/// Omits the value, because the library logs parameters.
impl std::fmt::Debug for Parameter<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Parameter(..)")
    }
}

impl ToSql for Parameter<'_> {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}
