//! The settings of the data directory, and the findings of its check.

#[doc(hidden)]
pub use flockmq_storage::compat::Place;
#[doc(hidden)]
pub use flockmq_storage::{
    AccessFile, Away, Ban, Batch, Condition, Coverage, DataDir, DataDirError, Disk, Engine, Head,
    Incarnation, LastWill, Later, Memory, Moment, OpenBatch, Planned, Recovered, RecoveredSession, Reserve,
    Room, SpentWill, Spooled, Stamp, Store, Ticket, Turn, WillWrite, Write, Writer, check, export, import,
    note_alive, seed, unreadable,
};
#[doc(inline)]
pub use flockmq_storage::{Durability, EngineError, Findings, Settings};
