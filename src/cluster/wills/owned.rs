//! The owner's side of Will replication: assigns holders to the Wills of this node's clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ClientId;

use super::frame::{PublishVote, WillFrame};
use super::in_transit::QueueProgress;
use super::{
    Action, HOLDERS, Purpose, SETTLE_PAUSE, SLICE, SPENT_MAX, WILL_BYTES_MAX, WillOutcome, WillReplica,
    Wills, earlier,
};
use crate::node_id::NodeId;
use crate::rendezvous::first_nodes;
use crate::stamp::Stamp;

/// The replication state of a local client's Will. The broker has its contents.
#[derive(Debug)]
pub(super) struct Owned {
    pub(super) epoch: Stamp,
    holders: Vec<NodeId>,
    /// The Will dates from an earlier incarnation or another node, so any node may hold an old replica.
    is_old: bool,
}

/// A reassignment of holders in progress.
#[derive(Debug)]
pub(super) struct Placement {
    /// The client with which it goes on; `None` for the first.
    from: Option<ClientId>,
    /// The peers that get all their replicas, and then a sweep.
    renewed: BTreeSet<NodeId>,
    /// The Wills for each peer. They are sent as one list, so that the sweep cannot overtake any.
    places: BTreeMap<NodeId, Vec<ClientId>>,
}

impl Wills {
    /// Handles an opened link to a peer that supports Will frames.
    pub fn on_open(&mut self, now: Instant, peer: NodeId, out: &mut Vec<Action>) {
        self.linked.insert(peer);
        self.renewed.insert(peer);
        self.place_at = Some(now + SETTLE_PAUSE);
        self.tell_spent(peer, out);
    }

    /// Handles a closed link.
    pub fn on_close(&mut self, now: Instant, peer: NodeId) {
        if self.linked.remove(&peer) {
            self.renewed.remove(&peer);
            self.place_at = Some(now + SETTLE_PAUSE);
        }
    }

    /// Sets the peers in this node's zone. A change reassigns the holders.
    pub(super) fn set_same_zone(&mut self, now: Instant, peers: BTreeSet<NodeId>) {
        if self.same_zone != peers {
            self.same_zone = peers;
            self.place_at.get_or_insert(now);
        }
    }

    /// Replicates a local client's Will, or revokes it if `None` is given. A published Will is revoked only when the peers
    /// have received it.
    pub fn replicate(&mut self, client: &ClientId, replica: Option<WillReplica>, out: &mut Vec<Action>) {
        if replica.is_none() && self.in_transit.replica(client).is_some() {
            return;
        }
        self.in_transit.replace(client);
        let replica = replica.or_else(|| self.keep_earlier(client));
        self.send_to_holders(client, replica, out);
    }

    /// Handles a connection without a Will, which began before `began_by`, while the client's published Will is in transit.
    pub(super) fn on_reconnected(&mut self, client: &ClientId, began_by: Stamp, out: &mut Vec<Action>) {
        let has_own_will = self.in_transit.replica(client).is_some_and(|replica| !replica.bytes.is_empty());
        if has_own_will && self.sends_earlier && !seeded_bugs::has(Bug::EarlierWillUndated) {
            self.in_transit.replace(client);
            let replica = self.in_transit.keep_earlier(client, began_by);
            self.send_to_holders(client, replica, out);
        }
    }

