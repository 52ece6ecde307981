//! The URLs of databases, and the connections to PostgreSQL and Redis that identity sources, bridges and the store
//! share. This crate knows nothing of users, messages or pools.

mod allowance;
mod options;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
pub mod redis;
mod server;
#[cfg(test)]
mod url_tests;

pub use allowance::{Allowance, Metered};
pub use server::{Address, PostgresSettings, SentinelSettings, ServerKind, ServerSettings, with_tls_hint};
