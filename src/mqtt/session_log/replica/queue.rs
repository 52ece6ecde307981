//! The deliveries of one session of a replica. Each message is in memory, on the disk, or missing.

use std::sync::Arc;

use super::copy::KeptCopy;
use super::gaps::Gaps;
use super::memory::Memory;
use super::place_map::PlaceMap;
use super::stored::StoredQueue;
use crate::codec::Qos;
use crate::message::MessageId;
use crate::session::{QueueStore, Queued, Snapshot, SnapshotError};

/// Estimated memory of a delivery without its message, with the unused part of its page.
const DELIVERY_BYTES: usize = 224;
/// Estimated memory of a message that is on the standby's disk, and of a run of missing ones.
pub const STUB_BYTES: usize = 48;

/// The size from which a message in flight is worth leaving on the disk.
const LARGE_BYTES: usize = 64 << 10;

/// The deliveries by their positions at the owner.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The deliveries that are in flight, or whose messages are in memory.
    deliveries: PlaceMap<Delivery>,
    /// The size of the messages in memory, shared or not.
    bytes: usize,
    overflow: Option<Box<Overflow>>,
}

#[derive(Debug, Default)]
struct Delivery {
    /// `None` if the message is not in memory, and after the PUBREC.
    copy: Option<KeptCopy>,
    packet: Option<u16>,
    is_released: bool,
}

/// The messages that are not in memory.
#[derive(Debug, Default)]
struct Overflow {
    stored: Option<StoredQueue>,
    gaps: Gaps,
    /// The gravest cause of the gaps.
    cause: GapCause,
}

/// The reason why a queue lacks messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GapCause {
    /// A fill has restated the session. A message that is still missing at its end is one that the owner lacks too.
    #[default]
    Fill,
    /// The owner has taken over a staged queue, and is supplying it.
    Staged,
    /// The standby had no room.
    Cut,
}

impl Queue {
    pub(super) fn keep(&mut self, place: u64, copy: KeptCopy, packet: Option<u16>, memory: &mut Memory) {
        self.take_overflow(place, memory);
        self.put(place, copy, memory).packet = packet;
    }

    /// Notes a queued message whose contents follow.
    pub(super) fn expect(&mut self, place: u64, cause: GapCause, memory: &mut Memory) {
        self.take_message(place, memory);
        self.overflow.get_or_insert_default();
        self.change_overflow(memory, |it| it.add_gap(place, cause));
    }

    /// Takes a message if it is missing.
    pub(super) fn supply(&mut self, place: u64, copy: KeptCopy, memory: &mut Memory) {
        if self.change_overflow(memory, |it| it.gaps.remove(place)) == Some(true) {
            self.put(place, copy, memory);
        } else {
            copy.release(memory);
        }
    }

    /// Replaces a message on the disk by one in memory.
    pub(super) fn restore(&mut self, place: u64, copy: Queued, memory: &mut Memory) {
        self.take_overflow(place, memory);
        self.put(place, KeptCopy::of(copy), memory);
    }

    pub(super) fn shift(&mut self, from: u64, to: u64, memory: &mut Memory) {
        self.end(to, memory);
        if let Some(delivery) = self.deliveries.remove(from) {
            self.deliveries.get_or_insert_with(to, || delivery);
        }
        self.change_overflow(memory, |it| {
            it.stored.iter_mut().for_each(|stored| stored.shift(from, to));
            if it.gaps.remove(from) {
                it.gaps.insert(to);
            }
        });
    }

    pub(super) fn on_sent(&mut self, place: u64, packet: u16, memory: &mut Memory) {
        self.delivery(place, memory).packet = Some(packet);
    }

    /// Returns the id of the message that the client has received.
    pub(super) fn release(&mut self, place: u64, packet: u16, memory: &mut Memory) -> Option<MessageId> {
        let delivery = self.delivery(place, memory);
        (delivery.packet, delivery.is_released) = (Some(packet), true);
        self.take_message(place, memory)
    }

    /// Ends a delivery, and returns the id of its message if that was sent. A copy that was never sent may have given
    /// way to its duplicate, which is still to be delivered.
    pub(super) fn end(&mut self, place: u64, memory: &mut Memory) -> Option<MessageId> {
        let Some(Delivery { copy, packet, .. }) = self.deliveries.remove(place) else {
            self.take_overflow(place, memory);
            return None;
        };
        memory.bytes -= DELIVERY_BYTES;
        self.drop_message(place, copy, memory).filter(|_| packet.is_some())
    }

