//! One node's table, with its commands under way and its own claims.

use std::time::Instant;

use flockmq_mqtt::session::ClientId;

use super::claims::{Attempt, Claims, Grant, Predecessor};
use super::command::{ClientKey, Command, Ownership, Proposal, Seat};
use super::proposals::{Proposals, Ticket};
use super::table::{Event, Table};
use crate::node_id::NodeId;

/// The outcomes of claims whose clients wait; `None` is a refusal.
pub(super) type Outcomes = Vec<(Ticket, Option<Grant>)>;

/// A client whose claim is to be compared with its session.
pub(super) struct Audit {
    key: ClientKey,
    pub(super) client: Option<ClientId>,
    ownership: Option<Ownership>,
}

pub(super) struct Replica {
    me: NodeId,
    pub(super) table: Table,
    pub(super) proposals: Proposals,
    pub(super) claims: Claims,
    /// The index of the last `Join` that this replica has proposed.
    joined_at: Option<u64>,
    /// Every node that is in has applied the log up to here, and has closed the connections that it displaces.
    pub(super) watermark: u64,
    attempts: u64,
}

impl Replica {
    pub(super) fn new(me: NodeId, proposals: Proposals) -> Self {
        let (table, claims) = (Table::default(), Claims::default());
        Self { me, table, proposals, claims, joined_at: None, watermark: 0, attempts: 0 }
    }

    /// The index at which this node has joined, while it is in.
    pub(super) fn since(&self) -> Option<u64> {
        let record = self.table.head.nodes.get(&self.me).filter(|record| record.is_in())?;
        self.joined_at.filter(|index| *index == record.since)
    }

    fn seat(&self) -> Option<Seat> {
        self.table.head.nodes.get(&self.me).map(|record| record.seat)
    }

    pub(super) fn apply(
        &mut self,
        now: Instant,
        at: (u64, u64),
        entry: Option<&Proposal>,
        out: &mut Outcomes,
    ) {
        let ((index, term), mut events) = (at, Vec::new());
        self.table.apply(index, term, entry, &mut events);
        // The tickets of this node's batch, while its events pass.
        let mut tickets: Option<Vec<Option<Ticket>>> = None;
        for event in events {
            match event {
                Event::Batch { node, life, number } => {
                    self.refuse_all(tickets.take(), out);
                    tickets = (node == self.me).then(|| self.proposals.on_applied(life, number)).flatten();
                }
                Event::Joined if tickets.is_some() => {
                    self.joined_at = Some(index);
                    self.check_everything(now, index);
                }
                Event::Joined => {}
                Event::Granted { at, epoch, before } => {
                    if let Some(ticket) = tickets.as_mut().and_then(|tickets| tickets.get_mut(at)?.take()) {
                        let before = before.map_or(Predecessor::None, Predecessor::Owner);
                        self.decide(ticket, Some(Grant { index, epoch, before }), out);
                    }
                }
                Event::Changed { client, seat, back_to } => self.on_changed(now, client, seat, back_to),
            }
        }
        self.refuse_all(tickets, out);
    }

    /// Replaces the table with a snapshot.
    pub(super) fn install(&mut self, now: Instant, table: Table, out: &mut Outcomes) {
        let skipped = std::mem::replace(&mut self.table, table).head.applied + 1;
        let index = self.table.head.applied;
        let last_batch = self.table.head.nodes.get(&self.me).map(|record| record.last_batch);
        let tickets = last_batch.and_then(|(life, number)| self.proposals.on_applied(life, number));
        // The places of these claims in the log are unknown, so their clients are refused.
        for ticket in tickets.iter().flatten().flatten() {
            self.claims.leave_over(ticket.0, index, Some(Predecessor::Unknown(index)));
        }
        self.refuse_all(tickets, out);
        if self.since().is_some() {
            self.check_everything(now, skipped);
        }
    }

    fn refuse_all(&mut self, tickets: Option<Vec<Option<Ticket>>>, out: &mut Outcomes) {
        tickets.into_iter().flatten().flatten().for_each(|ticket| self.decide(ticket, None, out));
    }

    fn decide(&mut self, ticket: Ticket, grant: Option<Grant>, out: &mut Outcomes) {
        let is_awaited = self.claims.attempts.remove(&ticket) == Some(Attempt::Proposed);
        grant.inspect(|grant| self.claims.on_granted(ticket.0, grant.epoch));
        match grant {
            Some(grant) if is_awaited => _ = self.claims.attempts.insert(ticket, Attempt::Granted(grant)),
            Some(grant) => self.give_back(ticket.0, grant, grant.before),
            None => _ = self.claims.unchecked.insert(ticket.0),
        }
        out.extend(is_awaited.then_some((ticket, grant)));
    }

    fn on_changed(&mut self, now: Instant, client: ClientKey, seat: Option<Seat>, back_to: Option<u64>) {
        if self.since().is_none() {
            return; // The next `Join` checks every client.
        }
        let (is_own, index) = (seat.is_some() && seat == self.seat(), self.table.head.applied);
        if !is_own && !self.claims.clients.contains_key(&client) {
            return;
        }
        self.claims.unchecked.insert(client);
        if let Some(epoch) = back_to.filter(|_| is_own) {
            self.claims.on_restored(client, epoch);
        } else if !is_own && seat.is_some() {
            self.claims.displace(now, client, index, index);
        }
    }

