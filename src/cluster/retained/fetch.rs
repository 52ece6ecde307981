//! Merges the nodes' answers for one new subscription in fetch mode, where each retained message is stored on
//! one node. Sans-io.
//!
//! For each topic the highest timestamp wins. On a tie, suppression wins: the topic was deleted, or the
//! subscription already got the message live. In any order of answers and live messages, no older message
//! follows a newer one, no deleted message returns, and none is sent twice.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use flockmq_mqtt::message::Message;
use flockmq_mqtt::topic::TopicName;

use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The limits for the results of one fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Maximum number of topics.
    pub topics: usize,
    /// Maximum memory for their messages, in bytes.
    pub bytes: usize,
}

/// The newest known state of one topic.
#[derive(Clone, Debug)]
struct Fetched {
    stamp: Stamp,
    /// `None` suppresses all messages up to this timestamp.
    message: Option<Arc<Message>>,
}

/// A result exceeds the limits of the fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRoom;

/// One fetch and its results.
#[derive(Debug)]
pub struct Fetch {
    /// `None` before anybody was asked.
    asked: Option<BTreeSet<NodeId>>,
    /// The peers that have answered or never will.
    done: BTreeSet<NodeId>,
    is_closed: bool,
    newest: BTreeMap<TopicName, Fetched>,
    room: Room,
    bytes: usize,
}

impl Fetch {
    /// Creates a fetch before any peer is asked. Live messages are tracked from now on.
    #[must_use]
    pub fn new(room: Room) -> Self {
        Self { asked: None, done: BTreeSet::new(), is_closed: false, newest: BTreeMap::new(), room, bytes: 0 }
    }

    /// These nodes were asked; some may have answered already. True when nothing is waited for.
    pub fn on_asked(&mut self, peers: BTreeSet<NodeId>) -> bool {
        self.asked = Some(peers);
        self.close_if_done()
    }

    /// Records a message found on a node.
    ///
    /// # Errors
    /// The message is the newest so far but exceeds the limits.
    pub fn on_found(&mut self, topic: &TopicName, stamp: Stamp, message: Arc<Message>) -> Result<(), NoRoom> {
        if self.is_closed || self.covers(topic, stamp) {
            return Ok(());
        }
        let old = self.newest.get(topic);
        let old_bytes = old.and_then(|old| old.message.as_ref()).map_or(0, |message| message.bytes());
        let bytes = self.bytes - old_bytes + message.bytes();
        if self.room.bytes < bytes || (old.is_none() && self.room.topics <= self.newest.len()) {
            return Err(NoRoom);
        }
        self.bytes = bytes;
        self.newest.insert(topic.clone(), Fetched { stamp, message: Some(message) });
        Ok(())
    }

    /// Suppresses the topic up to this timestamp, because it was deleted or the subscription got that message
    /// live. Also applies while the results are being sent.
    pub fn on_superseded(&mut self, topic: &TopicName, stamp: Stamp) {
        let old = self.newest.get(topic);
        if old.is_some_and(|old| stamp < old.stamp) {
            return;
        }
        // Safe to skip: at the topic limit, a later answer for this topic is refused too.
        if old.is_none() && self.room.topics <= self.newest.len() {
            return;
        }
        let fetched = Fetched { stamp, message: None };
        let old = self.newest.insert(topic.clone(), fetched).and_then(|old| old.message);
        self.bytes -= old.map_or(0, |message| message.bytes());
    }

    /// Records that the peer has answered or is unreachable. Returns true exactly once, when the fetch
    /// completes.
    pub fn on_done(&mut self, peer: NodeId) -> bool {
        self.done.insert(peer);
        self.close_if_done()
    }

    /// Whether this node was asked and has not answered yet.
    #[must_use]
    pub fn awaits(&self, peer: NodeId) -> bool {
        let was_asked = self.asked.as_ref().is_some_and(|asked| asked.contains(&peer));
        was_asked && !self.is_closed && !self.done.contains(&peer)
    }

    /// Stops waiting after a timeout.
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// Whether the results are ready to send. Later results are ignored.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether a message with this timestamp is a duplicate or superseded.
    #[must_use]
    pub fn covers(&self, topic: &TopicName, stamp: Stamp) -> bool {
        self.newest.get(topic).is_some_and(|known| stamp <= known.stamp)
    }

