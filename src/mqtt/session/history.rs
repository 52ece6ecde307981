//! A session's deduplication window: the origin of each copy, and the ids of recently acknowledged messages.
//!
//! Two nodes may briefly both hold a session of one client, and each gets its own copy of every message. The
//! message ids identify the duplicates when the sessions are merged. Ids are delta-encoded per origin, so an
//! acknowledged message takes two or three bytes.

use std::collections::{BTreeSet, VecDeque};

use super::varint::{put, take, unzigzag, zigzag};
use crate::message::{MessageId, Tag};

/// Maximum number of node incarnations tracked at once.
const ORIGINS_MAX: usize = 64;
/// Size of the acknowledgement log, enough for about 400 messages. A client may still be reading from its
/// node while another node, cut off from the first, starts a session for it.
const BYTES_MAX: usize = 1 << 10;
/// Size of the widened log, used while another node may hold an older session of the client: at least 20,000
/// messages.
const WIDENED_BYTES_MAX: usize = 64 << 10;
/// One byte for the origin, plus a signed varint delta.
const ENTRY_BYTES_MAX: usize = 1 + (SEQ_BITS as usize + 1).div_ceil(7);
/// Bits of a message's sequence number. No incarnation runs long enough to need more.
const SEQ_BITS: u32 = 56;
const _: () = assert!(ORIGINS_MAX < 1 << (u64::BITS - SEQ_BITS));

/// A compact message id, valid within one session: the origin's index (from 1) in the top byte, the sequence
/// number below. Ids of one origin sort in message order. Without an origin there is no id, and the bits below
/// are the message's tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(u64);

impl Name {
    pub(super) fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub(super) fn bits(self) -> u64 {
        self.0
    }

    /// Returns this name or, if it has no id, one that keeps the tag while the message is only on disk.
    pub(super) fn or_tag(self, tag: Tag) -> Self {
        if self == Self::default() { Self(tag.bits()) } else { self }
    }

    /// Returns the origin's index; `None` for a message without an id.
    pub(super) fn origin(self) -> Option<usize> {
        usize::try_from(self.0 >> SEQ_BITS).unwrap_or_default().checked_sub(1)
    }

    fn seq(self) -> u64 {
        self.0 & ((1 << SEQ_BITS) - 1)
    }
}

/// A node incarnation, and the sequence numbers at both ends of its deltas in the log.
#[derive(Clone, Copy, Debug)]
struct Origin {
    node: u128,
    incarnation: u64,
    /// The base of the oldest entry's delta.
    first: u64,
    /// The sequence number of the newest entry.
    last: u64,
}

/// One session's deduplication window, allocated on first use.
#[derive(Clone, Debug, Default)]
pub struct History(Option<Box<Memory>>);

#[derive(Clone, Debug, Default)]
struct Memory {
    origins: Vec<Origin>,
    /// Acknowledged messages in order of acknowledgement. Each entry is two varints: the origin's index and
    /// the delta from that origin's previous sequence number.
    log: VecDeque<u8>,
    is_widened: bool,
}

impl History {
    pub(super) fn is_unused(&self) -> bool {
        self.0.is_none()
    }

    /// Widens the window, because another node may hold an older session of the client.
    pub(super) fn widen(&mut self) {
        self.0.get_or_insert_default().is_widened = true;
    }

    /// Narrows the window, now that no other node holds a session of the client.
    pub(super) fn narrow(&mut self) {
        let Some(Memory { origins, log, is_widened }) = self.0.as_deref_mut() else { return };
        *is_widened = false;
        while BYTES_MAX < log.len() {
            forget_oldest(origins, log);
        }
        log.shrink_to_fit();
    }

    pub(super) fn is_widened(&self) -> bool {
        self.0.as_ref().is_some_and(|memory| memory.is_widened)
    }

