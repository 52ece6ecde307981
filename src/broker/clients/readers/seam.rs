//! The seam between the stored and the live messages of a new ordinary subscription. Sans-io.
//!
//! A message from around the SUBSCRIBE may come both ways, and the first copy counts. The seam is stored in one write with
//! these copies, so it outlives a move, a restart and an adoption.

use std::collections::BTreeMap;
use std::mem::take;

use flockmq_mqtt::message::Tag;
use flockmq_mqtt::session::{Change, Outstanding};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicFilter, TopicName};
use serde::{Deserialize, Serialize};

use super::cursor::{Cursor, decode, encode};
use super::name::digest;
use super::pages::PagedMap;

/// The start of the filters under which a session stores its seams.
pub(super) const SEAM_PREFIX: &str = "$bridge/$seam/";
/// Most tags that are remembered of either way.
const TAGS_MAX: usize = 8_192;
/// Most topics whose retained messages are remembered.
const RETAINED_MAX: usize = 100_000;

/// The stored records of a session's seams.
pub(super) type SeamRecords = BTreeMap<SubscriptionFilter, TopicName>;

/// The messages that have come either way, so far.
#[derive(Debug, Default)]
pub(crate) struct Seam {
    /// The digest of the reader's key, which may be too long to repeat in each record.
    id: u64,
    end: Option<PastEnd>,
    has_other_end: bool,
    /// The tags of the first live messages.
    live: PagedMap<TAGS_MAX>,
    /// The tags of the last stored messages.
    stored: PagedMap<TAGS_MAX>,
    /// The digests of topic and payload of each topic's last stored message with the Retain flag.
    retained: PagedMap<RETAINED_MAX>,
}

/// The end of the past. All later messages come live.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PastEnd {
    /// The cursor of a reader that has passed all of the past.
    pub(crate) cursor: Cursor,
    /// Whether the past also ends at the time of the SUBSCRIBE, because the live messages since then were too many.
    pub(crate) is_by_time: bool,
    /// The time at which the reader got there, in microseconds since 1970.
    reached_us: Option<u64>,
}

/// The kinds of a seam's records. The numbers are stored.
#[derive(Clone, Copy)]
enum Part {
    End = 0,
    Live = 1,
    Stored = 2,
    Retained = 3,
}

impl Seam {
    /// Takes the seam of the reader with this key out of the records. Without any, it is a new one.
    pub(super) fn restore(reader: &SubscriptionFilter, records: &mut SeamRecords) -> Self {
        let id = digest(reader.filter.as_str().bytes());
        let mut record = |part, page| records.remove(&key_of(id, part, page)?);
        let end: Option<PastEnd> = record(Part::End, 0).and_then(|it| decode(&it));
        Self {
            id,
            has_other_end: end.is_some(),
            end,
            live: PagedMap::restore(|page| decode(&record(Part::Live, page)?)),
            stored: PagedMap::restore(|page| decode(&record(Part::Stored, page)?)),
            retained: PagedMap::restore(|page| decode(&record(Part::Retained, page)?)),
        }
    }

    /// Lets the past end at this cursor, unless it has an end. Returns the end that counts.
    pub(crate) fn end_at(&mut self, cursor: Cursor) -> PastEnd {
        self.has_other_end = true;
        self.end.get_or_insert(PastEnd { cursor, is_by_time: self.live.is_full(), reached_us: None }).clone()
    }

    /// Notes that the whole past is sent.
    pub(crate) fn finish(&mut self, now_us: u64) {
        self.end.get_or_insert_default().reached_us = Some(now_us);
        self.has_other_end = true;
        self.live.clear();
    }

    /// The time of [`Seam::finish`].
    pub(crate) fn finished_us(&self) -> Option<u64> {
        self.end.as_ref()?.reached_us
    }

    /// Notes a live message. Returns false if it has come from the stream.
    pub(super) fn on_live(&mut self, tag: Tag) -> bool {
        let is_first = self.stored.get(tag.bits()).is_none();
        if is_first && !self.live.is_full() && self.finished_us().is_none() {
            self.live.insert(tag.bits(), 0);
        }
        is_first
    }

    /// Whether a stored message has come live. Its publisher's next one may not have: a retained message, or one for
    /// another subscriber, reaches the node before the subscription's route is known.
    pub(crate) fn has_come_live(&self, tag: Tag) -> bool {
        self.live.get(tag.bits()).is_some()
    }

    /// Notes a stored message whose live copy may be on its way.
    pub(crate) fn on_stored(&mut self, tag: Tag) {
        if !tag.is_none() {
            self.stored.insert(tag.bits(), 0);
        }
    }

    /// Notes a stored message that stands for its topic's retained one.
    pub(crate) fn on_retained(&mut self, topic: &str, payload: &[u8]) {
        self.retained.insert(digest(topic.bytes()), digest(payload.iter().copied()));
    }

