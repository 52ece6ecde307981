//! The spilled part of a queue, which is only on disk.
//!
//! The oldest messages, which are sent next, are in memory; once one message is spilled, all later ones are
//! too. A small stub of each stays in memory, so that limits, order and deduplication work without the disk.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use super::stub_block::Block;
use crate::message::Receipt;
use crate::session::history::Name;
use crate::session::snapshot::Queued;
use crate::topic::SubscriptionFilter;

/// Most stubs in one block.
const BLOCK_LEN: usize = 256;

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

    /// Whether the stub has only its numbers.
    pub(super) fn is_plain(&self) -> bool {
        self.aside.is_none()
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
#[derive(Clone, Debug, Default)]
pub(in crate::session) struct Rest {
    /// `None` when there are no stubs. No block is empty, and those between the first and the last are packed.
    #[expect(clippy::box_collection, reason = "there may be a million sessions, of which few have any")]
    blocks: Option<Box<VecDeque<Block>>>,
    len: usize,
    bytes: usize,
}

impl Rest {
    pub(in crate::session) fn len(&self) -> usize {
        self.len
    }

    pub(in crate::session) fn is_empty(&self) -> bool {
        self.blocks.is_none()
    }

    /// Returns the total size charged to the queue.
    pub(in crate::session) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The position of the newest stub.
    pub(in crate::session) fn last_place(&self) -> Option<u64> {
        self.blocks.as_ref()?.back().map(Block::last_place)
    }

    pub(in crate::session) fn iter(&self) -> impl DoubleEndedIterator<Item = Cow<'_, Spilled>> {
        self.blocks.iter().flat_map(|blocks| blocks.iter()).flat_map(|block| block.after(None))
    }

    /// The stubs behind this position.
    pub(super) fn after(&self, place: u64) -> impl Iterator<Item = Cow<'_, Spilled>> {
        let from = move |blocks: &VecDeque<Block>| blocks.partition_point(|it| it.last_place() <= place);
        let blocks = self.blocks.iter().flat_map(move |blocks| blocks.range(from(blocks)..));
        blocks.flat_map(move |block| block.after(Some(place)))
    }

    pub(super) fn push_front(&mut self, spilled: Spilled) {
        let blocks = self.count(&spilled);
        match blocks.front_mut().map(Block::open).filter(|stubs| stubs.len() < BLOCK_LEN) {
            Some(stubs) => stubs.push_front(spilled),
            None => {
                blocks.push_front(Block::Open([spilled].into()));
                pack_if_inner(blocks, 1);
            }
        }
    }

    pub(in crate::session) fn push_back(&mut self, spilled: Spilled) {
        let blocks = self.count(&spilled);
        match blocks.back_mut().map(Block::open).filter(|stubs| stubs.len() < BLOCK_LEN) {
            Some(stubs) => stubs.push_back(spilled),
            None => {
                blocks.push_back(Block::Open([spilled].into()));
                pack_if_inner(blocks, blocks.len().saturating_sub(2));
            }
        }
    }

    pub(in crate::session) fn pop_front(&mut self) -> Option<Spilled> {
        self.remove_from(0, VecDeque::pop_front)
    }

    pub(in crate::session) fn pop_back(&mut self) -> Option<Spilled> {
        self.remove_from(self.blocks.as_ref()?.len() - 1, VecDeque::pop_back)
    }

    /// Removes the first stub if it has this position.
    pub(super) fn take_first(&mut self, place: u64) -> Option<Spilled> {
        self.remove_from(0, |stubs| stubs.pop_front_if(|spilled| spilled.place == place))
    }

    /// Removes the stub with this position if it meets a condition.
    pub(in crate::session) fn take_if(
        &mut self,
        place: u64,
        is_taken: impl FnOnce(&Spilled) -> bool,
    ) -> Option<Spilled> {
        self.remove_from(self.block_of(place)?, |stubs| {
            let at = stubs.binary_search_by_key(&place, |spilled| spilled.place).ok()?;
            if stubs.get(at).is_some_and(is_taken) { stubs.remove(at) } else { None }
        })
    }

    /// Removes the stubs at these ascending positions.
    pub(super) fn extract(&mut self, mut places: &[u64]) -> Vec<Spilled> {
        let mut removed = Vec::new();
        while let Some(at) = places.first().and_then(|first| self.block_of(*first))
            && let Some(last) = self.blocks.as_ref().map(|blocks| blocks[at].last_place())
        {
            let (within, behind) = places.split_at(places.partition_point(|place| *place <= last));
            let extract = |stubs: &mut _| super::log::extract(stubs, within, |it: &Spilled| it.place);
            removed.extend(self.change(at, extract).into_iter().flatten());
            places = behind;
        }
        removed.iter().for_each(|it| self.uncount(it));
        removed
    }

    pub(in crate::session) fn retain(&mut self, stays: impl FnMut(&Spilled) -> bool) {
        *self = std::mem::take(self).into_stubs().filter(stays).collect();
    }

    pub(super) fn into_stubs(mut self) -> impl Iterator<Item = Spilled> {
        std::iter::from_fn(move || self.pop_front())
    }

    pub(super) fn give_up_receipts(&mut self) {
        for block in self.blocks.iter_mut().flat_map(|blocks| blocks.iter_mut()) {
            let Block::Open(stubs) = block else { continue };
            stubs.iter_mut().for_each(|it| drop(it.take_receipt()));
        }
    }

    /// Clones the stubs for a snapshot.
    pub(super) fn bare(&self) -> Self {
        let bare = |block: &Block| match block {
            Block::Open(stubs) => Block::Open(stubs.iter().map(Spilled::bare).collect()),
            Block::Packed { .. } => block.clone(),
        };
        let blocks = self.blocks.as_ref().map(|blocks| Box::new(blocks.iter().map(bare).collect()));
        Self { blocks, ..*self }
    }

    /// The index of the first block that reaches this position.
    fn block_of(&self, place: u64) -> Option<usize> {
        let blocks = self.blocks.as_ref()?;
        Some(blocks.partition_point(|it| it.last_place() < place)).filter(|at| *at < blocks.len())
    }

    /// Counts a new stub, and returns the blocks to which it must be added.
    fn count(&mut self, spilled: &Spilled) -> &mut VecDeque<Block> {
        (self.len, self.bytes) = (self.len + 1, self.bytes + spilled.bytes());
        self.blocks.get_or_insert_with(|| Box::new(VecDeque::with_capacity(1)))
    }

    fn uncount(&mut self, removed: &Spilled) {
        (self.len, self.bytes) = (self.len - 1, self.bytes - removed.bytes());
    }

    fn remove_from(
        &mut self,
        at: usize,
        take: impl FnOnce(&mut VecDeque<Spilled>) -> Option<Spilled>,
    ) -> Option<Spilled> {
        self.change(at, take)?.inspect(|removed| self.uncount(removed))
    }

    /// Changes one block. The caller counts the stubs that it removes.
    fn change<T>(&mut self, at: usize, change: impl FnOnce(&mut VecDeque<Spilled>) -> T) -> Option<T> {
        let blocks = self.blocks.as_mut()?;
        let result = change(blocks.get_mut(at)?.open());
        if blocks[at].is_empty() {
            blocks.remove(at);
            self.blocks.take_if(|blocks| blocks.is_empty());
        } else {
            pack_if_inner(blocks, at);
        }
        Some(result)
    }
}