    /// The next topic after `after` with a message to send, and that message with its timestamp.
    #[must_use]
    pub fn next(&self, after: Option<&TopicName>) -> Option<(&TopicName, Stamp, &Arc<Message>)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut rest = self.newest.range::<TopicName, _>((from, Bound::Unbounded));
        rest.find_map(|(topic, fetched)| Some((topic, fetched.stamp, fetched.message.as_ref()?)))
    }

    fn close_if_done(&mut self) -> bool {
        let is_done = self.asked.as_ref().is_some_and(|asked| asked.is_subset(&self.done));
        is_done && !std::mem::replace(&mut self.is_closed, true)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::tests::map::retained;
    use super::*;

    const ROOM: Room = Room { topics: 100, bytes: 100_000 };

    fn topic(name: &str) -> TopicName {
        flockmq_mqtt::topic::TopicRef::parse(name).unwrap().into()
    }

    fn stamp(time: u64) -> Stamp {
        Stamp { time, node: NodeId::new(1) }
    }

    fn message(name: &str, payload: &str) -> Arc<Message> {
        retained(name, payload.as_bytes()).to_message()
    }

    fn found(fetch: &Fetch) -> Vec<(String, String)> {
        let mut found = Vec::new();
        let mut after: Option<TopicName> = None;
        while let Some((topic, _, message)) = fetch.next(after.as_ref()) {
            let payload = String::from_utf8(message.payload().to_vec()).unwrap();
            found.push((topic.as_str().to_owned(), payload));
            after = Some(topic.clone());
        }
        found
    }

    fn pairs(expected: &[(&str, &str)]) -> Vec<(String, String)> {
        expected.iter().map(|(topic, payload)| ((*topic).to_owned(), (*payload).to_owned())).collect()
    }

    #[test]
    fn retained_fetch_ends_when_all_peers_have_answered_or_are_gone() {
        let [a, b, c] = [1, 2, 3].map(NodeId::new);
        let check = |asked: &[NodeId], done: &[NodeId], expected: bool| {
            let mut fetch = Fetch::new(ROOM);
            let mut told = fetch.on_asked(asked.iter().copied().collect());
            for peer in done {
                told |= fetch.on_done(*peer);
            }
            assert_eq!((told, fetch.is_closed()), (expected, expected), "{asked:?} {done:?}");
        };
        check(&[], &[], true);
        check(&[a, b], &[a], false);
        check(&[a, b], &[b, c, a], true);
        // An answer may arrive before the asked peers are recorded.
        let mut fetch = Fetch::new(ROOM);
        assert!(!fetch.on_done(a));
        assert!(fetch.on_asked([a].into()));
        assert!(!fetch.on_done(a), "it is told once");
    }

    #[test]
    fn closed_retained_fetch_ignores_results_but_honours_suppression() {
        let mut fetch = Fetch::new(ROOM);
        fetch.on_found(&topic("a"), stamp(5), message("a", "five")).unwrap();
        fetch.on_found(&topic("b"), stamp(5), message("b", "five")).unwrap();
        fetch.close();
        fetch.on_found(&topic("a"), stamp(6), message("a", "six")).unwrap();
        fetch.on_found(&topic("c"), stamp(6), message("c", "six")).unwrap();
        fetch.on_superseded(&topic("b"), stamp(7));
        assert_eq!(found(&fetch), pairs(&[("a", "five")]));
        assert!(fetch.covers(&topic("b"), stamp(7)) && !fetch.covers(&topic("b"), stamp(8)));
    }

    #[test]
    fn retained_fetch_refuses_results_over_its_limits() {
        let bytes = message("a", "1").bytes();
        let mut fetch = Fetch::new(Room { topics: 2, bytes: 2 * bytes });
        fetch.on_found(&topic("a"), stamp(1), message("a", "1")).unwrap();
        fetch.on_found(&topic("b"), stamp(1), message("b", "1")).unwrap();
        assert_eq!(fetch.on_found(&topic("c"), stamp(1), message("c", "1")), Err(NoRoom));
        assert_eq!(fetch.on_found(&topic("a"), stamp(2), message("a", "12")), Err(NoRoom));
        fetch.on_superseded(&topic("b"), stamp(3));
        fetch.on_found(&topic("a"), stamp(2), message("a", "12")).unwrap();
        assert_eq!(found(&fetch), pairs(&[("a", "12")]));
    }

    /// An event for one of three topics.
    #[derive(Clone, Copy, Debug)]
    enum Said {
        Found,
        Deleted,
        Live,
    }

    proptest! {
        /// In any order and with duplicates, the newest event of each topic wins, and is sent if it is a
        /// message that did not arrive live.
        #[test]
        fn newest_retained_message_wins_in_any_order(
            history in vec((0_u64..3, 0_u64..6, 0_u8..3), 0..24),
            seed in any::<u64>(),
        ) {
            let history: Vec<(u64, u64, Said)> = history
                .into_iter()
                .map(|(topic, time, said)| {
                    (topic, time, [Said::Found, Said::Deleted, Said::Live][usize::from(said)])
                })
                .collect();
            let mut shuffled = [history.clone(), history.clone()].concat();
            shuffled.sort_by_key(|(topic, time, said)| (topic * 100 + time * 10 + *said as u64).wrapping_mul(seed | 1));
            let mut fetch = Fetch::new(ROOM);
            for (at, time, said) in shuffled {
                let name = format!("t/{at}");
                match said {
                    Said::Found => fetch.on_found(&topic(&name), stamp(time), message(&name, &time.to_string())).unwrap(),
                    Said::Deleted | Said::Live => fetch.on_superseded(&topic(&name), stamp(time)),
                }
            }
            let mut expected = Vec::new();
            for at in 0..3 {
                let of_topic = || history.iter().filter(|(topic, ..)| *topic == at);
                let Some(newest) = of_topic().map(|(_, time, _)| *time).max() else { continue };
                let mut last = of_topic().filter(|(_, time, _)| *time == newest);
                if last.all(|(.., said)| matches!(said, Said::Found)) {
                    expected.push((format!("t/{at}"), newest.to_string()));
                }
            }
            prop_assert_eq!(found(&fetch), expected);
        }
    }
}
