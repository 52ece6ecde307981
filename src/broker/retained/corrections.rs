//! The retained topics whose current value some connected subscribers have not been sent.
//!
//! A repair changes the store without a delivery, and a late message is delivered although the store has a newer one. A
//! subscriber that stays connected would show the wrong value until the next write, which may never come.

use std::collections::BTreeMap;

use flockmq_cluster::Stamp;
use flockmq_mqtt::topic::{TopicName, TopicRef};
use parking_lot::Mutex;

/// The pending corrections. There is at most one for each topic in the store.
#[derive(Default)]
pub(crate) struct Corrections(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    topics: BTreeMap<TopicName, Correction>,
    last_serial: u64,
}

/// The need to send a topic's value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Correction {
    /// The write to send. A newer one makes the correction void.
    pub(crate) stamp: Stamp,
    pub(crate) audience: Audience,
    /// Numbers the corrections in the order of their causes.
    serial: u64,
}

/// The subscribers that lack a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Those for which no node spools the message: all but persistent sessions that get it at QoS 1 or 2.
    Unspooled,
    /// Those without a persistent session.
    Clean,
}

impl Corrections {
    pub(super) fn add(&self, topic: TopicRef<'_>, stamp: Stamp, audience: Audience) {
        let mut pending = self.0.lock();
        pending.last_serial += 1;
        let correction = Correction { stamp, audience, serial: pending.last_serial };
        pending.topics.insert(topic.into(), correction);
    }

    /// Notes that the persistent sessions have got this write after all.
    pub(super) fn narrow(&self, topic: TopicRef<'_>, stamp: Stamp) {
        if let Some(correction) =
            self.0.lock().topics.get_mut(&TopicName::from(topic)).filter(|it| it.stamp == stamp)
        {
            correction.audience = Audience::Clean;
        }
    }

    /// Notes that all subscribers have got this write after all.
    pub(super) fn cancel(&self, topic: TopicRef<'_>, stamp: Stamp) {
        let topic = TopicName::from(topic);
        let mut pending = self.0.lock();
        if pending.topics.get(&topic).is_some_and(|correction| correction.stamp == stamp) {
            pending.topics.remove(&topic);
        }
    }

    /// The serial number of the latest correction; `None` if none is pending.
    pub(crate) fn last_serial(&self) -> Option<u64> {
        let pending = self.0.lock();
        (!pending.topics.is_empty()).then_some(pending.last_serial)
    }

    /// Takes at most `max` of the corrections up to this serial number.
    pub(crate) fn take(&self, through: u64, max: usize) -> Vec<(TopicName, Correction)> {
        self.0.lock().topics.extract_if(.., |_, correction| correction.serial <= through).take(max).collect()
    }
}
