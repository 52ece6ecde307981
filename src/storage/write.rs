//! The changes that the broker asks the store to persist.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{Message, Qos};
use flockmq_mqtt::session::Change;
use flockmq_mqtt::session_log::{Head, Later, Spooled, Stamp};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicName};

use super::log::Coverage;
use super::wills::WillWrite;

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
    /// Whether the sync of this write may wait for a few seconds. Nobody is promised anything for a retained message at
    /// QoS 0, and a sync for each value of a sensor wears out an SD card.
    pub(super) fn may_defer_sync(&self) -> bool {
        matches!(self, Self::Retained { message: Some(message), .. } if message.qos() == Qos::AtMostOnce)
    }

    /// Whether this write needs no read of the store and may overtake writes that do.
    pub(super) fn is_independent(&self) -> bool {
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