/// Packs a block unless it is at an end of the queue, where the changes happen.
fn pack_if_inner(blocks: &mut VecDeque<Block>, at: usize) {
    if 0 < at && at + 1 < blocks.len() {
        blocks[at].pack();
    }
}

impl FromIterator<Spilled> for Rest {
    fn from_iter<I: IntoIterator<Item = Spilled>>(stubs: I) -> Self {
        let mut rest = Self::default();
        stubs.into_iter().for_each(|it| rest.push_back(it));
        rest
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{ProptestConfig, any, prop_assert_eq, proptest};

    use super::*;

    fn numbers(stub: &Spilled) -> (u64, Name, usize, bool) {
        (stub.place, stub.name, stub.bytes(), stub.share().is_some())
    }

    /// A stub with any numbers, and seldom a shared subscription.
    fn stub(place: u64, seed: u64) -> Spilled {
        let bits = (place ^ seed).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let share =
            place.is_multiple_of(997).then(|| Arc::new(SubscriptionFilter::parse("$share/g/t").unwrap()));
        Spilled::new(place, Name::from_bits(bits >> (bits % 64)), (bits >> 40) as usize, share)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn packed_stubs_behave_like_a_plain_queue(steps in vec((0..7_u8, 0..700_u64, any::<u64>()), 1..30)) {
            let (mut rest, mut model) = (Rest::default(), VecDeque::<Spilled>::new());
            for (step, count, seed) in steps {
                let (first, last) = (model.front().map_or(1 << 40, |it| it.place), rest.last_place().unwrap_or(1 << 40));
                let within = first + seed % (last - first + 1);
                match step {
                    0 | 1 => (1..=count).map(|n| stub(last + 2 * n, seed)).for_each(|it| {
                        rest.push_back(it.clone());
                        model.push_back(it);
                    }),
                    2 => (1..=count).map(|n| stub(first - n, seed)).for_each(|it| {
                        rest.push_front(it.clone());
                        model.push_front(it);
                    }),
                    3 => for _ in 0..count / 2 {
                        prop_assert_eq!(rest.pop_front().as_ref().map(numbers), model.pop_front().as_ref().map(numbers));
                    },
                    4 => for _ in 0..count / 2 {
                        prop_assert_eq!(rest.pop_back().as_ref().map(numbers), model.pop_back().as_ref().map(numbers));
                    },
                    5 => {
                        let places: Vec<u64> = (within..within + count).step_by(1 + seed as usize % 3).collect();
                        model.retain(|it| places.binary_search(&it.place).is_err());
                        prop_assert_eq!(rest.len() - rest.extract(&places).len(), model.len());
                    }
                    _ => {
                        model.retain(|it| it.place != within);
                        rest.take_if(within, |_| true);
                    }
                }
                let all: Vec<_> = model.iter().map(numbers).collect();
                prop_assert_eq!(&rest.bare().iter().map(|it| numbers(&it)).collect::<Vec<_>>(), &all);
                prop_assert_eq!((rest.len(), rest.is_empty()), (all.len(), all.is_empty()));
                prop_assert_eq!(rest.bytes(), all.iter().map(|it| it.2).sum::<usize>());
                prop_assert_eq!(rest.after(within).count(), all.iter().filter(|it| within < it.0).count());
            }
        }
    }

    #[test]
    fn a_long_queue_from_several_nodes_takes_few_bytes_for_each_message() {
        let stub =
            |n: u64| Spilled::new(n, Name::from_bits(((1 + n % 3) << 56) + n), 1_000 + n as usize % 50, None);
        let rest: Rest = (1..=100_000).map(stub).collect();
        let size = |block: &Block| match block {
            Block::Open(stubs) => stubs.capacity() * size_of::<Spilled>(),
            Block::Packed { bytes, .. } => bytes.len(),
        };
        let bytes: usize = rest.blocks.unwrap().iter().map(|it| size_of::<Block>() + size(it)).sum();
        assert!(bytes < 500_000, "{bytes}");
    }
}
