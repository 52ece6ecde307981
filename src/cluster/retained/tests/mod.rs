//! Tests of the retained map: its merge laws, and replication over an unreliable network.

mod laws;
pub(crate) mod map;
mod network;
