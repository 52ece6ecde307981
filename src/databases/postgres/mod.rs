//! Connections to PostgreSQL. They leave nothing on the server between two transactions, because a pooler such as
//! PgBouncer gives each transaction another connection.

mod connection;
mod connector;
mod text;

use std::error::Error as _;

pub use connection::{PostgresConnection, RowReader, Statement};
pub use connector::{ConnectError, ConnectStep, PostgresConnector};
pub use tokio_postgres::Error as PostgresError;

/// The SQLSTATE of an error; empty if it is not from the server.
#[must_use]
pub fn sqlstate(error: &PostgresError) -> &str {
    error.code().map_or("", |state| state.code())
}

/// Describes an error with the server's text, which may quote a stored value if a statement was running.
#[must_use]
pub fn describe(error: &PostgresError) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(refusal), _) => format!("{} (SQLSTATE {})", refusal.message(), sqlstate(error)),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}
