//! Incremental answers to a peer's requests for retained messages. The map is locked only for short scan
//! steps and may change in between.

use std::collections::VecDeque;
use std::sync::Arc;

use flockmq_mqtt::message::{Body, ReadAhead, Reading, StoredMessage, Wanted, next_wanted};
use flockmq_mqtt::topic::{TopicFilter, TopicName};

use super::replica::{Missing, Replica};
use super::{Lookup, RetainedStore};
use crate::stamp::Stamp;

/// Maximum number of entries found per scan step.
const FOUND_MAX: usize = 128;
/// Maximum number of entries examined per scan step.
const LOOKS_MAX: usize = 1_024;

/// An entry to send; without a message it is a deletion.
pub type Found = (Missing, Option<StoredMessage>);

/// The remainder of the answer to a repair request.
#[derive(Debug)]
pub struct Answer {
    id: u64,
    /// The buckets that are left, with the fingerprints that the peer has.
    buckets: VecDeque<(u8, Vec<u64>)>,
    /// The last topic of the first bucket that was looked at.
    after: Option<TopicName>,
    found: VecDeque<Found>,
    /// Whether to send tombstones only.
    only_deletions: bool,
    ahead: ReadAhead,
}

impl Answer {
    /// Starts the answer to request `id` for these buckets.
    #[must_use]
    pub fn new(id: u64, buckets: Vec<(u8, Vec<u64>)>) -> Self {
        let (buckets, found, ahead) = (buckets.into(), VecDeque::new(), ReadAhead::default());
        Self { id, buckets, after: None, found, only_deletions: false, ahead }
    }

    /// Starts an answer that contains tombstones only.
    #[must_use]
    pub fn of_deletions(id: u64, buckets: Vec<(u8, Vec<u64>)>) -> Self {
        Self { only_deletions: true, ..Self::new(id, buckets) }
    }

    /// The request number.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Looks for the next entries if none is at hand. False when the answer is complete.
    pub fn look(&mut self, replica: &Replica, lookup: &Lookup<'_>) -> bool {
        let mut missing = Vec::new();
        let mut looks = LOOKS_MAX;
        while self.found.is_empty() && missing.is_empty() && 0 < looks {
            let Some((bucket, have)) = self.buckets.front() else { return false };
            looks = looks.saturating_sub(replica.bucket_len(*bucket).max(1));
            self.after =
                replica.missing(*bucket, self.after.as_ref(), have, FOUND_MAX, LOOKS_MAX, &mut missing);
            if self.after.is_none() {
                self.buckets.pop_front();
            }
        }
        missing.retain(|missing| missing.is_dead || !self.only_deletions);
        let with_message = |missing: Missing| {
            let message = if missing.is_dead { None } else { lookup(&missing.topic) };
            (missing.is_dead || message.is_some()).then_some((missing, message))
        };
        self.found.extend(missing.into_iter().filter_map(with_message));
        true
    }

    /// The next entry at hand.
    #[must_use]
    pub fn first(&self) -> Option<&Found> {
        self.found.front()
    }

    /// The next entry's message, if it has one. Calls `read` to start a disk read when needed.
    pub fn first_body(&mut self, read: impl FnOnce(Vec<Wanted>) -> Arc<Reading>) -> Option<Body> {
        let (_, message) = self.found.front()?;
        let next =
            self.found.iter().filter_map(|(missing, message)| Some((&missing.topic, message.as_ref()?)));
        Some(body_of(message.as_ref()?, next, &mut self.ahead, read))
    }

    /// The entry was sent.
    pub fn pop(&mut self) {
        self.found.pop_front();
    }

    /// Frees the read-ahead buffer while nothing can be sent.
    pub fn pause(&mut self) {
        self.ahead.clear();
    }
}

/// Returns the message's body. If that needs a disk read, also reads ahead for the `next` messages.
fn body_of<'a>(
    message: &StoredMessage,
    next: impl Iterator<Item = (&'a TopicName, &'a StoredMessage)>,
    ahead: &mut ReadAhead,
    read: impl FnOnce(Vec<Wanted>) -> Arc<Reading>,
) -> Body {
    match message {
        StoredMessage::InMemory(message) => Body::Here(Arc::clone(message)),
        StoredMessage::OnDisk(outline) => ahead.get(outline, || read(next_wanted(next))),
    }
}

/// The remainder of the answer to a fetch: the local retained messages that match a peer's new subscription.
#[derive(Debug)]
pub struct FetchAnswer {
    id: u64,
    filter: TopicFilter,
    next: Option<TopicName>,
    found: VecDeque<(TopicName, StoredMessage, Stamp)>,
    is_over: bool,
    ahead: ReadAhead,
}

impl FetchAnswer {
    /// Starts the answer to request `id`.
    #[must_use]
    pub fn new(id: u64, filter: TopicFilter) -> Self {
        let (found, ahead) = (VecDeque::new(), ReadAhead::default());
        Self { id, filter, next: None, found, is_over: false, ahead }
    }

    /// The request number.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Looks for some more if nothing is at hand. False when the answer is complete.
    pub fn look(&mut self, store: &dyn RetainedStore) -> bool {
        if self.found.is_empty() && !self.is_over {
            let mut found = Vec::new();
            self.next = store.search(&self.filter, self.next.as_ref(), &mut found);
            self.is_over = self.next.is_none();
            self.found.extend(found);
        }
        !self.found.is_empty() || !self.is_over
    }

    /// The next message and its timestamp. Calls `read` to start a disk read when needed.
    pub fn first(&mut self, read: impl FnOnce(Vec<Wanted>) -> Arc<Reading>) -> Option<(Body, Stamp)> {
        let (_, message, stamp) = self.found.front()?;
        let next = self.found.iter().map(|(topic, message, _)| (topic, message));
        Some((body_of(message, next, &mut self.ahead, read), *stamp))
    }

    /// The message was sent.
    pub fn pop(&mut self) {
        self.found.pop_front();
    }

    /// Frees the read-ahead buffer while nothing can be sent.
    pub fn pause(&mut self) {
        self.ahead.clear();
    }
}
