//! A weak cache of large stored messages that are in memory, so that sessions share one copy.

use std::sync::{Arc, Weak};

use flockmq_mqtt::hashing::HashMap;
use flockmq_mqtt::message::Message;

/// Smallest cached payload; a copy of a smaller one costs little more than its cache entry.
const BYTES_MIN: usize = 4 << 10;
/// Least number of entries before dead references are purged.
const KNOWN_KEPT: usize = 1_024;

/// Weak references to messages, by their number in the store.
#[derive(Debug, Default)]
pub(super) struct Bodies {
    known: HashMap<u64, Weak<Message>>,
    known_max: usize,
}

impl Bodies {
    /// Registers a message that is in memory.
    pub(super) fn add(&mut self, number: u64, message: &Arc<Message>) {
        if message.payload().len() < BYTES_MIN {
            return;
        }
        if self.known_max <= self.known.len() {
            self.known.retain(|_, message| 0 < message.strong_count());
            self.known_max = 2 * self.known.len() + KNOWN_KEPT;
        }
        self.known.insert(number, Arc::downgrade(message));
    }

    /// The message, if it is still in memory.
    pub(super) fn get(&self, number: u64) -> Option<Arc<Message>> {
        self.known.get(&number)?.upgrade()
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::message::{Publication, Qos, Tag};
    use flockmq_mqtt::topic::TopicRef;

    use super::*;

    #[test]
    fn large_message_is_cached_while_it_is_referenced() {
        let message = |len| {
            let publication = Publication {
                topic: TopicRef::parse("t").unwrap(),
                payload: &vec![0; len],
                qos: Qos::AtLeastOnce,
                retain: false,
                properties: &[],
                expires_at: None,
                publisher: None,
                tag: Tag::NONE,
            };
            publication.to_message()
        };
        let mut bodies = Bodies::default();
        let (small, large) = (message(BYTES_MIN - 1), message(BYTES_MIN));
        bodies.add(1, &small);
        bodies.add(2, &large);
        assert!(bodies.get(1).is_none());
        assert!(bodies.get(2).is_some_and(|found| Arc::ptr_eq(&found, &large)));
        drop(large);
        assert!(bodies.get(2).is_none());
        for number in 0..10 * KNOWN_KEPT as u64 {
            bodies.add(number, &message(BYTES_MIN));
        }
        assert!(bodies.known.len() <= KNOWN_KEPT + 1, "{}", bodies.known.len());
    }
}
