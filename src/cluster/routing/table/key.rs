//! Route keys (filter, share group and class), and the changes, deltas and snapshots built from them.

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::topic::{FilterRef, ShareName, TopicFilter};

use super::position::Digest;
use crate::hash::{FNV_OFFSET, fnv, mix};
use crate::node_id::NodeId;

/// One element of the replicated set. Together with its owner it is a route.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RouteKey {
    /// Messages whose Topic Name this matches go to the owner.
    pub filter: TopicFilter,
    /// The shared subscription group, or `None` for an ordinary subscription.
    pub share: Option<ShareName>,
    /// Whether a persistent session holds it, so that messages are worth keeping while the owner is away.
    pub durable: bool,
}

/// Flags, whether there is a share group, and two lengths.
const ENCODED_OVERHEAD: usize = 8;

const FLAG_DURABLE: u8 = 1;
const FLAG_SHARED: u8 = 2;

impl RouteKey {
    /// The route's part in a digest: FNV-1a of the canonical bytes, then MurmurHash3's final mix.
    ///
    /// Canonical bytes: one flag byte (1 durable, 2 shared); when shared, the group's length as two bytes, big end
    /// first, and the group; the filter.
    #[must_use]
    pub fn hash64(&self) -> u64 {
        self.borrowed().hash64()
    }

    /// Upper bound of the bytes that it takes in a frame.
    #[must_use]
    pub fn encoded_len_max(&self) -> usize {
        self.borrowed().encoded_len_max()
    }

    pub(crate) fn borrowed(&self) -> RouteRef<'_> {
        RouteRef { filter: FilterRef::from(&self.filter), share: self.share.as_ref(), durable: self.durable }
    }
}

/// A borrowed [`RouteKey`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct RouteRef<'a> {
    pub(crate) filter: FilterRef<'a>,
    pub(crate) share: Option<&'a ShareName>,
    pub(crate) durable: bool,
}

impl RouteRef<'_> {
    pub(crate) fn to_key(self) -> RouteKey {
        RouteKey { filter: self.filter.to_filter(), share: self.share.cloned(), durable: self.durable }
    }

    pub(crate) fn hash64(self) -> u64 {
        let flags =
            if self.durable { FLAG_DURABLE } else { 0 } | if self.share.is_some() { FLAG_SHARED } else { 0 };
        let mut hash = fnv(FNV_OFFSET, &[flags]);
        if let Some(share) = self.share {
            // A share name is part of a filter, so its length fits into 16 bits; the lossless cast needs no care.
            let len = (share.as_str().len() as u64).to_be_bytes();
            hash = fnv(hash, &len[6..]);
            hash = fnv(hash, share.as_str().as_bytes());
        }
        mix(fnv(hash, self.filter.as_str().as_bytes()))
    }

    pub(super) fn encoded_len_max(self) -> usize {
        self.text_len() + ENCODED_OVERHEAD
    }

    pub(super) fn text_len(self) -> usize {
        self.filter.as_str().len() + self.share.map_or(0, |share| share.as_str().len())
    }
}

/// One numbered entry of an owner's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The owner now has this route.
    Advertise(RouteKey),
    /// The owner no longer has it.
    Withdraw(RouteKey),
}

impl Change {
    /// The route that changes.
    #[must_use]
    pub fn key(&self) -> &RouteKey {
        match self {
            Change::Advertise(key) | Change::Withdraw(key) => key,
        }
    }
}

/// A gapless range of one owner's log: the changes numbered `since.seq + 1 ..= since.seq + changes.len()`.
///
/// An empty delta still states that the owner has reached `since`. `since.seq == 0` starts an incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    /// The owner of the log.
    pub owner: NodeId,
    /// The start position. The receiver must already have everything up to it.
    pub since: LogPosition,
    /// In the order of their numbers.
    pub changes: Vec<Change>,
}

impl Delta {
    /// The log position after the delta's last change.
    #[must_use]
    pub fn end(&self) -> LogPosition {
        let seq = self.since.seq.saturating_add(self.changes.len() as u64);
        LogPosition { incarnation: self.since.incarnation, seq }
    }
}

/// All routes of one owner at one position. Takes the place of everything known of that owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The owner of the routes.
    pub owner: NodeId,
    /// The prefix of the owner's log that they are the result of.
    pub position: LogPosition,
    /// The routes, in arbitrary order.
    pub keys: Vec<RouteKey>,
}

/// Adds these routes to a digest's hash.
#[must_use]
pub fn add_hashes(hash: u64, keys: &[RouteKey]) -> u64 {
    keys.iter().fold(hash, |sum, key| sum.wrapping_add(key.hash64()))
}

impl Snapshot {
    /// The digest that a table has after taking it.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let hash = add_hashes(0, &self.keys);
        Digest { position: self.position, count: self.keys.len() as u64, hash }
    }
}
