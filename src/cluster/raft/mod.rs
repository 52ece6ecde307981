//! Raft mode: a replicated log decides which nodes are in, which node may connect a client, and which standby adopts a
//! dead node. Sessions, routes and messages travel as in gossip mode. docs/internals/raft.md has the design.
//!
//! Everything outside `driver` is sans-io. Only `driver::engine` knows the Raft library.
#![cfg_attr(not(feature = "raft"), allow(dead_code, reason = "only the engine calls some of the code"))]

mod claims;
mod command;
mod compression;
pub(super) mod driver;
mod founding;
mod frame;
mod journal;
mod leases;
mod log;
mod proposals;
mod replica;
mod roles;
mod table;
#[cfg(all(test, feature = "raft"))]
mod tests;
