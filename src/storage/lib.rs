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
mod engine;
mod examine;
mod export;
mod flights;
mod garbage;
mod identity;
mod journals;
mod keys;
mod log;
mod record;
mod recovery;
mod redating;
mod repair;
mod reserve;
mod scribe;
mod seed;
mod settings;
mod store;
#[cfg(test)]
mod tests;
#[cfg(unix)]
#[doc(hidden)]
pub mod torn;
mod upgrade;
mod wills;
mod writer;

use std::sync::Arc;
use std::time::Instant;

pub use access_file::AccessFile;
pub use batch::Batch;
pub use counters::StorageMetrics;
pub use disk::{Disk, unreadable};
pub use engine::{Condition, Engine, EngineError, Memory};
pub use examine::Findings;
pub use export::{check, export, import};
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::Message;
use flockmq_mqtt::session::Change;
pub use flockmq_mqtt::session_log::{Away, Head, Later, Spooled, Stamp};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicName};
pub use identity::{DataDir, DataDirError, Incarnation, note_alive};
pub use log::Coverage;
pub use recovery::{Planned, Recovered, RecoveredSession};
pub use reserve::{Reserve, Room};
pub use seed::seed;
pub use settings::{Durability, Settings};
pub use store::{OpenBatch, Store, Ticket, Turn};
pub use wills::{LastWill, SpentWill, WillWrite};
pub use writer::Writer;

/// One instant on both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// For everything in memory.
    pub now: Instant,
    /// For everything on disk, in milliseconds since 1970.
    pub unix_ms: u64,
}

/// The latest state of a ban, active or lifted.
#[derive(Clone, Debug)]
pub struct Ban {
    /// The target of the ban.
    pub who: String,
    /// The timestamp of the latest change.
    pub stamp: Stamp,
    /// The expiry time; `None` for a permanent ban.
    pub until: Option<Instant>,
    /// A human-readable reason.
    pub reason: String,
    /// The ban was lifted before it expired.
    pub is_lifted: bool,
}

/// One change to persist. Session numbers are never reused.
#[derive(Debug)]
pub enum Write {
    /// A session was created, or its head changed.
    Head {
        /// The session's number.
        session: u64,
        /// The new head.
        head: Head,
    },
    /// Incremental changes to a session.
    Changes {
        /// The session's number.
        session: u64,
        /// The changes, in order.
        changes: Vec<Change>,
    },
    /// A session has ended; deletes all its entries.
    Ended {
        /// The session's number.
        session: u64,
    },
    /// A topic's current retained state: a message, a tombstone (timestamp only), or nothing.
    Retained {
        /// The topic.
        topic: TopicName,
        /// The timestamp of the write, in a cluster.
        stamp: Option<Stamp>,
        /// The message.
        message: Option<Arc<Message>>,
    },
    /// Adds a delayed message.
    Delayed {
        /// The delayed message's serial number; never reused.
        serial: u64,
        /// The time to publish it.
        due: Instant,
        /// The message and its publisher.
        later: Later,
    },
    /// Removes a delayed message.
    Undelayed {
        /// Its number.
        serial: u64,
    },
    /// Spools a message for another node.
    Spooled(Spooled),
    /// Removes a spooled message, which the other node has stored or which was discarded.
    Unspooled {
        /// The other node's Node Id.
        peer: u128,
        /// The position in the peer's queue.
        place: LogPosition,
    },
    /// The watermark up to which this node has taken the messages that another node spooled for it.
    Taken {
        /// That node's Node Id.
        from: u128,
        /// The last position taken.
        place: LogPosition,
    },
    /// The subscriptions of another node's persistent sessions have changed.
    Wanted {
        /// That node's Node Id.
        peer: u128,
        /// The position in that node's log of changes.
        place: LogPosition,
        /// Each subscription, and whether it is there now; in the order of the changes.
        changes: Vec<(SubscriptionFilter, bool)>,
    },
    /// Removes that node's subscriptions last recorded before a log position.
    Unwanted {
        /// That node's Node Id.
        peer: u128,
        /// The log position.
        before: LogPosition,
    },
    /// A ban was added or lifted.
    Banned(Ban),
    /// Deletes the record of a ban.
    Unbanned {
        /// As in [`Ban`].
        who: String,
    },
    /// A change to a Will that is stored outside any session.
    Will(WillWrite),
    /// The replicas that have everything that this store has acknowledged.
    Coverage(Coverage),
    /// The cluster's record of adopted nodes, in its own encoding.
    Adoptions(Vec<u8>),
}

impl Write {
    /// Whether this write needs no read of the store and may overtake writes that do.
    fn is_independent(&self) -> bool {
        match self {
            Self::Head { .. }
            | Self::Changes { .. }
            | Self::Ended { .. }
            | Self::Wanted { .. }
            | Self::Unwanted { .. } => false,
            Self::Retained { .. }
            | Self::Delayed { .. }
            | Self::Undelayed { .. }
            | Self::Spooled(_)
            | Self::Unspooled { .. }
            | Self::Taken { .. }
            | Self::Banned(_)
            | Self::Unbanned { .. }
            | Self::Coverage(_)
            | Self::Adoptions(_)
            | Self::Will(_) => true,
        }
    }
}