    pub(super) fn has_sent_retained(&self, topic: &str, payload: &[u8]) -> bool {
        self.retained.get(digest(topic.bytes())).is_some_and(|it| it == digest(payload.iter().copied()))
    }

    pub(super) fn forget_retained(&mut self) {
        self.retained.clear();
    }

    /// All records of the seam.
    pub(super) fn outstanding(&self) -> impl Iterator<Item = Outstanding> {
        let counts = [
            (Part::End, 1),
            (Part::Live, self.live.page_count()),
            (Part::Stored, self.stored.page_count()),
            (Part::Retained, self.retained.page_count()),
        ];
        counts
            .into_iter()
            .flat_map(move |(part, count)| (0..count).filter_map(move |it| self.record(part, it)))
    }

    /// The keys of all records that may be stored.
    pub(super) fn into_keys(mut self) -> Vec<SubscriptionFilter> {
        self.touch_all();
        self.take_changed().into_iter().filter_map(|(part, page)| key_of(self.id, part, page)).collect()
    }

    pub(super) fn touch_all(&mut self) {
        self.has_other_end = self.end.is_some();
        self.live.touch_all();
        self.stored.touch_all();
        self.retained.touch_all();
    }

    pub(super) fn forget_changes(&mut self) {
        self.take_changed();
    }

    pub(super) fn take_changes(&mut self, changes: &mut Vec<Change>) {
        for (part, page) in self.take_changed() {
            let change = self.record(part, page).map(Change::Outstanding);
            changes.extend(change.or_else(|| key_of(self.id, part, page).map(Change::Replayed)));
        }
    }

    fn take_changed(&mut self) -> Vec<(Part, usize)> {
        let mut changed = Vec::from_iter(take(&mut self.has_other_end).then_some((Part::End, 0)));
        for (part, pages) in [
            (Part::Live, &mut self.live.changed),
            (Part::Stored, &mut self.stored.changed),
            (Part::Retained, &mut self.retained.changed),
        ] {
            while let Some(page) = pages.pop_first() {
                changed.push((part, page));
            }
        }
        changed
    }

    fn record(&self, part: Part, page: usize) -> Option<Outstanding> {
        let next = match part {
            Part::End => encode(self.end.as_ref()?),
            Part::Live => encode(&self.live.page(page)?),
            Part::Stored => encode(&self.stored.page(page)?),
            Part::Retained => encode(&self.retained.page(page)?),
        };
        Some(Outstanding { filter: key_of(self.id, part, page)?, next, until: None })
    }
}

fn key_of(id: u64, part: Part, page: usize) -> Option<SubscriptionFilter> {
    TopicFilter::parse(&format!("{SEAM_PREFIX}{id:x}/{}/{page}", part as u8))
        .ok()
        .map(SubscriptionFilter::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes the changes, and reads the seam back.
    fn reload(mut seam: Seam, reader: &SubscriptionFilter, records: &mut SeamRecords) -> Seam {
        let mut changes = Vec::new();
        seam.take_changes(&mut changes);
        for change in changes {
            match change {
                Change::Outstanding(it) => records.insert(it.filter, it.next.unwrap()),
                Change::Replayed(key) => records.remove(&key),
                _ => panic!("a seam has no other changes"),
            };
        }
        let moved: SeamRecords = seam.outstanding().map(|it| (it.filter, it.next.unwrap())).collect();
        assert!(moved.keys().eq(records.keys()));
        Seam::restore(reader, &mut records.clone())
    }

    #[test]
    fn a_message_passes_the_seam_once() {
        let (mut seam, tag) = (Seam::default(), Tag::from_bits);
        seam.on_stored(tag(1));
        assert!(!seam.on_live(tag(1)) && seam.on_live(tag(2)));
        assert_eq!([1, 2, 3].map(|it| seam.has_come_live(tag(it))), [false, true, false]);
    }

    #[test]
    fn a_stored_seam_decides_alike_and_leaves_no_record_behind() {
        let (reader, mut records) = (SubscriptionFilter::parse("a/#").unwrap(), SeamRecords::new());
        let (mut seam, tag) = (Seam::restore(&reader, &mut records), Tag::from_bits);
        seam.on_stored(tag(1));
        assert!((2..50).all(|it| seam.on_live(tag(it))));
        seam.on_retained("a", b"old");
        seam.on_retained("a", b"new");
        seam.end_at(Cursor::new(1, 0));

        let mut seam = reload(seam, &reader, &mut records);
        assert!((1..60).all(|it| seam.has_come_live(tag(it)) == (2..50).contains(&it)));
        assert_eq!(seam.end_at(Cursor::new(2, 0)).cursor, Cursor::new(1, 0));
        seam.finish(7);

        let mut seam = reload(seam, &reader, &mut records);
        assert!(seam.finished_us() == Some(7) && !seam.on_live(tag(1)));
        assert!(seam.has_sent_retained("a", b"new") && !seam.has_sent_retained("a", b"old"));
        assert_eq!(seam.into_keys(), Vec::from_iter(records.into_keys()));
    }
}
