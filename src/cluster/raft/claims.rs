//! This node's side of the claims: its sessions, the claims of its connecting clients, and the connections that the
//! table no longer allows.
//!
//! A client gets its CONNACK only when no earlier owner has it connected. Three rules keep that checkable:
//! a claim that ends early leaves a note of its predecessor, a claim with such a note is not released, and a node does
//! not report progress past a claim that has displaced one of its connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use flockmq_mqtt::session::ClientId;
use serde::{Deserialize, Serialize};

use super::command::{ClientKey, Ownership};
use super::proposals::Ticket;

/// The place at which a client may still be connected from before a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Predecessor {
    None,
    Owner(Ownership),
    /// Any node, until the watermark has reached this index. Only nodes up to release 0.3.0 read the index.
    Unknown(u64),
}

/// A committed claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Grant {
    pub(super) index: u64,
    pub(super) epoch: u64,
    pub(super) before: Predecessor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    Proposed,
    /// The client has gone before the commit.
    Abandoned,
    Granted(Grant),
}

/// A claim of another node for a client that may be connected here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Displacement {
    /// The indexes of the first and the last such claim.
    first: u64,
    last: u64,
    /// The epochs of the first and the last claim of this node since then, unless the last has become exclusive.
    own: Option<(u64, u64)>,
    pub(super) since: Instant,
}

#[derive(Default)]
pub(super) struct Claims {
    /// The clients that have a session or an attempt here.
    pub(super) clients: BTreeMap<ClientKey, ClientId>,
    /// The clients whose claim and session have to be compared.
    pub(super) unchecked: BTreeSet<ClientKey>,
    pub(super) attempts: BTreeMap<Ticket, Attempt>,
    /// The index and the predecessor of claims that ended before their predecessor had given way.
    leftovers: BTreeMap<ClientKey, (u64, Predecessor)>,
    pub(super) displaced: BTreeMap<ClientKey, Displacement>,
}

impl Claims {
    fn attempts_of(&self, client: ClientKey) -> impl Iterator<Item = &Attempt> {
        self.attempts.range((client, 0)..=(client, u64::MAX)).map(|(_, attempt)| attempt)
    }

    /// The lowest index of a claim whose client may yet be connected here.
    pub(super) fn first_granted(&self, client: ClientKey) -> Option<u64> {
        let index =
            |attempt: &Attempt| if let Attempt::Granted(it) = attempt { Some(it.index) } else { None };
        self.attempts_of(client).filter_map(index).min()
    }

    /// Whether the client's claim must stay, with or without a session.
    pub(super) fn is_busy(&self, client: ClientKey) -> bool {
        self.attempts_of(client).next().is_some() || self.leftovers.contains_key(&client)
    }

    /// The predecessor that a claim at this index inherits from this node.
    pub(super) fn inherited(&self, client: ClientKey, index: u64) -> Predecessor {
        match self.leftovers.get(&client) {
            Some((left_at, before)) if *left_at < index => *before,
            Some(_) => Predecessor::Unknown(index),
            None => Predecessor::None,
        }
    }

    /// Notes the predecessor of a claim that has ended early. `None` keeps an earlier note.
    pub(super) fn leave_over(&mut self, client: ClientKey, index: u64, before: Option<Predecessor>) {
        if let Some(before) = before.filter(|before| *before != Predecessor::None) {
            self.leftovers.insert(client, (index, before));
        }
    }

    pub(super) fn on_watermark(&mut self, watermark: u64) {
        let settled = self.leftovers.extract_if(.., |_, (index, _)| *index <= watermark);
        self.unchecked.extend(settled.map(|(client, _)| client));
    }

    pub(super) fn displace(&mut self, now: Instant, client: ClientKey, first: u64, last: u64) {
        self.displaced.entry(client).or_insert(Displacement { first, last, own: None, since: now }).last =
            last;
    }

    /// Notes a committed claim of this node.
    pub(super) fn on_granted(&mut self, client: ClientKey, epoch: u64) {
        self.displaced.entry(client).and_modify(|it| it.own.get_or_insert((epoch, epoch)).1 = epoch);
    }

    /// Notes that this node's claim is exclusive: all earlier claims for the client have ended.
    pub(super) fn on_exclusive(&mut self, client: ClientKey, epoch: u64) {
        self.displaced.entry(client).and_modify(|it| it.own = it.own.filter(|(_, last)| epoch < *last));
    }

    /// Handles the return of this node's claim with this epoch. A displacement from before that claim stays, since its
    /// claimant may still be waiting for the watermark.
    pub(super) fn on_restored(&mut self, client: ClientKey, epoch: u64) {
        if self.displaced.get(&client).is_some_and(|it| it.own.is_none_or(|(first, _)| epoch < first)) {
            self.displaced.remove(&client);
        }
    }

    /// Handles a displaced client that was found without a connection. `seen` and `granted` are from before that look.
    pub(super) fn on_disconnected(&mut self, client: ClientKey, seen: Displacement, granted: Option<u64>) {
        let Some(known) = self.displaced.get_mut(&client).filter(|known| **known == seen) else { return };
        match granted.filter(|index| *index <= known.last) {
            Some(index) => known.first = known.first.max(index),
            None => _ = self.displaced.remove(&client),
        }
    }

    /// The highest index up to `applied` whose claims have no rival connection here.
    pub(super) fn progress(&self, applied: u64) -> u64 {
        self.displaced.values().map(|it| it.first.saturating_sub(1)).fold(applied, u64::min)
    }
}
