//! A stored message: in memory, or on disk with only its metadata in memory.

use std::sync::Arc;
use std::time::Instant;

use super::{Expired, Message, Publication, Qos, remaining};

/// A message stays in memory if the free budget is at least this many times its size. Large messages
/// therefore go to disk first, and small ones only when memory is nearly full.
const SIZES_LEFT_MIN: usize = 64;

/// A message and where its bytes are.
#[derive(Clone, Debug)]
pub enum StoredMessage {
    /// The whole message is in memory.
    InMemory(Arc<Message>),
    /// The message must be read from disk.
    OnDisk(Arc<Outline>),
}

/// The in-memory metadata of a message on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outline {
    /// Distinguishes the message from earlier and later ones on the same topic.
    pub serial: u64,
    /// The QoS of the publisher.
    pub qos: Qos,
    /// When it expires; none: never.
    pub expires_at: Option<Instant>,
    /// Client Identifier of the publisher; none for messages of the node itself.
    pub publisher: Option<Box<str>>,
    /// Bytes of the payload.
    pub payload_len: usize,
    /// As [`Message::bytes`] of the whole message.
    pub bytes: usize,
}

impl Outline {
    /// The outline of this message.
    #[must_use]
    pub fn of(message: &Publication<'_>, serial: u64) -> Self {
        Self {
            serial,
            qos: message.qos,
            expires_at: message.expires_at,
            publisher: message.publisher.map(Box::from),
            payload_len: message.payload.len(),
            bytes: message.bytes(),
        }
    }
}

impl StoredMessage {
    /// The message, unless it has to be read.
    #[must_use]
    pub fn in_memory(&self) -> Option<&Arc<Message>> {
        match self {
            Self::InMemory(message) => Some(message),
            Self::OnDisk(_) => None,
        }
    }

    /// The QoS of the publisher.
    #[must_use]
    pub fn qos(&self) -> Qos {
        match self {
            Self::InMemory(message) => message.qos(),
            Self::OnDisk(outline) => outline.qos,
        }
    }

    /// When it expires; none: never.
    #[must_use]
    pub fn expires_at(&self) -> Option<Instant> {
        match self {
            Self::InMemory(message) => message.expires_at(),
            Self::OnDisk(outline) => outline.expires_at,
        }
    }

    /// Copies the message, to expire at another time.
    #[must_use]
    pub fn expiring_at(&self, expires_at: Instant) -> Self {
        match self {
            Self::InMemory(message) => Self::InMemory(message.expiring_at(expires_at)),
            Self::OnDisk(outline) => {
                Self::OnDisk(Arc::new(Outline { expires_at: Some(expires_at), ..Outline::clone(outline) }))
            }
        }
    }

    /// Like [`Publication::remaining_expiry`].
    #[must_use]
    pub fn remaining_expiry(&self, now: Instant) -> Option<Result<u32, Expired>> {
        self.expires_at().map(|expires_at| remaining(expires_at, now))
    }

    /// Client Identifier of the publisher; none for messages of the node itself.
    #[must_use]
    pub fn publisher(&self) -> Option<&str> {
        match self {
            Self::InMemory(message) => message.publication().publisher,
            Self::OnDisk(outline) => outline.publisher.as_deref(),
        }
    }

    /// Bytes of the payload.
    #[must_use]
    pub fn payload_len(&self) -> usize {
        match self {
            Self::InMemory(message) => message.payload().len(),
            Self::OnDisk(outline) => outline.payload_len,
        }
    }

    /// Memory that the message takes, or would take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::InMemory(message) => message.bytes(),
            Self::OnDisk(outline) => outline.bytes,
        }
    }

    /// Memory that its bytes take now.
    #[must_use]
    pub fn bytes_in_memory(&self) -> usize {
        match self {
            Self::InMemory(message) => message.bytes(),
            Self::OnDisk(_) => 0,
        }
    }
}

/// Whether a message of `bytes` stays in memory when `taken` of the budget `bytes_max` is in use.
#[must_use]
pub fn stays_in_memory(bytes: usize, taken: usize, bytes_max: usize) -> bool {
    bytes.saturating_mul(SIZES_LEFT_MIN) <= bytes_max.saturating_sub(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_messages_leave_memory_before_small_ones_and_nothing_goes_beyond_it() {
        let check = |bytes, taken, stays| {
            assert_eq!(stays_in_memory(bytes, taken, 64_000), stays, "{bytes} bytes beside {taken}");
        };
        check(1_000, 0, true);
        check(1_001, 0, false);
        check(1_000, 1, false);
        check(100, 57_600, true);
        check(100, 57_601, false);
        check(0, 70_000, true);
        check(usize::MAX, 0, false);
        let mut taken = 0;
        for bytes in (0..10_000).map(|n| n % 300 * 10) {
            taken += if stays_in_memory(bytes, taken, 64_000) { bytes } else { 0 };
        }
        assert!((32_000..=64_000).contains(&taken), "{taken}");
    }
}
