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
    /// The publishers whose further messages come live.
    live_publishers: BTreeSet<Box<str>>,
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

    /// Whether a stored message has come live, or follows one of its publisher that has.
    pub(crate) fn comes_live(&mut self, tag: Tag, publisher: Option<&str>) -> bool {
        let has_come = self.live.contains(&tag.bits());
        if has_come {
            self.live_publishers.extend(publisher.map(Box::from));
        }
        has_come || publisher.is_some_and(|it| self.live_publishers.contains(it))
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
    fn a_message_passes_the_seam_once_and_overtakes_none_of_its_publisher() {
        let (mut seam, tag) = (Seam::default(), Tag::from_bits);
        assert!(!seam.comes_live(tag(1), Some("p")));
        seam.on_stored(tag(1));
        assert!(!seam.on_live(tag(1)) && seam.on_live(tag(2)));
        assert!(seam.comes_live(tag(2), Some("p")) && seam.comes_live(tag(3), Some("p")));
        assert!(!seam.comes_live(tag(4), Some("q")) && seam.on_live(tag(3)));
    }
}
