//! A session as a member of shared subscriptions: its room for messages, and the messages that it returns for
//! redispatch.

use std::sync::Arc;
use std::time::Instant;

use super::copies::Copies;
use super::outbound::{Delivery, fits, queued_bytes};
use super::outbox::Outbox;
use super::{Session, open};
use crate::codec::Qos;
use crate::message::{Message, Receipt, Room, Steps};
use crate::topic::SubscriptionFilter;

/// A message that another member is to get.
#[derive(Debug)]
pub struct Returned {
    /// The shared subscription.
    pub share: Arc<SubscriptionFilter>,
    /// The message.
    pub message: Arc<Message>,
    /// Held until the redispatched message has an outcome.
    pub receipt: Option<Arc<Receipt>>,
}

impl Session {
    /// The filters of its shared subscriptions.
    pub fn shared_filters(&self) -> impl Iterator<Item = &SubscriptionFilter> {
        self.subscriptions.shared()
    }

    /// Returns the room for one more message with this QoS that takes `message_bytes` if queued.
    #[must_use]
    pub fn room(&self, qos: Qos, message_bytes: usize, out: &Outbox) -> Room {
        let connected = open(&self.connected);
        if connected.is_none() && !self.is_persistent() {
            return Room::Full; // The session is about to end.
        }
        let window = connected.map(|connected| &connected.window);
        self.outbound.room(qos, message_bytes, window, &self.settings, out)
    }

    /// Returns the number of queued and in-flight QoS 1 and 2 messages.
    #[must_use]
    pub fn load(&self) -> usize {
        self.outbound.load()
    }

    /// Takes one copy if the room is `least` or better and the packet is not too large for the client.
    /// Otherwise returns false and counts nothing, so that another member can take it.
    pub fn offer(
        &mut self,
        now: Instant,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
        least: Room,
        out: &mut Outbox,
    ) -> bool {
        let qos = copies.publication().qos.min(delivery.qos_max);
        let must_wait = qos != Qos::AtMostOnce && least != Room::Now;
        let message_bytes =
            if must_wait { queued_bytes(&copies.message(), delivery.subscription_ids) } else { 0 };
        let window = open(&self.connected).map(|connected| &connected.window);
        let is_taken = self.room(qos, message_bytes, out) >= least
            && window.is_none_or(|window| fits(copies, qos, delivery, window));
        if is_taken {
            self.deliver(now, copies, delivery, out);
        }
        is_taken
    }

    /// Takes back messages of one shared subscription that were never sent, oldest first and so many at most: another member
    /// can have them.
    pub fn take_waiting(&mut self, share: &SubscriptionFilter, max: usize) -> Vec<Returned> {
        let remembers = self.remembers_returned(share);
        self.outbound.take_waiting(share, max, remembers)
    }

    /// Whether the group's messages enter the dedup window when they go to another member, so that a merge with an older
    /// copy of the session cannot bring them back. The copy for an overlapping subscription can have the same id, and
    /// would be dropped as a duplicate.
    pub(super) fn remembers_returned(&self, share: &SubscriptionFilter) -> bool {
        self.subscriptions().all(|it| it.filter == *share || !it.filter.filter.overlaps(&share.filter))
    }

    /// Takes back the messages of one shared subscription that are in flight at QoS 1. The client must be offline.
    pub fn take_unacknowledged(&mut self, share: &SubscriptionFilter) -> Vec<Returned> {
        self.outbound.take_unacknowledged(&|of| of == share)
    }

    /// Removes the shared subscription messages of an ending session for redispatch, oldest first: the unsent
    /// ones and unacknowledged QoS 1. In-flight QoS 2 messages stay and end with the session [MQTT5-4.8.2-5].
    pub fn take_shared(&mut self) -> Vec<Returned> {
        self.outbound.take_shared()
    }

    /// Takes the steps of the session's copies since the last call, for the black box.
    #[inline]
    pub fn take_steps(&mut self) -> Steps {
        self.outbound.if_used().map(|outbound| std::mem::take(&mut outbound.steps)).unwrap_or_default()
    }
}
