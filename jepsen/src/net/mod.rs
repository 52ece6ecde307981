//! A private network: each node has a namespace with up to two interfaces.
//!
//! Clients reach a node through `eth0`, which is attached to a bridge, regardless of partitions. Nodes reach
//! each other through the same bridge, where nft can block any direction between two nodes. If a cell needs
//! degraded links, nodes use `mesh0` instead, which is attached to a switch in this process.

pub(crate) mod air;
mod namespaces;
mod switch;

pub(crate) use namespaces::{Network, Traffic, available, client_address, mesh_address, mqtt};
