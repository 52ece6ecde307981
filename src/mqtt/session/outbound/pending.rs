//! One queued or in-flight copy of a message.

use std::sync::Arc;
use std::time::Instant;

use super::{Delivery, Window, queued_bytes};
use crate::codec::{PacketId, Qos};
use crate::message::{Message, Receipt, Step, Steps, Tag};
use crate::session::aliases::Aliases;
use crate::session::changes::Change;
use crate::session::copies::{Address, encode_message, message_len};
use crate::session::history::{History, Name};
use crate::session::outbox::Outbox;
use crate::session::shared::Returned;
use crate::topic::SubscriptionFilter;

/// A queued or in-flight message.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) message: Arc<Message>,
    pub(super) qos: Qos,
    pub(super) retain: bool,
    /// Whether the [gate](super::gate) has stopped it.
    pub(super) is_parked: bool,
    pub(super) subscription_ids: Option<Box<[u32]>>,
    /// The shared subscription whose other members may get the message instead.
    pub(super) share: Option<Arc<SubscriptionFilter>>,
    /// The sending node keeps the message while this receipt exists.
    pub(super) receipt: Option<Arc<Receipt>>,
    /// The compact message id from the session's history.
    pub(super) name: Name,
    /// Position in the session's journal; 0 if the session is not persisted.
    pub(super) place: u64,
}

impl Pending {
    pub(super) fn bytes(&self) -> usize {
        queued_bytes(&self.message, self.subscription_ids.as_deref().unwrap_or_default())
    }

    #[inline]
    pub(super) fn new(message: Arc<Message>, qos: Qos, delivery: &Delivery<'_>, name: Name) -> Self {
        let ids = delivery.subscription_ids;
        let subscription_ids = (!ids.is_empty()).then(|| ids.into());
        Self {
            message,
            qos,
            retain: delivery.retain,
            is_parked: false,
            subscription_ids,
            share: delivery.share.cloned(),
            receipt: delivery.receipt.cloned(),
            name,
            place: 0,
        }
    }

    pub(super) fn gone(&self) -> Change {
        Change::Gone { place: self.place, message: Some(Arc::clone(&self.message)) }
    }

    /// The message's name in the black box.
    #[inline]
    pub(super) fn tag(&self, history: &History) -> Tag {
        let tag = self.message.tag();
        if tag.is_none() { history.tag(self.name) } else { tag }
    }

    /// Takes the message for redispatch if it came through a `wanted` shared subscription.
    pub(super) fn give_back(
        &mut self,
        wanted: impl Fn(&SubscriptionFilter) -> bool,
        history: &History,
        steps: &mut Steps,
    ) -> Option<Returned> {
        let share = self.share.take_if(|share| wanted(share))?;
        self.message.restore_tag(self.tag(history));
        steps.note(self.message.tag(), Step::Returned);
        Some(Returned { share, message: Arc::clone(&self.message), receipt: self.receipt.take() })
    }

    /// Releases the receipt at QoS 2: once sent, the message never goes to another member [MQTT5-4.8.2-5].
    #[inline]
    pub(super) fn on_sent(&mut self) {
        if self.qos == Qos::ExactlyOnce {
            self.receipt = None;
        }
    }

    /// Appends the PUBLISH. Returns the step, which is a counted drop if the message cannot be sent any more.
    pub(super) fn send(
        &self,
        now: Instant,
        window: &Window,
        id: Option<PacketId>,
        dup: bool,
        aliases: &mut Aliases,
        out: &mut Outbox,
    ) -> Step {
        let topic = self.message.topic().as_str();
        let Some(hidden_len) = window.hidden_len(topic) else {
            out.tally.withheld += 1;
            return Step::NotAuthorized;
        };
        let mut address = Address {
            version: window.version,
            qos: self.qos,
            retain: self.retain,
            packet_id: id,
            subscription_ids: self.subscription_ids.as_deref().unwrap_or_default(),
            alias: aliases.get(topic),
            hidden_len,
        };
        if !window.takes(&mut address, |address| message_len(&self.message, now, address)) {
            out.tally.too_large += 1;
            return Step::PacketTooLarge;
        }
        if !encode_message(&self.message, now, &address, dup, out) {
            out.tally.expired += 1;
            return Step::Expired;
        }
        out.on_publish(self.qos, self.message.payload().len());
        aliases.on_sent(topic, address.alias);
        match id {
            None => Step::SentAtMostOnce,
            Some(_) if dup => Step::SentAgain,
            Some(_) => Step::Sent,
        }
    }
}
