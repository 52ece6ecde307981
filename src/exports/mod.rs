//! The public paths of the library, item by item.
//!
//! An item of a `flockmq-*` crate is public only if it is named here, so the crates can share more than the library
//! promises. Items that an embedding program does not need are hidden from the documentation. The code of this
//! package imports from the crates, never from here.
#![allow(deprecated, reason = "exports the deprecated names of earlier versions")]

pub mod auth;
pub mod broker;
pub mod cluster;
pub mod http;
pub mod mosquitto;
pub(crate) mod mqtt;
pub(crate) mod runtime;
pub mod server;
pub mod storage;
