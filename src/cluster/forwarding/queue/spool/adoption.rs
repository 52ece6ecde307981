//! The part of a spool that goes to the peer's adopter.
//!
//! A session knows a repeated message by its id, but a second member of a group does not. A group's message that an
//! adopter may have is therefore *in doubt*: it goes neither to the peer nor to another node until that adopter has
//! compared it with its watermark.

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::Step;

use super::{Entry, Spool, SpooledMessage, first_bytes};

impl Spool {
    /// The first message, unless it is being redispatched.
    pub(crate) fn first_for_adopter(&self) -> Option<&SpooledMessage> {
        self.entries.front().filter(|entry| !entry.is_reserved).map(|entry| &entry.message)
    }

    /// Returns the first messages for the adopter: about `bytes_max`, and none from the first that `is_held`.
    pub(crate) fn offer_to_adopter(
        &mut self,
        bytes_max: usize,
        is_held: impl Fn(&SpooledMessage) -> bool,
    ) -> Vec<SpooledMessage> {
        let ready = self.entries.iter().take_while(|entry| !entry.is_reserved && !is_held(&entry.message));
        let messages = ready.map(|entry| &entry.message);
        let offered: Vec<SpooledMessage> =
            first_bytes(messages, bytes_max, SpooledMessage::cost).cloned().collect();
        if let Some(last) = offered.last() {
            self.doubted_through = self.doubted_through.max(last.position);
        }
        offered
    }

    /// Removes the messages up to this position, which the peer's adopter has stored.
    pub(crate) fn on_adopter_stored(&mut self, through: LogPosition) {
        self.remove_adopted(|entry| entry.message.position <= through);
    }

    /// Puts the groups' messages in doubt that an ended incarnation may have taken. Returns false if it was sent none.
    pub(crate) fn doubt_sent(&mut self) -> bool {
        if let Some(last) = self.entries.iter().rfind(|entry| entry.was_sent) {
            self.doubted_through = self.doubted_through.max(last.message.position);
        }
        std::mem::take(&mut self.has_sent_shared)
    }

    /// The first messages in doubt: about `bytes_max`, and at least one.
    pub(crate) fn doubted(&self, bytes_max: usize) -> impl Iterator<Item = &SpooledMessage> {
        let through = self.doubted_through;
        let old =
            self.entries.iter().map(|entry| &entry.message).take_while(move |it| it.position <= through);
        first_bytes(old.filter(|it| it.purpose.share().is_some()), bytes_max, SpooledMessage::cost)
    }

    /// Removes the messages of [`Spool::doubted`] up to this position, which the peer's adopter has stored.
    pub(crate) fn on_doubted_stored(&mut self, through: LogPosition) {
        self.remove_adopted(|entry| entry.is_doubted(through));
    }

    /// Lets the messages in doubt go to the peer, because it has no adopter.
    pub(crate) fn end_doubt(&mut self) {
        self.doubted_through = LogPosition::NONE;
    }

    fn remove_adopted(&mut self, is_stored: impl Fn(&Entry) -> bool) {
        let before = self.entries.len();
        self.remove_all(|entry| is_stored(entry).then_some(Step::Adopted));
        self.flow.stored += before - self.entries.len();
    }
}

impl Entry {
    pub(super) fn is_doubted(&self, through: LogPosition) -> bool {
        self.message.purpose.share().is_some() && self.message.position <= through
    }
}
