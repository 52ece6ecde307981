//! Connections to MySQL and MariaDB.

use std::sync::Arc;

use async_trait::async_trait;
use flockmq_databases::{Address, with_tls_hint};
use flockmq_runtime::secret::ServerPassword;
use mysql_async::consts::ColumnType;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, DriverError, Error, OptsBuilder, Row, Value};
use rustls::ClientConfig;

use super::pool::Protocol;
use super::sql::{BoundQuery, SqlReply};
use super::{WIRE_BYTES_MAX, mysql_relay, too_large, unusable};
use crate::source::{OpenError, SourceError};
use crate::stores::ServerSettings;
use crate::stores::layouts::{Record, Rows};
use crate::template::Placeholder;

/// The errors for a parameter with characters that its column cannot hold.
const CHARACTER_SET_ERRORS: [u16; 6] = [1267, 1270, 1271, 1300, 3854, 3988];
const ACCESS_DENIED: u16 = 1045;

pub(super) struct MySql {
    /// Everything but the password.
    options: OptsBuilder,
    password: ServerPassword,
    address: Address,
    tls: Option<Arc<ClientConfig>>,
}

impl MySql {
    pub(super) fn new(server: &ServerSettings) -> Result<Self, OpenError> {
        let tls = server.client_config().map_err(unusable)?.filter(|_| server.socket.is_none());
        let options = OptsBuilder::default()
            .ip_or_hostname(&server.host)
            .tcp_port(server.port)
            .socket(server.socket.as_ref())
            // Otherwise the library changes to a socket that the server names, without TLS.
            .prefer_socket(false)
            .user(server.user.as_ref())
            .db_name(server.database.as_ref())
            .max_allowed_packet(Some(WIRE_BYTES_MAX));
        let password = ServerPassword::new(server.password.clone());
        Ok(Self { options, password, address: server.address(), tls })
    }

    async fn log_in(&self, password: &str) -> Result<Conn, Error> {
        let options = self.options.clone().pass(Some(password).filter(|it| !it.is_empty()));
        match &self.tls {
            Some(tls) => mysql_relay::connect(&self.address, tls, options).await,
            None => Conn::new(options).await,
        }
    }
}

#[async_trait]
impl Protocol for MySql {
    type Connection = Conn;
    type Request = BoundQuery;
    type Reply = SqlReply;

    async fn connect(&self) -> Result<Conn, SourceError> {
        let password = self.password.first();
        let mut outcome = self.log_in(password).await;
        if matches!(&outcome, Err(Error::Server(error)) if error.code == ACCESS_DENIED)
            && let Some(other) = self.password.after(password)
        {
            outcome = self.log_in(other).await;
        }
        let mut connection =
            outcome.map_err(|error| SourceError::Unavailable(with_tls_hint(with_text(error).to_string())))?;
        // On a server without autocommit, a connection would go on seeing the rows of its first query.
        connection.query_drop("SET autocommit = 1").await.map_err(with_text)?;
        Ok(connection)
    }

    async fn ping(&self, connection: &mut Conn) -> bool {
        connection.ping().await.is_ok()
    }

    async fn exchange(&self, connection: &mut Conn, query: &BoundQuery) -> Result<SqlReply, SourceError> {
        let statement = connection.prep(query.text.as_str()).await.map_err(with_text)?;
        let values: Vec<Value> = query.values.iter().map(parameter).collect();
        let is_ascii = query.values.iter().all(|(_, value)| value.is_ascii());
        let mut result = match connection.exec_iter(statement, values).await {
            Err(Error::Server(error)) if !is_ascii && CHARACTER_SET_ERRORS.contains(&error.code) => {
                return Ok(None);
            }
            result => result.map_err(by_code)?,
        };
        let mut rows = Rows::default();
        while let Some(row) = result.next().await.map_err(by_code)? {
            rows.push(record(row))?;
        }
        // A stored procedure sends further results.
        result.drop_result().await.map_err(by_code)?;
        Ok(Some(rows))
    }
}

/// Binds names as text: the number 0 equals every name that does not begin with a digit.
fn parameter((placeholder, text): &(Placeholder, String)) -> Value {
    match (placeholder, text.parse()) {
        (Placeholder::Access, Ok(number)) => Value::Int(number),
        _ => Value::Bytes(text.clone().into()),
    }
}

fn record(row: Row) -> Record {
    let columns = row.columns();
    let values = columns.iter().zip(row.unwrap_raw()).map(|(column, value)| {
        let value = match value {
            None | Some(Value::NULL) => Vec::new(),
            Some(Value::Bytes(bits)) if column.column_type() == ColumnType::MYSQL_TYPE_BIT => {
                bits.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)).to_string().into()
            }
            Some(Value::Bytes(bytes)) => bytes,
            Some(other) => other.as_sql(true).into(),
        };
        (column.name_str().into_owned(), value)
    });
    Record(values.collect())
}

/// Describes an error from before any row was read.
fn with_text(error: Error) -> SourceError {
    match error {
        Error::Server(error) => SourceError::Unavailable(format!("{} (error {})", error.message, error.code)),
        Error::Io(error) => SourceError::unavailable(&error),
        Error::Driver(DriverError::NoClientSslFlagFromServer) => {
            SourceError::Unavailable("the server does not offer TLS".into())
        }
        error => SourceError::unavailable(&error),
    }
}

/// Describes an error whose text may quote a stored value.
fn by_code(error: Error) -> SourceError {
    if has_text(&error, "larger than max_allowed_packet") {
        return too_large();
    }
    let Error::Server(error) = error else { return with_text(error) };
    let cause = format!("the query failed with error {} (SQLSTATE {})", error.code, error.state);
    match error.state.get(..2) {
        // Too many rows of a subquery, a data exception, or a SIGNAL of a procedure.
        Some("21" | "22" | "45") => SourceError::BadAnswer(cause),
        _ => SourceError::Unavailable(cause),
    }
}

/// Whether an error of the connection says this. The library gives its causes no types.
fn has_text(error: &Error, text: &str) -> bool {
    matches!(error, Error::Io(error) if SourceError::unavailable(error).to_string().contains(text))
}
