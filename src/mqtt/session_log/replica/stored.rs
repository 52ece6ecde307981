//! The part of a replica's queue that is on the standby's disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::codec::Qos;
use crate::message::MessageId;
use crate::seeded_bugs::{self, Bug};
use crate::session::{Change, QueueStore, Queued, Snapshot, StagedQueue};
use crate::topic::SubscriptionFilter;

/// A staged queue, and a stub for each of its messages by the position at the owner.
#[derive(Debug)]
pub(super) struct StoredQueue {
    staged: StagedQueue,
    stubs: BTreeMap<u64, Stub>,
    sources: Vec<Source>,
    /// The changes since the last [`StoredQueue::flush`].
    changes: Vec<Change>,
}

#[derive(Debug)]
struct Stub {
    seq: u64,
    /// The index in the list of sources.
    source: u32,
    bytes: u32,
}

/// The fields that many messages of a queue have in common.
#[derive(Debug, PartialEq, Eq)]
struct Source {
    /// The node and the incarnation in the message id.
    origin: Option<(u128, u64)>,
    share: Option<Arc<SubscriptionFilter>>,
    qos: Qos,
}

impl StoredQueue {
    pub(super) fn new(store: &Arc<dyn QueueStore>) -> Self {
        let (stubs, sources, changes) = Default::default();
        Self { staged: StagedQueue::new(store), stubs, sources, changes }
    }

    pub(super) fn len(&self) -> usize {
        self.stubs.len()
    }

    /// The size of the messages.
    pub(super) fn bytes(&self) -> usize {
        self.staged.bytes()
    }

    pub(super) fn number(&self) -> u64 {
        self.staged.number()
    }

    pub(super) fn places(&self) -> impl Iterator<Item = u64> {
        self.stubs.keys().copied()
    }

    /// The position in the store, if the message is there.
    pub(super) fn locate(&self, place: u64) -> Option<u64> {
        self.stubs.contains_key(&place).then(|| staged_place(place))
    }

    /// The QoS and the size of the message, if it is here.
    pub(super) fn describe(&self, place: u64) -> Option<(Qos, usize)> {
        let stub = self.stubs.get(&place)?;
        Some((self.sources.get(stub.source as usize)?.qos, stub.bytes as usize))
    }

    /// Adds a message at a free position.
    pub(super) fn add(&mut self, place: u64, copy: Queued) {
        let origin = copy.id.map(|id| (id.node, id.incarnation));
        let source = Source { origin, share: copy.share.clone(), qos: copy.qos };
        let source = self.sources.iter().rposition(|known| *known == source).unwrap_or_else(|| {
            self.sources.push(source);
            self.sources.len() - 1
        });
        let [source, bytes] = [source, copy.bytes()].map(|it| u32::try_from(it).unwrap_or(u32::MAX));
        self.staged.on_added(bytes as usize);
        self.stubs.insert(place, Stub { seq: copy.id.map_or(0, |id| id.seq), source, bytes });
        self.changes.push(Change::Kept { place: staged_place(place), copy, id: None });
    }

    /// Removes a message if it is here, and returns its id.
    pub(super) fn remove(&mut self, place: u64) -> Option<MessageId> {
        let stub = self.stubs.remove(&place)?;
        self.staged.on_removed(stub.bytes as usize);
        self.changes.push(Change::Forgotten { place: staged_place(place) });
        self.sources.get(stub.source as usize)?.id(stub.seq)
    }

    /// Moves a message, if it is here, to a free position.
    pub(super) fn shift(&mut self, from: u64, to: u64) {
        if let Some(stub) = self.stubs.remove(&from) {
            self.stubs.insert(to, stub);
            self.changes.push(Change::Moved { from: staged_place(from), to: staged_place(to) });
        }
    }

    pub(super) fn flush(&mut self) {
        self.staged.write(std::mem::take(&mut self.changes));
    }

    /// Makes the messages the snapshot's queue.
    pub(super) fn add_to(mut self, snapshot: &mut Snapshot) {
        if self.stubs.is_empty() || seeded_bugs::has(Bug::SpilledCopyLost) {
            return;
        }
        self.flush();
        for (place, Stub { seq, source, bytes }) in self.stubs {
            let source = self.sources.get(source as usize);
            let (id, share) = source.map_or((None, None), |it| (it.id(seq), it.share.clone()));
            snapshot.add_spilled(staged_place(place), bytes as usize, id, share);
        }
        snapshot.set_staged(self.staged);
    }
}

impl Source {
    fn id(&self, seq: u64) -> Option<MessageId> {
        self.origin.map(|(node, incarnation)| MessageId { node, incarnation, seq })
    }
}

/// No owner reaches the limit, which leaves the adopted session positions for further messages.
fn staged_place(place: u64) -> u64 {
    StagedQueue::FIRST_PLACE + place.min(u64::MAX / 2)
}
