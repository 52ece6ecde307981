//! The retained topics whose current value some connected subscribers have not been sent.
//!
//! A repair changes the store without a delivery, and a late message is delivered although the store has a newer one. A
//! subscriber that stays connected would show the wrong value until the next write, which may never come.
//!
//! A repair through a third node can overtake the writer's live messages, for as long as the link to the writer stalls. So
//! a correction is due only after a flush, which shows that everything has arrived that its writer had queued at its time.

use std::collections::BTreeMap;

use flockmq_cluster::{NodeId, Stamp};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::topic::{TopicName, TopicRef};
use parking_lot::Mutex;

/// The pending corrections. There is at most one for each topic in the store.
#[derive(Default)]
pub(crate) struct Corrections(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    topics: BTreeMap<TopicName, Correction>,
    /// An index of `topics` by writer and serial number, which finds the due corrections without a scan.
    queue: BTreeMap<(NodeId, u64), TopicName>,
    writers: BTreeMap<NodeId, Writer>,
    last_serial: u64,
}

impl Pending {
    fn remove(&mut self, topic: &str) -> Option<Correction> {
        let correction = self.topics.remove(topic)?;
        self.queue.remove(&(correction.stamp.node, correction.serial));
        Some(correction)
    }
}

/// A node that has written values which need a correction.
#[derive(Default)]
struct Writer {
    /// The serial number of its latest correction.
    last_serial: u64,
    /// The serial number up to which its corrections are due.
    flushed: u64,
    is_flushing: bool,
}

/// The need to send a topic's value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Correction {
    /// The write to send. A newer one makes the correction void.
    pub(crate) stamp: Stamp,
    pub(crate) recipients: Recipients,
    /// Numbers the corrections in the order of their causes.
    serial: u64,
}

/// The subscribers that lack a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipients {
    /// Those for which no node spools the message: all but persistent sessions that get it at QoS 1 or 2.
    Unspooled,
    /// Those without a persistent session.
    Clean,
}

impl Corrections {
    pub(super) fn add(&self, topic: TopicRef<'_>, stamp: Stamp, recipients: Recipients) {
        let mut pending = self.0.lock();
        pending.last_serial += 1;
        let correction = Correction { stamp, recipients, serial: pending.last_serial };
        let topic = TopicName::from(topic);
        pending.remove(topic.as_str());
        pending.queue.insert((stamp.node, correction.serial), topic.clone());
        pending.topics.insert(topic, correction);
        pending.writers.entry(stamp.node).or_default().last_serial = correction.serial;
    }

    pub(super) fn contains(&self, topic: TopicRef<'_>) -> bool {
        self.0.lock().topics.contains_key(topic.as_str())
    }

    /// Lets the topic's pending correction, if it has one, send this newer write instead.
    pub(super) fn renew(&self, topic: TopicRef<'_>, stamp: Stamp) {
        let recipients = self.0.lock().topics.get(topic.as_str()).map(|correction| correction.recipients);
        if let Some(recipients) = recipients.filter(|_| !seeded_bugs::has(Bug::CorrectionBuried)) {
            self.add(topic, stamp, recipients);
        }
    }

    /// Notes that the persistent sessions have got this write after all.
    pub(super) fn narrow(&self, topic: TopicRef<'_>, stamp: Stamp) {
        if let Some(correction) = self.0.lock().topics.get_mut(topic.as_str())
            && correction.stamp == stamp
        {
            correction.recipients = Recipients::Clean;
        }
    }

    /// Notes that all subscribers have got this write after all.
    pub(super) fn cancel(&self, topic: TopicRef<'_>, stamp: Stamp) {
        let mut pending = self.0.lock();
        if pending.topics.get(topic.as_str()).is_some_and(|correction| correction.stamp == stamp) {
            pending.remove(topic.as_str());
        }
    }

    /// Returns the writers that need a flush now, each with the serial number for [`Self::on_flushed`].
    pub(crate) fn begin_flushes(&self) -> Vec<(NodeId, u64)> {
        let mut pending = self.0.lock();
        if pending.topics.is_empty() {
            pending.writers.retain(|_, writer| writer.is_flushing);
        }
        let mut flushes = Vec::new();
        for (node, writer) in &mut pending.writers {
            if !writer.is_flushing && writer.flushed < writer.last_serial {
                writer.is_flushing = true;
                flushes.push((*node, writer.last_serial));
            }
        }
        flushes
    }

    /// Ends a flush. One that is incomplete is begun again.
    pub(crate) fn on_flushed(&self, node: NodeId, serial: u64, is_complete: bool) {
        if let Some(writer) = self.0.lock().writers.get_mut(&node) {
            writer.is_flushing = false;
            if is_complete {
                writer.flushed = serial;
            }
        }
    }

    /// Makes a writer's corrections wait for another flush.
    pub(crate) fn postpone(&self, node: NodeId) {
        if let Some(writer) = self.0.lock().writers.get_mut(&node) {
            writer.flushed = 0;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().topics.is_empty()
    }

    /// Takes at most `max` of the corrections that are due.
    pub(crate) fn take(&self, max: usize) -> Vec<(TopicName, Correction)> {
        let mut pending = self.0.lock();
        let due: Vec<TopicName> = pending
            .writers
            .iter()
            .flat_map(|(node, writer)| pending.queue.range((*node, 0)..=(*node, writer.flushed)))
            .map(|(_, topic)| topic.clone())
            .take(max)
            .collect();
        due.into_iter()
            .filter_map(|topic| pending.remove(topic.as_str()).map(|correction| (topic, correction)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALLED: NodeId = NodeId::new(1);
    const LINKED: NodeId = NodeId::new(2);

    fn add(corrections: &Corrections, topic: &str, node: NodeId) {
        corrections.add(TopicRef::parse(topic).unwrap(), Stamp { time: 1, node }, Recipients::Unspooled);
    }

    fn take(corrections: &Corrections) -> Vec<String> {
        corrections.take(16).into_iter().map(|(topic, _)| topic.as_str().to_owned()).collect()
    }

    #[test]
    fn a_correction_waits_for_a_complete_flush_of_its_own_writer() {
        let corrections = Corrections::default();
        add(&corrections, "stalled", STALLED);
        add(&corrections, "linked", LINKED);
        assert_eq!(corrections.begin_flushes(), [(STALLED, 1), (LINKED, 2)]);
        add(&corrections, "later", LINKED);
        assert_eq!(corrections.begin_flushes(), []);

        corrections.on_flushed(STALLED, 1, false);
        corrections.on_flushed(LINKED, 2, true);
        assert_eq!(take(&corrections), ["linked"]);

        assert_eq!(corrections.begin_flushes(), [(STALLED, 1), (LINKED, 3)]);
        corrections.on_flushed(STALLED, 1, true);
        assert_eq!(take(&corrections), ["stalled"]);
    }

    #[test]
    fn a_later_correction_of_a_topic_waits_for_its_own_flush() {
        let corrections = Corrections::default();
        add(&corrections, "lamp", LINKED);
        assert_eq!(corrections.begin_flushes(), [(LINKED, 1)]);
        add(&corrections, "lamp", STALLED);
        corrections.on_flushed(LINKED, 1, true);
        assert!(take(&corrections).is_empty());

        assert_eq!(corrections.begin_flushes(), [(STALLED, 2)]);
        corrections.on_flushed(STALLED, 2, true);
        assert_eq!(take(&corrections), ["lamp"]);
    }
}
