//! Predicts the outcome of delivering one more message. Changes nothing.

use super::{Outbound, Pending, QueueMax, Window};
use crate::codec::Qos;
use crate::message::Room;
use crate::session::outbox::Outbox;
use crate::session::outlook::{Ahead, Backlog, Outlook, Wait};
use crate::session::settings::Settings;

impl Outbound {
    /// Returns the room that [`Outbound::deliver`] would find for one more message.
    pub(in crate::session) fn room(
        &self,
        qos: Qos,
        bytes: usize,
        window: Option<&Window>,
        settings: &Settings,
        out: &Outbox,
    ) -> Room {
        if qos == Qos::AtMostOnce {
            let is_sent = window.is_some() && out.has_room(settings.outbox_bytes_max);
            return if is_sent { Room::Now } else { Room::Full };
        }
        match window {
            Some(window) if self.is_open(window, settings, out) => Room::Now,
            _ if settings.queue_refuses(self.queued(), out.queue_room(), out.is_overflow_full()) => {
                Room::Full
            }
            _ if !self.queue_takes(bytes, &self.queue_max(settings, out)) => Room::Full,
            Some(_) => Room::Queue,
            None => Room::Away,
        }
    }

    /// Predicts the outcome of [`Outbound::deliver`] for one more message, after the copies in `ahead`.
    pub(in crate::session) fn outlook(
        &self,
        qos: Qos,
        bytes: usize,
        ahead: &Ahead,
        window: Option<&Window>,
        settings: &Settings,
        out: &Outbox,
    ) -> Outlook {
        if qos == Qos::AtMostOnce
            && let Some(max) = super::qos0_queue::limits(self, window.is_some(), settings, out)
        {
            let wait = if window.is_some() { Wait::Behind } else { Wait::Away };
            return self.outlook_of_queue(bytes, ahead, wait, false, &max);
        }
        let is_outbox_full = !out.has_room(settings.outbox_bytes_max);
        let sent = self.sent + ahead.sent;
        let is_behind = !self.has_sent_all() || !ahead.queued.is_empty();
        let wait = match (qos, window) {
            (Qos::AtMostOnce, None) => return Outlook::Offline,
            (Qos::AtMostOnce, Some(_)) if is_outbox_full => return Outlook::OutboxFull,
            (Qos::AtMostOnce, Some(_)) => return Outlook::Sent,
            (_, None) => Wait::Away,
            (_, Some(window)) if usize::from(window.inflight_max) <= sent || self.is_heavy(settings) => {
                Wait::Window
            }
            (_, Some(_)) if is_outbox_full => Wait::Outbox,
            (_, Some(_)) if is_behind => Wait::Behind,
            (_, Some(_)) => return Outlook::Sent,
        };
        self.outlook_of_queue(bytes, ahead, wait, settings.queue_drops_oldest, &self.queue_max(settings, out))
    }

    fn outlook_of_queue(
        &self,
        bytes: usize,
        ahead: &Ahead,
        wait: Wait,
        drops_oldest: bool,
        max: &QueueMax,
    ) -> Outlook {
        let own = self.queue.iter().map(Pending::bytes).chain(self.spilled.iter().map(|it| it.bytes()));
        let mut waiting = own.chain(ahead.queued.iter().copied());
        let gone: usize = waiting.by_ref().take(ahead.displaced).sum();
        let (queued, queued_bytes) = self.queued();
        let mut len = queued + ahead.queued.len() - ahead.displaced;
        let mut total = queued_bytes + ahead.queued.iter().sum::<usize>() - gone;
        let takes = |len, total| len < max.len && total + bytes <= max.bytes;
        let may_make_room = drops_oldest && bytes <= max.bytes;
        let mut displaced = 0;
        while may_make_room && !takes(len, total) {
            let Some(oldest) = waiting.next() else { break };
            (len, total, displaced) = (len - 1, total - oldest, displaced + 1);
        }
        if takes(len, total) { Outlook::Waits { wait, displaced } } else { Outlook::QueueFull }
    }

    /// Returns the queued and in-flight counts with their limits.
    pub(in crate::session) fn backlog(
        &self,
        window: Option<&Window>,
        settings: &Settings,
        out: &Outbox,
    ) -> Backlog {
        let (queued, queued_bytes) = self.queued();
        Backlog {
            queued,
            queued_max: settings.queue_len_max,
            queued_bytes,
            queued_bytes_max: settings.queue_bytes_max,
            unacknowledged: self.inflight.len(),
            unacknowledged_max: window.map_or(settings.inflight_max, |window| window.inflight_max),
            outbox_bytes: out.len(),
            outbox_bytes_max: settings.outbox_bytes_max,
        }
    }
}