    /// Compares all clients and all own claims, after changes from `first` on have passed unseen.
    fn check_everything(&mut self, now: Instant, first: u64) {
        let (seat, index) = (self.seat(), self.table.head.applied);
        let own = self.table.claims().filter(|(_, ownership)| Some(ownership.seat) == seat);
        self.claims.unchecked.extend(own.map(|(client, _)| client));
        for client in self.claims.clients.keys().copied().collect::<Vec<_>>() {
            self.claims.unchecked.insert(client);
            if self.table.get(client).is_some_and(|ownership| Some(ownership.seat) != seat) {
                self.claims.displace(now, client, first, index);
            }
        }
    }

    /// Notes that a session has begun, arrived, left or ended.
    pub(super) fn on_session(&mut self, key: ClientKey, client: &ClientId) {
        self.claims.clients.entry(key).or_insert_with(|| client.clone());
        self.claims.unchecked.insert(key);
    }

    /// Proposes the claim of a connecting client. Returns `None` if too many commands wait.
    pub(super) fn claim(
        &mut self,
        key: ClientKey,
        client: &ClientId,
        stamp: u64,
        is_persistent: bool,
    ) -> Option<Ticket> {
        self.attempts += 1;
        let ticket = (key, self.attempts);
        self.proposals.add_claim(Command::Claim { client: key, stamp, is_persistent }, ticket).then(|| {
            self.on_session(key, client);
            self.claims.attempts.insert(ticket, Attempt::Proposed);
            ticket
        })
    }

    /// Ends an attempt that has found its client connected nowhere else.
    pub(super) fn finish(&mut self, ticket @ (client, _): Ticket) {
        let Some(Attempt::Granted(grant)) = self.claims.attempts.remove(&ticket) else { return };
        if self.table.get(client).is_some_and(|ownership| ownership.epoch == grant.epoch) {
            self.claims.displaced.remove(&client);
        }
        self.claims.on_exclusive(client, grant.epoch);
        self.claims.unchecked.insert(client);
    }

    /// Ends an attempt early. `before` is the predecessor that it had reached; `None` if it had not begun to look.
    pub(super) fn abandon(&mut self, ticket: Ticket, before: Option<Predecessor>) {
        match self.claims.attempts.remove(&ticket) {
            Some(Attempt::Granted(grant)) => self.give_back(ticket.0, grant, before.unwrap_or(grant.before)),
            Some(_) => _ = self.claims.attempts.insert(ticket, Attempt::Abandoned),
            None => {}
        }
    }

    fn give_back(&mut self, client: ClientKey, grant: Grant, before: Predecessor) {
        let is_own = matches!(before, Predecessor::Owner(owner) if Some(owner.seat) == self.seat());
        self.claims.leave_over(client, grant.index, (!is_own).then_some(before));
        self.claims.unchecked.insert(client);
        if let Predecessor::Owner(to) = before {
            self.proposals.add(Command::Restore { client, epoch: grant.epoch, to });
        }
    }

    /// Answers another claim's question about its predecessor. `None` until this node has applied that claim, and its
    /// own earlier claims have ended.
    pub(super) fn fence(&self, client: ClientKey, index: u64, epoch: u64) -> Option<Predecessor> {
        let is_earlier = |(_, attempt): (&Ticket, &Attempt)| matches!(attempt, Attempt::Granted(grant) if grant.epoch < epoch);
        let mut attempts = self.claims.attempts.range((client, 0)..=(client, u64::MAX));
        let is_settled = index <= self.table.head.applied && !attempts.any(is_earlier);
        is_settled.then(|| self.claims.inherited(client, index))
    }

    pub(super) fn on_watermark(&mut self, watermark: u64) {
        self.watermark = self.watermark.max(watermark);
        self.claims.on_watermark(self.watermark);
    }

    /// Takes the next clients to compare. A client that is connecting is compared when its attempt ends.
    pub(super) fn audits(&mut self, count_max: usize) -> Vec<Audit> {
        let mut audits = Vec::new();
        while audits.len() < count_max
            && let Some(key) = self.claims.unchecked.pop_first()
        {
            if !self.claims.is_busy(key) {
                let client = self.claims.clients.get(&key).cloned();
                audits.push(Audit { key, client, ownership: self.table.get(key) });
            }
        }
        audits
    }

    /// Makes a claim agree with its session. `session` is whether it is persistent, or `None` without one.
    pub(super) fn on_audit(&mut self, now: Instant, audit: &Audit, session: Option<bool>, stamp: u64) {
        let Audit { key: client, ownership, .. } = *audit;
        if self.claims.unchecked.contains(&client) {
            return; // The look is out of date.
        }
        let own = ownership.filter(|ownership| Some(ownership.seat) == self.seat());
        match session {
            Some(is_persistent)
                if ownership.is_none() || own.is_some_and(|it| it.is_persistent != is_persistent) =>
            {
                self.proposals.add(Command::Hold { client, stamp, is_persistent });
            }
            // A session may have begun without a claim, before the flock was strict.
            Some(_) if own.is_none() => {
                let index = self.table.head.applied;
                self.claims.displace(now, client, index, index);
            }
            Some(_) => {}
            None => {
                self.claims.clients.remove(&client);
                if let Some(Ownership { epoch, .. }) = own {
                    self.proposals.add(Command::Release { client, epoch });
                }
            }
        }
    }
}
