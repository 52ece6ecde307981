//! The entries of a session log, and the values that the data directory shares with it.

use std::sync::Arc;
use std::time::Instant;

use crate::log_position::LogPosition;
use crate::message::Message;
use crate::session::{Change, ClientId, Queued, Snapshot};
use crate::topic::SubscriptionFilter;

/// One change to the state that must outlive a node. Sessions are named by their numbers at the owner.
#[derive(Debug)]
pub enum Entry {
    /// A session has become persistent. Its head and its contents follow.
    Begun(u64),
    /// A session's head has changed.
    Head(u64, Box<Head>),
    /// A session's subscriptions or messages have changed.
    Changes(u64, Vec<Change>),
    /// A session has ended.
    Ended(u64),
    /// A delayed message was accepted: its serial number and the time to publish it.
    Delayed(u64, Instant, Later),
    /// The delayed message with this serial number is gone.
    Undelayed(u64),
    /// A message waits for another node.
    Spooled(Box<Spooled>),
    /// The message at this position no longer waits for this node.
    Unspooled(u128, LogPosition),
    /// The owner has taken the messages that this node spooled for it, up to the position.
    Taken(u128, LogPosition),
    /// The owner begins to restate everything, for standbys that lack the start of the log.
    FillBegun,
    /// One session, restated.
    Restated(u64, Box<Restated>),
    /// Queued messages of a restated session, by position.
    Supplied(u64, Vec<(u64, Queued)>),
    /// Everything has been restated.
    FillEnded,
    /// A session has taken over a staged queue. The messages at these positions, and those of its
    /// [`Change::Transferred`], must be supplied.
    Awaited(u64, Vec<u64>),
    /// A client without a persistent session has connected with a Will, which is all that the snapshot has. Its number is from
    /// the sequence of the sessions, and [`Entry::Ended`] removes it.
    #[doc(hidden)]
    Will(u64, Box<Head>),
}

/// A session as it is now, without the contents of its queue.
#[derive(Debug)]
pub struct Restated {
    /// The head.
    pub head: Head,
    /// The subscriptions and the exchanges in flight.
    pub changes: Vec<Change>,
    /// The positions of the queued messages.
    pub places: Vec<u64>,
}

/// A cluster-wide timestamp: hybrid logical time and the writing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The hybrid logical clock.
    pub time: u64,
    /// The Node Id.
    pub node: u128,
}

impl From<(u64, u128)> for Stamp {
    fn from((time, node): (u64, u128)) -> Self {
        Self { time, node }
    }
}

impl From<Stamp> for (u64, u128) {
    fn from(stamp: Stamp) -> Self {
        (stamp.time, stamp.node)
    }
}

/// A message for another node that has not yet stored it.
#[derive(Clone, Debug)]
pub struct Spooled {
    /// The other node's Node Id.
    pub peer: u128,
    /// The position in the peer's queue.
    pub place: LogPosition,
    /// The number in its message id.
    pub seq: u64,
    /// The retained message's timestamp, if the message was retained.
    pub stamp: Option<Stamp>,
    /// The target shared subscription; `None` for all subscriptions on that node.
    pub share: Option<Arc<SubscriptionFilter>>,
    /// The time at which the entry is discarded.
    pub until: Instant,
    /// The message.
    pub message: Arc<Message>,
}

/// A delayed message.
#[derive(Clone, Debug)]
pub struct Later {
    /// The message.
    pub message: Arc<Message>,
    /// The publisher's User Name, empty for an anonymous client; `None` if not recorded.
    pub author: Option<Arc<str>>,
}

/// A session's state apart from its subscriptions and messages.
#[derive(Clone, Debug)]
pub struct Head {
    /// The session's Client Identifier.
    pub client: ClientId,
    /// When and where the client connected last.
    pub epoch: Stamp,
    /// The epoch with which a Clean Start began the session.
    pub clean_since: Option<Stamp>,
    /// The deadlines of an offline client. `None` while it is connected: Will Delay and Session Expiry then
    /// start when the connection is lost, at the latest when the node stops.
    pub away: Option<Away>,
    /// The session snapshot, without subscriptions and messages.
    pub snapshot: Box<Snapshot>,
}

/// The deadlines of an offline client.
#[derive(Clone, Copy, Debug)]
pub struct Away {
    /// When the session ends; `None` when it is kept for ever.
    pub ends_at: Option<Instant>,
    /// When the Will is published, if there is one.
    pub will_at: Option<Instant>,
}

impl Head {
    /// Encodes the snapshot, with the deadlines of an offline client as the time that remains.
    #[must_use]
    pub fn encode_snapshot(&self, now: Instant) -> Vec<u8> {
        let mut snapshot = (*self.snapshot).clone();
        if let Some(Away { ends_at, will_at }) = self.away {
            let left = |at: Instant| at.saturating_duration_since(now);
            snapshot.ends_in = ends_at.map(left);
            snapshot.will = snapshot.will.take().map(|(will, delay)| (will, will_at.map_or(delay, left)));
        }
        snapshot.give_piece(now, usize::MAX).unwrap_or_default()
    }
}
