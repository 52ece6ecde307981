//! The bodies of the targets. Empty in a build without the whole broker.
#![cfg(feature = "flockmq")]

#[path = "../src/lib.rs"]
mod targets;

pub use targets::*;
