//! A map with its messages, as the broker has them, for tests of this module and of the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::message::{Message, Publication, Qos, StoredMessage, Tag};
use flockmq_mqtt::topic::{TopicFilter, TopicName, TopicRef};

use crate::node_id::NodeId;
use crate::retained::{Lookup, News, Replica};
use crate::stamp::Stamp;

/// Replica and messages, kept together.
pub(crate) struct Map {
    pub(crate) replica: Replica,
    messages: BTreeMap<TopicName, Arc<Message>>,
    /// Messages that are kept at most.
    pub(crate) messages_max: usize,
}

impl Map {
    pub(crate) fn new(me: NodeId) -> Self {
        Self { replica: Replica::new(me), messages: BTreeMap::new(), messages_max: usize::MAX }
    }

    /// Stores a message, or a tombstone if the payload is empty, unconditionally.
    pub(crate) fn set(&mut self, now: Instant, publication: &Publication<'_>, stamp: Stamp) {
        let topic = TopicName::from(publication.topic);
        if publication.payload.is_empty() {
            self.messages.remove(&topic);
            self.replica.bury(now, &topic, stamp);
        } else {
            self.messages.insert(topic.clone(), publication.to_message());
            self.replica.put(&topic, stamp);
        }
    }

    /// Merges a remote entry. Returns false if there is no room for it.
    pub(crate) fn take(&mut self, now: Instant, publication: &Publication<'_>, stamp: Stamp) -> bool {
        let topic = publication.topic.as_str();
        let is_dead = publication.payload.is_empty();
        match self.replica.judge(topic, stamp, is_dead) {
            News::Newer if !is_dead && self.messages.len() == self.messages_max => {
                let topic = TopicName::from(publication.topic);
                self.messages.remove(&topic);
                self.replica.drop_entry(&topic);
                return false;
            }
            News::Newer => self.set(now, publication, stamp),
            News::Deleted => self.replica.bury(now, &publication.topic.into(), stamp),
            News::Known | News::Older => {}
        }
        true
    }

    /// Messages that the filter matches, with their stamps.
    pub(crate) fn matching(&self, filter: &TopicFilter) -> Vec<(TopicName, StoredMessage, Stamp)> {
        let matching = self.messages.iter().filter(|(topic, _)| filter.matches(topic.as_ref()));
        let stamped = matching.filter_map(|(topic, message)| {
            let stored = StoredMessage::InMemory(Arc::clone(message));
            Some((topic.clone(), stored, self.replica.get(topic.as_str())?.0))
        });
        stamped.collect()
    }

    pub(crate) fn look(&self, look: &mut dyn FnMut(&Replica, &Lookup<'_>)) {
        look(&self.replica, &|topic| self.messages.get(topic).map(Arc::clone).map(StoredMessage::InMemory));
    }

    /// Topics and payloads.
    pub(crate) fn payloads(&self) -> BTreeMap<String, Vec<u8>> {
        let text = |(topic, message): (&TopicName, &Arc<Message>)| {
            (topic.as_str().to_owned(), message.payload().to_vec())
        };
        self.messages.iter().map(text).collect()
    }
}

pub(crate) fn retained<'a>(topic: &'a str, payload: &'a [u8]) -> Publication<'a> {
    Publication {
        topic: TopicRef::parse(topic).unwrap(),
        payload,
        qos: Qos::AtLeastOnce,
        retain: true,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: Tag::NONE,
    }
}
