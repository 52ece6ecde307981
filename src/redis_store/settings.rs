//! The address of a Redis, and the place of one node's store in it.

use std::fmt;

use flockmq_databases::redis::RedisConnector;

/// The demand that Redis syncs each write to its disk before it answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// The configuration of Redis has to show it.
    Verified,
    /// A Redis that hides its configuration is trusted to do it.
    Assumed,
    /// Redis may sync at any time, or never.
    Optional,
}

/// Settings of one node's store.
#[derive(Clone)]
pub struct Settings {
    /// The server that has the store.
    pub server: RedisConnector,
    /// The first part of each key.
    pub prefix: String,
    /// The second part of each key.
    pub node_name: String,
    /// The durability that is demanded of Redis.
    pub fsync: Fsync,
    /// Bytes below `maxmemory` from which new messages are refused; `None` for a tenth of it.
    pub reserve: Option<u64>,
}

impl Settings {
    /// The name of one of the node's keys. The braces keep all of them on one shard behind a proxy.
    pub(crate) fn key(&self, part: &str) -> String {
        format!("{}:{{{}}}:{part}", self.prefix, self.node_name)
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.key("*"), self.server)
    }
}
