//! The clients of databases and directories, one for each cargo feature.

#[cfg(feature = "ldap")]
mod ldap;
#[cfg(feature = "mysql")]
mod mysql;
mod pool;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sql;

use super::server::ServerKind;
use super::settings::{Requests, StoreSettings};
use crate::CommonSettings;
use crate::source::{OpenError, Source};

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
            Some(mysql::MySql::new(server, common).map(|client| sql::open(client, server, queries, common)))
        }
        #[cfg(feature = "postgres")]
        (ServerKind::Postgres, Requests::Sql(queries)) => Some(
            postgres::Postgres::new(server, common).map(|client| sql::open(client, server, queries, common)),
        ),
        #[cfg(feature = "redis")]
        (ServerKind::Redis, Requests::Redis(commands)) => Some(redis::open(server, commands, common)),
        _ => None,
    }
}
