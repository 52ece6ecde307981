//! Connections whose CONNECT has not been handled, in accept order.
//!
//! When a client reconnects immediately, its new connection may be read before the old one, because the
//! runtime polls the newest task first. A CONNECT therefore waits while an older connection has an unread
//! CONNECT from the same client.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use flockmq_mqtt::codec::{self, Packet, ProtocolVersion};
use parking_lot::Mutex;

use super::connection::Connection;

/// Number of immediately preceding connections to check. Each of them checks its own predecessors.
const OLDER_MAX: usize = 16;
/// Number of checks before unread CONNECTs are peeked at. The caller yields between them, and sets no timer.
pub(super) const QUICK_CHECKS: usize = 2;
/// Bytes to peek from an unread CONNECT. The client of a longer CONNECT stays unknown.
const LOOK_BYTES: usize = 256;

/// The new connections of all listeners.
#[derive(Default)]
pub(super) struct Newcomers(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    next_number: u64,
    by_number: BTreeMap<u64, Entry>,
}

#[derive(Clone)]
struct Entry {
    connection: Weak<Connection>,
    known: Arc<Known>,
}

/// The part of an entry that is accessed without the table's lock.
#[derive(Default)]
struct Known {
    /// The Client Identifier, once the CONNECT has been read or peeked.
    client: OnceLock<Box<str>>,
    /// The owning task is reading and has not yet recorded the Client Identifier.
    is_being_read: AtomicBool,
}

/// A handle to one connection's entry, which is removed on drop.
pub(super) struct Newcomer {
    newcomers: Arc<Newcomers>,
    number: u64,
    known: Arc<Known>,
    /// Calls of [`Newcomer::is_behind`] so far.
    checks: usize,
}

impl Newcomers {
    /// Registers a connection. Must be called in accept order.
    pub(super) fn add(self: &Arc<Self>, connection: &Arc<Connection>) -> Newcomer {
        let mut entries = self.0.lock();
        let number = entries.next_number;
        entries.next_number += 1;
        let known = Arc::<Known>::default();
        let entry = Entry { connection: Arc::downgrade(connection), known: Arc::clone(&known) };
        entries.by_number.insert(number, entry);
        Newcomer { newcomers: Arc::clone(self), number, known, checks: 0 }
    }
}

impl Newcomer {
    /// Must be set before the CONNECT is read, and cleared if the CONNECT is incomplete.
    pub(super) fn set_being_read(&self, is_being_read: bool) {
        self.known.is_being_read.store(is_being_read, Ordering::SeqCst);
    }

    /// Whether an older connection has an unhandled CONNECT from this client. Called after this connection's
    /// CONNECT was read. The first calls count every unread CONNECT as this client's: its task is about to run,
    /// and letting it costs less than a peek.
    pub(super) fn is_behind(&mut self, client: &str) -> bool {
        let may_peek = QUICK_CHECKS <= self.checks;
        self.checks = self.checks.saturating_add(1);
        self.known.client.get_or_init(|| client.into());
        if client.is_empty() {
            return false; // The node will assign a Client Identifier.
        }
        let mut unknown = Vec::new();
        {
            let entries = self.newcomers.0.lock();
            for (_, entry) in entries.by_number.range(..self.number).rev().take(OLDER_MAX) {
                match entry.known.client.get() {
                    Some(other) if **other == *client => return true,
                    Some(_) => {}
                    None if !entry.is_pending() => {}
                    None if may_peek => unknown.push(entry.clone()),
                    None => return true,
                }
            }
        }
        unknown.iter().any(|entry| entry.may_be_of(client))
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        self.newcomers.0.lock().by_number.remove(&self.number);
    }
}

impl Entry {
    /// Whether the connection has something to be read, or is being read.
    fn is_pending(&self) -> bool {
        let has_bytes = self.connection.upgrade().is_some_and(|it| it.socket().may_have_earlier_bytes());
        // Loaded last, as in `may_be_of`.
        has_bytes || self.known.is_being_read.load(Ordering::SeqCst) || self.known.client.get().is_some()
    }

    /// Whether the connection has something to be read that may be a CONNECT of this client.
    fn may_be_of(&self, client: &str) -> bool {
        let Some(connection) = self.connection.upgrade() else { return false };
        let mut bytes = [0; LOOK_BYTES];
        let arrived = connection.look_at_bytes(&mut bytes);
        // Load the flag after peeking; otherwise the owning task could consume the bytes unnoticed in
        // between.
        let is_being_read = self.known.is_being_read.load(Ordering::SeqCst);
        let seen = client_of(&bytes[..arrived]);
        // Cache the identifier so that other connections need not peek again.
        let other =
            self.known.client.get().or_else(|| seen.map(|it| self.known.client.get_or_init(|| it.into())));
        other.map_or(is_being_read || 0 < arrived, |other| **other == *client)
    }
}

/// The Client Identifier, if the bytes begin with a complete CONNECT.
fn client_of(bytes: &[u8]) -> Option<&str> {
    let header = codec::peek(bytes, u32::MAX).ok().flatten()?;
    let frame = bytes.get(..header.total_len)?;
    match codec::decode(ProtocolVersion::V311, frame) {
        Ok(Packet::Connect(connect)) => Some(connect.client_id),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::codec::Connect;

    use super::*;

    #[test]
    fn client_identifier_is_peeked_from_an_unread_connect() {
        for version in [ProtocolVersion::V31, ProtocolVersion::V311, ProtocolVersion::V5] {
            let mut bytes = Vec::new();
            Connect::new(version, "a").encode(version, &mut bytes).unwrap();
            let len = bytes.len();
            bytes.extend_from_slice(b"more");
            assert_eq!(client_of(&bytes), Some("a"), "{version:?}");
            assert_eq!(client_of(&bytes[..len - 1]), None, "{version:?}");
        }
        assert_eq!(client_of(b"PROXY TCP4 "), None);
    }
}
