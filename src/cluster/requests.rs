//! The table of requests that await a peer's response. It numbers and matches them; its users send frames and time out.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::node_id::{NodeId, first_number};

/// The pending requests of one protocol. Each has a waiter `W`, which is dropped when no response can arrive.
pub(crate) struct RequestTable<W> {
    next_number: AtomicU64,
    pending_max: usize,
    /// No other lock is taken while this one is held.
    pending: Mutex<BTreeMap<(NodeId, u64), W>>,
}

/// A pending request. Dropping it removes the entry, so a table never has more entries than waiting callers.
pub(crate) struct PendingRequest<'a, W> {
    requests: &'a RequestTable<W>,
    to: NodeId,
    pub(crate) number: u64,
}

impl<W> RequestTable<W> {
    /// The numbers depend on the incarnation, so that a response to an earlier one matches nothing.
    pub(crate) fn new(incarnation: u64, pending_max: usize) -> Self {
        Self {
            next_number: AtomicU64::new(first_number(incarnation)),
            pending_max,
            pending: Mutex::default(),
        }
    }

    /// Returns `None` if the table is full.
    pub(crate) fn open(&self, to: NodeId, waiter: W) -> Option<PendingRequest<'_, W>> {
        let (number, mut pending) = (self.next_number.fetch_add(1, Ordering::Relaxed), self.pending.lock());
        (pending.len() < self.pending_max).then(|| {
            pending.insert((to, number), waiter);
            PendingRequest { requests: self, to, number }
        })
    }

    /// Removes the waiter of a request, if that was sent to this peer.
    pub(crate) fn take(&self, from: NodeId, number: u64) -> Option<W> {
        self.pending.lock().remove(&(from, number))
    }

    /// Like [`Self::take`], for a response in chunks. The request stays pending unless `add` returns true.
    pub(crate) fn take_if(&self, from: NodeId, number: u64, add: impl FnOnce(&mut W) -> bool) -> Option<W> {
        let mut pending = self.pending.lock();
        add(pending.get_mut(&(from, number))?).then(|| pending.remove(&(from, number)))?
    }

    /// Fails the requests to a peer whose connection has ended.
    pub(crate) fn on_closed(&self, peer: NodeId) {
        self.pending.lock().retain(|(to, _), _| *to != peer);
    }
}

impl<W> Drop for PendingRequest<'_, W> {
    fn drop(&mut self) {
        self.requests.take(self.to, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_matches_once_and_only_its_own_peer_and_incarnation() {
        let [peer, other] = [1, 2].map(NodeId::new);
        let earlier = RequestTable::new(1, 1).open(peer, "earlier").unwrap().number;
        let requests = RequestTable::new(2, 1);
        let request = requests.open(peer, "waiter").unwrap();
        assert_eq!(requests.take(peer, earlier), None);
        assert_eq!(requests.take(other, request.number), None);
        assert_eq!(requests.take(peer, request.number), Some("waiter"));
        assert_eq!(requests.take(peer, request.number), None);
    }
}
