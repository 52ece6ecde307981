//! The way in for users of mosquitto: reads its configuration and its persistence file, and produces the text of
//! a configuration and the contents of a data directory. docs/from-mosquitto.md is the manual.
//!
//! A node never calls this module. Password hashes and ACL files, which a node reads itself, are in `auth`.

mod contents;
mod database;
mod host;
mod lines;
mod passwords;
mod process;
mod setup;
mod translation;

pub use contents::{Contents, Tally};
pub use database::{Database, DatabaseError};
pub use host::{Host, ThisHost};
pub use lines::{ImportError, Note, Weight};
pub use process::Running;
pub use translation::{CopiedFile, Target, Translation};

#[cfg(test)]
mod tests;
