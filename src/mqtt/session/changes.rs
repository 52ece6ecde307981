//! The change journal of a persisted session.

use std::sync::Arc;

use super::{Outstanding, Queued, Subscription};
use crate::codec::PacketId;
use crate::message::Message;
use crate::topic::SubscriptionFilter;

/// The most changes for which a journal reserves memory in advance.
const RESERVED_MAX: usize = 128;

/// One change. Each delivery has a unique position that is never reused; deliveries are ordered by position.
#[derive(Clone, Debug)]
pub enum Change {
    /// A message was queued for the client, or sent at once.
    Kept {
        /// The delivery's position.
        place: u64,
        /// The message.
        copy: Queued,
        /// Its Packet Identifier, when it was sent at once.
        id: Option<PacketId>,
    },
    /// A queued, unsent message has a new position.
    Moved {
        /// The old position.
        from: u64,
        /// The new position.
        to: u64,
    },
    /// A message of a staged queue was merged into this session's queue.
    Transferred {
        /// The number of the staged queue, and the position there.
        from: (u64, u64),
        /// The position in this session.
        to: u64,
    },
    /// A queued message was sent for the first time.
    Sent {
        /// The delivery's position.
        place: u64,
        /// Its Packet Identifier.
        id: PacketId,
        /// Whether this change must survive any restart: true at QoS 2, and if the message could expire by
        /// then.
        is_urgent: bool,
    },
    /// The client has received the QoS 2 message; only PUBCOMP is outstanding.
    Released {
        /// The delivery's position.
        place: u64,
        /// Its Packet Identifier.
        id: PacketId,
        /// The message; `None` if it was already released.
        message: Option<Arc<Message>>,
    },
    /// The delivery has ended, for any reason.
    Gone {
        /// The delivery's position.
        place: u64,
        /// The message, unless it was released.
        message: Option<Arc<Message>>,
    },
    /// A spilled, unsent message was discarded.
    Forgotten {
        /// The delivery's position.
        place: u64,
    },
    /// A subscription was made, or has other options.
    Subscribed(Subscription),
    /// A subscription has ended.
    Unsubscribed(SubscriptionFilter),
    /// A subscription's retained replay has started or advanced.
    Outstanding(Outstanding),
    /// A subscription's retained replay has completed or was cancelled.
    Replayed(SubscriptionFilter),
    /// A message of QoS 2 of the client was published and waits for its PUBREL.
    Taken(PacketId),
    /// The PUBREL came, or the message was refused.
    Finished(PacketId),
}

/// The changes since they were last taken; disabled for a session that is not persisted.
#[derive(Debug, Default)]
pub(super) struct Journal(Option<Box<Log>>);

#[derive(Debug, Default)]
struct Log {
    changes: Vec<Change>,
    /// The number of changes that were taken last, as a guess of the next.
    last_len: usize,
    /// The position assigned last.
    last_place: u64,
    /// See [`Journal::bind`].
    is_binding: bool,
}

impl Journal {
    pub(super) fn start(&mut self) {
        self.0.get_or_insert_default();
    }

    pub(super) fn stop(&mut self) {
        self.0 = None;
    }

    pub(super) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Records a change. The closure runs only if the session is persisted.
    pub(super) fn note(&mut self, change: impl FnOnce() -> Change) {
        if let Some(log) = &mut self.0 {
            if log.changes.capacity() == 0 {
                log.changes = Vec::with_capacity(log.last_len.clamp(1, RESERVED_MAX));
            }
            log.changes.push(change());
        }
    }

    /// Marks all positions up to this one as used.
    pub(super) fn skip(&mut self, place: u64) {
        if let Some(log) = &mut self.0 {
            log.last_place = log.last_place.max(place);
        }
    }

    /// Assigns the next position; 0 if the session is not persisted.
    pub(super) fn next_place(&mut self) -> u64 {
        self.0.as_mut().map_or(0, |log| {
            log.last_place += 1;
            log.last_place
        })
    }

    /// Requires all changes so far to be on disk before the pending output is sent. Applies to every step of
    /// a QoS 2 exchange.
    pub(super) fn bind(&mut self) {
        if let Some(log) = &mut self.0 {
            log.is_binding = true;
        }
    }

    /// Returns the changes since the last call, and whether output must be held until they are on disk.
    #[inline]
    pub(super) fn take(&mut self) -> (Vec<Change>, bool) {
        let Some(log) = &mut self.0 else { return (Vec::new(), false) };
        if !log.changes.is_empty() {
            log.last_len = log.changes.len();
        }
        (std::mem::take(&mut log.changes), std::mem::take(&mut log.is_binding))
    }
}
