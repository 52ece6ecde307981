//! An operator's orders for the workers of a bridge. Each node carries them out on the sessions that it has.

use std::sync::Arc;

use flockmq_cluster::{NodeId, first_nodes};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::DeadLetter;
use tokio::sync::oneshot;

use super::flock::FlockView;
use super::incoming_rules::IncomingRules;
use super::{FailedMessage, PROGRESS_PAUSE, Workers};
use crate::capture::{ConfiguredBridge, ConfiguredWorker, WorkerAddress, bridge_of};
use crate::clients::Client;
use crate::sessions::Kick;

/// The messages that one transaction of a purge drops.
const PURGE_SLICE: usize = 16_384;

impl Workers {
    /// The sessions of a bridge's workers on this node, without those that are on the move.
    fn sessions_of(&self, bridge: &str) -> Vec<(WorkerAddress, Arc<Client>)> {
        let mut sessions = self.clients.workers();
        sessions
            .retain(|it| bridge_of(it.id().as_str()) == Some(bridge) && self.clients.has_session(it.id()));
        sessions.into_iter().filter_map(|it| Some((WorkerAddress::parse(it.id().as_str())?, it))).collect()
    }

    /// Pauses or resumes a bridge's workers, and waits until that is stored. Returns their numbers.
    pub async fn set_paused(&self, bridge: &str, is_paused: bool) -> Vec<u16> {
        let sessions = self.sessions_of(bridge);
        for (address, client) in &sessions {
            let _transaction = self.context.transaction();
            self.capture.queues.set_mark(&address.paused, client, is_paused);
            if is_paused {
                disconnect(client);
            }
        }
        self.changed.notify_one();
        self.stored(sessions).await
    }

    /// Drops the messages that a bridge's workers have now, and ends the sessions that no configured worker uses.
    /// Returns the numbers of the workers, and the count of messages.
    pub async fn purge(&self, bridge: &str) -> (Vec<u16>, usize) {
        let (sessions, mut purged) = (self.sessions_of(bridge), 0);
        let configured = self.configured(bridge).map_or(0, |it| it.workers.len());
        self.end_unused_dead_letter_queues(bridge);
        for (address, client) in &sessions {
            let mut left = client.with_state(|state| state.session.pending());
            if configured <= usize::from(address.number) {
                self.lifecycle.kick(clock::now(), client.id().as_str(), Kick::Session);
                purged += left;
                continue;
            }
            while let dropped @ 1.. = self.purge_slice(client, left.min(PURGE_SLICE)) {
                (left, purged) = (left - dropped, purged + dropped);
                tokio::time::sleep(PROGRESS_PAUSE).await;
            }
        }
        (self.stored(sessions).await, purged)
    }

    /// The oldest `limit` dead letters of each of a bridge's workers on this node.
    pub async fn dead_letters(&self, bridge: &str, limit: usize) -> Vec<FailedMessage> {
        self.dead_letters.list(bridge, limit).await
    }

    /// Sends a bridge's dead letters again, or only those with this id. Returns the numbers of the workers for which that
    /// is complete, and the count of messages.
    pub async fn retry(&self, bridge: &str, id: Option<&str>) -> (Vec<u16>, usize) {
        let (mut numbers, mut count) = (Vec::new(), 0);
        let is_due = |letter: &DeadLetter| id.is_none_or(|id| letter.event.id == id);
        let Some(configured) = self.configured(bridge) else { return (numbers, count) };
        for (address, _) in self.sessions_of(bridge) {
            let Some(worker) = configured.workers.get(usize::from(address.number)) else { continue };
            let retried = self.dead_letters.retry(&configured, worker, &is_due).await;
            numbers.extend((!retried.lacks_room && !retried.is_moving).then_some(address.number));
            count += retried.count;
        }
        (numbers, count)
    }

    /// Drops a bridge's dead letters, or only those with this id. Returns their count.
    ///
    /// Dropping all of them also says that the messages of the rules `in` that this node lacks are not wanted.
    pub async fn purge_dead_letters(&self, bridge: &str, id: Option<&str>) -> usize {
        if let Some(configured) = self.configured(bridge).filter(|_| id.is_none()) {
            for (address, client) in self.sessions_of(bridge) {
                IncomingRules { workers: self, bridge: &configured, address: &address, client: &client }
                    .forget_lacking();
            }
        }
        let (sessions, mut count) = (self.dead_letters.sessions_of(bridge), 0);
        let is_named = |letter: &DeadLetter| Some(letter.event.id.as_str()) == id;
        for (address, _) in &sessions {
            count += self.dead_letters.purge(address, id.map(|_| &is_named as _)).await;
        }
        self.stored(sessions).await;
        self.end_unused_dead_letter_queues(bridge);
        count
    }