    /// Gives a replica to its holders, and revokes the previous one at all other nodes.
    fn send_to_holders(&mut self, client: &ClientId, replica: Option<WillReplica>, out: &mut Vec<Action>) {
        let replica = replica.filter(|replica| {
            let fits = replica.bytes.len() <= WILL_BYTES_MAX;
            if !fits {
                out.push(Action::Count(WillOutcome::TooLong));
            }
            fits
        });
        let before = self.owned.remove(client);
        let epoch = replica.as_ref().map(|replica| replica.epoch);
        let holders = match &replica {
            Some(_) => self.holders(client),
            None => Vec::new(),
        };
        let is_new = before.as_ref().is_none_or(|before| Some(before.epoch) != epoch);
        // If no holders were assigned yet, any node may still have an older replica.
        let may_be_held = |before: &Owned| before.is_old || before.holders.is_empty();
        let is_old_over = is_new && before.as_ref().is_some_and(may_be_held);
        if is_old_over && self.old_over.len() < SPENT_MAX {
            self.old_over.insert(client.clone());
        }
        let informed = match &before {
            Some(_) if is_old_over => self.linked.iter().copied().collect(),
            Some(before) => before.holders.clone(),
            None => Vec::new(),
        };
        // A revocation alone does not say that the Will is void, because a change of holders sends one too.
        let void = before.as_ref().filter(|_| replica.is_none() && self.purpose == Purpose::Will);
        for to in informed.into_iter().filter(|holder| !holders.contains(holder)) {
            if let Some(void) = void {
                self.send_vote(to, &(client.clone(), self.me), void.epoch, PublishVote::No, out);
            }
            out.push(Action::Send { to, frame: WillFrame::Revoke { client: client.clone() } });
        }
        let Some(replica) = replica else { return };
        // A Will first seen while its client is offline must have been recovered or moved here.
        let is_old =
            if is_new { before.is_none() && replica.is_away } else { before.is_some_and(|it| it.is_old) };
        self.owned.insert(client.clone(), Owned { epoch: replica.epoch, holders: holders.clone(), is_old });
        for to in holders {
            let frame = self.replica_frame(to, client, replica.clone());
            out.extend(frame.map(|frame| Action::Send { to, frame }));
        }
    }

    /// The replica that takes the place of a revoked Will, if some peer may lack an earlier Will of the client.
    fn keep_earlier(&mut self, client: &ClientId) -> Option<WillReplica> {
        if !self.sends_earlier || seeded_bugs::has(Bug::EarlierWillRevoked) {
            return None;
        }
        // A later epoch makes the revoked Will outdated, also at a holder that this replica does not reach.
        let revoked = self.owned.get(client)?.epoch;
        self.in_transit.keep_earlier(client, Stamp { time: revoked.time.saturating_add(1), ..revoked })
    }

    /// Defers the revocation of a local client's Will, whose message is in the queues to the peers now. Beyond the memory
    /// limit the revocation is not deferred.
    pub(super) fn on_published(&mut self, client: &ClientId, replica: WillReplica) {
        if self.owned.get(client).is_none_or(|owned| owned.epoch != replica.epoch) {
            return;
        }
        if self.missed.is_recording() {
            self.missed.add(client, replica.epoch);
        }
        self.in_transit.add(client, replica, self.bytes_max);
    }

    /// Handles a peer that is down while this node is in a minority. The messages that were queued for it are dropped.
    pub(super) fn on_cut_off_from(&mut self, now: Instant, peer: NodeId) {
        self.missed.on_cut_off_from(now, peer);
        for (client, epoch) in self.in_transit.connections() {
            self.missed.add(client, epoch);
        }
    }

    /// Asks a peer that has returned to publish the Wills that it has missed. Call before anything else is sent to it, because
    /// a revocation or a sweep would remove its replicas. `members` includes this node.
    pub(super) fn ask_for_missed(
        &mut self,
        now: Instant,
        peer: NodeId,
        members: usize,
        out: &mut Vec<Action>,
    ) {
        // After a near miss no holder may be asked at all, so the peer becomes one.
        let sends_replicas = self.missed.is_near_miss(members);
        for (client, epoch) in self.missed.on_open(now, peer) {
            let carries_will = |replica: &&WillReplica| replica.epoch == epoch || replica.bytes.is_empty();
            let replica = self.in_transit.replica(&client).filter(carries_will);
            if let Some(replica) = replica.filter(|_| sends_replicas) {
                let frame = self.entrust_frame(&client, vec![peer], replica.clone());
                out.push(Action::Send { to: peer, frame });
            }
            self.send_vote(peer, &(client, self.me), epoch, PublishVote::Ask, out);
        }
    }

    /// Revokes the published Wills that have arrived. `queues` has the peers that are not gone, and must have been read
    /// after the last call of [`Self::on_published`].
    pub(super) fn revoke_received(
        &mut self,
        now: Instant,
        queues: &BTreeMap<NodeId, QueueProgress>,
        out: &mut Vec<Action>,
    ) {
        if self.missed.keeps_wills(now) {
            return;
        }
        let received = self.in_transit.take_received(now, queues);
        for client in received.last {
            self.replicate(&client, None, out);
        }
        // A holder must not publish an earlier Will when the nodes have long forgotten its ID.
        let mut places: BTreeMap<NodeId, Vec<ClientId>> = BTreeMap::new();
        for client in received.earlier {
            for holder in self.owned.get(&client).iter().flat_map(|owned| &owned.holders) {
                places.entry(*holder).or_default().push(client.clone());
            }
        }
        out.extend(places.into_iter().map(|(to, clients)| Action::Place { to, clients, sweep: None }));
    }

