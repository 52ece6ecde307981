//! The way in for users of comqtt: reads its sessions and messages from Redis. A node never calls this module.
//!
//! The records take the form of mosquitto's, from which the contents of a store are built.

mod dump;
mod records;

pub use dump::Dump;
