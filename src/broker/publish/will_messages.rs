//! Remembers which messages are Wills, while this node has sessions that may go back to their owner.
//!
//! Both sides of a partition can publish the same Will, each as a message with an ID of its own. A session stores only that
//! ID, so a merge of two sessions would not recognise the duplicate.

use std::collections::BTreeMap;

use flockmq_cluster::WillId;
use flockmq_mqtt::message::MessageId;
use parking_lot::Mutex;

/// Maximum number of recorded messages. The first ones are kept, because the Wills that both sides publish come first.
pub(crate) const WILL_MESSAGES_MAX: usize = 1 << 17;

/// The Will of each recorded message. `None` while nothing is recorded.
#[derive(Debug, Default)]
pub(crate) struct WillMessages(Mutex<Option<BTreeMap<MessageId, WillId>>>);

impl WillMessages {
    pub(crate) fn start(&self) {
        self.0.lock().get_or_insert_default();
    }

    pub(crate) fn stop(&self) {
        *self.0.lock() = None;
    }

    pub(crate) fn note(&self, message: MessageId, will: WillId) {
        if let Some(messages) = self.0.lock().as_mut().filter(|messages| messages.len() < WILL_MESSAGES_MAX) {
            messages.insert(message, will);
        }
    }

    pub(crate) fn will_of(&self, message: MessageId) -> Option<WillId> {
        self.0.lock().as_ref()?.get(&message).copied()
    }
}
