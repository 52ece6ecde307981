//! The spools of a replica. When memory runs short they go to the standby's disk, in segments.
//!
//! A segment is a batch of the log, stored as the payload of the one message of a staged queue. It is deleted with the
//! last reference to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::Replica;
use super::memory::Memory;
use crate::codec::Qos;
use crate::log_position::LogPosition;
use crate::message::{Publication, Tag};
use crate::session::{Change, QueueStore, Queued, ReadCopy, StagedQueue};
use crate::session_log::{Entry, Spooled, encode};
use crate::topic::TopicRef;

/// Size at which a segment is closed.
const SEGMENT_BYTES: usize = 1 << 20;
/// Estimated memory of a message that is on the disk.
const STAGED_BYTES: usize = 64;

/// The spooled messages, by target and position.
#[derive(Debug, Default)]
pub(super) struct Spools {
    here: BTreeMap<(u128, LogPosition), Spooled>,
    staged: BTreeMap<u128, BTreeMap<LogPosition, Arc<SpoolSegment>>>,
}

/// Spooled messages for one node, on this node's disk.
pub struct SpoolSegment {
    queue: StagedQueue,
    /// The time from which the deadlines in the batch count.
    written_at: Instant,
    /// The latest time at which one of the messages becomes too old.
    pub until: Instant,
}

impl std::fmt::Debug for SpoolSegment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SpoolSegment({})", self.queue.number())
    }
}

impl SpoolSegment {
    /// The staged queue and the positions to read for [`Self::decode`].
    #[must_use]
    pub fn location(&self) -> (u64, Vec<u64>) {
        (self.queue.number(), vec![StagedQueue::FIRST_PLACE])
    }

    /// The messages that were written, in order. None if the segment is unreadable.
    #[must_use]
    pub fn decode(&self, read: &[ReadCopy]) -> Vec<Spooled> {
        let mut replica = Replica::default();
        match read {
            [(_, Ok(copy))] if replica.apply(self.written_at, copy.message.payload()).is_ok() => {
                replica.take_contents().spooled
            }
            _ => Vec::new(),
        }
    }

    fn write(now: Instant, store: &Arc<dyn QueueStore>, messages: &[Entry], until: Instant) -> Option<Self> {
        let publication = Publication {
            topic: TopicRef::parse("spool").ok()?,
            payload: &encode(messages, now),
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        };
        let (qos, message) = (publication.qos, publication.to_message());
        let copy =
            Queued { qos, retain: false, subscription_ids: Box::default(), share: None, id: None, message };
        let queue = StagedQueue::new(store);
        queue.write(vec![Change::Kept { place: StagedQueue::FIRST_PLACE, copy, id: None }]);
        Some(Self { queue, written_at: now, until })
    }
}

impl Spools {
    pub(super) fn is_empty(&self) -> bool {
        self.here.is_empty() && self.staged.values().all(BTreeMap::is_empty)
    }

    pub(super) fn add(&mut self, spooled: Spooled, memory: &mut Memory) {
        let key = (spooled.peer, spooled.place);
        if self.here.contains_key(&key) || self.staged.get(&key.0).is_some_and(|it| it.contains_key(&key.1)) {
            return memory.release(&spooled.message);
        }
        self.here.insert(key, spooled);
    }

    pub(super) fn remove(&mut self, peer: u128, place: LogPosition, memory: &mut Memory) {
        if let Some(spooled) = self.here.remove(&(peer, place)) {
            memory.release(&spooled.message);
        } else if self.staged.get_mut(&peer).and_then(|staged| staged.remove(&place)).is_some() {
            memory.bytes -= STAGED_BYTES;
        }
    }

    /// Takes the messages in memory out, and the target and position of each on the disk.
    pub(super) fn take(&mut self) -> (Vec<Spooled>, Vec<StagedSpooled>) {
        let Self { here, staged } = std::mem::take(self);
        let of_peer =
            |(peer, staged): (u128, BTreeMap<_, _>)| staged.into_iter().map(move |(at, it)| (peer, at, it));
        (here.into_values().collect(), staged.into_iter().flat_map(of_peer).collect())
    }
}

/// The target, the position and the segment of a spooled message on the disk.
pub type StagedSpooled = (u128, LogPosition, Arc<SpoolSegment>);

impl Replica {
    /// Moves the newest spooled messages to the disk, in whole segments, until `bytes` are freed. Returns their number.
    pub fn spill_spools(&mut self, now: Instant, store: &Arc<dyn QueueStore>, bytes: usize) -> usize {
        let (target, mut spilled) = (self.memory.bytes.saturating_sub(bytes), 0);
        while target < self.memory.bytes
            && let Some(&(peer, _)) = self.spools.here.keys().next_back()
        {
            let mut size = 0;
            let has_room = |(key, it): &(&(u128, LogPosition), &Spooled)| {
                let has_room = key.0 == peer && size < SEGMENT_BYTES;
                size += it.message.bytes();
                has_room
            };
            let chosen: Vec<&Spooled> =
                self.spools.here.iter().rev().take_while(has_room).map(|(_, it)| it).collect();
            let places: Vec<LogPosition> = chosen.iter().map(|it| it.place).collect();
            let until = chosen.iter().map(|it| it.until).max().unwrap_or(now);
            let entries: Vec<Entry> =
                chosen.into_iter().rev().map(|it| Entry::Spooled(Box::new(it.clone()))).collect();
            let Some(segment) = SpoolSegment::write(now, store, &entries, until).map(Arc::new) else { break };
            drop(entries); // The accounting counts the references to each message.
            for place in places {
                self.spools.remove(peer, place, &mut self.memory);
                self.spools.staged.entry(peer).or_default().insert(place, Arc::clone(&segment));
                self.memory.bytes += STAGED_BYTES;
                spilled += 1;
            }
        }
        spilled
    }
}
