//! One connection to PostgreSQL. Statements run unnamed, in one round trip each.

use std::pin::Pin;

use futures_util::TryStreamExt as _;
use tokio::task::JoinHandle;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, RowStream, SimpleQueryMessage};
use tokio_util::task::AbortOnDropHandle;

use super::PostgresError;
use super::connector::Canceller;
use super::text::Text;
use crate::Allowance;

/// Finds the named statements with which the library looks up types that are not built in.
const TYPE_LOOKUPS: &str = "SELECT name FROM pg_catalog.pg_prepared_statements \
                            WHERE name ~ '^s[0-9]+$' AND statement LIKE '%FROM pg_catalog.pg_%'";
/// An error may quote a parameter several times, with escapes.
const QUOTES_MAX: usize = 8;

/// A connection that has logged in. Dropping it closes the socket.
pub struct PostgresConnection {
    client: Client,
    allowance: Allowance,
    response_bytes_max: usize,
    canceller: Option<Canceller>,
    _driver: AbortOnDropHandle<Result<(), PostgresError>>,
}

/// A query that the server has checked, with the types of its parameters.
#[derive(Debug)]
pub struct Statement {
    text: String,
    parameters: Vec<Type>,
}

/// The rows of a running query.
pub struct RowReader(Pin<Box<RowStream>>);

impl PostgresConnection {
    pub(super) fn new(
        client: Client,
        driver: JoinHandle<Result<(), PostgresError>>,
        allowance: Allowance,
        response_bytes_max: usize,
        canceller: Option<Canceller>,
    ) -> Self {
        Self { client, allowance, response_bytes_max, canceller, _driver: AbortOnDropHandle::new(driver) }
    }

    /// Runs statements that have no parameters.
    ///
    /// # Errors
    /// The first that fails.
    pub async fn run(&self, statements: &str) -> Result<(), PostgresError> {
        self.renewed(0).batch_execute(statements).await
    }

    /// Runs a statement and discards its rows. The server converts each value from text; `None` is NULL. The request
    /// is sent at the first poll, so several can travel together.
    ///
    /// # Errors
    /// The statement fails.
    pub async fn execute(&self, statement: &str, values: &[Option<String>]) -> Result<(), PostgresError> {
        let bytes = values.iter().flatten().map(String::len).sum();
        let values: Vec<_> =
            values.iter().map(|value| value.as_deref().map(|it| Text(it.as_bytes()))).collect();
        let typed: Vec<_> =
            values.iter().map(|value| (value as &(dyn ToSql + Sync), Type::UNKNOWN)).collect();
        self.renewed(bytes).execute_typed(statement, &typed).await?;
        // The responses to the statements behind this one follow.
        self.renewed(0);
        Ok(())
    }

    /// Has the server check statements, in a transaction that `begin` opens. Call it once, with all of them: the
    /// library keeps their types, and cannot look up others afterwards.
    ///
    /// # Errors
    /// The transaction fails. A statement that the server refuses has an error of its own.
    pub async fn check(
        &self,
        begin: &str,
        texts: &[&str],
    ) -> Result<Vec<Result<Statement, PostgresError>>, PostgresError> {
        self.run(begin).await?;
        let (mut statements, mut has_looked_up) = (Vec::new(), false);
        for &text in texts {
            // The named statement is closed when it is dropped, within the transaction.
            let statement = self.renewed(0).prepare(text).await.map(|named| {
                let mut types = named.params().iter().chain(named.columns().iter().map(|it| it.type_()));
                has_looked_up |= types.any(|it| Type::from_oid(it.oid()).is_none());
                Statement { text: text.to_owned(), parameters: named.params().to_vec() }
            });
            if statement.is_err() {
                // One message, so that a pooler does not see the transaction end.
                self.run(&format!("ROLLBACK; {begin}")).await?;
            }
            statements.push(statement);
        }
        // Left on a pooler's connection, their names would collide with those of another node.
        let lookups = if has_looked_up { self.first_column(TYPE_LOOKUPS).await? } else { Vec::new() };
        let end: String = lookups.iter().map(|name| format!("DEALLOCATE {name}; ")).collect();
        self.run(&(end + "ROLLBACK")).await?;
        Ok(statements)
    }

    /// Starts a query with one value for each parameter.
    ///
    /// # Errors
    /// The query fails before its first row, as for a value that does not fit its parameter.
    pub async fn query(&self, statement: &Statement, values: &[&str]) -> Result<RowReader, PostgresError> {
        let values = values.iter().map(|it| Text(it.as_bytes())).zip(statement.parameters.iter().cloned());
        let rows = self.renewed(0).query_typed_raw(&statement.text, values.collect::<Vec<_>>()).await?;
        Ok(RowReader(Box::pin(rows)))
    }

    /// Whether the connection has ended because a response was too large.
    #[must_use]
    pub fn has_overflowed(&self) -> bool {
        self.allowance.is_used_up()
    }

    /// Asks the server in the background to end the running query.
    pub fn cancel(&mut self) {
        if let Some(canceller) = self.canceller.take() {
            canceller.cancel();
        }
    }

    pub(super) async fn is_read_only(&self) -> Result<bool, PostgresError> {
        Ok(self.first_column("SHOW transaction_read_only").await? == ["on"])
    }

    async fn first_column(&self, query: &str) -> Result<Vec<String>, PostgresError> {
        let messages = self.renewed(0).simple_query(query).await?;
        let values = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()?.map(str::to_owned),
            _ => None,
        });
        Ok(values.collect())
    }

    /// The client, with the allowance for the response to a request with so many bytes of parameters.
    fn renewed(&self, parameter_bytes: usize) -> &Client {
        self.allowance
            .renew(self.response_bytes_max.saturating_add(parameter_bytes.saturating_mul(QUOTES_MAX)));
        &self.client
    }
}

impl RowReader {
    /// The next row: each column's name with its value as text. NULL is empty, and a type without a text is no UTF-8.
    ///
    /// # Errors
    /// The query fails.
    pub async fn next(&mut self) -> Result<Option<Vec<(String, Vec<u8>)>>, PostgresError> {
        let Some(row) = self.0.try_next().await? else { return Ok(None) };
        let values = row.columns().iter().enumerate().map(|(place, column)| {
            let value = row.try_get::<_, Option<Text<Vec<u8>>>>(place)?;
            Ok((column.name().to_owned(), value.map_or_else(Vec::new, |it| it.0)))
        });
        values.collect::<Result<_, _>>().map(Some)
    }
}