    /// Ends the empty dead-letter queues of the workers that this node's configuration lacks.
    fn end_unused_dead_letter_queues(&self, bridge: &str) {
        let configured = self.configured(bridge).map_or(0, |it| it.workers.len());
        for (address, client) in self.dead_letters.sessions_of(bridge) {
            if configured <= usize::from(address.number) && client.with_state(|it| it.session.pending()) == 0
            {
                self.lifecycle.kick(clock::now(), client.id().as_str(), Kick::Session);
            }
        }
    }

    /// Has a bridge's workers set aside the messages that are failing now. Returns their numbers.
    #[must_use]
    pub fn skip(&self, bridge: &str) -> Vec<u16> {
        let Some(configured) = self.configured(bridge) else { return Vec::new() };
        let numbers = self.sessions_of(bridge).into_iter().map(|(address, _)| address.number);
        numbers.inspect(|number| configured.bridge.skip(*number)).collect()
    }

    fn configured(&self, bridge: &str) -> Option<Arc<ConfiguredBridge>> {
        self.capture.bridges().iter().find(|it| it.name() == bridge).cloned()
    }

    fn purge_slice(&self, client: &Client, max: usize) -> usize {
        if max == 0 {
            return 0;
        }
        let (_transaction, reason) = (self.context.transaction(), DropReason::SessionEnded);
        // The bridge must forget the messages that it is trying to send.
        disconnect(client);
        client.with_state(|state| {
            let dropped = if state.is_at_rest() { state.session.purge(max, reason.step()) } else { 0 };
            state.queue_metrics.on_dropped(reason, dropped);
            dropped
        })
    }

    /// Waits until the changes of these sessions are stored, unless the store fails. Returns the workers' numbers.
    async fn stored(&self, sessions: Vec<(WorkerAddress, Arc<Client>)>) -> Vec<u16> {
        let mut numbers = Vec::new();
        for (address, client) in sessions {
            if !self.clients.is_frozen(&client) {
                let (tell, told) = oneshot::channel::<()>();
                self.clients.call_when_kept(&client, Box::new(move || drop(tell)));
                _ = told.await; // The sender is dropped, never used.
            }
            numbers.push(address.number);
        }
        numbers
    }

    /// Asks a node to fetch a bridge's workers, which run here until it does. From then on they are not spread out. Returns
    /// their numbers.
    #[must_use]
    pub fn move_to(&self, bridge: &str, to: NodeId) -> Vec<u16> {
        let sessions = self.set_pinned(bridge, true);
        sessions.iter().for_each(|(_, client)| self.offer(client, to));
        sessions.iter().map(|(address, _)| address.number).collect()
    }

    /// Lets workers that were moved by hand spread out again. Returns their numbers.
    pub async fn unpin(&self, bridge: &str) -> Vec<u16> {
        self.stored(self.set_pinned(bridge, false)).await
    }

    fn set_pinned(&self, bridge: &str, is_pinned: bool) -> Vec<(WorkerAddress, Arc<Client>)> {
        let (_transaction, sessions) = (self.context.transaction(), self.sessions_of(bridge));
        for (address, client) in &sessions {
            self.capture.queues.set_mark(&address.pinned, client, is_pinned);
        }
        sessions
    }

    /// Offers a worker's sessions to the first peer that has the bridge. Returns those that it has offered.
    pub(super) fn hand_over(
        &self,
        flock: &FlockView<'_>,
        bridge: &ConfiguredBridge,
        worker: &ConfiguredWorker,
    ) -> Vec<ClientId> {
        let to = first_nodes(1, worker.address.client_id(), flock.candidates(bridge)).pop();
        to.map(|to| self.hand_over_to(to, worker)).unwrap_or_default()
    }

    pub(super) fn hand_over_to(&self, to: NodeId, worker: &ConfiguredWorker) -> Vec<ClientId> {
        let sessions = [&worker.address, &worker.dead_letters].map(|it| self.capture.queues.find(it));
        sessions.iter().flatten().inspect(|client| self.offer(client, to)).map(|it| it.id().clone()).collect()
    }

    fn offer(&self, client: &Client, to: NodeId) {
        if let Some(cluster) = self.context.cluster.as_ref().filter(|it| it.identity().id != to) {
            let epoch = client.with_state(|state| state.epoch);
            cluster.takeover().offer_sessions(to, vec![(client.id().clone(), epoch)]);
        }
    }
}

fn disconnect(worker: &Client) {
    if worker.with_state(|state| state.is_connected()) {
        worker.give_notice(ReasonCode::AdministrativeAction, None);
    }
}
