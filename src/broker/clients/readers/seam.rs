//! The seam between the stored and the live messages of a new ordinary subscription. Sans-io.
//!
//! A message from around the SUBSCRIBE may come both ways, and the first copy counts.

use std::collections::{BTreeSet, VecDeque};

use flockmq_mqtt::message::Tag;

/// Most tags that are remembered of either way.
const TAGS_MAX: usize = 8_192;

/// The tags of the messages that have come one way only, so far.
#[derive(Debug, Default)]
pub(crate) struct Seam {
    /// The first live messages.
    live: BTreeSet<u64>,
    /// Whether there were live messages that `live` lacks.
    pub(crate) is_incomplete: bool,
    /// The last stored messages, and their order.
    stored: BTreeSet<u64>,
    order: VecDeque<u64>,
}

impl Seam {
    /// Notes a live message. Returns false if it has come from the stream.
    pub(super) fn on_live(&mut self, tag: Tag) -> bool {
        if self.stored.remove(&tag.bits()) {
            return false;
        }
        self.is_incomplete |= self.live.len() == TAGS_MAX;
        if !self.is_incomplete {
            self.live.insert(tag.bits());
        }
        true
    }

    /// Whether a stored message has come live. Its publisher's next one may not have: a retained message, or one for
    /// another subscriber, reaches the node before the subscription's route is known.
    pub(crate) fn has_come_live(&self, tag: Tag) -> bool {
        self.live.contains(&tag.bits())
    }

    /// Notes a stored message whose live copy may be on its way.
    pub(crate) fn on_stored(&mut self, tag: Tag) {
        if self.order.len() == TAGS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.stored.remove(&oldest);
        }
        self.stored.insert(tag.bits());
        self.order.push_back(tag.bits());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_passes_the_seam_once() {
        let (mut seam, tag) = (Seam::default(), Tag::from_bits);
        seam.on_stored(tag(1));
        assert!(!seam.on_live(tag(1)) && seam.on_live(tag(2)));
        assert_eq!([1, 2, 3].map(|it| seam.has_come_live(tag(it))), [false, true, false]);
    }
}
