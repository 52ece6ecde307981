//! Installs the sessions of an adopted node. Each arrives like a moved session, but enters the table of clients only
//! when it has its tail: until then no claim and no CONNECT can get it without its older messages.

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::{NodeId, Sessions as _, Stamp, WAIT_MAX};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::message::{MessageId, Tag};
use flockmq_mqtt::session::{ClientId, Place, Snapshot};
use flockmq_runtime::metrics::DropReason;

use super::{Inheritance, Takeover};
use crate::clients::{Burst, Client, ClientState, readers};

impl Takeover {
    pub(crate) fn inheritance(&self) -> &Inheritance {
        &self.inheritance
    }

    /// Creates a session that is stored, has its routes and collects messages, outside the table of clients.
    pub(crate) fn adopt(
        &self,
        now: Instant,
        id: &ClientId,
        epoch: Stamp,
        clean_since: Option<Stamp>,
        mut snapshot: Snapshot,
    ) -> Arc<Client> {
        let (subscriptions, mut outstanding) =
            (snapshot.subscriptions.clone(), std::mem::take(&mut snapshot.outstanding));
        let client = self.arrive(now, id, epoch, snapshot);
        client.with_state(|state| {
            // The owner may have used Packet Identifiers that its log does not have.
            state.session.stay();
            state.set_clean_since(clean_since);
            // A staged queue stays on the disk, and so does everything behind it.
            state.pin(true);
            state.on_listed();
        });
        self.context.metrics.sessions.inc();
        // The seams must see the first live message.
        readers::resume(&client, now, &mut outstanding);
        self.subscribe.subscribe_again(&client, &subscriptions);
        self.replayer.resume(now, &client, outstanding);
        client
    }

    /// Releases the queues that wait for older messages which can no longer come. Returns true if more may be due.
    pub(crate) fn release_holds(&self, now: Instant) -> bool {
        let Some(cluster) = &self.context.cluster else { return false };
        let owed_tails = LazyCell::new(|| cluster.takeover().owed_tails());
        self.clients.holds().release_due(now, |client, since| {
            cluster.standby().may_get_tail(now, since)
                || now < since + WAIT_MAX && owed_tails.contains(client)
        })
    }

    /// Puts messages that were spooled for the owner before those that have come directly.
    pub(crate) fn add_adopted_tail(&self, now: Instant, client: &Arc<Client>, tail: Snapshot) {
        self.join(now, client, tail, Place::Behind);
    }

    /// Adds messages from the node at which the session had this epoch, unless they are another session's.
    pub(crate) fn add_unconfirmed_tail(
        &self,
        now: Instant,
        client: &Arc<Client>,
        epoch: Stamp,
        mut tail: Snapshot,
    ) {
        if client.with_state(|state| self.continues(state, epoch, &tail)) {
            self.access.withhold_from(client, &mut tail);
            self.add_adopted_tail(now, client, tail);
        }
    }

    /// Gives late messages to the session that was adopted with this epoch. Returns them if it is not here.
    pub(crate) fn add_late(
        &self,
        now: Instant,
        client: &ClientId,
        epoch: Stamp,
        mut late: Snapshot,
    ) -> Option<Snapshot> {
        self.inheritance.trim(client, epoch, &mut late);
        if self.has_ended_before(client, epoch) {
            let tags = late.queue.iter().map(|queued| queued.id.map_or(Tag::NONE, MessageId::tag));
            self.context.drop_copies(client.as_str(), tags, DropReason::SessionEnded);
            return None;
        }
        self.add_tail(now, client, late)
    }

    /// Enters an adopted session into the table, or merges it with the one that is there. Returns the epoch of the
    /// session that results.
    pub(crate) fn admit(&self, now: Instant, adopted: &Arc<Client>) -> Stamp {
        let (id, epoch) = (adopted.id(), adopted.with_state(|state| state.epoch));
        while !self.clients.insert(adopted) {
            let Some(known) = self.clients.find(id) else { continue };
            let is_older = |state: &ClientState| {
                state.epoch < epoch && !state.is_connected() && !state.session.has_spilled()
            };
            // A session that has ended or is withdrawn leaves the table in a moment.
            if known.with_state(|state| !state.is_here()) {
                self.clients.remove(&known);
            } else if let Some((older, snapshot)) = self.dissolve(now, &known, is_older) {
                match adopted.with_state(|state| self.continues(state, older, &snapshot)) {
                    true => self.join(now, adopted, snapshot, Place::Before),
                    false => self.count_ended(id, &snapshot),
                }
            } else {
                if let Some((_, snapshot)) = self.dissolve(now, adopted, |_| true) {
                    self.merge_into_known(now, id, epoch, snapshot);
                }
                return known.with_state(|state| state.epoch);
            }
        }
        self.context.on_session_arrived(id);
        self.end_arrival(now, id, true);
        adopted.with_state(|state| state.pin(false));
        if let Some(cluster) = &self.context.cluster {
            cluster.session_registry().note_session(id, epoch);
        }
        self.clients.set_timers(adopted, adopted.generation());
        self.wills.replicate(now, id);
        epoch
    }

