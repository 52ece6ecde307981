//! A reader's progress in a stream. Sans-io.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flockmq_mqtt::topic::TopicName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The number of runs in which a cursor has a position. Earlier runs count as read.
const MARKS_MAX: usize = 32;
/// The first level of the stored form, which is its version.
const VERSION: &str = "1/";

/// The messages that a reader has passed. Both sides of a partition assign the same positions, so there is one for each run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The time of the SUBSCRIBE, in microseconds since 1970.
    pub(crate) began_us: u64,
    /// Earlier messages are not wanted.
    pub(crate) since_us: u64,
    /// The highest position that the reader has reached. Messages that end beyond it are missed.
    reached: Option<u64>,
    /// Runs up to this one are read.
    floor: u64,
    /// Each later run that the reader has entered with its next position, in ascending order.
    marks: Vec<(u64, u64)>,
}

impl Cursor {
    pub(crate) fn new(began_us: u64, since_us: u64) -> Self {
        Self { began_us, since_us, ..Self::default() }
    }

    /// The first position of a run that the reader has not passed.
    pub(crate) fn position(&self, run: u64) -> u64 {
        let unmarked = if run <= self.floor { u64::MAX } else { 0 };
        self.marks.iter().rfind(|(marked, _)| *marked == run).map_or(unmarked, |(_, position)| *position)
    }

    /// Each run that the reader has entered, with its next position there.
    pub(crate) fn marks(&self) -> &[(u64, u64)] {
        &self.marks
    }

    /// Passes everything in a run before this position.
    pub(crate) fn advance(&mut self, run: u64, position: u64) {
        self.reach(position);
        match self.marks.binary_search_by_key(&run, |(run, _)| *run) {
            Ok(at) => self.marks[at].1 = self.marks[at].1.max(position),
            Err(_) if run <= self.floor => {}
            Err(at) => self.marks.insert(at, (run, position)),
        }
        if MARKS_MAX < self.marks.len() {
            self.floor = self.marks.remove(0).0;
        }
    }

    /// Notes that the stream has nothing for the reader before this position. Returns the number of missed messages.
    pub(crate) fn reach(&mut self, position: u64) -> u64 {
        let missed = self.reached.map_or(0, |reached| position.saturating_sub(reached));
        self.reached = self.reached.max(Some(position));
        missed
    }

    /// Whether the reader has found its first position.
    pub(crate) fn has_begun(&self) -> bool {
        self.reached.is_some()
    }
}

/// The stored form of a cursor or a part of a seam. A session has a Topic Name for the progress of each replay, so no
/// format changes.
pub(super) fn encode(value: &impl Serialize) -> Option<TopicName> {
    let bytes = postcard::to_extend(value, Vec::new()).ok()?;
    TopicName::parse(&[VERSION, &URL_SAFE_NO_PAD.encode(bytes)].concat()).ok()
}

pub(super) fn decode<T: DeserializeOwned>(stored: &TopicName) -> Option<T> {
    postcard::from_bytes(&URL_SAFE_NO_PAD.decode(stored.as_str().strip_prefix(VERSION)?).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, prop_assert, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn the_stored_cursor_does_not_change() {
        let mut cursor = Cursor::new(9, 0);
        cursor.advance(7, 3);
        assert_eq!(encode(&cursor).unwrap().as_str(), "1/CQABAwABBwM");
    }

    proptest! {
        #[test]
        fn a_cursor_is_bounded_and_never_goes_back(steps in prop::collection::vec((1..60_u64, 0..99_u64), 0..120)) {
            let mut cursor = Cursor::default();
            for (run, position) in steps {
                let before = cursor.clone();
                cursor.advance(run, position);
                prop_assert!(position <= cursor.position(run) && cursor.marks.len() <= MARKS_MAX);
                prop_assert!((1..60).all(|run| before.position(run) <= cursor.position(run)));
            }
            prop_assert_eq!(decode::<Cursor>(&encode(&cursor).unwrap()), Some(cursor));
        }
    }
}
