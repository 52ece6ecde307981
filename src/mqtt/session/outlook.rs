//! Predicts the outcome of one more message for a client, for admin queries. Changes nothing.

use super::Session;
use super::outbox::Outbox;
use crate::codec::Qos;
use crate::message::Room;

/// The predicted outcome of one more copy that fits the client's Maximum Packet Size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// Sent to the client at once.
    Sent,
    /// Queued.
    Waits {
        /// The event that the copy waits for.
        wait: Wait,
        /// Number of older messages dropped to make room.
        displaced: usize,
    },
    /// Dropped: QoS 0, and the client is offline.
    Offline,
    /// Dropped: QoS 0, and the client reads too slowly.
    OutboxFull,
    /// Dropped: the queue has no room.
    QueueFull,
}

/// The event that a queued message waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The client's return.
    Away,
    /// An acknowledgement: the in-flight window is full.
    Window,
    /// Room in the outbox.
    Outbox,
    /// Older messages, which are sent first.
    Behind,
}

/// Copies of the same message that the client would get before this one: it may have several subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ahead {
    /// Sent at QoS 1 or 2.
    pub(super) sent: usize,
    /// The size of each queued copy.
    pub(super) queued: Vec<usize>,
    /// Number of older messages dropped to make room for those copies.
    pub(super) displaced: usize,
}

/// A session's backlog and its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// Messages in the queue.
    pub queued: usize,
    /// The limit on queued messages.
    pub queued_max: usize,
    /// Bytes of memory of the queue.
    pub queued_bytes: usize,
    /// The limit on queued bytes.
    pub queued_bytes_max: usize,
    /// QoS 1 and 2 messages that were sent and are not acknowledged.
    pub unacknowledged: usize,
    /// The limit on in-flight messages for the current connection.
    pub unacknowledged_max: u16,
    /// Bytes that wait for the socket.
    pub outbox_bytes: usize,
    /// The limit on pending output. Above it QoS 0 is dropped, and QoS 1 and 2 are queued.
    pub outbox_bytes_max: usize,
}

impl Ahead {
    /// Counts a copy that costs `bytes` in a queue.
    pub fn add(&mut self, qos: Qos, bytes: usize, outlook: Outlook) {
        match outlook {
            Outlook::Sent => self.sent += usize::from(qos != Qos::AtMostOnce),
            Outlook::Waits { displaced, .. } => {
                self.queued.push(bytes);
                self.displaced += displaced;
            }
            Outlook::Offline | Outlook::OutboxFull | Outlook::QueueFull => {}
        }
    }
}

impl Outlook {
    /// Converts the outcome to the room that a shared subscription would see.
    #[must_use]
    pub fn room(self) -> Room {
        match self {
            Self::Sent => Room::Now,
            Self::Waits { displaced: 0, wait: Wait::Away } => Room::Away,
            Self::Waits { displaced: 0, .. } => Room::Queue,
            Self::Waits { .. } | Self::Offline | Self::OutboxFull | Self::QueueFull => Room::Full,
        }
    }
}

impl Session {
    /// Predicts the outcome of [`Session::deliver`] for a message with this QoS that takes `message_bytes` in
    /// a queue, assuming that it is neither too large nor expired.
    #[must_use]
    pub fn outlook(&self, qos: Qos, message_bytes: usize, ahead: &Ahead, out: &Outbox) -> Outlook {
        let window = self.connected.as_ref().map(|connected| &connected.window);
        self.outbound.outlook(qos, message_bytes, ahead, window, &self.settings, out)
    }

    /// Whether the client has announced no Maximum Packet Size below this one.
    #[must_use]
    pub fn takes_packet(&self, bytes: usize) -> bool {
        self.connected.as_ref().is_none_or(|connected| bytes <= connected.window.packet_size_max as usize)
    }

    /// Returns the session's backlog.
    #[must_use]
    pub fn backlog(&self, out: &Outbox) -> Backlog {
        let window = self.connected.as_ref().map(|connected| &connected.window);
        self.outbound.backlog(window, &self.settings, out)
    }
}
