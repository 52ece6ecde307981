//! Consecutive stubs of a spilled queue. Packed as differences, a stub takes about 4 bytes instead of 32.

use std::borrow::Cow;
use std::collections::VecDeque;

use super::spilled::Spilled;
use crate::session::history::Name;
use crate::session::varint::{put, take, unzigzag, zigzag};

/// Names that differ only in so many low bits come from one counter, so their differences are small.
const COUNTER_BITS: u32 = 48;

/// Stubs in position order.
#[derive(Clone, Debug)]
pub(super) enum Block {
    Open(VecDeque<Spilled>),
    /// Each stub is four varints: the step of its position, the index of its name's counter, the step of that counter,
    /// and the step of its size.
    Packed {
        bytes: Box<[u8]>,
        last_place: u64,
    },
}

impl Block {
    pub(super) fn last_place(&self) -> u64 {
        match self {
            Self::Open(stubs) => stubs.back().map_or(0, |it| it.place),
            Self::Packed { last_place, .. } => *last_place,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::Open(stubs) if stubs.is_empty())
    }

    /// The stubs behind this position.
    pub(super) fn after(&self, place: Option<u64>) -> impl DoubleEndedIterator<Item = Cow<'_, Spilled>> {
        let from = |stubs: &VecDeque<Spilled>| stubs.partition_point(|it| Some(it.place) <= place);
        let (open, mut unpacked) = match self {
            Self::Open(stubs) => (Some(stubs.range(from(stubs)..)), VecDeque::new()),
            Self::Packed { bytes, .. } => (None, unpack(bytes)),
        };
        unpacked.drain(..from(&unpacked));
        open.into_iter().flatten().map(Cow::Borrowed).chain(unpacked.into_iter().map(Cow::Owned))
    }

    /// Unpacks the block for a change.
    pub(super) fn open(&mut self) -> &mut VecDeque<Spilled> {
        match self {
            Self::Open(stubs) => stubs,
            Self::Packed { bytes, .. } => {
                *self = Self::Open(unpack(bytes));
                self.open()
            }
        }
    }

    /// Packs the block, unless it is empty or a stub has more than numbers.
    pub(super) fn pack(&mut self) {
        let Self::Open(stubs) = self else { return };
        if stubs.is_empty() || !stubs.iter().all(Spilled::is_plain) {
            return;
        }
        let step = |last: &mut u64, next: u64| next.wrapping_sub(std::mem::replace(last, next));
        let (mut bytes, mut counters) = (Vec::with_capacity(8 * stubs.len()), Vec::<u64>::new());
        let (mut last_place, mut last_size) = (0, 0);
        for stub in stubs {
            let name = stub.name.bits();
            let counter = counters.iter().position(|last| (last ^ name) >> COUNTER_BITS == 0);
            let counter = counter.unwrap_or_else(|| {
                counters.push(0);
                counters.len() - 1
            });
            put(&mut bytes, step(&mut last_place, stub.place));
            put(&mut bytes, counter as u64);
            put(&mut bytes, zigzag(step(&mut counters[counter], name).cast_signed()));
            put(&mut bytes, zigzag(step(&mut last_size, stub.bytes() as u64).cast_signed()));
        }
        *self = Self::Packed { bytes: bytes.as_slice().into(), last_place };
    }
}

fn unpack(bytes: &[u8]) -> VecDeque<Spilled> {
    let mut stubs = VecDeque::with_capacity(bytes.len() / 4);
    let (mut bytes, mut counters) = (bytes.iter().copied(), Vec::<u64>::new());
    let (mut place, mut size) = (0_u64, 0_u64);
    stubs.extend(std::iter::from_fn(|| {
        place = place.wrapping_add(take(&mut bytes)?);
        let counter = take(&mut bytes)? as usize;
        counters.resize(counters.len().max(counter + 1), 0);
        counters[counter] = counters[counter].wrapping_add_signed(unzigzag(take(&mut bytes)?));
        size = size.wrapping_add_signed(unzigzag(take(&mut bytes)?));
        Some(Spilled::new(place, Name::from_bits(counters[counter]), size as usize, None))
    }));
    stubs
}
