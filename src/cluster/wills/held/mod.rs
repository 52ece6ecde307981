//! The holder's side of Will replication: stores other nodes' Wills and votes on who publishes them.

pub(super) mod handover;
pub(super) mod stored;
pub(super) mod voided;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, Mountpoint, Snapshot};

use super::frame::PublishVote;
use super::{
    ANSWER_MAX, Action, HeldWill, NOTICE_MAX, Purpose, RETRY_PAUSE, SLICE, SPENT_MAX, Spent, TURN_MAX,
    WillId, WillOutcome, Wills, earlier,
};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Memory overhead of an entry, in addition to the Will and the Client Identifier.
const OVERHEAD: usize = size_of::<Held>() + 128;

/// The time after which a claim has ended, also with the longest waits of a CONNECT.
const CLAIM_TIME_MAX: Duration = Duration::from_secs(10);

/// A Will replica held for another node.
#[derive(Debug)]
pub(super) struct Held {
    epoch: Stamp,
    number: u64,
    /// The holders, in order of priority for publishing.
    holders: Vec<NodeId>,
    wait: Duration,
    is_away: bool,
    told_at: Instant,
    bytes: Vec<u8>,
    /// The owner's incarnation has ended, so the node's present state and sweeps do not affect this replica.
    is_orphan: bool,
    /// The client was seen elsewhere.
    is_back: bool,
    /// When another node last claimed the client's session, whatever the epoch.
    claimed_at: Option<Instant>,
    /// The publication time, set once the owner is gone.
    due: Option<Instant>,
    /// `due` dates from an earlier incarnation of the owner, which is running again and has a timer for the Will too.
    is_raced: bool,
    /// The holders whose votes are pending, and the deadline for them.
    asked: Option<(BTreeSet<NodeId>, Instant)>,
    /// The earliest time to request the votes again.
    retry_at: Option<Instant>,
    /// Another holder, whose replica is from an earlier incarnation of the owner, was told to wait.
    is_awaited: bool,
    /// The holders have given it up to this node, which therefore needs no vote.
    is_handed_over: bool,
    /// As in [`HeldWill`].
    ended_by: Option<Stamp>,
    /// The Will comes from a replica file.
    is_stored: bool,
    /// Another node has handed it over, so it is not merely a replica whose revocation this node has missed.
    is_confirmed: bool,
    /// The claimant to which this node has given it up.
    handed_to: Option<NodeId>,
}

impl Held {
    pub(super) fn new(
        told_at: Instant,
        epoch: Stamp,
        number: u64,
        holders: Vec<NodeId>,
        wait: Duration,
        is_away: bool,
        bytes: Vec<u8>,
    ) -> Self {
        Self {
            epoch,
            number,
            holders,
            wait,
            is_away,
            told_at,
            bytes,
            is_orphan: false,
            is_back: false,
            claimed_at: None,
            due: None,
            is_raced: false,
            asked: None,
            retry_at: None,
            is_awaited: false,
            is_handed_over: false,
            ended_by: None,
            is_stored: false,
            is_confirmed: false,
            handed_to: None,
        }
    }

    /// The publication time to keep when a restarted owner replaces this replica with `next`. A restarted
    /// node delays its old Wills because the holders may publish them; they do if they can finish before that
    /// delay ends.
    fn due_before(&self, next: &Self) -> Option<Instant> {
        let is_same = self.is_orphan && !self.is_back && self.epoch == next.epoch;
        self.due.filter(|due| is_same && *due + TURN_MAX <= next.told_at + next.wait)
    }

    /// Leaves the Will to a restarted owner once that may publish it before it hears from this holder.
    fn yields_to_owner(&mut self, now: Instant) -> bool {
        let is_late = self.is_raced && self.wait <= now.saturating_duration_since(self.told_at) + NOTICE_MAX;
        if is_late {
            self.cancel();
        }
        is_late
    }

    /// Whether the owner's sweep of this round removes the replica from the node `me`. The owner does not know of a claimant
    /// that is no holder, and so has not sent the Will there again.
    pub(super) fn is_swept(&self, me: NodeId, round: u64) -> bool {
        let is_unknown_to_owner = self.is_handed_over && !self.holders.contains(&me);
        !self.is_orphan && !is_unknown_to_owner && self.number < round
    }

