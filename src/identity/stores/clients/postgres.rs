//! The queries of a source in PostgreSQL.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_databases::postgres::{
    PostgresConnection, PostgresConnector, PostgresError, Statement, describe, sqlstate,
};

use super::pool::Protocol;
use super::sql::{BoundQuery, SqlReply, postgres_marker};
use super::{WIRE_BYTES_MAX, too_large, unusable};
use crate::CommonSettings;
use crate::source::{OpenError, SourceError};
use crate::stores::layouts::{Record, Rows};
use crate::stores::{ServerSettings, SqlSettings};

pub(super) struct Postgres {
    connector: PostgresConnector,
    timeout: Duration,
    /// All queries of the source.
    texts: Vec<String>,
}

pub(super) struct QueryConnection {
    connection: PostgresConnection,
    /// The queries by their text; empty until the first request.
    statements: BTreeMap<String, Result<Statement, SourceError>>,
    is_busy: bool,
}

impl Postgres {
    pub(super) fn new(
        server: &ServerSettings,
        settings: &SqlSettings,
        common: &CommonSettings,
    ) -> Result<Self, OpenError> {
        let tls = server.client_config().map_err(unusable)?;
        let queries = [&settings.query, &settings.acl_query, &settings.superuser_query];
        Ok(Self {
            connector: PostgresConnector::new(server.clone(), tls, WIRE_BYTES_MAX).map_err(unusable)?,
            timeout: common.timeout,
            texts: queries.into_iter().flatten().map(|query| query.text(postgres_marker)).collect(),
        })
    }
}

#[async_trait]
impl Protocol for Postgres {
    type Connection = QueryConnection;
    type Request = BoundQuery;
    type Reply = SqlReply;

    async fn connect(&self) -> Result<QueryConnection, SourceError> {
        let connection = self.connector.connect(self.timeout).await;
        let connection = connection.map_err(|error| SourceError::Unavailable(error.cause))?;
        Ok(QueryConnection { connection, statements: BTreeMap::new(), is_busy: false })
    }

    async fn ping(&self, own: &mut QueryConnection) -> bool {
        own.connection.run("").await.is_ok()
    }

    async fn exchange(&self, own: &mut QueryConnection, query: &BoundQuery) -> Result<SqlReply, SourceError> {
        own.is_busy = true;
        let reply = own.query(&self.texts, query).await;
        own.is_busy = false;
        reply.map_err(|error| if own.connection.has_overflowed() { too_large() } else { error })
    }
}

impl QueryConnection {
    async fn query(&mut self, all: &[String], query: &BoundQuery) -> Result<SqlReply, SourceError> {
        if self.statements.is_empty() {
            let texts: Vec<&str> = all.iter().map(String::as_str).collect();
            let checked = self.connection.check("BEGIN", &texts).await.map_err(with_text)?;
            self.statements =
                all.iter().cloned().zip(checked.into_iter().map(|it| it.map_err(with_text))).collect();
        }
        let statement = self.statements[&query.text].as_ref().map_err(SourceError::clone)?;
        let values: Vec<&str> = query.values.iter().map(|(_, value)| value.as_str()).collect();
        let mut reader = match self.connection.query(statement, &values).await {
            Err(error) if is_about_a_parameter(&error) => return Ok(None),
            reader => reader.map_err(by_code)?,
        };
        let mut rows = Rows::default();
        while let Some(row) = reader.next().await.map_err(by_code)? {
            rows.push(Record(row))?;
        }
        Ok(Some(rows))
    }
}

/// A query that waits for a lock does not notice a closed socket, so abandoned ones would use up `max_connections`.
impl Drop for QueryConnection {
    fn drop(&mut self) {
        if self.is_busy {
            self.connection.cancel();
        }
    }
}

/// Judges an error from before any row was read. One with a position is about the query's own text.
fn is_about_a_parameter(error: &PostgresError) -> bool {
    sqlstate(error).starts_with("22") && error.as_db_error().is_some_and(|it| it.position().is_none())
}

/// Describes an error from before any row was read.
fn with_text(error: PostgresError) -> SourceError {
    SourceError::Unavailable(describe(&error))
}

/// Describes an error whose text may quote a stored value.
fn by_code(error: PostgresError) -> SourceError {
    let code = sqlstate(&error);
    let cause = format!("the query failed with SQLSTATE {code}: see the log of the database");
    match code.get(..2) {
        None => SourceError::unavailable(&error),
        _ if code == "42501" => {
            SourceError::Unavailable("permission denied for the query (SQLSTATE 42501)".into())
        }
        // Too many rows of a subquery, a data exception, or an exception that a function raises.
        Some("21" | "22" | "P0") => SourceError::BadAnswer(cause),
        _ => SourceError::Unavailable(cause),
    }
}