    /// Converts an id to its compact form. If the origin table is full, a new origin gets no id unless
    /// `is_idle` (no compact id is in use) allows a reset.
    pub(super) fn name(&mut self, id: MessageId, is_idle: bool) -> Name {
        let MessageId { node, incarnation, seq } = id;
        let is_it = |origin: &Origin| (origin.node, origin.incarnation) == (node, incarnation);
        if seq >> SEQ_BITS != 0 {
            return Name::default();
        }
        let Memory { origins, log, .. } = &mut **self.0.get_or_insert_default();
        let place = origins.iter().position(is_it).or_else(|| {
            if origins.len() == ORIGINS_MAX {
                if !is_idle {
                    return None;
                }
                origins.clear();
                log.clear();
            }
            origins.push(Origin { node, incarnation, first: 0, last: 0 });
            Some(origins.len() - 1)
        });
        place.map_or(Name::default(), |place| Name((place as u64 + 1) << SEQ_BITS | seq))
    }

    /// Whether the table of origins has no room for another.
    pub(super) fn is_full(&self) -> bool {
        self.0.as_ref().is_some_and(|memory| memory.origins.len() == ORIGINS_MAX)
    }

    /// Keeps only the origins of the remembered acknowledgements. No compact id may be in use.
    pub(super) fn forget_unused_origins(&mut self) {
        let remembered: Vec<MessageId> = self.acknowledged().collect();
        self.0 = Some(Box::new(Memory { is_widened: self.is_widened(), ..Memory::default() }));
        self.note_all(remembered);
    }

    /// Expands a compact id.
    pub(super) fn id(&self, name: Name) -> Option<MessageId> {
        let origin = self.0.as_ref()?.origins.get(name.origin()?)?;
        Some(MessageId { node: origin.node, incarnation: origin.incarnation, seq: name.seq() })
    }

    /// The tag that a name stands for.
    pub(super) fn tag(&self, name: Name) -> Tag {
        match name.origin() {
            Some(_) => self.id(name).map_or(Tag::NONE, MessageId::tag),
            None => Tag::from_bits(name.0),
        }
    }

    /// The client has acknowledged the message. The oldest are forgotten when there are too many.
    pub(super) fn note(&mut self, name: Name) {
        let Some((place, memory)) = name.origin().zip(self.0.as_mut()) else { return };
        let Memory { origins, log, is_widened } = &mut **memory;
        let Some(origin) = origins.get_mut(place) else { return };
        let step = name.seq().wrapping_sub(origin.last).cast_signed();
        origin.last = name.seq();
        let bytes_max = if *is_widened { WIDENED_BYTES_MAX } else { BYTES_MAX };
        while bytes_max < log.len() + ENTRY_BYTES_MAX {
            forget_oldest(origins, log);
        }
        put(log, place as u64);
        put(log, zigzag(step));
    }

    /// Returns the remembered ids of acknowledged messages, oldest first.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = MessageId> {
        self.0.iter().flat_map(|memory| memory.acknowledged())
    }

    /// Adds acknowledgements that the client gave elsewhere.
    pub fn note_all(&mut self, ids: impl IntoIterator<Item = MessageId>) {
        for id in ids {
            let name = self.name(id, false);
            self.note(name);
        }
    }

    /// Removes these messages from the acknowledged ones. Their compact ids stay valid.
    pub(super) fn forget(&mut self, names: impl Iterator<Item = Name>) {
        let forgotten: BTreeSet<MessageId> = names.filter_map(|name| self.id(name)).collect();
        if forgotten.is_empty() {
            return;
        }
        let remembered: Vec<MessageId> = self.acknowledged().filter(|id| !forgotten.contains(id)).collect();
        if let Some(Memory { origins, log, .. }) = self.0.as_deref_mut() {
            log.clear();
            origins.iter_mut().for_each(|origin| origin.first = origin.last);
        }
        self.note_all(remembered);
    }
}

