//! Connections to PostgreSQL.

use std::collections::BTreeMap;
use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use flockmq_runtime::tasks::spawn_for_library;
use futures_util::TryStreamExt as _;
use rustls::{ClientConfig, RootCertStore};
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{Format, FromSql, IsNull, Kind, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Config, Row, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use super::pool::Protocol;
use super::sql::{BoundQuery, SqlReply};
use crate::CommonSettings;
use crate::source::{OpenError, SourceError};
use crate::stores::ServerSettings;
use crate::stores::layouts::{Record, Rows};

const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);
/// The value of a type that cannot be read. It is no UTF-8, so only a column that is used fails.
const UNREADABLE: [u8; 1] = [0xFF];

pub(super) struct Postgres {
    config: Config,
    tls: MakeRustlsConnect,
}

pub(super) struct PostgresConnection {
    client: Client,
    /// The configured queries that have been prepared, by their text.
    statements: BTreeMap<String, Statement>,
    /// The means to cancel, while a query is under way.
    canceller: Option<MakeRustlsConnect>,
    _driver: AbortOnDropHandle<Result<(), tokio_postgres::Error>>,
}

impl Postgres {
    pub(super) fn new(server: &ServerSettings, common: &CommonSettings) -> Result<Self, OpenError> {
        let mut config = Config::new();
        config
            .host(server.socket.as_ref().unwrap_or(&server.host))
            .port(server.port)
            .application_name("flockmq");
        if let Some(user) = &server.user {
            config.user(user);
        }
        if let Some(password) = &server.password {
            config.password(password.expose());
        }
        if let Some(database) = &server.database {
            config.dbname(database);
        }
        let tls = if server.tls == Some(true) {
            config.ssl_mode(SslMode::Require);
            Arc::unwrap_or_clone(common.tls.client_config()?)
        } else {
            // The library wants a connector even when it uses none.
            config.ssl_mode(SslMode::Disable);
            ClientConfig::builder_with_provider(flockmq_runtime::tls::provider())
                .with_safe_default_protocol_versions()
                .map_err(|error| OpenError(error.to_string()))?
                .with_root_certificates(RootCertStore::empty())
                .with_no_client_auth()
        };
        Ok(Self { config, tls: MakeRustlsConnect::new(tls) })
    }
}

#[async_trait]
impl Protocol for Postgres {
    type Connection = PostgresConnection;
    type Request = BoundQuery;
    type Reply = SqlReply;

    async fn connect(&self) -> Result<PostgresConnection, SourceError> {
        let (client, driver) = self.config.connect(self.tls.clone()).await.map_err(with_text)?;
        let _driver = AbortOnDropHandle::new(spawn_for_library(driver));
        Ok(PostgresConnection { client, statements: BTreeMap::new(), canceller: None, _driver })
    }

    async fn ping(&self, connection: &mut PostgresConnection) -> bool {
        connection.client.batch_execute("").await.is_ok()
    }

    async fn exchange(
        &self,
        connection: &mut PostgresConnection,
        query: &BoundQuery,
    ) -> Result<SqlReply, SourceError> {
        connection.canceller = Some(self.tls.clone());
        let reply = connection.query(query).await;
        connection.canceller = None;
        reply
    }
}

impl PostgresConnection {
    async fn query(&mut self, query: &BoundQuery) -> Result<SqlReply, SourceError> {
        if !self.statements.contains_key(&query.text) {
            self.statements
                .insert(query.text.clone(), self.client.prepare(&query.text).await.map_err(with_text)?);
        }
        let values: Vec<_> = query.values.iter().map(|(_, value)| Text(value.clone().into())).collect();
        let stream = match self.client.query_raw(&self.statements[&query.text], values).await {
            // No row has been read yet, so a data exception is about a parameter.
            Err(error) if error.code().is_some_and(|it| it.code().starts_with("22")) => return Ok(None),
            stream => stream.map_err(by_code)?,
        };
        let (mut stream, mut rows) = (pin!(stream), Rows::default());
        while let Some(row) = stream.try_next().await.map_err(by_code)? {
            rows.push(record(&row).map_err(by_code)?)?;
        }
        Ok(Some(rows))
    }
}

