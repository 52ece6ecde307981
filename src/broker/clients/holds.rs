//! Holds back the queues of sessions whose older messages are about to come from another node, to keep their order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use flockmq_mqtt::session::ClientId;
use flockmq_runtime::tasks::drop_in_bulk;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::Client;

/// The sessions that queue QoS 1 and 2 messages instead of sending them. Call in a transaction.
#[derive(Default)]
pub(crate) struct Holds {
    /// The number of reasons to expect an adopted copy of any persistent session. Changed under the lock.
    expectations: AtomicUsize,
    /// Lock order: before a client's.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// A client has two sessions here while its adopted copy collects messages outside the table of clients.
    held: BTreeMap<ClientId, SmallVec<[Held; 1]>>,
    /// The sessions that have got their older messages since copies are expected.
    merged: BTreeSet<ClientId>,
    /// The number of messages that each session had ever queued when this node settled with its adopter.
    settled_at: BTreeMap<ClientId, u64>,
}

struct Held {
    client: Arc<Client>,
    /// The start of its wait for a tail; `None` if it waits only while copies are expected.
    since: Option<Instant>,
}

impl Holds {
    /// Most sessions that are held or released under one lock, and in one transaction.
    pub(crate) const SLICE_MAX: usize = 4_096;

    /// Whether messages from peers must pass [`Holds::before_delivery`].
    pub(crate) fn expects_copies(&self) -> bool {
        self.expectations.load(Ordering::Acquire) != 0
    }

    /// Holds each persistent session that gets a message from a peer, until [`Holds::stop_expecting`].
    pub(crate) fn expect_copies(&self) {
        let _state = self.state.lock();
        self.expectations.fetch_add(1, Ordering::Release);
    }

    /// Ends one [`Holds::expect_copies`]. [`Holds::release_due`] releases the sessions beyond the first slice.
    pub(crate) fn stop_expecting(&self, now: Instant) {
        let mut state = self.state.lock();
        if self.expectations.fetch_sub(1, Ordering::Release) == 1 {
            let notes = (std::mem::take(&mut state.merged), std::mem::take(&mut state.settled_at));
            drop(state);
            drop_in_bulk(notes.0.len() + notes.1.len(), notes);
            self.release_due(now, |_, _| true);
        }
    }

    /// Holds a session that is about to get a message from a peer, unless its adopted copy has been merged.
    pub(crate) fn before_delivery(&self, client: &Arc<Client>) {
        let mut state = self.state.lock();
        if self.expects_copies() && !state.merged.contains(client.id()) {
            state.hold(client, None);
        }
    }

    /// Holds these sessions for their adopted copies, whose messages are newer than all that they have, and older than
    /// all that they get from now on. Call while copies are expected.
    pub(crate) fn await_hand_back(&self, clients: &[Arc<Client>]) {
        let mut state = self.state.lock();
        state.merged.clear();
        for client in clients {
            let enqueued = client.with_state(|state| {
                state.abort_departure();
                state.session.enqueued()
            });
            state.hold(client, None);
            state.settled_at.insert(client.id().clone(), enqueued);
        }
    }

    /// Takes the count of a session's messages at [`Holds::await_hand_back`].
    pub(crate) fn take_settled_at(&self, id: &ClientId) -> Option<u64> {
        self.expects_copies().then(|| self.state.lock().settled_at.remove(id)).flatten()
    }

    /// Holds a session that has arrived without its tail.
    pub(crate) fn await_tail(&self, client: &Arc<Client>, since: Instant) {
        self.state.lock().hold(client, Some(since));
    }

    /// Whether the wait of [`Holds::await_tail`] goes on.
    pub(crate) fn awaits_tail(&self, id: &ClientId) -> bool {
        self.state
            .lock()
            .held
            .get(id)
            .is_some_and(|sessions| sessions.iter().any(|held| held.since.is_some()))
    }

    /// Releases a session that has got its older messages.
    pub(crate) fn on_merged(&self, now: Instant, id: &ClientId) {
        let mut state = self.state.lock();
        if self.expects_copies() {
            state.merged.insert(id.clone());
        }
        let sessions = state.held.remove(id).unwrap_or_default();
        sessions.iter().for_each(|held| release(now, &held.client));
        drop(state);
        sessions.iter().for_each(|held| held.client.flush());
    }

    /// Releases the sessions that have nothing left to wait for. `may_get_tail` gets a client that waits for its
    /// tail, and the start of that wait. Call periodically. Returns true if more may be due.
    pub(crate) fn release_due(
        &self,
        now: Instant,
        may_get_tail: impl Fn(&ClientId, Instant) -> bool,
    ) -> bool {
        let mut state = self.state.lock();
        if self.expects_copies() {
            return false;
        }
        let due = state.held.extract_if(.., |id, sessions| {
            !sessions.iter().filter_map(|held| held.since).any(|since| may_get_tail(id, since))
        });
        let clients: Vec<Arc<Client>> =
            due.take(Self::SLICE_MAX).flat_map(|(_, sessions)| sessions).map(|held| held.client).collect();
        clients.iter().for_each(|client| release(now, client));
        drop(state);
        clients.iter().for_each(|client| client.flush());
        Self::SLICE_MAX <= clients.len()
    }
}

impl State {
    fn hold(&mut self, client: &Arc<Client>, since: Option<Instant>) {
        let mut known = self.held.get_mut(client.id()).into_iter().flatten();
        if let Some(held) = known.find(|held| Arc::ptr_eq(&held.client, client)) {
            held.since = since.max(held.since);
        } else if client.with_state(|state| state.is_here() && state.session.hold_queue()) {
            let sessions = self.held.entry(client.id().clone()).or_default();
            // A session that has left the table must not make its successor wait for its tail.
            sessions.retain(|held| held.client.with_state(|state| state.is_here()));
            sessions.push(Held { client: Arc::clone(client), since });
        }
    }
}

fn release(now: Instant, client: &Client) {
    client.with_state(|state| {
        let (session, out) = state.session_and_outbox();
        session.release_queue(now, out);
    });
}
