//! The steps that keep a replica within its memory, and that prepare its long queues for an adoption.

use std::sync::Arc;

use super::Replica;
use super::queue::{GapCause, Queue};
use crate::session::{ClientId, QueueStore, ReadCopy};

/// The size of one session's queue in a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueSize {
    /// The session's number at the owner.
    pub session: u64,
    /// The memory of its messages, shared or not, and of its stubs.
    pub memory: usize,
    /// The size of its messages on the disk.
    pub disk: usize,
}

/// The messages of a session that are in flight and on the disk. An adopted session needs them in memory.
#[derive(Debug)]
pub struct StoredInFlight {
    /// The session's number at the owner.
    pub session: u64,
    /// The number of the staged queue.
    pub queue: u64,
    /// The positions in the staged queue.
    pub places: Vec<u64>,
}

impl Replica {
    /// Whether no queue lacks messages that the owner has, apart from those that a fill has still to bring.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.long_queues().all(|(_, queue)| queue.gap_cause() == GapCause::Fill)
    }

    /// The number of messages that keep the replica from being whole.
    #[must_use]
    pub fn missing(&self) -> u64 {
        self.long_queues().map(|(_, queue)| queue.missing()).sum()
    }

    /// The highest serial number of a delayed message. A full replica lacks none up to it, even if it is not whole.
    #[must_use]
    pub fn delayed_through(&self) -> u64 {
        self.delayed_through
    }

    /// The sessions that lack messages because of [`Replica::cut`].
    pub fn cut_sessions(&self) -> impl Iterator<Item = u64> {
        self.cut.iter().copied()
    }

    /// The size of the messages on the disk. A message counts once for each session.
    #[must_use]
    pub fn disk_bytes(&self) -> usize {
        self.long_queues().map(|(number, queue)| size_of_queue(number, queue).disk).sum()
    }

    /// The queues that have messages.
    pub fn queue_sizes(&self) -> impl Iterator<Item = QueueSize> {
        self.sessions.iter().map(|(number, it)| size_of_queue(*number, &it.queue)).filter(|it| 0 < it.memory)
    }

    /// The client of a session.
    #[must_use]
    pub fn client_of(&self, session: u64) -> Option<&ClientId> {
        Some(&self.sessions.get(&session)?.head.as_ref()?.client)
    }

    /// Writes about `bytes_max` of a session's oldest messages to the store, and returns their number.
    pub fn spill(&mut self, session: u64, store: &Arc<dyn QueueStore>, bytes_max: usize) -> usize {
        let Some(found) = self.sessions.get_mut(&session) else { return 0 };
        let (count, _) = found.queue.spill(store, bytes_max, true, &mut self.memory);
        self.classify(session);
        count
    }

    /// Writes about `bytes_max` of the unsent messages of long queues to the store, and returns their number.
    pub fn spill_long(&mut self, store: &Arc<dyn QueueStore>, mut bytes_max: usize) -> usize {
        let mut total = 0;
        while 0 < bytes_max
            && let Some(number) = self.grown.pop_first()
        {
            let Some(session) = self.sessions.get_mut(&number) else { continue };
            let (count, bytes) = session.queue.spill(store, bytes_max, false, &mut self.memory);
            (total, bytes_max) = (total + count, bytes_max.saturating_sub(bytes));
            self.grown.extend((bytes_max == 0).then_some(number));
        }
        total
    }

    /// Drops a session's messages in memory and on the disk, and returns their number.
    pub fn cut(&mut self, session: u64) -> usize {
        let count = self.sessions.get_mut(&session).map_or(0, |it| it.queue.cut(&mut self.memory));
        self.classify(session);
        count
    }

    /// Drops the messages that cut queues have got since, and returns their number.
    pub fn cut_again(&mut self) -> usize {
        let sessions: Vec<u64> = self.grown.intersection(&self.cut).copied().collect();
        let cut = |session| {
            let count = self.cut(session);
            self.grown.remove(&session);
            count
        };
        sessions.into_iter().map(cut).sum()
    }

    /// The reads that must precede [`Replica::take_session`]. Pass each result to [`Replica::on_read`].
    #[must_use]
    pub fn stored_in_flight(&self) -> Vec<StoredInFlight> {
        let read = |(session, queue): (u64, &Queue)| {
            let places = queue.stored_in_flight().into_iter().map(|(_, place)| place).collect();
            Some(StoredInFlight { session, queue: queue.stored()?.number(), places })
        };
        self.long_queues().filter_map(read).filter(|it| !it.places.is_empty()).collect()
    }

    /// The size of the messages of [`Replica::stored_in_flight`]. A message counts once for each session.
    #[doc(hidden)]
    #[must_use]
    pub fn stored_in_flight_bytes(&self) -> usize {
        self.long_queues().map(|(_, queue)| queue.stored_in_flight_bytes()).sum()
    }

    /// Leaves the large QoS 1 messages in flight on the disk. They will be sent as new ones.
    #[doc(hidden)]
    pub fn requeue_large(&mut self) {
        for number in &self.long {
            if let Some(session) = self.sessions.get_mut(number) {
                session.queue.requeue_large(&mut self.memory);
            }
        }
    }

    /// Takes messages in flight back into memory. One that could not be read stays at the front of the queue.
    pub fn on_read(&mut self, session: u64, copies: Vec<ReadCopy>) {
        let Some(found) = self.sessions.get_mut(&session) else { return };
        for ((place, asked), (read, copy)) in found.queue.stored_in_flight().into_iter().zip(copies) {
            if let Some(copy) = copy.ok().filter(|_| asked == read) {
                self.memory.bytes += copy.message.bytes();
                found.queue.restore(place, copy, &mut self.memory);
            }
        }
        self.classify(session);
    }

    /// Enters a session into the sets of long queues or removes it, and passes its changes on to the store.
    pub(super) fn classify(&mut self, number: u64) {
        let mut queue = self.sessions.get_mut(&number).map(|it| &mut it.queue).filter(|it| it.is_long());
        queue.iter_mut().for_each(|queue| queue.flush());
        let (is_long, is_cut) = (queue.is_some(), queue.is_some_and(|it| it.gap_cause() == GapCause::Cut));
        for (set, is_member) in
            [(&mut self.long, is_long), (&mut self.grown, is_long), (&mut self.cut, is_cut)]
        {
            _ = if is_member { set.insert(number) } else { set.remove(&number) };
        }
    }

    fn long_queues(&self) -> impl Iterator<Item = (u64, &Queue)> {
        self.long.iter().filter_map(|number| Some((*number, &self.sessions.get(number)?.queue)))
    }
}

fn size_of_queue(session: u64, queue: &Queue) -> QueueSize {
    QueueSize { session, memory: queue.bytes(), disk: queue.stored().map_or(0, |stored| stored.bytes()) }
}
