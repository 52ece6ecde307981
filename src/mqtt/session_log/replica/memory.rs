//! The estimate of a replica's memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::message::Message;

/// The estimated bytes of a replica. A message counts once, however many sessions have it.
#[derive(Debug, Default)]
pub(super) struct Memory {
    pub(super) bytes: usize,
    /// The replica's references to each message that the store may hold too, by the message's address.
    lent: BTreeMap<usize, usize>,
}

impl Memory {
    /// Accounts for a reference to a message that is about to be dropped.
    pub(super) fn release(&mut self, message: &Arc<Message>) {
        let address = Arc::as_ptr(message).addr();
        match self.lent.get_mut(&address) {
            Some(references) if 1 < *references => *references -= 1,
            None if 1 < Arc::strong_count(message) => {}
            Some(_) | None => {
                self.lent.remove(&address);
                self.bytes -= message.bytes();
            }
        }
    }

    /// Accounts for a reference that goes to the store.
    pub(super) fn lend(&mut self, message: &Arc<Message>) {
        self.lent.entry(Arc::as_ptr(message).addr()).or_insert_with(|| Arc::strong_count(message));
        self.release(message);
    }
}