    fn cancel(&mut self) {
        (self.due, self.asked, self.retry_at, self.is_raced) = (None, None, None, false);
    }

    /// The mountpoint of the Will's client, if the replica names one.
    fn mountpoint(&self, now: Instant) -> Option<Mountpoint> {
        let (_, newest) = earlier::wills_of(&self.bytes, self.epoch).pop()?;
        let mut snapshot = Snapshot::default();
        snapshot.take_piece(now, newest).ok().and(snapshot.mountpoint)
    }

    /// The owner was last heard of at `since`.
    fn on_owner_gone(&mut self, now: Instant, since: Instant, purpose: Purpose) {
        let is_claimed = self.claimed_at.is_some_and(|at| since <= at);
        if is_claimed && purpose == Purpose::Presence {
            // The record of the new connection may be on its way.
            self.due = self.due.or(Some(now + TURN_MAX));
            return;
        }
        let begin = if self.is_away { self.told_at } else { since };
        // A delay that overflows the clock never ends.
        let due = begin.checked_add(self.wait).map(|due| due.max(now));
        (self.due, self.is_raced) = (self.due.or(due), false);
        self.is_back |= is_claimed;
    }
}

impl Wills {
    pub(super) fn hold(&mut self, owner: NodeId, client: ClientId, mut held: Held, out: &mut Vec<Action>) {
        let spent = self.spent.get(&(owner, client.clone()));
        if spent.is_some_and(|spent| spent.is_sure && held.epoch <= spent.epoch) {
            self.send_vote(owner, &(client, owner), held.epoch, PublishVote::Done, out);
            return;
        }
        self.on_told(owner, &client, out);
        let key = (client, owner);
        self.voided.on_replica(&key, held.epoch);
        let before = self.drop_held(&key);
        if let Some(before) = before.as_ref().filter(|before| before.epoch < held.epoch) {
            handover::retract(self, &key, before);
        }
        let is_void = |before: &Held| before.is_orphan && before.is_back && held.epoch <= before.epoch;
        if before.as_ref().is_some_and(is_void) {
            // The owner recovered the Will from its disk and cannot know that the client has connected
            // elsewhere since.
            self.note_spent(&key, held.epoch, None, true, out);
            self.send_vote(owner, &key, held.epoch, PublishVote::Done, out);
            return;
        }
        held.due = before.and_then(|before| before.due_before(&held));
        held.is_raced = held.due.is_some();
        self.insert_held(key, held, out);
    }

    /// Adds a replica whose key is free. Returns false, and counts the refusal, if it exceeds the memory limit.
    fn insert_held(&mut self, key: (ClientId, NodeId), held: Held, out: &mut Vec<Action>) -> bool {
        let bytes = cost(&key.0, &held);
        if self.bytes_max < self.held_bytes + bytes {
            out.push(Action::Count(WillOutcome::Refused));
            return false;
        }
        self.held_bytes += bytes;
        self.held.insert(key, held);
        true
    }

    /// Handles the owner's revocation of a Will.
    pub(super) fn on_revoked(&mut self, key: (ClientId, NodeId)) {
        // A restarted owner revokes its stored Will when it sees the claim, and leaves the publication to the claimant.
        if self.held.get(&key).is_some_and(|held| held.is_handed_over && held.is_orphan) {
            return;
        }
        let Some(held) = self.drop_held(&key) else { return };
        handover::retract(self, &key, &held);
        if held.is_awaited {
            // The waiting holder may ask again before it receives the revocation.
            let (client, owner) = key;
            let spent = Spent { epoch: held.epoch, by: None, is_sure: true, is_noted: false };
            self.remember((owner, client), spent);
        }
    }

    pub(super) fn drop_held(&mut self, key: &(ClientId, NodeId)) -> Option<Held> {
        let held = self.held.remove(key)?;
        self.held_bytes -= cost(&key.0, &held);
        Some(held)
    }

    pub(super) fn drop_all(&mut self, is_void: impl Fn(NodeId, &Held) -> bool) {
        let bytes = &mut self.held_bytes;
        self.held.retain(|(client, owner), held| {
            let stays = !is_void(*owner, held);
            if !stays {
                *bytes -= cost(client, held);
            }
            stays
        });
    }

