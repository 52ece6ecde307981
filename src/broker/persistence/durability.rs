//! What has to be safe before somebody who is no client is told that a message was published: the same as before a PUBACK.

use std::sync::Arc;

use crate::message::DurabilityWait;
use crate::storage::{Store, Ticket};

/// The copies of one message that have to outlive the node, here and at peers.
#[derive(Clone, Default)]
pub struct PublishDurability {
    /// `None` on a node that keeps nothing.
    store: Option<Arc<Store>>,
    ticket: Ticket,
    durability_wait: DurabilityWait,
}

/// How such copies stand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Safety {
    /// All of them are safe, or none has to be.
    Safe,
    /// It is not known yet.
    Waiting,
    /// The data directory cannot be written, for this reason. The message may have reached clients all the same.
    Refused(String),
}

impl PublishDurability {
    pub(in crate::broker) fn new(
        store: Option<&Arc<Store>>,
        ticket: Ticket,
        durability_wait: DurabilityWait,
    ) -> Self {
        Self { store: store.cloned(), ticket, durability_wait }
    }

    /// How they stand now.
    #[must_use]
    pub fn safety(&self) -> Safety {
        let unwritten = self.store.as_ref().filter(|store| !store.has_written(self.ticket));
        match unwritten {
            Some(store) if store.is_failing() => Safety::Refused(store.obstacle().unwrap_or_default()),
            None if self.durability_wait.is_kept() => Safety::Safe,
            _ => Safety::Waiting,
        }
    }

    /// Calls when more is known: then ask again. It must not wait.
    pub fn on_news(&self, call: Box<dyn FnOnce() + Send>) {
        match &self.store {
            Some(store) if !store.has_written(self.ticket) => store.on_news(self.ticket, call),
            _ => self.durability_wait.on_news(call),
        }
    }
}
