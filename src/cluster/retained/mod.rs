//! The flock's retained messages: one map from topics to messages and deletions, kept equal on all nodes. Sans-io.
//!
//! Every entry has a [`Stamp`], and the higher one wins; at the same stamp a deletion wins, which is how
//! a node says that something has expired. Merging is therefore commutative, associative and idempotent. A
//! [`Replica`] has the stamps, the deletions and the digests; the messages are its owner's. [`Repair`] decides whom to
//! ask for what is missing.
//!
//! Or (`retained.mode = "fetch"`) each message is kept by the node alone where it was published, a newer one elsewhere makes
//! it go, deletions are everybody's, and a [`Fetch`] asks all nodes for what a new subscription matches.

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

use super::stamp::Stamp;
use crate::message::{Reading, StoredMessage, Wanted};
use crate::topic::{TopicFilter, TopicName};

pub use self::answer::{Answer, FetchAnswer, Found};
pub use self::digest::{BUCKETS, Hashes, bucket_of};
pub use self::fetch::{Fetch, NoRoom, Room};
pub use self::repair::{Ask, Repair};
pub use self::replica::{ABSENCE_MAX, Missing, News, Replica};

/// Finds the message behind an entry that is not a deletion.
pub type Lookup<'a> = dyn Fn(&TopicName) -> Option<StoredMessage> + 'a;

/// Who keeps the retained messages: the broker. The two are changed together, under a lock that is its own.
pub trait RetainedStore: Send + Sync {
    /// Runs a short look at the replica and the messages that belong to it.
    fn look_at(&self, look: &mut dyn FnMut(&Replica, &Lookup<'_>));

    /// Finds some messages that the filter matches, with their stamps, from a topic on or from the beginning; looks at no
    /// more than it may at once. Returns where to go on, or `None` at the end. What has no stamp is the node's own.
    fn search(
        &self,
        filter: &TopicFilter,
        from: Option<&TopicName>,
        found: &mut Vec<(TopicName, StoredMessage, Stamp)>,
    ) -> Option<TopicName>;

    /// Reads messages that are on the disk only, and calls `then` when they are there, unless that is so at once.
    fn read_messages(&self, wanted: Vec<Wanted>, then: Box<dyn FnOnce() + Send>) -> Arc<Reading>;

    /// Runs a short change of what the replica notes about others. Entries are not changed this way.
    fn note(&self, change: &mut dyn FnMut(&mut Replica));
}

/// How an entry came from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// As it was published there: subscribers get it, too.
    Live,
    /// As the answer to a question: it is only kept.
    Repair,
    /// As a part of the answer to the question that a new subscription has made. Deletions are kept.
    Fetched(u64),
}
