//! The retained messages that a standby keeps for its owners in fetch mode. They are in memory, and no client sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::{Arrival, NodeId, Stamp};
use flockmq_mqtt::message::{Message, Publication};
use flockmq_mqtt::topic::{TopicName, TopicRef};

use super::{Full, Outcome, Retained};

/// The copies by topic.
#[derive(Default)]
pub(super) struct RetainedCopies {
    by_topic: BTreeMap<TopicName, RetainedCopy>,
    /// Copies with an expiry, soonest first.
    expiring: BTreeSet<(Instant, TopicName)>,
    bytes: usize,
}

struct RetainedCopy {
    owner: NodeId,
    stamp: Stamp,
    message: Arc<Message>,
}

impl RetainedCopies {
    /// Drops the topic's copy unless it is newer than this write.
    pub(super) fn supersede(&mut self, topic: TopicRef<'_>, stamp: Stamp) {
        if self.by_topic.get(topic.as_str()).is_some_and(|copy| copy.stamp <= stamp) {
            self.remove(&topic.into());
        }
    }

    fn insert(&mut self, now: Instant, copy: RetainedCopy, bytes_max: usize) -> Result<(), Full> {
        while let Some((_, expired)) = self.expiring.first().filter(|(at, _)| *at <= now).cloned() {
            self.remove(&expired);
        }
        let topic = copy.message.topic().clone();
        self.supersede(topic.as_ref(), copy.stamp);
        if self.by_topic.contains_key(&topic) {
            return Ok(());
        }
        if bytes_max < self.bytes + copy.message.bytes() {
            return Err(Full);
        }
        self.bytes += copy.message.bytes();
        self.expiring.extend(copy.message.expires_at().map(|at| (at, topic.clone())));
        self.by_topic.insert(topic, copy);
        Ok(())
    }

    fn take(&mut self, owner: NodeId) -> Vec<RetainedCopy> {
        let owned = self.by_topic.iter().filter(|(_, copy)| copy.owner == owner);
        let topics: Vec<TopicName> = owned.map(|(topic, _)| topic.clone()).collect();
        topics.iter().filter_map(|topic| self.remove(topic)).collect()
    }

    fn remove(&mut self, topic: &TopicName) -> Option<RetainedCopy> {
        let copy = self.by_topic.remove(topic)?;
        self.bytes -= copy.message.bytes();
        if let Some(at) = copy.message.expires_at() {
            self.expiring.remove(&(at, topic.clone()));
        }
        Some(copy)
    }
}

impl Retained {
    /// Keeps a copy of an owner's message, unless a newer write is known.
    pub(crate) fn keep_copy(&self, now: Instant, owner: NodeId, publication: &Publication<'_>, stamp: Stamp) {
        let bytes_max = self.settings().bytes_max.min(self.settings().memory_max);
        let mut store = self.store.write();
        if store.stamp(&publication.topic.into()).is_some_and(|known| stamp <= known) {
            return;
        }
        let copy = RetainedCopy { owner, stamp, message: publication.to_message() };
        if store.copies.insert(now, copy, bytes_max).is_err() {
            self.context.metrics.retained_refused.inc();
        }
    }

    pub(super) fn forget_owner(&self, owner: NodeId) {
        let _copies = self.store.write().copies.take(owner);
    }

    /// Makes an owner's messages this node's own, and returns their number.
    pub(super) fn adopt_owner(&self, now: Instant, owner: NodeId) -> usize {
        let copies = self.store.write().copies.take(owner);
        for RetainedCopy { stamp, message, .. } in &copies {
            if self.apply(now, &message.publication(), *stamp, Arrival::Repair, false) == Outcome::Refused {
                self.context.metrics.retained_refused.inc();
            }
        }
        self.update_gauges();
        copies.len()
    }
}
