//! Messages that arrive for a session after it has moved. The table has the broker's part of the rules;
//! docs/internals/late-messages.md has all of them.
//!
//! | window | node | rule |
//! |---|---|---|
//! | from the withdrawal of the routes until the links are flushed | old | [`LateMessages`] collects them for the tail |
//! | until each peer that was missing has sent its spool | old | [`MovedSessions`] matches them, and they follow the session |
//! | 30 s after the arrival | new | `ClientState::takes_expected` drops the second copy |
//! | until all nodes have been reachable for 60 s | any | [`DedupWindow`] lets sessions remember more message ids |

mod dedup_window;
mod moved_sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) use dedup_window::DedupWindow;
use flockmq_cluster::{MoveId, NodeId, PublishRun, Stamp};
use flockmq_mqtt::session::{ClientId, Snapshot, Subscription};
use flockmq_runtime::metrics::DropReason;
pub(crate) use moved_sessions::{LateQueues, MovedSessions};
use parking_lot::Mutex;

use crate::clients::{Client, Clients, Moving, on_disk};
use crate::context::Context;
use crate::subscribe::SubscribeHandler;

/// Collects messages for sessions that have moved to other nodes.
pub(crate) struct LateMessages {
    context: Context,
    clients: Arc<Clients>,
    subscribe: Arc<SubscribeHandler>,
    /// Sessions that have moved to other nodes but still collect messages here.
    withdrawn: Mutex<BTreeMap<MoveId, Arc<Client>>>,
    /// Sessions that are at other nodes, and for which peers may still have messages.
    moved: MovedSessions,
}

impl LateMessages {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>, subscribe: &Arc<SubscribeHandler>) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            subscribe: Arc::clone(subscribe),
            withdrawn: Mutex::default(),
            moved: MovedSessions::default(),
        }
    }

    /// Keeps a withdrawn session, so that it collects the messages that still arrive.
    pub(super) fn begin_collecting(&self, id: MoveId, client: &Arc<Client>) {
        self.withdrawn.lock().insert(id, Arc::clone(client));
    }

    /// Copies the messages that a withdrawn session has collected so far.
    pub(super) fn copy_collected(&self, id: MoveId) -> Option<Snapshot> {
        let client = self.withdrawn.lock().get(&id).map(Arc::clone)?;
        client.with_state(|state| {
            let Some(Moving::Withdrawn { since, anchor, .. }) = state.rare.moving.as_deref() else {
                return None;
            };
            Some(
                Snapshot::of_queue(state.session.newest(*since))
                    .anchored(*anchor)
                    .of_user(state.session.user().cloned()),
            )
        })
    }

    pub(super) fn collected(&self, id: MoveId, is_over: bool) -> Snapshot {
        let _transaction = self.context.transaction();
        let client = {
            let mut withdrawn = self.withdrawn.lock();
            if is_over { withdrawn.remove(&id) } else { withdrawn.get(&id).map(Arc::clone) }
        };
        let Some(client) = client else { return Snapshot::of_queue([]) };
        let (tail, subscriptions): (_, Vec<Subscription>) = client.with_state(|state| {
            let stored = state.stored().map(|(store, session)| (Arc::clone(store), session));
            let Some(Moving::Withdrawn { since, anchor, remains }) = state.rare.moving.as_deref_mut() else {
                return (Snapshot::of_queue([]), Vec::new());
            };
            let tail =
                Snapshot::of_queue(state.session.newest(std::mem::take(since))).anchored(anchor.take());
            let mut tail = tail.of_user(state.session.user().cloned());
            if !tail.queue.is_empty() {
                *remains = remains.take().or_else(|| stored.map(on_disk));
                tail.remains.extend(remains.clone());
            }
            let is_held = remains.is_some();
            state.hand_over(0);
            if !is_over {
                return (tail, Vec::new());
            }
            if is_held {
                state.leave_on_disk();
            }
            (state.rare.moving, state.ended) = (Some(Box::new(Moving::Gone)), true);
            (tail, state.session.subscriptions().collect())
        });
        for subscription in &subscriptions {
            self.subscribe.remove_subscription(&client, &subscription.filter);
        }
        tail
    }

    /// Returns the last tail of a session, and notes its subscriptions for messages of the `missing` peers.
    pub(super) fn finish_collecting(&self, id: MoveId, epoch: Stamp, missing: BTreeSet<NodeId>) -> Snapshot {
        let client = self.withdrawn.lock().get(&id).map(Arc::clone);
        if let Some(client) = client {
            let (subscriptions, user) = client
                .with_state(|state| (state.session.subscriptions().collect(), state.session.user().cloned()));
            // Record the session before collecting ends, so that no message is missed; duplicates are
            // detected by id.
            let room = self.clients.limits_of(client.id()).queue_ceiling().0;
            self.moved.note(client.id(), (epoch, user), subscriptions, missing, room);
        }
        self.collected(id, true)
    }

    /// Notes a session that another node has adopted, for the messages that the `missing` peers still have for it.
    pub(crate) fn note_moved(
        &self,
        client: &ClientId,
        epoch: Stamp,
        session: Snapshot,
        missing: &BTreeSet<NodeId>,
    ) {
        let room = self.clients.limits_of(client).queue_ceiling().0;
        self.moved.note(client, (epoch, session.user), session.subscriptions, missing.clone(), room);
    }

    /// The peers that may still have messages for moved sessions.
    pub(super) fn awaited_peers(&self) -> Vec<NodeId> {
        self.moved.missing()
    }

    /// Stops waiting for the messages of a peer.
    pub(super) fn on_peer_heard_out(&self, peer: NodeId) {
        self.moved.on_heard_out(peer);
    }

    /// Copies a message of a peer into `queues`, for each moved session that subscribes to it.
    pub(crate) fn collect_for_moved(&self, from: NodeId, run: &PublishRun<'_>, queues: &mut LateQueues) {
        if self.moved.is_empty() {
            return;
        }
        for (id, publication) in run.messages() {
            let left_out = self.moved.follow(from, id, &publication, queues);
            self.context.metrics.dropped(DropReason::QueueFull).inc_by(left_out as u64);
        }
    }

    /// Sends the collected messages after their sessions.
    pub(crate) fn send_on(&self, queues: LateQueues) {
        for (client, (epoch, user, queue)) in queues {
            // A session that has moved back to this node has already received these messages.
            if let Some(cluster) =
                self.context.cluster.as_ref().filter(|_| !self.clients.has_session(&client))
            {
                cluster.takeover().send_late_messages(client, epoch, Snapshot::of_queue(queue).of_user(user));
            }
        }
    }
}