/// A query that waits for a lock does not notice a closed socket, so abandoned ones would use up `max_connections`.
impl Drop for PostgresConnection {
    fn drop(&mut self) {
        if let Some(tls) = self.canceller.take().filter(|_| tokio::runtime::Handle::try_current().is_ok()) {
            let token = self.client.cancel_token();
            spawn_for_library(
                async move { tokio::time::timeout(CANCEL_TIMEOUT, token.cancel_query(tls)).await },
            );
        }
    }
}

/// Describes an error from before any row was read.
fn with_text(error: tokio_postgres::Error) -> SourceError {
    match error.as_db_error() {
        Some(error) => {
            SourceError::Unavailable(format!("{} (SQLSTATE {})", error.message(), error.code().code()))
        }
        None => SourceError::unavailable(&error),
    }
}

/// Describes an error whose text may quote a stored value.
fn by_code(error: tokio_postgres::Error) -> SourceError {
    let Some(code) = error.code().map(|it| it.code()) else { return SourceError::unavailable(&error) };
    let cause = format!("the query failed with SQLSTATE {code}: see the log of the database");
    match code.get(..2) {
        _ if code == "42501" => {
            SourceError::Unavailable("permission denied for the query (SQLSTATE 42501)".into())
        }
        // Too many rows of a subquery, a data exception, or an exception that a function raises.
        Some("21" | "22" | "P0") => SourceError::BadAnswer(cause),
        _ => SourceError::Unavailable(cause),
    }
}

fn record(row: &Row) -> Result<Record, tokio_postgres::Error> {
    let values = row.columns().iter().enumerate().map(|(place, column)| {
        Ok((
            column.name().to_owned(),
            row.try_get::<_, Option<Text>>(place)?.map_or_else(Vec::new, |it| it.0),
        ))
    });
    values.collect::<Result<_, _>>().map(Record)
}

/// A value of any type as text. The server converts a parameter to the type that the query needs.
struct Text(Vec<u8>);

/// The library logs parameters.
impl std::fmt::Debug for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Text(..)")
    }
}

impl ToSql for Text {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(&self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, kind: &Type) -> Format {
        // The text form of `bytea` has escapes.
        if *kind == Type::BYTEA { Format::Binary } else { Format::Text }
    }

    to_sql_checked!();
}

impl FromSql<'_> for Text {
    fn from_sql(kind: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Ok(Self(match (kind, kind.kind()) {
            (&Type::BOOL, _) => bool::from_sql(kind, raw)?.to_string().into(),
            (&Type::INT2, _) => i16::from_sql(kind, raw)?.to_string().into(),
            (&Type::INT4, _) => i32::from_sql(kind, raw)?.to_string().into(),
            (&Type::INT8, _) => i64::from_sql(kind, raw)?.to_string().into(),
            (&Type::NUMERIC, _) => match *raw {
                // The number of digits to the base 10,000, their weight, the sign, the scale, and the digits.
                [0, 0, _, _, 0, 0, _, _] => "0".into(),
                [0, 1, 0, 0, 0, 0, _, _, high, low] => u16::from_be_bytes([high, low]).to_string().into(),
                _ => UNREADABLE.into(),
            },
            (&Type::UUID, _) => {
                let hex = format!("{:032x}", u128::from_be_bytes(raw.try_into()?));
                [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-").into()
            }
            (&Type::BPCHAR, _) => raw.trim_ascii_end().into(),
            (&Type::BYTEA | &Type::CHAR, _) | (_, Kind::Enum(_)) => raw.into(),
            (_, Kind::Array(_)) => match Vec::<Self>::from_sql(kind, raw) {
                Ok(items) => items.into_iter().map(|it| it.0).collect::<Vec<_>>().join(&b','),
                Err(_) => UNREADABLE.into(),
            },
            _ if <&str as FromSql<'_>>::accepts(kind) => <&str>::from_sql(kind, raw)?.into(),
            _ => UNREADABLE.into(),
        }))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}
