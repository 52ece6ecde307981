//! Sends connected subscribers the retained values that they have missed, as if those had just been published.

use std::slice;
use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::Stamp;
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{Publication, StoredMessage, Tag};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::Copies;
use flockmq_mqtt::topic::TopicName;

use crate::clients::Burst;
use crate::context::Context;
use crate::publish::{FanOut, heading};
use crate::retained::{Correction, Recipients, Retained, alias_of};
use crate::subscriptions::Target;
use crate::wills::{GapRole, Wills};

/// The limits of one tick, which keep a long list of corrections from filling the subscribers' outboxes.
const TOPICS_PER_TICK: usize = 1_024;
const BYTES_PER_TICK: usize = 256 << 10;
/// The corrections that are taken from the list at once.
const SLICE: usize = 16;

/// Works off the store's [`Correction`]s.
pub(crate) struct Corrector {
    context: Context,
    retained: Arc<Retained>,
    fan_out: Arc<FanOut>,
    wills: Arc<Wills>,
}

impl Corrector {
    pub(crate) fn new(
        context: &Context,
        retained: &Arc<Retained>,
        fan_out: &Arc<FanOut>,
        wills: &Arc<Wills>,
    ) -> Self {
        Self {
            context: context.clone(),
            retained: Arc::clone(retained),
            fan_out: Arc::clone(fan_out),
            wills: Arc::clone(wills),
        }
    }

    pub(crate) fn on_tick(&self, now: Instant, burst: &mut Burst) {
        let Some(cluster) = &self.context.cluster else { return };
        for (writer, serial) in self.retained.corrections.begin_flushes() {
            let corrections = Arc::clone(&self.retained.corrections);
            let done = move |is_complete| corrections.on_flushed(writer, serial, is_complete);
            cluster.continuity().flush(&[writer, alias_of(writer)], Box::new(done));
        }
        if self.retained.corrections.is_empty() {
            return;
        }
        // A flush does not wait for a peer that is down. Its messages may yet arrive, and so may its clients' Wills.
        for peer in cluster.continuity().just_down(now) {
            if seeded_bugs::has(Bug::CorrectionOvertakes) {
                break;
            }
            self.retained.corrections.postpone(peer);
            self.retained.corrections.postpone(alias_of(peer));
        }
        let mut bytes = 0;
        for _ in 0..TOPICS_PER_TICK / SLICE {
            let due = self.retained.corrections.take(SLICE);
            let is_last = due.len() < SLICE;
            for (topic, correction) in due.iter().filter(|_| !seeded_bugs::has(Bug::RetainedUncorrected)) {
                bytes += self.send(now, topic, *correction, burst);
            }
            if is_last || BYTES_PER_TICK <= bytes {
                return;
            }
        }
    }

    /// Returns the size of the message, if anybody has got it.
    fn send(&self, now: Instant, topic: &TopicName, correction: Correction, burst: &mut Burst) -> usize {
        let deletion = heading(topic.as_ref(), Qos::AtMostOnce, true, None);
        // A deletion leaves no stamp once all nodes know of it.
        let is_current = |stamp: Option<Stamp>| stamp.is_none_or(|stamp| stamp == correction.stamp);
        let find = || {
            let table = self.retained.read();
            let message = table.messages.get(topic.as_str()).map(|entry| entry.message.clone());
            is_current(table.stamp(topic)).then_some(message)
        };
        let Some(message) = find() else { return 0 };
        let publication = match &message {
            Some(StoredMessage::InMemory(message)) => message.publication(),
            Some(StoredMessage::OnDisk(_)) | None => deletion,
        };
        let mut targets = self.fan_out.look_up(&publication).plain;
        targets.retain(|target| lacks(target, correction.recipients, publication.qos));
        if matches!(message, Some(StoredMessage::OnDisk(_))) {
            // Subscribing again reads the value from the disk.
            for Target { client, .. } in targets {
                let generation = client.generation();
                self.wills.outlived.on_gap(now, client, generation, GapRole::Subscriber);
            }
            return 0;
        }
        // A newer message is stored before it is delivered, so it cannot overtake this one while the lock is held.
        let table = self.retained.read();
        if targets.is_empty() || !is_current(table.stamp(topic)) {
            return 0;
        }
        let publication = Publication { retain: true, tag: Tag::NONE, ..publication };
        let mut copies = Copies::new(publication, now, targets.len());
        self.fan_out.copy_run(now, &targets, slice::from_mut(&mut copies), burst);
        self.context.counters.retained_corrections.inc_by(targets.len() as u64);
        topic.as_str().len() + publication.payload.len()
    }
}

/// Whether a subscriber is connected, and is among the recipients of a message with this QoS.
fn lacks(target: &Target, recipients: Recipients, qos: Qos) -> bool {
    let is_spooled = qos.min(target.options.qos) != Qos::AtMostOnce;
    !target.client.is_worker()
        && target.client.with_state(|state| {
            let has_copy = state.session.is_persistent() && (recipients == Recipients::Clean || is_spooled);
            state.is_connected() && !has_copy
        })
}
