//! The messages of adopted sessions that an owner has without its adopter, should it turn out to be alive. They do not
//! go back with a session: the owner's client may have acknowledged them too long ago for its dedup window.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use flockmq_cluster::{NodeId, Stamp, WillId};
use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::session::{ClientId, Snapshot};
use parking_lot::Mutex;

use crate::publish::{WILL_MESSAGES_MAX, WillMessages};

/// Most sessions that are visited under one lock.
const SLICE_MAX: usize = 4_096;

/// The knowledge about each adopted owner.
#[derive(Default)]
pub(crate) struct Inheritance {
    owners: Mutex<BTreeMap<NodeId, Inherited>>,
    /// Records while there is an owner. Locked after `owners`.
    will_messages: Arc<WillMessages>,
}

#[derive(Default)]
struct Inherited {
    is_owner_alive: bool,
    /// Each session's epoch at the adoption, and the messages that it had in the owner's log.
    sessions: BTreeMap<ClientId, (Stamp, Vec<MessageId>)>,
    /// The nodes that may have stopped spooling for the owner. All others send it their messages themselves.
    redirected: BTreeSet<u128>,
    /// Messages of those nodes that the owner had received, but not confirmed.
    received: BTreeSet<MessageId>,
    /// Messages of the other nodes that have come by a merge.
    merged: BTreeSet<MessageId>,
    /// The Wills that the owner's side of a partition has published or cancelled by itself.
    settled_wills: BTreeSet<WillId>,
}

impl Inheritance {
    pub(super) fn new(will_messages: &Arc<WillMessages>) -> Self {
        Self { owners: Mutex::default(), will_messages: Arc::clone(will_messages) }
    }

    pub(crate) fn note(&self, owner: NodeId, client: &ClientId, epoch: Stamp, messages: Vec<MessageId>) {
        let mut owners = self.owners.lock();
        owners.entry(owner).or_default().sessions.insert(client.clone(), (epoch, messages));
        self.will_messages.start();
    }

    /// Whether the client's session got this epoch by an adoption.
    pub(crate) fn has(&self, client: &ClientId, epoch: Stamp) -> bool {
        self.owners
            .lock()
            .values()
            .any(|inherited| inherited.sessions.get(client).is_some_and(|(adopted, _)| *adopted == epoch))
    }

    /// The node from which the client's session has failed over with this epoch, and whether that node has returned.
    pub(crate) fn owner(&self, client: &ClientId, epoch: Stamp) -> Option<(NodeId, bool)> {
        let has_it = |inherited: &Inherited| {
            inherited.sessions.get(client).is_some_and(|(adopted, _)| *adopted == epoch)
        };
        self.owners
            .lock()
            .iter()
            .find(|(_, inherited)| has_it(inherited))
            .map(|(owner, inherited)| (*owner, inherited.is_owner_alive))
    }

    /// The owner's sessions, with their epochs at the adoption.
    pub(crate) fn sessions(&self, owner: NodeId) -> Vec<(ClientId, Stamp)> {
        let mut sessions: Vec<(ClientId, Stamp)> = Vec::new();
        loop {
            let after =
                sessions.last().map_or(Bound::Unbounded, |(client, _)| Bound::Excluded(client.clone()));
            let before = sessions.len();
            if let Some(inherited) = self.owners.lock().get(&owner) {
                let slice =
                    inherited.sessions.range::<ClientId, _>((after, Bound::Unbounded)).take(SLICE_MAX);
                sessions.extend(slice.map(|(client, (epoch, _))| (client.clone(), *epoch)));
            }
            if sessions.len() < before + SLICE_MAX {
                return sessions;
            }
        }
    }

    /// Notes that the owner gives these sessions up, so that none of them counts as unused again.
    pub(super) fn note_moved(&self, owner: NodeId, clients: &[ClientId]) {
        let no_epoch = Stamp { time: 0, node: owner };
        for client in clients {
            if let Some((epoch, _)) =
                self.owners.lock().get_mut(&owner).and_then(|inherited| inherited.sessions.get_mut(client))
            {
                *epoch = no_epoch;
            }
        }
    }

