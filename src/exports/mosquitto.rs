//! Reads the files of mosquitto, and turns them into a configuration and a data directory.

pub use flockmq_import::mosquitto::{
    Contents, CopiedFile, Database, DatabaseError, Host, ImportError, Launch, Note, Program, Running, Tally,
    Target, ThisHost, Translation, Version, Weight,
};
