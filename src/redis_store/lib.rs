//! Redis as the store of one node. This crate knows nothing of sessions or of other nodes.
//!
//! All calls block, as those to a disk do. docs/internals/storage-format.md describes the keys.

mod client;
mod connection;
mod requirements;
#[cfg(test)]
mod server_tests;
mod settings;
mod store;
mod tail;
#[doc(hidden)]
pub mod test_server;

pub use connection::{Connection, RedisError, connector};
pub use settings::{Fsync, Settings};
pub use store::RedisStore;
