//! Late messages: messages that arrived after their session had moved on. They are announced until the
//! session is found, and then merged into it like an older session of the same client.
//!
//! [`flush_marker`] detects when no more messages are in transit, and [`tails`] records which have followed a
//! session. docs/internals/late-messages.md says which rule covers which time window.

pub(crate) mod driver;
pub(crate) mod flush_marker;
pub(crate) mod tails;

use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, Snapshot};

use super::frame::Applicant;
use super::{Action, Older, Takeover};
use crate::stamp::Stamp;

/// Interval for announcing late messages to the peers.
const SEEK_PAUSE: Duration = Duration::from_secs(1);
/// Time after which late messages are dropped, since their session may have ended.
const SEEK_MAX: Duration = Duration::from_secs(300);

/// The late messages of one client.
#[derive(Debug)]
pub(super) struct LateMessages {
    /// The epoch of the session in which the messages were queued.
    epoch: Stamp,
    /// The user that owns the session, if known.
    of: Applicant,
    messages: Box<Snapshot>,
    seek_at: Instant,
    until: Instant,
}

impl LateMessages {
    pub(super) fn copy(&self, client: &ClientId) -> (ClientId, Stamp, Snapshot) {
        (client.clone(), self.epoch, Snapshot::clone(&self.messages).of_user(self.of.user().cloned()))
    }
}

impl Takeover {
    /// Queues late messages for a session with this epoch that is no longer here.
    pub fn on_late_messages(&mut self, now: Instant, client: ClientId, epoch: Stamp, messages: Snapshot) {
        self.on_late_messages_of(now, client, epoch, Applicant::Unsaid, messages);
    }

    /// Queues late messages for a session that belongs to this user, or else to the one that the messages name. Without any,
    /// the Clean Start of another user would discard them.
    pub(super) fn on_late_messages_of(
        &mut self,
        now: Instant,
        client: ClientId,
        epoch: Stamp,
        mut of: Applicant,
        mut messages: Snapshot,
    ) {
        if messages.queue.is_empty() {
            return;
        }
        if of == Applicant::Unsaid && !seeded_bugs::has(Bug::TailWithoutUser) {
            of = messages.user.clone().map_or(Applicant::Unsaid, Applicant::User);
        }
        if let Some(before) = self.late_messages.remove(&client) {
            if of == Applicant::Unsaid {
                of = before.of;
            }
            let later = std::mem::replace(&mut messages, *before.messages);
            messages.append_new(later);
        }
        let messages = Box::new(messages);
        let late_messages = LateMessages { epoch, of, messages, seek_at: now, until: now + SEEK_MAX };
        self.late_messages.insert(client, late_messages);
    }

    /// The broker has a newer session of the client.
    pub fn on_found(&mut self, older: Older, out: &mut Vec<Action>) {
        let Older { client, epoch, is_over, by } = older;
        let Some((_, messages)) = self.take_late_messages(&client, &by) else { return };
        if is_over {
            out.push(Action::GiveUp(messages));
        } else {
            out.push(Action::AddTail { client, epoch, tail: messages, giver: None });
        }
    }

    /// Takes a client's late messages for its newer session, unless they belong to another user or tenant.
    pub(super) fn take_late_messages(
        &mut self,
        client: &ClientId,
        by: &Applicant,
    ) -> Option<(Stamp, Box<Snapshot>)> {
        let LateMessages { of, messages, .. } = self.late_messages.get(client)?;
        // Late messages seldom name their tenant, but their topics do.
        let are_outside = by.mountpoint().is_some_and(|mountpoint| {
            !messages.queue.iter().any(|it| mountpoint.contains(it.message.topic().as_str()))
        });
        let is_anothers = are_outside || of.excludes(by);
        let taken = if is_anothers { None } else { self.late_messages.remove(client) };
        taken.map(|it| (it.epoch, it.messages))
    }

    pub(super) fn seek(&mut self, now: Instant, out: &mut Vec<Action>) {
        let over = self.late_messages.extract_if(.., |_, it| it.until <= now);
        out.extend(over.map(|(_, it)| Action::GiveUp(it.messages)));
        for (client, it) in self.late_messages.iter_mut().filter(|(_, it)| it.seek_at <= now) {
            it.seek_at = now + SEEK_PAUSE;
            out.push(Action::Seek { client: client.clone(), epoch: it.epoch });
        }
    }
}