impl Memory {
    fn acknowledged(&self) -> impl Iterator<Item = MessageId> {
        let mut bytes = self.log.iter().copied();
        let mut seqs: Vec<u64> = self.origins.iter().map(|origin| origin.first).collect();
        std::iter::from_fn(move || {
            let (place, step) = take(&mut bytes).zip(take(&mut bytes))?;
            let place = usize::try_from(place).ok()?;
            let (seq, Origin { node, incarnation, .. }) = (seqs.get_mut(place)?, self.origins.get(place)?);
            *seq = seq.wrapping_add(unzigzag(step).cast_unsigned());
            Some(MessageId { node: *node, incarnation: *incarnation, seq: *seq })
        })
    }
}

fn forget_oldest(origins: &mut [Origin], log: &mut VecDeque<u8>) {
    let mut bytes = log.iter().copied();
    let entry = take(&mut bytes).zip(take(&mut bytes));
    let left = bytes.len();
    log.drain(..log.len() - left);
    if let Some((place, step)) = entry
        && let Some(origin) = usize::try_from(place).ok().and_then(|place| origins.get_mut(place))
    {
        origin.first = origin.first.wrapping_add(unzigzag(step).cast_unsigned());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(node: u128, seq: u64) -> MessageId {
        MessageId { node, incarnation: 3, seq }
    }

    fn note(history: &mut History, id: MessageId) {
        history.note_all([id]);
    }

    proptest! {
        /// For any order of ids, the newest are remembered exactly and compact ids round-trip.
        #[test]
        fn dedup_window_holds_the_latest_acknowledged_ids(
            messages in prop::collection::vec((0u128..4, 0u64..1 << SEQ_BITS), 0..300),
            is_widened: bool,
        ) {
            let mut history = History::default();
            if is_widened {
                history.widen();
            }
            let ids: Vec<MessageId> = messages.into_iter().map(|(node, seq)| id(node, seq)).collect();
            for id in &ids {
                let name = history.name(*id, false);
                prop_assert_eq!(history.id(name), Some(*id));
                history.note(name);
            }
            let remembered: Vec<MessageId> = history.acknowledged().collect();
            prop_assert!(ids.ends_with(&remembered), "{:?} is not the end of {:?}", remembered, ids);
            prop_assert!(!is_widened || remembered.len() == ids.len());
        }
    }

    #[test]
    fn dedup_window_holds_hundreds_of_ids_and_more_when_widened() {
        let check = |is_widened, at_least: usize, bytes_max: usize| {
            let mut history = History::default();
            if is_widened {
                history.widen();
            }
            (0..100_000_u64).for_each(|n| note(&mut history, id(u128::from(n % 3), n)));
            let remembered = history.acknowledged().count();
            assert!(at_least <= remembered, "{remembered}");
            let bytes = history.0.map_or(0, |memory| memory.log.len());
            assert!(bytes <= bytes_max, "{bytes}");
        };
        check(false, 400, BYTES_MAX);
        check(true, 20_000, WIDENED_BYTES_MAX);
    }

    #[test]
    fn dedup_window_forgets_old_ids_when_narrowed() {
        let mut history = History::default();
        history.widen();
        (0..10_000_u64).for_each(|n| note(&mut history, id(1, n)));
        history.narrow();
        let remembered: Vec<u64> = history.acknowledged().map(|id| id.seq).collect();
        assert!((400..=BYTES_MAX).contains(&remembered.len()), "{}", remembered.len());
        assert!((0..10_000).collect::<Vec<_>>().ends_with(&remembered));
        assert!(!history.is_widened());
    }

    #[test]
    fn full_origin_table_assigns_no_ids_until_the_session_is_idle() {
        let mut history = History::default();
        (0..ORIGINS_MAX as u128).for_each(|node| note(&mut history, id(node, 1)));
        let unknown = history.name(id(1_000, 1), false);
        assert_eq!((unknown, history.id(unknown)), (Name::default(), None));
        assert_eq!(history.acknowledged().count(), ORIGINS_MAX);
        let known = history.name(id(1_000, 1), true);
        assert_eq!(history.id(known), Some(id(1_000, 1)));
        assert_eq!(history.name(id(0, 1 << SEQ_BITS), true), Name::default());
    }
}
