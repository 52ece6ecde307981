//! Drives the checkpoints that show when all peers have received a client's publishes from this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Done, LinkProgress, Progress, Publishers};
use crate::context::{Context, Wakeup};
use crate::feature::Feature;
use crate::link::Link;
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::takeover::session_registry::driver::RegistryDriver;

/// Keeps a client's publishes in order when it reconnects at another node.
pub struct PublishOrder {
    context: Arc<Context>,
    session_registry: Arc<RegistryDriver>,
    /// The number of the newest checkpoint. Every publish looks at it.
    newest: AtomicU64,
    /// The message counter at the last periodic check.
    named: AtomicU64,
    /// No other lock is taken while this one is held.
    publishers: Mutex<Publishers>,
    /// Whether there are waiters. Written under the lock, read without it.
    is_awaited: AtomicBool,
    /// Notified when a waiter may be ready but the current caller cannot run it.
    changed: Notify,
    /// Woken when a peer has acknowledged data frames.
    pub(crate) acked: Wakeup,
}

impl PublishOrder {
    pub(crate) fn new(context: &Arc<Context>, session_registry: &Arc<RegistryDriver>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            session_registry: Arc::clone(session_registry),
            newest: AtomicU64::default(),
            named: AtomicU64::default(),
            publishers: Mutex::default(),
            is_awaited: AtomicBool::default(),
            changed: Notify::default(),
            acked: Wakeup::default(),
        })
    }

    /// The checkpoint that covers everything that was forwarded until now, for [`Self::end_parting`].
    #[must_use]
    pub fn next_checkpoint(&self) -> u64 {
        self.newest.load(Ordering::Relaxed) + 1
    }

    /// Marks the start of a client's disconnection or session end. No other node admits the client until all
    /// live peers have received its publishes, including those made for it up to [`Self::end_parting`].
    pub fn begin_parting(&self, client: &ClientId) {
        self.change(|publishers| publishers.begin(client));
    }

    /// The client's Will was forwarded.
    pub fn note_publish(&self, client: &ClientId) {
        let covered_by = self.next_checkpoint();
        self.change(|publishers| publishers.note(client, covered_by));
    }

    /// Pairs with [`Self::begin_parting`]. `covered_by` is the value of [`Self::next_checkpoint`] after the
    /// client's last publish, or 0 if there was none.
    ///
    /// May be called inside a broker transaction.
    pub fn end_parting(&self, client: &ClientId, covered_by: u64) {
        let (ended, is_awaited) =
            self.change(|publishers| (publishers.end(client, covered_by), publishers.is_awaited()));
        self.forget_ended(ended);
        if is_awaited {
            self.changed.notify_one();
        }
    }

    /// The session that was here under this epoch has ended or gone elsewhere.
    pub fn forget_session(&self, client: &ClientId, epoch: Stamp) {
        if !self.ends_later(client, epoch) {
            self.session_registry.forget_session(client, epoch);
        }
    }

    /// The ended sessions whose clients' publishes are still in flight.
    pub(crate) fn ended_sessions(&self) -> Vec<(ClientId, Stamp)> {
        self.publishers.lock().ended()
    }

    /// Defers unregistering the client's session while its publishes are in flight. Returns true if deferred.
    fn ends_later(&self, client: &ClientId, epoch: Stamp) -> bool {
        self.change(|publishers| publishers.end_later(client, epoch))
    }

    /// Calls `done` when all live peers have received what the client has published here; at once if they have.
    pub(crate) fn await_publishes(&self, client: ClientId, deadline: Instant, done: Done) {
        // Every peer may be asked for every client of a dead node, so a stranger must not cost a look at each link.
        if self.publishers.lock().has_received(&client) || seeded_bugs::has(Bug::EarlyWelcome) {
            return done();
        }
        self.change(|publishers| publishers.wait(client, deadline, done));
        self.go_on_awaiting_publishes();
    }

    /// Rechecks the waiters after an acknowledgement or a timer tick.
    pub(crate) fn look_at_awaited_publishes(&self) {
        if self.is_awaited.load(Ordering::Acquire) {
            self.go_on_awaiting_publishes();
        }
    }

    fn go_on_awaiting_publishes(&self) {
        let newest = self.newest.load(Ordering::Acquire);
        if self.change(|publishers| publishers.needs_checkpoint(newest)) {
            self.make_checkpoint();
        }
        self.look_at_publishers();
    }

    /// Makes a checkpoint if needed. Call periodically, so an idle client's takeover does not wait for other
    /// clients' messages.
    pub(crate) fn keep_checkpoints(&self) {
        let named = self.context.messages_named();
        if self.named.swap(named, Ordering::Relaxed) != named || !self.publishers.lock().is_empty() {
            self.make_checkpoint();
            self.look_at_publishers();
        }
    }

    /// Whether all live peers have received what this checkpoint covers.
    pub(crate) fn has_reached(&self, checkpoint: u64) -> bool {
        self.look_at_publishers();
        self.publishers.lock().has_reached(checkpoint)
    }

    /// Makes a checkpoint that covers everything queued on the links so far.
    pub(crate) fn make_checkpoint(&self) -> u64 {
        // Increment before reading the links, so any publish that this checkpoint misses sees the new number.
        let number = self.newest.fetch_add(1, Ordering::AcqRel) + 1;
        let links: Vec<_> = self.context.links.all();
        let links: Vec<(NodeId, LinkProgress)> =
            links.iter().filter_map(|link| Some((link.peer, progress(&self.context, link)?))).collect();
        self.change(|publishers| publishers.add_checkpoint(number, links));
        number
    }

    fn look_at_publishers(&self) {
        let awaited = self.publishers.lock().awaited_peers().into_iter();
        let links = awaited
            .map(|peer| (peer, self.context.links.get(peer).and_then(|link| progress(&self.context, &link))))
            .collect();
        let Progress { done, ended } = self.change(|publishers| publishers.look(now(), &links));
        self.forget_ended(ended);
        done.into_iter().for_each(|done| done());
    }

    fn forget_ended(&self, ended: Vec<(ClientId, Stamp)>) {
        for (client, epoch) in ended {
            self.session_registry.forget_session(&client, epoch);
        }
    }

    /// Waits until [`Self::look_at_awaited_publishes`] is due.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    fn change<T>(&self, change: impl FnOnce(&mut Publishers) -> T) -> T {
        let mut publishers = self.publishers.lock();
        let result = change(&mut publishers);
        self.is_awaited.store(publishers.is_awaited(), Ordering::Release);
        result
    }
}

impl Feature for PublishOrder {
    fn on_data_acked(&self) {
        self.look_at_awaited_publishes();
        self.acked.wake();
    }
}

/// The link's send and acknowledgement positions; `None` if nothing for the peer is worth waiting for.
///
/// A spooled message for an awaited peer counts only when that peer or its adopter has stored it. An adopter takes the
/// spools of different nodes in any order.
fn progress(context: &Context, link: &Link) -> Option<LinkProgress> {
    let (last, received, oldest) =
        link.queue.read(|queue| (queue.last(), queue.received(), queue.spool.oldest()));
    let stored = oldest
        .filter(|(_, since)| {
            let awaited = context.awaited.lock();
            now() < *since + awaited.wait_max() && awaited.contains(link.peer)
        })
        .map(|(number, _)| number - 1);
    let received = link.session_sender.is_open().then_some(received).into_iter().chain(stored).min()?;
    Some(LinkProgress { numbering: link.numbering(), last, received })
}
