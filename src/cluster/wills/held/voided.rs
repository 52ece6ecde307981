//! Remembers the Wills that their owners have declared void.
//!
//! A holder whose link to the owner has stalled misses the revocation, and asks for a vote when the owner then fails. Without
//! this record, the other holder could not tell a revoked Will from one that it has never received, and would agree.

use std::collections::{BTreeMap, VecDeque};

use flockmq_mqtt::session::ClientId;

use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Maximum number of clients that are remembered.
const CLIENTS_MAX: usize = 1 << 15;

/// A client and the owner of its Will.
type Key = (ClientId, NodeId);

#[derive(Debug, Default)]
pub(in crate::wills) struct Voided {
    /// The epoch up to which the Wills are void. `None` if the owner has replicated such a Will again.
    epochs: BTreeMap<Key, Option<Stamp>>,
    /// The keys of `epochs`, oldest first.
    order: VecDeque<Key>,
}

impl Voided {
    pub(super) fn add(&mut self, key: Key, epoch: Stamp) {
        if self.epochs.insert(key.clone(), Some(epoch)).is_none() {
            self.order.push_back(key);
        }
        if CLIENTS_MAX < self.order.len()
            && let Some(oldest) = self.order.pop_front()
        {
            self.epochs.remove(&oldest);
        }
    }

    /// Handles a replica from the owner. It can send a revoked Will again, as when a takeover is withdrawn.
    pub(super) fn on_replica(&mut self, key: &Key, epoch: Stamp) {
        if let Some(voided) = self.epochs.get_mut(key) {
            voided.take_if(|voided| epoch <= *voided);
        }
    }

    /// The owners that have declared Wills of the client void, each with the last such epoch.
    pub(super) fn of_client(&self, client: &ClientId) -> impl Iterator<Item = (NodeId, Stamp)> {
        let from_client = self.epochs.range((client.clone(), NodeId::new(0))..);
        let entries = from_client.take_while(move |((id, _), _)| id == client);
        entries.filter_map(|((_, owner), epoch)| Some((*owner, (*epoch)?)))
    }

    pub(super) fn contains(&self, key: &Key, epoch: Stamp) -> bool {
        self.epochs.get(key).is_some_and(|voided| Some(epoch) <= *voided)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Key {
        (ClientId::parse(&format!("client{number}"), 64).unwrap(), NodeId::new(1))
    }

    fn epoch(time: u64) -> Stamp {
        Stamp { time, node: NodeId::new(1) }
    }

    #[test]
    fn wills_are_void_up_to_the_epoch_unless_they_are_replicated_again() {
        let mut voided = Voided::default();
        voided.add(key(0), epoch(5));
        voided.on_replica(&key(0), epoch(6));
        assert!(voided.contains(&key(0), epoch(4)));
        assert!(!voided.contains(&key(0), epoch(6)));
        voided.on_replica(&key(0), epoch(5));
        assert!(!voided.contains(&key(0), epoch(5)));
    }

    #[test]
    fn the_oldest_client_is_forgotten_at_the_limit() {
        let mut voided = Voided::default();
        for number in 0..=CLIENTS_MAX {
            voided.add(key(number), epoch(5));
        }
        assert!(!voided.contains(&key(0), epoch(5)));
        assert!(voided.contains(&key(1), epoch(5)));
    }
}
