//! Sources that store users: SQL databases, Redis, directories and files. Only `clients` has sockets and depends on
//! cargo features.

#[cfg(any(feature = "ldap", feature = "mysql", feature = "postgres", feature = "redis"))]
mod clients;
mod dynsec;
mod file;
pub mod layouts;
mod redis_command;
mod settings;
mod sql_query;

pub use dynsec::DynamicSecurity;
pub use file::{FileLayout, FileSettings};
pub use flockmq_databases::{ServerKind, ServerSettings};
pub use redis_command::RedisCommand;
pub use settings::{LdapSettings, RedisSettings, Requests, SqlSettings, StoreSettings};
pub use sql_query::SqlQuery;