    /// A client connects at this node, or another one claims its session.
    pub fn on_claim(&mut self, now: Instant, client: &ClientId, epoch: Stamp, at: NodeId) {
        self.on_claim_by(now, client, epoch, at, None);
    }

    /// Handles the claim of a client with this mountpoint, which leaves the Wills of other tenants alone.
    pub(super) fn on_claim_by(
        &mut self,
        now: Instant,
        client: &ClientId,
        epoch: Stamp,
        at: NodeId,
        mountpoint: Option<&Mountpoint>,
    ) {
        for ((_, owner), held) in of_client(&mut self.held, client) {
            let is_anothers =
                mountpoint.is_some() && Mountpoint::differ(mountpoint, held.mountpoint(now).as_ref());
            if (*owner != at || held.is_orphan) && !is_anothers {
                held.is_back |= held.epoch < epoch || held.due.is_some();
                held.claimed_at = Some(now);
            }
        }
    }

    /// Handles the claim of the node `at`, in the instance for presence records.
    pub(super) fn on_presence_claim(
        &mut self,
        now: Instant,
        client: &ClientId,
        at: NodeId,
        is_silent: impl Fn(NodeId) -> bool,
        out: &mut Vec<Action>,
    ) {
        let mut due = Vec::new();
        for (key, held) in of_client(&mut self.held, client) {
            held.claimed_at = Some(now);
            // The claimant goes first, because nothing can overtake its own `connected`.
            let mut holders = held.holders.iter().filter(|it| **it == self.me || self.linked.contains(it));
            if held.is_back || holders.clone().find(|it| **it == at).or(holders.next()) != Some(&self.me) {
                continue;
            }
            if held.is_orphan || held.due.is_some() || !self.linked.contains(&key.1) || is_silent(key.1) {
                due.push(key.clone());
            } else {
                self.claimed.insert(key.clone(), now);
            }
        }
        due.iter().for_each(|key| self.publish_will(key, out));
    }

    /// Publishes the claimed records whose owners have fallen silent, before those claims time out.
    pub(super) fn look_at_claimed(
        &mut self,
        oldest: Option<Instant>,
        is_silent: impl Fn(NodeId) -> bool,
        out: &mut Vec<Action>,
    ) {
        let is_open = |held: &Held, at| !held.is_back && held.claimed_at >= Some(at) && oldest <= Some(at);
        self.claimed.retain(|key, at| self.held.get(key).is_some_and(|held| is_open(held, *at)));
        let due = Vec::from_iter(self.claimed.extract_if(.., |(_, owner), _| is_silent(*owner)));
        due.iter().for_each(|(key, _)| self.publish_will(key, out));
    }

    /// Cancels the records that other nodes have left for earlier connections of a client.
    pub(super) fn on_connection_seen(&mut self, client: &ClientId, epoch: Stamp, at: NodeId) {
        if self.purpose == Purpose::Presence {
            let others = of_client(&mut self.held, client).filter(|(key, _)| key.1 != at);
            others.for_each(|(_, held)| held.is_back |= held.epoch < epoch);
        }
    }

    /// A node is down, as far as this one can tell; it was last heard of at `since`.
    pub fn on_down(&mut self, now: Instant, owner: NodeId, since: Instant) {
        self.has_due = true;
        for (_, held) in self.held.iter_mut().filter(|((_, it), held)| *it == owner && !held.is_orphan) {
            held.on_owner_gone(now, since, self.purpose);
        }
    }

    /// Cancels pending publications because a node that was down is alive and handles its own Wills.
    pub fn on_back(&mut self, owner: NodeId, out: &mut Vec<Action>) {
        for (_, held) in self.held.iter_mut().filter(|((_, it), held)| *it == owner && !held.is_orphan) {
            held.cancel();
        }
        self.tell_spent(owner, out);
    }

    /// Handles the end of an owner's incarnation, after a restart or its removal.
    pub fn on_ended(&mut self, now: Instant, owner: NodeId) {
        self.missed.forget_peer(owner);
        self.has_due = true;
        for (_, held) in self.held.iter_mut().filter(|((_, it), held)| *it == owner && !held.is_orphan) {
            held.on_owner_gone(now, now, self.purpose);
            held.is_orphan = true;
        }
    }