    /// Ends an unused copy that was adopted while a claim fetched the `newer` session, and returns it with its epoch.
    /// The newer one must survive their merge, since only it knows the client's exchanges at QoS 2.
    pub(super) fn take_older_adopted(
        &self,
        now: Instant,
        id: &ClientId,
        epoch: Stamp,
        newer: &Snapshot,
    ) -> Option<(Stamp, Snapshot)> {
        let known = self.clients.find(id).filter(|_| newer.is_session())?;
        let is_older = |state: &ClientState| {
            state.epoch < epoch
                && state.is_here()
                && state.is_at_rest()
                && !state.is_reserved
                && self.inheritance.has(id, state.epoch)
                && self.access.may_merge(&state.session, newer)
        };
        let (adopted, mut snapshot) = self.dissolve(now, &known, is_older)?;
        self.inheritance.trim(id, adopted, &mut snapshot);
        Some((adopted, snapshot))
    }

    /// Whether the session continues an older one, which had this epoch.
    fn continues(&self, state: &ClientState, epoch: Stamp, older: &Snapshot) -> bool {
        !state.has_ended_before(epoch) && self.access.may_merge(&state.session, older)
    }

    pub(super) fn merge_into_known(&self, now: Instant, id: &ClientId, epoch: Stamp, mut snapshot: Snapshot) {
        self.inheritance.trim(id, epoch, &mut snapshot);
        let is_merged = !self.has_ended_before(id, epoch)
            && self.install_session(now, id, epoch, vec![(epoch, snapshot.clone())]).is_ok();
        if !is_merged {
            self.count_ended(id, &snapshot);
        }
        self.clients.holds().on_merged(now, id);
    }

    fn count_ended(&self, client: &ClientId, snapshot: &Snapshot) {
        let tags = snapshot.message_ids().map(MessageId::tag);
        self.context.drop_copies(client.as_str(), tags, DropReason::SessionEnded);
    }

    /// Ends a session without a connection if `is_meant`, and returns its epoch and contents.
    fn dissolve(
        &self,
        now: Instant,
        client: &Arc<Client>,
        is_meant: impl FnOnce(&ClientState) -> bool,
    ) -> Option<(Stamp, Snapshot)> {
        let (epoch, snapshot, generation) = client.with_state(|state| {
            is_meant(state).then(|| {
                let mut snapshot = state.snapshot_to_dissolve();
                snapshot.outstanding.extend(state.replays.iter().flat_map(|it| it.readers.outstanding()));
                state.hand_over(0);
                self.wills.take_pending(state);
                (state.epoch, snapshot, state.generation)
            })
        })?;
        let mut burst = Burst::default();
        self.lifecycle.end_duplicate(now, client, generation, &mut burst);
        burst.flush(&self.context);
        Some((epoch, snapshot))
    }

    /// Keeps clients from the owner's adopted sessions that none has used. Returns the others.
    pub(crate) fn reserve_unused(&self, owner: NodeId) -> Vec<ClientId> {
        let reserve = |id: &ClientId, epoch| {
            self.clients.find(id).is_some_and(|client| {
                let mut state = client.state.lock();
                state.is_reserved = state.epoch == epoch
                    && state.is_here()
                    && state.rare.moving.is_none()
                    && !state.has_given_away
                    && !state.has_been_connected();
                state.is_reserved
            })
        };
        let sessions = self.inheritance.sessions(owner).into_iter();
        let moved: Vec<ClientId> =
            sessions.filter(|(id, epoch)| !reserve(id, *epoch)).map(|(id, _)| id).collect();
        self.inheritance.note_moved(owner, &moved);
        moved
    }

    pub(crate) fn end_reservation(&self, owner: NodeId) {
        self.clients.in_bulk(|| {
            for client in self.inheritance.sessions(owner).iter().filter_map(|(id, _)| self.clients.find(id))
            {
                client.state.lock().is_reserved = false;
            }
        });
    }

    /// Drops a session that has gone on at an adopter, and closes its connection unread.
    pub(crate) fn give_up(&self, now: Instant, client: &Arc<Client>) {
        let _transaction = self.context.transaction();
        self.lifecycle.close_superseded(now, client, ReasonCode::SessionTakenOver);
        self.dissolve(now, client, ClientState::is_here);
    }

    /// Ends an adopted session that still has this epoch, because its owner runs and has not asked for it.
    pub(crate) fn end_unused(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        let Some(client) = self.clients.find(client) else { return };
        let _transaction = self.context.transaction();
        let may_end =
            |state: &ClientState| state.epoch == epoch && state.is_at_rest() && !state.is_connected();
        if let Some(generation) = client.with_state(|state| may_end(state).then_some(state.generation)) {
            let mut burst = Burst::default();
            self.lifecycle.end_duplicate(now, &client, generation, &mut burst);
            burst.flush(&self.context);
        }
    }
}
