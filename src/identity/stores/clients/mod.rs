//! The clients of databases and directories, one for each cargo feature.

#[cfg(feature = "ldap")]
mod ldap;
#[cfg(feature = "ldap")]
mod ldap_relay;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "mysql")]
mod mysql_relay;
mod pool;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sql;

use super::ServerKind;
use super::settings::{Requests, StoreSettings};
use crate::CommonSettings;
use crate::source::{OpenError, Source, SourceError};

/// Most bytes that are read for one answer, whose values may have 1 MiB. The rest is the protocol's.
#[cfg(any(feature = "ldap", feature = "mysql", feature = "postgres"))]
const WIRE_BYTES_MAX: usize = 2 * crate::source::ANSWER_BYTES_MAX;

/// Creates the source; `None` if its client is not built in.
pub(super) fn open(
    settings: &StoreSettings,
    common: &CommonSettings,
) -> Option<Result<Box<dyn Source>, OpenError>> {
    let StoreSettings { server, requests } = settings;
    match (server.kind, requests) {
        #[cfg(feature = "ldap")]
        (ServerKind::Ldap, Requests::Ldap(search)) => Some(ldap::open(server, search, common)),
        #[cfg(feature = "mysql")]
        (ServerKind::MySql, Requests::Sql(queries)) => {
            Some(mysql::MySql::new(server).map(|client| sql::open(client, server, queries, common)))
        }
        #[cfg(feature = "postgres")]
        (ServerKind::Postgres, Requests::Sql(queries)) => Some(
            postgres::Postgres::new(server, queries, common)
                .map(|client| sql::open(client, server, queries, common)),
        ),
        #[cfg(feature = "redis")]
        (ServerKind::Redis, Requests::Redis(commands)) => Some(redis::open(server, commands, common)),
        _ => None,
    }
}

/// The failure of a request whose answer was not read to its end.
fn too_large() -> SourceError {
    SourceError::BadAnswer("the response has more than 1 MiB".into())
}

#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
fn unusable(error: impl ToString) -> OpenError {
    OpenError(error.to_string())
}