    /// Chooses the holders of a Will. One is in another zone than this node, if any peer is.
    fn holders(&self, client: &ClientId) -> Vec<NodeId> {
        let mut holders = first_nodes(HOLDERS, client, self.linked.iter().copied());
        if holders.iter().all(|it| self.same_zone.contains(it)) {
            holders.splice(..0, first_nodes(1, client, self.linked.difference(&self.same_zone).copied()));
            holders.truncate(HOLDERS);
        }
        holders
    }

    /// Builds the frame that replicates a Will to this peer. `None` if the Will was revoked or the peer is
    /// not a holder.
    #[must_use]
    pub fn replica_frame(&self, to: NodeId, client: &ClientId, replica: WillReplica) -> Option<WillFrame> {
        let Owned { holders, .. } = self.owned.get(client).filter(|owned| owned.holders.contains(&to))?;
        Some(self.entrust_frame(client, holders.clone(), replica))
    }

    fn entrust_frame(&self, client: &ClientId, holders: Vec<NodeId>, replica: WillReplica) -> WillFrame {
        let WillReplica { epoch, wait, is_away, bytes } = replica;
        let bytes = earlier::prepend(self.in_transit.earlier(client).filter(|_| self.sends_earlier), bytes);
        if bytes.is_empty() {
            return WillFrame::Revoke { client: client.clone() };
        }
        WillFrame::Entrust {
            number: self.number,
            client: client.clone(),
            epoch,
            holders,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            is_away,
            bytes,
        }
    }

    /// Begins a reassignment once the links have settled.
    fn begin_placement(&mut self, now: Instant, out: &mut Vec<Action>) -> Option<Placement> {
        self.place_at.take_if(|at| *at <= now)?;
        self.number += 1;
        let renewed = std::mem::take(&mut self.renewed);
        for to in renewed.iter().filter(|to| self.met.insert(**to)) {
            let over = self.old_over.iter().map(|client| WillFrame::Revoke { client: client.clone() });
            out.extend(over.map(|frame| Action::Send { to: *to, frame }));
        }
        Some(Placement { from: None, renewed, places: BTreeMap::new() })
    }

    /// Finds holders in place of those that are gone, for the next slice of the Wills.
    pub(super) fn place(&mut self, now: Instant, out: &mut Vec<Action>) {
        let placement = self.placement.take().or_else(|| self.begin_placement(now, out));
        let Some(Placement { from, renewed, mut places }) = placement else { return };
        let mut rest = match from {
            Some(from) => self.owned.range(from..),
            None => self.owned.range::<ClientId, _>(..),
        };
        let mut changed = Vec::new();
        for (client, Owned { holders, .. }) in rest.by_ref().take(SLICE) {
            let now_holders = self.holders(client);
            let is_same = *holders == now_holders;
            for to in now_holders.iter().filter(|to| !is_same || renewed.contains(to)) {
                places.entry(*to).or_default().push(client.clone());
            }
            if !is_same {
                let left = holders.iter().filter(|to| !now_holders.contains(to) && self.linked.contains(to));
                out.extend(left.map(|to| {
                    let frame = WillFrame::Revoke { client: client.clone() };
                    Action::Send { to: *to, frame }
                }));
                changed.push((client.clone(), now_holders));
            }
        }
        let from = rest.next().map(|(client, _)| client.clone());
        for (client, holders) in changed {
            if let Some(owned) = self.owned.get_mut(&client) {
                owned.holders = holders;
            }
        }
        if from.is_some() {
            self.placement = Some(Placement { from, renewed, places });
            return;
        }
        let targets: BTreeSet<NodeId> = places.keys().copied().chain(renewed.iter().copied()).collect();
        for to in targets {
            let sweep = renewed.contains(&to).then_some(self.number);
            out.push(Action::Place { to, clients: places.remove(&to).unwrap_or_default(), sweep });
        }
    }

    /// The Will was published elsewhere.
    pub(super) fn on_published_elsewhere(&mut self, client: ClientId, epoch: Stamp, out: &mut Vec<Action>) {
        if self.owned.get(&client).is_some_and(|owned| owned.epoch == epoch) {
            out.push(Action::Disarm { client, epoch });
        }
    }
}
