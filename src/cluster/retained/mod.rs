//! The cluster's retained messages: a map from topics to messages and tombstones, replicated on all nodes.
//! Sans-io.
//!
//! Every entry has a [`Stamp`], and the higher one wins. On a tie the tombstone wins, which is how expiry is
//! replicated. Merging is therefore commutative, associative and idempotent. A [`Replica`] holds the
//! timestamps, tombstones and digests; its owner holds the messages. [`Repair`] decides which peer to ask for
//! missing entries.
//!
//! With `retained.mode = "fetch"`, each message is instead stored only on the node where it was published,
//! until a newer one elsewhere invalidates it. Tombstones are still replicated, and a [`Fetch`] asks all
//! nodes for the messages that match a new subscription.

mod answer;
mod digest;
pub mod driver;
mod fetch;
pub mod frame;
mod repair;
mod replica;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::message::{Reading, StoredMessage, Wanted};
use flockmq_mqtt::topic::{TopicFilter, TopicName};

pub use self::answer::{Answer, FetchAnswer, Found};
pub use self::digest::{BUCKETS, Hashes, bucket_of};
pub use self::fetch::{Fetch, NoRoom, Room};
pub use self::repair::{Ask, Repair};
pub use self::replica::{ABSENCE_MAX, Missing, News, Replica};
use super::node_id::NodeId;
use super::stamp::Stamp;

/// Finds the message behind an entry that is not a deletion.
pub type Lookup<'a> = dyn Fn(&TopicName) -> Option<StoredMessage> + 'a;

/// The store of retained messages, implemented by the broker. The replica and the messages change together
/// under the store's lock.
pub trait RetainedStore: Send + Sync {
    /// Runs a short read-only closure on the replica and its messages.
    fn look_at(&self, look: &mut dyn FnMut(&Replica, &Lookup<'_>));

    /// Finds a bounded batch of messages that match the filter, with their timestamps, starting at `from` or
    /// at the beginning. Returns the topic to resume at, or `None` at the end. Messages without a timestamp
    /// are local to the node.
    fn search(
        &self,
        filter: &TopicFilter,
        from: Option<&TopicName>,
        found: &mut Vec<(TopicName, StoredMessage, Stamp)>,
    ) -> Option<TopicName>;

    /// Reads messages that are only on disk. Calls `then` on completion, unless they are available
    /// immediately.
    fn read_messages(&self, wanted: Vec<Wanted>, then: Box<dyn FnOnce() + Send>) -> Arc<Reading>;

    /// Runs a short update of the replica's bookkeeping about peers. Must not be used to change messages.
    fn note(&self, change: &mut dyn FnMut(&mut Replica));

    /// Drops the copies that this node keeps of a peer's messages in fetch mode.
    fn drop_copies(&self, _owner: NodeId) {}

    /// Makes the copies of a peer's messages this node's own, and returns their number.
    fn adopt_copies(&self, _now: Instant, _owner: NodeId) -> usize {
        0
    }
}

/// The connection on which a retained PUBLISH has come.
#[derive(Clone, Copy, Debug)]
pub struct RetainingClient {
    /// The start of the connection.
    pub epoch: Stamp,
    /// Whether standbys have its session.
    pub has_copies: bool,
}

/// The way in which an entry arrived from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// A live publish, which is also delivered to subscribers.
    Live,
    /// Part of a repair answer; stored but not delivered.
    Repair,
    /// Part of the answer to the fetch with this number. Tombstones are stored.
    Fetched(u64),
}
