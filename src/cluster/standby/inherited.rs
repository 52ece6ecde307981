//! The messages that an adopted node had spooled for one target, in order. Some are on this node's disk. Sans-io.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session_log::{SpoolSegment, Spooled, StagedSpooled};

use crate::node_id::NodeId;

/// One inherited spool.
#[derive(Default)]
pub(super) struct Inherited(VecDeque<(LogPosition, Slot)>);

enum Slot {
    Here(Box<Spooled>),
    Staged(Arc<SpoolSegment>),
}

impl Inherited {
    /// Sorts the spools of a replica by their targets.
    pub(super) fn by_target(here: Vec<Spooled>, staged: Vec<StagedSpooled>) -> BTreeMap<NodeId, Self> {
        let here = here.into_iter().map(|it| (it.peer, it.place, Slot::Here(Box::new(it))));
        let staged = staged.into_iter().map(|(peer, place, segment)| (peer, place, Slot::Staged(segment)));
        let mut all: BTreeMap<NodeId, Self> = BTreeMap::new();
        for (peer, place, slot) in here.chain(staged) {
            all.entry(NodeId::new(peer)).or_default().0.push_back((place, slot));
        }
        all.values_mut().for_each(|it| it.0.make_contiguous().sort_by_key(|(place, _)| *place));
        all
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first messages, up to the first that is on the disk.
    pub(super) fn in_memory(&self) -> impl Iterator<Item = &Spooled> {
        self.0.iter().map_while(|(_, slot)| match slot {
            Slot::Here(spooled) => Some(&**spooled),
            Slot::Staged(_) => None,
        })
    }

    /// The segment that must be read before the first message can be sent.
    pub(super) fn unread(&self) -> Option<Arc<SpoolSegment>> {
        match self.0.front()? {
            (_, Slot::Staged(segment)) => Some(Arc::clone(segment)),
            (_, Slot::Here(_)) => None,
        }
    }

    /// Puts the messages of a segment in place of its leading slots. Returns the number of those that it lacks.
    pub(super) fn on_read(&mut self, segment: &Arc<SpoolSegment>, messages: Vec<Spooled>) -> u64 {
        let is_of_segment =
            |it: &mut (_, Slot)| matches!(&it.1, Slot::Staged(its) if Arc::ptr_eq(its, segment));
        let places: Vec<LogPosition> =
            std::iter::from_fn(|| self.0.pop_front_if(is_of_segment)).map(|(place, _)| place).collect();
        let mut missing = places.len() as u64;
        for spooled in messages.into_iter().rev().filter(|it| places.binary_search(&it.place).is_ok()) {
            self.0.push_front((spooled.place, Slot::Here(Box::new(spooled))));
            missing -= 1;
        }
        missing
    }

    /// Removes the messages up to this position.
    pub(super) fn remove_through(&mut self, through: LogPosition) {
        while self.0.pop_front_if(|(place, _)| *place <= through).is_some() {}
    }

    /// Removes the leading messages that are too old, and returns their number.
    pub(super) fn remove_too_old(&mut self, now: Instant) -> u64 {
        let is_too_old = |(_, slot): &mut (_, Slot)| match slot {
            Slot::Here(spooled) => spooled.until <= now,
            Slot::Staged(segment) => segment.until <= now,
        };
        std::iter::from_fn(|| self.0.pop_front_if(is_too_old)).count() as u64
    }
}
