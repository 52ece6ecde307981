//! Keeps the messages of some topics in the queue while the others are sent, as for a suspended subscription.
//!
//! A message that the gate has stopped is *parked*. The parked ones are the front of the queue, and sending goes on behind
//! them. For everything else, such as limits, the journal and snapshots, they are ordinary queued messages.

use std::collections::VecDeque;
use std::fmt;

use super::Pending;
use crate::topic::TopicRef;

/// Decides which topics are not sent for now.
pub struct Gate(Box<dyn Fn(TopicRef<'_>) -> bool + Send + Sync>);

impl Gate {
    /// Creates a gate that stops the topics for which `stops` is true.
    pub fn new(stops: impl Fn(TopicRef<'_>) -> bool + Send + Sync + 'static) -> Self {
        Self(Box::new(stops))
    }

    pub(super) fn stops(&self, topic: TopicRef<'_>) -> bool {
        (self.0)(topic)
    }

    /// Takes the oldest message that may pass, and parks those before it.
    #[cold]
    pub(super) fn next(&self, queue: &mut VecDeque<Pending>) -> Option<Pending> {
        let mut at = queue.partition_point(|it| it.is_parked);
        while let Some(pending) = queue.get_mut(at).filter(|it| self.stops(it.message.topic().as_ref())) {
            (pending.is_parked, at) = (true, at + 1);
        }
        queue.remove(at)
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gate(..)")
    }
}

pub(super) fn unpark(queue: &mut VecDeque<Pending>) {
    queue.iter_mut().take_while(|it| it.is_parked).for_each(|it| it.is_parked = false);
}
