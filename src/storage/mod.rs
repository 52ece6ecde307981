//! What outlives the process: the data directory, the node's identity, and the store of sessions and messages.
//!
//! The broker pushes typed [`Write`]s into the [`Store`]; one [`Writer`] on a thread of its own puts all that came while
//! it was busy into one commit of an [`Engine`]. docs/internals/storage-format.md has the bytes.

mod backlog;
mod batch;
mod bodies;
mod copy;
mod disk;
mod engine;
mod examine;
mod export;
mod flights;
mod garbage;
mod identity;
mod journals;
mod keys;
mod record;
mod recovery;
mod redating;
mod repair;
mod reserve;
mod scribe;
mod settings;
mod store;
#[cfg(test)]
pub(crate) mod tests;
mod upgrade;
mod wills;
mod writer;

pub use batch::Batch;
pub use disk::{Disk, unreadable};
pub use engine::{Condition, Engine, EngineError, Memory};
pub use examine::Findings;
pub use export::{check, export, import};
pub use identity::{DataDir, DataDirError, Incarnation, note_alive};
pub use recovery::{Planned, Recovered, RecoveredSession};
pub use reserve::{Reserve, Room};
pub use settings::{Durability, Settings};
pub use store::{Store, Ticket, Turn};
pub use wills::{LastWill, SpentWill, WillWrite};
pub use writer::Writer;

use std::sync::Arc;
use std::time::Instant;

use crate::log_position::LogPosition;
use crate::message::Message;
use crate::session::{Change, ClientId, Snapshot};
use crate::topic::{SubscriptionFilter, TopicName};

/// The same moment by the clock that only grows and by the wall.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// For everything in memory.
    pub now: Instant,
    /// For everything on disk, in milliseconds since 1970.
    pub unix_ms: u64,
}

/// When something was written, and where: by the nodes' clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The hybrid logical clock.
    pub time: u64,
    /// The Node Id.
    pub node: u128,
}

/// A message that another node has to get and does not keep yet.
#[derive(Clone, Debug)]
pub struct Spooled {
    /// The other node's Node Id.
    pub peer: u128,
    /// Its place.
    pub place: LogPosition,
    /// The number in its message id.
    pub seq: u64,
    /// With which it was retained, if it was.
    pub stamp: Option<Stamp>,
    /// The shared subscription that it is for; `None`: for all subscriptions there.
    pub share: Option<Arc<SubscriptionFilter>>,
    /// When it is not kept any longer.
    pub until: Instant,
    /// The message.
    pub message: Arc<Message>,
}

/// A message that waits for its time.
#[derive(Clone, Debug)]
pub struct Later {
    /// The message.
    pub message: Arc<Message>,
    /// The User Name of its publisher, empty for an anonymous client; `None` when nobody has noted it.
    pub author: Option<Arc<str>>,
}

/// What a session is besides its subscriptions and messages.
#[derive(Clone, Debug)]
pub struct Head {
    /// Whose it is.
    pub client: ClientId,
    /// When and where the client connected last.
    pub epoch: Stamp,
    /// The epoch with which a Clean Start began the session.
    pub clean_since: Option<Stamp>,
    /// What runs out while the client has no connection. Else its Will and the session's time begin to count when that is
    /// lost, which it is at the latest with the node.
    pub away: Option<Away>,
    /// Only what is neither a subscription nor a message.
    pub snapshot: Box<Snapshot>,
}

/// When it ends that a client is waited for.
#[derive(Clone, Copy, Debug)]
pub struct Away {
    /// When the session ends; `None` when it is kept for ever.
    pub ends_at: Option<Instant>,
    /// When the Will is published, if there is one.
    pub will_at: Option<Instant>,
}

/// The last word on somebody who may not connect, or may again.
#[derive(Clone, Debug)]
pub struct Ban {
    /// Whom it is for.
    pub who: String,
    /// When and where it was said.
    pub stamp: Stamp,
    /// When it is over; `None`: never.
    pub until: Option<Instant>,
    /// For people.
    pub reason: String,
    /// The ban is over before its time.
    pub is_lifted: bool,
}

/// One thing to write down. Sessions have numbers that are never used again.
#[derive(Debug)]
pub enum Write {
    /// A session began, or is another one besides its subscriptions and messages.
    Head {
        /// The session's number.
        session: u64,
        /// What it is now.
        head: Head,
    },
    /// What has changed of a session.
    Changes {
        /// The session's number.
        session: u64,
        /// In their order.
        changes: Vec<Change>,
    },
    /// A session has ended, and everything in it.
    Ended {
        /// The session's number.
        session: u64,
    },
    /// What is kept for a topic now: a message, or the stamp of its deletion, or nothing.
    Retained {
        /// The topic.
        topic: TopicName,
        /// When that was written, in a cluster.
        stamp: Option<Stamp>,
        /// The message.
        message: Option<Arc<Message>>,
    },
    /// A message waits for its time.
    Delayed {
        /// Its number among those; never used again.
        serial: u64,
        /// Its time.
        due: Instant,
        /// The message, and whose it is.
        later: Later,
    },
    /// A message does not wait any longer.
    Undelayed {
        /// Its number.
        serial: u64,
    },
    /// A message waits for another node.
    Spooled(Spooled),
    /// The other node has it, or it was given up.
    Unspooled {
        /// The other node's Node Id.
        peer: u128,
        /// Its place.
        place: LogPosition,
    },
    /// This node has taken everything up to here that another one has entrusted to it.
    Taken {
        /// That node's Node Id.
        from: u128,
        /// The place.
        place: LogPosition,
    },
    /// What the persistent sessions of another node want has changed.
    Wanted {
        /// That node's Node Id.
        peer: u128,
        /// How far that node has got with its changes.
        place: LogPosition,
        /// Each subscription, and whether it is there now; in the order of the changes.
        changes: Vec<(SubscriptionFilter, bool)>,
    },
    /// What they wanted before that node got so far is not wanted any more, unless it was said again since.
    Unwanted {
        /// That node's Node Id.
        peer: u128,
        /// How far.
        before: LogPosition,
    },
    /// Somebody may not connect, or may again.
    Banned(Ban),
    /// There is nothing more to say of somebody.
    Unbanned {
        /// As in [`Ban`].
        who: String,
    },
    /// Something about a Will that is in no session.
    Will(WillWrite),
}

impl Write {
    /// Whether it can be written without reading what is there, and before others that cannot.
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
            | Self::Will(_) => true,
        }
    }
}
