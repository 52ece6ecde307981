//! Persistence: the data directory, the node's identity, and the store of sessions and messages.
//!
//! The broker pushes typed [`Write`]s into the [`Store`]. A single [`Writer`] thread groups all writes that
//! arrived while it was busy into one commit of an [`Engine`]. docs/internals/storage-format.md describes the
//! format.

mod access_file;
mod backlog;
mod batch;
mod bodies;
#[doc(hidden)]
pub mod compat;
mod copy;
mod counters;
mod disk;
mod early_merge;
mod engine;
mod examine;
mod export;
mod flights;
mod garbage;
mod identity;
mod journals;
mod keys;
mod log;
mod merge_thread;
mod moment;
mod record;
mod recovery;
mod redating;
mod references;
mod remote;
mod repair;
mod reserve;
mod scribe;
mod seed;
mod settings;
mod staging;
mod store;
mod sweep;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod torn;
mod upgrade;
mod wills;
mod write;
mod writer;

pub use access_file::AccessFile;
pub use batch::Batch;
pub use counters::StorageMetrics;
pub use disk::{Disk, unreadable};
pub use engine::{Condition, Engine, EngineError, Memory, RollbackCounters};
pub use examine::{Findings, is_damaged};
pub use export::{check, check_remote, export, export_remote, import, import_remote};
pub use flockmq_mqtt::session_log::{Away, Head, Later, Spooled, Stamp};
pub use identity::{DataDir, DataDirError, Incarnation, note_alive};
pub use log::Coverage;
pub use moment::Moment;
pub use recovery::{Planned, Recovered, RecoveredSession};
pub use remote::{RemoteHeader, RemoteStore};
pub use reserve::{Reserve, Room};
pub use seed::seed;
pub use settings::{Durability, Settings};
pub use store::{OpenBatch, Store, Ticket, Turn};
pub use wills::{LastWill, SpentWill, WillWrite};
pub use write::{Ban, Write};
pub use writer::Writer;