    /// Removes the messages that the session had in the owner's log.
    pub(crate) fn leave_out_logged(&self, owner: NodeId, client: &ClientId, messages: &mut Snapshot) {
        if let Some((_, logged)) =
            self.owners.lock().get(&owner).and_then(|inherited| inherited.sessions.get(client))
        {
            let logged: BTreeSet<&MessageId> = logged.iter().collect();
            messages.leave_out(|id, _| logged.contains(&id));
        }
    }

    pub(crate) fn set_owner_alive(&self, owner: NodeId, is_alive: bool) {
        self.owners.lock().entry(owner).or_default().is_owner_alive = is_alive;
    }

    pub(crate) fn set_redirected(&self, owner: NodeId, origins: &BTreeSet<NodeId>) {
        self.owners.lock().entry(owner).or_default().redirected =
            origins.iter().map(|origin| origin.as_u128()).collect();
    }

    pub(crate) fn note_received(&self, owner: NodeId, messages: Vec<MessageId>) {
        self.owners.lock().entry(owner).or_default().received.extend(messages);
    }

    /// Notes a message that came from a spool for the adopted sessions, and is this Will.
    pub(crate) fn note_will_message(&self, message: MessageId, will: WillId) {
        self.will_messages.note(message, will);
    }

    /// Notes a Will that the sessions of this owner, or of every owner, do not need from this node.
    pub(super) fn note_settled_will(&self, will: WillId, owner: Option<NodeId>) {
        for (id, inherited) in self.owners.lock().iter_mut() {
            if owner.is_none_or(|owner| owner == *id) && inherited.settled_wills.len() < WILL_MESSAGES_MAX {
                inherited.settled_wills.insert(will);
            }
        }
    }

    /// Forgets an owner, and returns its sessions with their epochs at the adoption.
    pub(crate) fn forget(&self, owner: NodeId) -> Vec<(ClientId, Stamp)> {
        let mut owners = self.owners.lock();
        let inherited = owners.remove(&owner).unwrap_or_default();
        if owners.is_empty() {
            self.will_messages.stop();
        }
        drop(owners);
        inherited.sessions.into_iter().map(|(client, (epoch, _))| (client, epoch)).collect()
    }

    /// Notes the messages that another session of the client brings, which the owner may never have been sent.
    pub(super) fn note_merged(&self, client: &ClientId, other: &Snapshot) {
        for inherited in
            self.owners.lock().values_mut().filter(|inherited| inherited.sessions.contains_key(client))
        {
            inherited
                .merged
                .extend(other.message_ids().filter(|id| !inherited.redirected.contains(&id.node)));
        }
    }

    /// Removes the messages that a running owner answers for, if no client has used the session since its adoption.
    pub(super) fn trim(&self, client: &ClientId, epoch: Stamp, messages: &mut Snapshot) {
        for inherited in self.owners.lock().values().filter(|inherited| inherited.is_owner_alive) {
            if let Some((_, logged)) = inherited.sessions.get(client).filter(|(adopted, _)| *adopted == epoch)
            {
                let logged: BTreeSet<&MessageId> = logged.iter().collect();
                messages.leave_out(|id, is_shared| {
                    // A message for a group goes to one member only.
                    let is_sent_too = !(is_shared
                        || inherited.redirected.contains(&id.node)
                        || inherited.merged.contains(&id));
                    let is_settled_will = || {
                        self.will_messages
                            .will_of(id)
                            .is_some_and(|will| inherited.settled_wills.contains(&will))
                    };
                    is_sent_too
                        || logged.contains(&id)
                        || !is_shared && (inherited.received.contains(&id) || is_settled_will())
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_of_several_slices_are_listed_once_each() {
        let (inheritance, owner) = (Inheritance::default(), NodeId::new(1));
        let session = |number: usize| {
            (ClientId::parse(&format!("{number:05}"), 5).unwrap(), Stamp { time: 1, node: owner })
        };
        let sessions: Vec<(ClientId, Stamp)> = (0..2 * SLICE_MAX).map(session).collect();
        sessions.iter().for_each(|(client, epoch)| inheritance.note(owner, client, *epoch, Vec::new()));
        assert_eq!(inheritance.sessions(owner), sessions);
    }
}