    /// Drops the replicas of a node that left gracefully and so published its own Wills.
    pub fn on_left(&mut self, owner: NodeId) {
        self.missed.forget_peer(owner);
        self.drop_all(|it, held| it == owner && !held.is_orphan);
    }

    pub(super) fn tell_spent(&self, owner: NodeId, out: &mut Vec<Action>) {
        let is_wanted = |node: NodeId, spent: &Spent| node == owner && spent.is_sure;
        for ((_, client), spent) in self.spent.iter().filter(|((node, _), spent)| is_wanted(*node, spent)) {
            self.send_vote(owner, &(client.clone(), owner), spent.epoch, PublishVote::Done, out);
        }
    }

    /// Sets the owners whose Wills must wait, unless their incarnation is known to have ended.
    pub(super) fn defer(&mut self, owners: BTreeSet<NodeId>) {
        self.deferred = owners;
    }

    /// Reassigns holders and advances the Wills that are due. `is_live` says whether this node hears from a
    /// given node.
    pub fn on_timeout(&mut self, now: Instant, is_live: impl Fn(NodeId) -> bool, out: &mut Vec<Action>) {
        self.place(now, out);
        let mut rest = match self.due_from.take() {
            Some(from) => self.held.range(from..),
            None if std::mem::take(&mut self.has_due) => self.held.range(..),
            None => return,
        };
        let waiting = rest.by_ref().take(SLICE).filter_map(|(key, held)| Some((key, held.due?)));
        let waiting: Vec<((ClientId, NodeId), Instant)> =
            waiting.map(|(key, due)| (key.clone(), due)).collect();
        self.due_from = rest.next().map(|(key, _)| key.clone());
        self.has_due |= !waiting.is_empty();
        for (key, _) in waiting.into_iter().filter(|(_, due)| *due <= now) {
            self.look_at(now, &key, &is_live, out);
        }
    }

    /// Takes the next step towards the publication of a Will that is due.
    fn look_at(
        &mut self,
        now: Instant,
        key: &(ClientId, NodeId),
        is_live: &impl Fn(NodeId) -> bool,
        out: &mut Vec<Action>,
    ) {
        let me = self.me;
        let Some(held) = self.held.get_mut(key) else { return };
        if held.is_back {
            // Giving up tells the owner to discard the Will, which the claimant may still be leaving to it.
            let is_with_claimant =
                held.handed_to.is_some() && held.claimed_at.is_some_and(|at| now < at + CLAIM_TIME_MAX);
            // The owner may only be cut off. It then publishes the Will after the delay, and sends it at the heal.
            if held.handed_to.is_none() && !held.wait.is_zero() && !held.is_orphan {
                self.cancelled.push(WillId::new(key.1, &key.0, held.epoch));
            }
            if !is_with_claimant {
                self.give_up(key, out);
            }
            return;
        }
        if held.yields_to_owner(now) || !held.is_orphan && self.deferred.contains(&key.1) {
            return;
        }
        if held.is_handed_over {
            return self.publish_will(key, out);
        }
        let epoch = held.epoch;
        if let Some((waiting, deadline)) = &mut held.asked {
            waiting.retain(|holder| is_live(*holder));
            if waiting.is_empty() {
                self.publish_will(key, out);
            } else if *deadline <= now {
                *deadline = now + ANSWER_MAX;
                let silent = waiting.clone();
                for to in silent {
                    self.send_vote(to, key, epoch, PublishVote::Ask, out);
                }
            }
            return;
        }
        if held.retry_at.is_some_and(|at| now < at) {
            return;
        }
        let mut before_me = held.holders.iter().take_while(|holder| **holder != me);
        let has_turn = !before_me.any(|holder| is_live(*holder))
            // The holder with priority may never have received the Will.
            || held.due.is_some_and(|due| due + ANSWER_MAX <= now);
        if !has_turn {
            return;
        }
        let others: BTreeSet<NodeId> =
            held.holders.iter().copied().filter(|holder| *holder != me && is_live(*holder)).collect();
        if others.is_empty() {
            self.publish_will(key, out);
            return;
        }
        held.asked = Some((others.clone(), now + ANSWER_MAX));
        for to in others {
            self.send_vote(to, key, epoch, PublishVote::Ask, out);
        }
    }

