//! The spilled part of a queue, which is only on disk.
//!
//! The oldest messages, which are sent next, are in memory; once one message is spilled, all later ones are
//! too. A small stub of each stays in memory, so that limits, order and deduplication work without the disk.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::message::Receipt;
use crate::session::history::Name;
use crate::session::snapshot::Queued;
use crate::topic::SubscriptionFilter;

/// The in-memory stub of a spilled message.
#[derive(Clone, Debug)]
pub(in crate::session) struct Spilled {
    /// Position in the session's journal.
    pub(in crate::session) place: u64,
    /// The compact message id from the session's history.
    pub(in crate::session) name: Name,
    /// The size charged to the queue.
    bytes: u32,
    aside: Option<Box<Aside>>,
}

/// Rarely used fields of a stub.
#[derive(Clone, Debug)]
struct Aside {
    share: Option<Arc<SubscriptionFilter>>,
    receipt: Option<Arc<Receipt>>,
    /// The full copy, if the message is about to follow its session to another node.
    copy: Option<Queued>,
}

impl Spilled {
    pub(in crate::session) fn new(
        place: u64,
        name: Name,
        bytes: usize,
        share: Option<Arc<SubscriptionFilter>>,
    ) -> Self {
        let aside = share.map(|share| Box::new(Aside { share: Some(share), receipt: None, copy: None }));
        // No message is longer than an MQTT packet.
        Self { place, name, bytes: u32::try_from(bytes).unwrap_or(u32::MAX), aside }
    }

    pub(super) fn with(mut self, receipt: Option<Arc<Receipt>>, copy: Option<Queued>) -> Self {
        if receipt.is_some() || copy.is_some() {
            let share = self.aside.take().and_then(|aside| aside.share);
            self.aside = Some(Box::new(Aside { share, receipt, copy }));
        }
        self
    }

    pub(in crate::session) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// The shared subscription by which it came.
    pub(in crate::session) fn share(&self) -> Option<&Arc<SubscriptionFilter>> {
        self.aside.as_ref()?.share.as_ref()
    }

    pub(super) fn take_receipt(&mut self) -> Option<Arc<Receipt>> {
        self.aside.as_mut()?.receipt.take()
    }

    pub(super) fn copy(&self) -> Option<&Queued> {
        self.aside.as_ref()?.copy.as_ref()
    }

    /// Clones the stub for a snapshot, without the receipt and the in-memory copy.
    fn bare(&self) -> Self {
        Self::new(self.place, self.name, self.bytes(), self.share().cloned())
    }
}

/// The stubs of one session, in queue order, which is also position order.
#[derive(Debug, Default)]
pub(super) struct Rest {
    /// `None` when there are none.
    #[expect(clippy::box_collection, reason = "there may be a million sessions, of which few have any")]
    entries: Option<Box<VecDeque<Spilled>>>,
    bytes: usize,
}

impl Rest {
    pub(super) fn len(&self) -> usize {
        self.entries.as_ref().map_or(0, |entries| entries.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_none()
    }

    /// Returns the total size charged to the queue.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Spilled> {
        self.entries.iter().flat_map(|entries| entries.iter())
    }

    /// The stubs behind this position.
    pub(super) fn after(&self, place: u64) -> impl Iterator<Item = &Spilled> {
        let from = move |entries: &VecDeque<Spilled>| entries.partition_point(|it| it.place <= place);
        self.entries.iter().flat_map(move |entries| entries.range(from(entries)..))
    }

    pub(super) fn push_front(&mut self, spilled: Spilled) {
        self.bytes += spilled.bytes();
        self.entries.get_or_insert_default().push_front(spilled);
    }

    pub(super) fn push_back(&mut self, spilled: Spilled) {
        self.bytes += spilled.bytes();
        self.entries.get_or_insert_default().push_back(spilled);
    }

    pub(super) fn pop_front(&mut self) -> Option<Spilled> {
        self.remove(VecDeque::pop_front)
    }

    pub(super) fn pop_back(&mut self) -> Option<Spilled> {
        self.remove(VecDeque::pop_back)
    }

    /// Removes the first stub if it has this position.
    pub(super) fn take_first(&mut self, place: u64) -> Option<Spilled> {
        self.remove(|entries| entries.pop_front_if(|spilled| spilled.place == place))
    }

    /// Removes the stub with this position if it belongs to a shared subscription.
    pub(super) fn take_shared(&mut self, place: u64) -> Option<Spilled> {
        self.remove(|entries| {
            let at = entries.binary_search_by_key(&place, |spilled| spilled.place).ok()?;
            let is_shared = entries.get(at).is_some_and(|spilled| spilled.share().is_some());
            if is_shared { entries.remove(at) } else { None }
        })
    }

    /// Removes the stubs at these ascending positions.
    pub(super) fn extract(&mut self, places: &[u64]) -> Vec<Spilled> {
        let Some(entries) = &mut self.entries else { return Vec::new() };
        let removed = super::log::extract(entries, places, |it| it.place);
        self.bytes -= removed.iter().map(Spilled::bytes).sum::<usize>();
        self.entries.take_if(|entries| entries.is_empty());
        removed
    }

    /// Keeps only the stubs of shared subscriptions and returns their number.
    pub(super) fn keep_shared(&mut self) -> usize {
        let mut entries = std::mem::take(self).entries.map_or_else(VecDeque::new, |entries| *entries);
        entries.retain(|spilled| spilled.share().is_some());
        *self = entries.into();
        self.len()
    }

    pub(super) fn give_up_receipts(&mut self) {
        self.entries.iter_mut().flat_map(|entries| entries.iter_mut()).for_each(|it| drop(it.take_receipt()));
    }

    pub(super) fn bare(&self) -> VecDeque<Spilled> {
        self.iter().map(Spilled::bare).collect()
    }

    fn remove(&mut self, take: impl FnOnce(&mut VecDeque<Spilled>) -> Option<Spilled>) -> Option<Spilled> {
        let removed = take(self.entries.as_mut()?)?;
        self.bytes -= removed.bytes();
        // Free the allocation, which may be large.
        self.entries.take_if(|entries| entries.is_empty());
        Some(removed)
    }
}

impl From<VecDeque<Spilled>> for Rest {
    fn from(entries: VecDeque<Spilled>) -> Self {
        let bytes = entries.iter().map(Spilled::bytes).sum();
        Self { entries: (!entries.is_empty()).then(|| Box::new(entries)), bytes }
    }
}
