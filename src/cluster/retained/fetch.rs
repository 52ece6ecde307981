//! What the nodes answer to one new subscription, where each retained message is kept by the node that has it alone.
//! Sans-io.
//!
//! Of everything that is said of a topic the highest stamp counts, and at one stamp that nothing is to be sent: the topic
//! was deleted, or the subscription got the message as it was published. So whatever the order in which answers and live
//! messages come, nothing older follows something newer, nothing deleted comes back, and nothing comes twice.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::cluster::node_id::NodeId;
use crate::cluster::stamp::Stamp;
use crate::message::Message;
use crate::topic::TopicName;

/// How much one question may bring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Topics.
    pub topics: usize,
    /// Bytes of memory of their messages.
    pub bytes: usize,
}

/// What is known of one topic.
#[derive(Clone, Debug)]
struct Fetched {
    stamp: Stamp,
    /// `None`: nothing of this stamp, or before it, is to be sent.
    message: Option<Arc<Message>>,
}

/// There is no room for what was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRoom;

/// One question and its answers.
#[derive(Debug)]
pub struct Fetch {
    /// `None` before anybody was asked.
    asked: Option<BTreeSet<NodeId>>,
    /// Who has answered, or will not.
    done: BTreeSet<NodeId>,
    is_closed: bool,
    newest: BTreeMap<TopicName, Fetched>,
    room: Room,
    bytes: usize,
}

impl Fetch {
    /// Nobody has been asked yet. Live messages count from now on.
    #[must_use]
    pub fn new(room: Room) -> Self {
        Self { asked: None, done: BTreeSet::new(), is_closed: false, newest: BTreeMap::new(), room, bytes: 0 }
    }

    /// These nodes were asked; some may have answered already. True when nothing is waited for.
    pub fn on_asked(&mut self, peers: BTreeSet<NodeId>) -> bool {
        self.asked = Some(peers);
        self.close_if_done()
    }

    /// A node has this.
    ///
    /// # Errors
    /// It may be the newest, and there is no room for it.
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

    /// The topic was deleted with this stamp, or the subscription got the message of this stamp as it was published.
    /// This counts also while what was found is being sent.
    pub fn on_superseded(&mut self, topic: &TopicName, stamp: Stamp) {
        let old = self.newest.get(topic);
        if old.is_some_and(|old| stamp < old.stamp) {
            return;
        }
        // What has no room here is none that an answer finds room for later.
        if old.is_none() && self.room.topics <= self.newest.len() {
            return;
        }
        let fetched = Fetched { stamp, message: None };
        let old = self.newest.insert(topic.clone(), fetched).and_then(|old| old.message);
        self.bytes -= old.map_or(0, |message| message.bytes());
    }

    /// The node has answered, or there is no way to it any longer. True when nothing is waited for any more, which
    /// is said once.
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

    /// Nobody is waited for any longer: the time is over.
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// Whether what was found can be sent. What is found later is no longer taken.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether a message of this stamp is not to be sent because of what is known here.
    #[must_use]
    pub fn covers(&self, topic: &TopicName, stamp: Stamp) -> bool {
        self.newest.get(topic).is_some_and(|known| stamp <= known.stamp)
    }

    /// The first topic behind `after` with a message to send, and the message with its stamp.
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
        crate::topic::TopicRef::parse(name).unwrap().into()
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
    fn it_ends_when_everybody_who_was_asked_has_answered_or_is_gone() {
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
        // One is faster than the question is written down.
        let mut fetch = Fetch::new(ROOM);
        assert!(!fetch.on_done(a));
        assert!(fetch.on_asked([a].into()));
        assert!(!fetch.on_done(a), "it is told once");
    }

    #[test]
    fn nothing_is_taken_after_the_end_but_that_something_newer_was_sent() {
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
    fn what_has_no_room_is_refused() {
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

    /// What may be said of one of three topics.
    #[derive(Clone, Copy, Debug)]
    enum Said {
        Found,
        Deleted,
        Live,
    }

    proptest! {
        /// Whatever the order and however often: of each topic the newest counts, and it is sent when it is a message
        /// that did not come live.
        #[test]
        fn the_newest_of_each_topic_counts_in_any_order(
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