    fn publish_will(&mut self, key: &(ClientId, NodeId), out: &mut Vec<Action>) {
        let Some(held) = self.drop_held(key) else { return };
        let others = held.holders.iter().copied().filter(|holder| *holder != self.me);
        for to in others.chain([key.1]).filter(|to| self.linked.contains(to)) {
            self.send_vote(to, key, held.epoch, PublishVote::Done, out);
        }
        for (epoch, bytes) in earlier::wills_of(&held.bytes, held.epoch) {
            // The earlier connections had ended when this one began.
            let ended_by = if epoch == held.epoch { held.ended_by } else { Some(held.epoch) };
            let id = WillId::new(key.1, &key.0, epoch);
            out.push(Action::Identify(HeldWill {
                id,
                ended_by,
                stored_epoch: held.is_stored.then_some(epoch),
            }));
            out.push(Action::Publish { client: key.0.clone(), bytes: bytes.to_vec() });
        }
        self.note_spent(key, held.epoch, Some(self.me), true, out);
        out.push(Action::Count(WillOutcome::Published));
    }

    fn give_up(&mut self, key: &(ClientId, NodeId), out: &mut Vec<Action>) {
        if let Some(held) = self.drop_held(key) {
            // Remember the outcome, since the other holder may not know that the Will is void.
            self.note_spent(key, held.epoch, None, true, out);
        }
        out.push(Action::Count(WillOutcome::GivenUp));
    }

    fn note_spent(
        &mut self,
        (client, owner): &(ClientId, NodeId),
        epoch: Stamp,
        by: Option<NodeId>,
        is_sure: bool,
        out: &mut Vec<Action>,
    ) {
        let key = (*owner, client.clone());
        let is_news = match self.spent.get_mut(&key) {
            Some(known) if epoch <= known.epoch => {
                known.by = known.by.or(by);
                let is_news = is_sure && !known.is_sure && epoch == known.epoch;
                (known.is_sure, known.is_noted) = (known.is_sure | is_news, known.is_noted | is_news);
                is_news
            }
            _ => {
                let oldest = self.remember(key, Spent { epoch, by, is_sure, is_noted: is_sure });
                out.extend(oldest.map(|(owner, client)| Action::Told { owner, client }));
                is_sure
            }
        };
        if is_news {
            out.push(Action::Note { owner: *owner, client: client.clone(), epoch });
        }
    }

    /// Records a spent Will. Returns the entry evicted for it, if that entry was persisted.
    fn remember(&mut self, key: (NodeId, ClientId), spent: Spent) -> Option<(NodeId, ClientId)> {
        let mut oldest = None;
        if !self.spent.contains_key(&key) {
            oldest = self.spent_order.pop_front_if(|_| SPENT_MAX <= self.spent.len());
            self.spent_order.push_back(key.clone());
        }
        self.spent.insert(key, spent);
        oldest.filter(|oldest| self.spent.remove(oldest).is_some_and(|spent| spent.is_noted))
    }

    /// Deletes the persisted outcome of a Will, because the owner has sent a newer update for the client.
    pub(super) fn on_told(&mut self, owner: NodeId, client: &ClientId, out: &mut Vec<Action>) {
        if let Some(spent) = self.spent.get_mut(&(owner, client.clone()))
            && std::mem::take(&mut spent.is_noted)
        {
            out.push(Action::Told { owner, client: client.clone() });
        }
    }

    /// Restores the spent Wills that an earlier incarnation persisted.
    pub fn recover_spent(&mut self, spent: impl IntoIterator<Item = (NodeId, ClientId, Stamp)>) {
        for (owner, client, epoch) in spent {
            let key = (owner, client);
            self.spent_order.push_back(key.clone());
            self.spent.insert(key, Spent { epoch, by: Some(self.me), is_sure: true, is_noted: true });
        }
    }

