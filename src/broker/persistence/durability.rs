//! Durability of an admin publish, which is acknowledged under the same conditions as a PUBACK.

use std::sync::Arc;

use flockmq_mqtt::message::DurabilityWait;
use flockmq_storage::{Store, Ticket};

/// Tracks the copies of one message that must become durable, on this node and on peers.
#[derive(Clone, Default)]
pub struct PublishDurability {
    /// `None` on a node without a data directory.
    store: Option<Arc<Store>>,
    ticket: Ticket,
    durability_wait: DurabilityWait,
}

/// The durability status of a message's copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Safety {
    /// All copies are durable, or none needs to be.
    Safe,
    /// The outcome is not known yet.
    Waiting,
    /// The data directory cannot be written, for this reason. The message may have reached clients all the same.
    Refused(String),
}

impl PublishDurability {
    pub(crate) fn new(store: Option<&Arc<Store>>, ticket: Ticket, durability_wait: DurabilityWait) -> Self {
        Self { store: store.cloned(), ticket, durability_wait }
    }

    /// Returns the current status.
    #[must_use]
    pub fn safety(&self) -> Safety {
        let unwritten = self.store.as_ref().filter(|store| !store.has_written(self.ticket));
        match unwritten {
            Some(store) if store.is_failing() => Safety::Refused(store.obstacle().unwrap_or_default()),
            None if self.durability_wait.is_kept() => Safety::Safe,
            _ => Safety::Waiting,
        }
    }

    /// Waits until the status is no longer [`Safety::Waiting`], which it stays only if the node stops.
    pub(crate) async fn outcome(&self) -> Safety {
        while self.safety() == Safety::Waiting {
            let (tell, told) = tokio::sync::oneshot::channel();
            self.on_news(Box::new(move || _ = tell.send(())));
            if told.await.is_err() {
                break;
            }
        }
        self.safety()
    }

    /// Runs `call` when the status may have changed and should be polled again. `call` must not block.
    pub fn on_news(&self, call: Box<dyn FnOnce() + Send>) {
        match &self.store {
            Some(store) if !store.has_written(self.ticket) => store.on_news(self.ticket, call),
            _ => self.durability_wait.on_news(call),
        }
    }
}