    pub(super) fn end_all(self, memory: &mut Memory) {
        memory.bytes -= self.overflow.map_or(0, |it| it.bytes());
        for (_, delivery) in self.deliveries.into_entries() {
            memory.bytes -= DELIVERY_BYTES;
            delivery.copy.into_iter().for_each(|copy| _ = copy.release(memory));
        }
    }

    /// Whether some messages are on the disk, or are missing for another reason than a fill.
    pub(super) fn is_long(&self) -> bool {
        self.stored().is_some() || self.gap_cause() != GapCause::Fill
    }

    pub(super) fn gap_cause(&self) -> GapCause {
        self.overflow.as_ref().map_or(GapCause::Fill, |it| it.cause)
    }

    /// The number of messages that only the owner has.
    pub(super) fn missing(&self) -> u64 {
        self.overflow.as_ref().filter(|it| it.cause != GapCause::Fill).map_or(0, |it| it.gaps.count())
    }

    /// The memory of the messages and of the stubs.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.stored().map_or(0, |it| it.len() * STUB_BYTES)
    }

    pub(super) fn stored(&self) -> Option<&StoredQueue> {
        self.overflow.as_ref()?.stored.as_ref()
    }

    /// Passes the changes of the stored part on to the store.
    pub(super) fn flush(&mut self) {
        self.overflow.iter_mut().flat_map(|it| &mut it.stored).for_each(StoredQueue::flush);
    }

    /// Writes about `bytes_max` of the oldest messages to the store. Returns their number and their size.
    pub(super) fn spill(
        &mut self,
        store: &Arc<dyn QueueStore>,
        bytes_max: usize,
        with_sent: bool,
        memory: &mut Memory,
    ) -> (usize, usize) {
        let (places, before) = (self.oldest(bytes_max, with_sent), self.bytes);
        for place in &places {
            let Some(copy) = self.evict(*place, memory).map(KeptCopy::into_queued) else { continue };
            memory.lend(&copy.message);
            self.overflow.get_or_insert_default();
            self.change_overflow(memory, |it| {
                it.stored.get_or_insert_with(|| StoredQueue::new(store)).add(*place, copy);
            });
        }
        self.flush();
        (places.len(), before - self.bytes)
    }

    /// Drops the messages in memory and on the disk. Returns their number.
    pub(super) fn cut(&mut self, memory: &mut Memory) -> usize {
        let places = self.oldest(usize::MAX, true);
        let count = places.len() + self.stored().map_or(0, StoredQueue::len);
        for place in &places {
            self.evict(*place, memory).into_iter().for_each(|copy| _ = copy.release(memory));
        }
        self.overflow.get_or_insert_default();
        self.change_overflow(memory, |it| {
            let stored = it.stored.take();
            let places = stored.iter().flat_map(StoredQueue::places).chain(places);
            places.for_each(|place| it.add_gap(place, GapCause::Cut));
        });
        count
    }

    /// The deliveries in flight whose messages are on the disk: the positions at the owner and in the store.
    pub(super) fn stored_in_flight(&self) -> Vec<(u64, u64)> {
        let sent = self.deliveries.iter().filter(|(_, it)| it.packet.is_some());
        sent.filter_map(|(place, _)| Some((*place, self.stored()?.locate(*place)?))).collect()
    }

    /// The size of the messages of [`Self::stored_in_flight`].
    pub(super) fn stored_in_flight_bytes(&self) -> usize {
        let described =
            self.stored_in_flight().into_iter().filter_map(|(place, _)| self.stored()?.describe(place));
        described.map(|(_, bytes)| bytes).sum()
    }

    /// Turns the first large QoS 1 delivery that is on the disk back into a queued message, and all later ones of that QoS.
    pub(super) fn requeue_large(&mut self, memory: &mut Memory) {
        let describe = |(place, delivery): &(u64, Delivery)| {
            delivery.packet?;
            let (qos, stored_bytes) = match &delivery.copy {
                Some(copy) => (copy.qos(), 0),
                None => self.stored()?.describe(*place)?,
            };
            (qos == Qos::AtLeastOnce).then_some((*place, stored_bytes))
        };
        let sent = self.deliveries.iter().filter_map(describe);
        let places: Vec<u64> = sent
            .skip_while(|(_, stored_bytes)| *stored_bytes < LARGE_BYTES)
            .map(|(place, _)| place)
            .collect();
        for place in places {
            if let Some(delivery) = self.deliveries.get_mut(place).filter(|delivery| delivery.copy.is_some())
            {
                delivery.packet = None;
            } else if self.deliveries.remove(place).is_some() {
                memory.bytes -= DELIVERY_BYTES;
            }
        }
    }

    /// Adds the deliveries to a snapshot. A partly stored queue is stored whole.
    pub(super) fn add_to(self, snapshot: &mut Snapshot) -> Result<(), SnapshotError> {
        let mut stored = self.overflow.and_then(|it| it.stored);
        for (place, Delivery { copy, packet, is_released }) in self.deliveries.into_entries() {
            match (packet, copy.map(KeptCopy::into_queued), &mut stored) {
                (Some(packet), copy, _) if copy.is_some() || is_released => {
                    snapshot.add_unacknowledged(packet, copy)?;
                }
                (_, Some(copy), Some(stored)) => stored.add(place, copy),
                (_, copy, _) => snapshot.queue.extend(copy),
            }
        }
        stored.into_iter().for_each(|stored| stored.add_to(snapshot));
        Ok(())
    }

    /// The positions of about `bytes_max` of the oldest messages in memory.
    fn oldest(&self, bytes_max: usize, with_sent: bool) -> Vec<u64> {
        let wanted = self.deliveries.iter().filter(|(_, it)| with_sent || it.packet.is_none());
        let sizes = wanted.filter_map(|(place, it)| Some((*place, it.copy.as_ref()?.bytes())));
        let places = sizes.scan(0, |before, (place, bytes)| {
            (std::mem::replace(before, *before + bytes) < bytes_max).then_some(place)
        });
        places.collect()
    }

    /// Takes a message out of memory. The caller must release it.
    fn evict(&mut self, place: u64, memory: &mut Memory) -> Option<KeptCopy> {
        let delivery = self.deliveries.get_mut(place)?;
        let copy = delivery.copy.take()?;
        self.bytes -= copy.bytes();
        if delivery.packet.is_none() {
            self.end(place, memory);
        }
        Some(copy)
    }

    /// Removes a message from wherever it is, and returns its id.
    fn take_message(&mut self, place: u64, memory: &mut Memory) -> Option<MessageId> {
        let copy = self.deliveries.get_mut(place).and_then(|it| it.copy.take());
        self.drop_message(place, copy, memory)
    }

    /// Drops the copy that a position had in memory, or else its stub or gap. Returns the message's id.
    #[inline]
    fn drop_message(&mut self, place: u64, copy: Option<KeptCopy>, memory: &mut Memory) -> Option<MessageId> {
        let Some(copy) = copy else { return self.take_overflow(place, memory) };
        self.bytes -= copy.bytes();
        copy.release(memory)
    }

    #[inline]
    fn take_overflow(&mut self, place: u64, memory: &mut Memory) -> Option<MessageId> {
        self.change_overflow(memory, |it| {
            it.gaps.remove(place);
            it.stored.as_mut()?.remove(place)
        })?
    }

    /// Sets the message of a position that has no stub or gap.
    #[inline]
    fn put(&mut self, place: u64, copy: KeptCopy, memory: &mut Memory) -> &mut Delivery {
        self.bytes += copy.bytes();
        let delivery = self.deliveries.get_or_insert_with(place, || Delivery::new(memory));
        if let Some(old) = delivery.copy.replace(copy) {
            self.bytes -= old.bytes();
            old.release(memory);
        }
        delivery
    }

    fn delivery(&mut self, place: u64, memory: &mut Memory) -> &mut Delivery {
        self.deliveries.get_or_insert_with(place, || Delivery::new(memory))
    }

    /// Changes the overflow if there is one, accounts for its memory, and removes the parts that have run empty.
    fn change_overflow<T>(&mut self, memory: &mut Memory, act: impl FnOnce(&mut Overflow) -> T) -> Option<T> {
        let overflow = self.overflow.as_deref_mut()?;
        memory.bytes -= overflow.bytes();
        let result = act(overflow);
        memory.bytes += overflow.bytes();
        overflow.stored.take_if(|stored| stored.len() == 0);
        if overflow.gaps.is_empty() {
            overflow.cause = GapCause::Fill;
            self.overflow.take_if(|it| it.stored.is_none());
        }
        Some(result)
    }
}

impl Delivery {
    fn new(memory: &mut Memory) -> Self {
        memory.bytes += DELIVERY_BYTES;
        Self::default()
    }
}

impl Overflow {
    fn bytes(&self) -> usize {
        STUB_BYTES * (self.gaps.ranges() + self.stored.as_ref().map_or(0, StoredQueue::len))
    }

    fn add_gap(&mut self, place: u64, cause: GapCause) {
        self.gaps.insert(place);
        self.cause = self.cause.max(cause);
    }
}