    pub(super) fn on_vote(
        &mut self,
        now: Instant,
        from: NodeId,
        key: (ClientId, NodeId),
        epoch: Stamp,
        step: PublishVote,
        out: &mut Vec<Action>,
    ) {
        if key.1 == self.me {
            if step == PublishVote::Done {
                self.on_published_elsewhere(key.0, epoch, out);
            }
            return;
        }
        match step {
            PublishVote::Ask if from == key.1 => self.publish_missed(&key, epoch, out),
            PublishVote::Ask => {
                let answer = self.answer(from, &key, epoch, out);
                self.send_vote(from, &key, epoch, answer, out);
            }
            PublishVote::Yes => {
                let Some(held) = self.held.get_mut(&key) else { return };
                let Some((waiting, _)) = &mut held.asked else { return };
                waiting.remove(&from);
                if waiting.is_empty() && !held.yields_to_owner(now) {
                    self.publish_will(&key, out);
                }
            }
            PublishVote::No if from == key.1 => self.voided.add(key, epoch),
            PublishVote::No => {
                if self.held.get(&key).is_some_and(|held| held.asked.is_some() && held.epoch == epoch) {
                    self.give_up(&key, out);
                }
            }
            PublishVote::Later => {
                if let Some(held) = self.held.get_mut(&key).filter(|held| held.epoch == epoch) {
                    (held.asked, held.retry_at) = (None, Some(now + RETRY_PAUSE));
                }
            }
            PublishVote::Done => {
                if self.held.get(&key).is_some_and(|held| held.epoch <= epoch) {
                    self.drop_held(&key);
                }
                self.note_spent(&key, epoch, Some(from), true, out);
            }
        }
    }

    /// Publishes a Will that its owner has published while it was cut off. No vote is needed, because the connection has
    /// certainly ended. A holder that has given the Will up leaves it to the claimant, which the owner asks as well.
    fn publish_missed(&mut self, key: &(ClientId, NodeId), epoch: Stamp, out: &mut Vec<Action>) {
        let is_meant = |held: &Held| {
            let newest = earlier::wills_of(&held.bytes, held.epoch).pop();
            !held.is_back && newest.is_some_and(|(newest, _)| newest == epoch)
        };
        if self.held.get(key).is_some_and(is_meant) {
            self.publish_will(key, out);
        }
    }

    /// Whether another holder may publish a Will.
    fn answer(
        &mut self,
        from: NodeId,
        key: &(ClientId, NodeId),
        epoch: Stamp,
        out: &mut Vec<Action>,
    ) -> PublishVote {
        let (client, owner) = key;
        let spent = self.spent.get(&(*owner, client.clone()));
        if let Some(spent) = spent.filter(|spent| epoch <= spent.epoch) {
            // Repeat the earlier vote, which may have been lost.
            return if spent.by == Some(from) { PublishVote::Yes } else { PublishVote::No };
        }
        let Some(held) = self.held.get_mut(key) else {
            let is_void = self.voided.contains(key, epoch) && !seeded_bugs::has(Bug::RevocationForgotten);
            return if is_void { PublishVote::No } else { PublishVote::Yes };
        };
        if held.is_back || held.is_handed_over || epoch < held.epoch {
            return PublishVote::No;
        }
        if held.due.is_none() && !held.is_orphan {
            held.is_awaited = true;
            return PublishVote::Later;
        }
        // When both holders ask, the one with the lower epoch, then the lower id, gives way.
        if held.asked.is_some() && (epoch, from) < (held.epoch, self.me) {
            return PublishVote::Later;
        }
        self.note_spent(key, epoch, Some(from), false, out);
        self.drop_held(key);
        out.push(Action::Count(WillOutcome::GivenUp));
        PublishVote::Yes
    }
}

fn cost(client: &ClientId, held: &Held) -> usize {
    OVERHEAD + client.as_str().len() + held.bytes.len()
}

fn of_client<'a>(
    held: &'a mut BTreeMap<(ClientId, NodeId), Held>,
    client: &'a ClientId,
) -> impl Iterator<Item = (&'a (ClientId, NodeId), &'a mut Held)> {
    held.range_mut((client.clone(), NodeId::new(0))..).take_while(move |((id, _), _)| id == client)
}
