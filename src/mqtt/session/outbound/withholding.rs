//! Pending messages that have expired, are no longer authorized, are given up, or leave the queue early.

use std::time::Instant;

use super::{CLEAR_PAUSE, Delivery, Gate, Outbound, Stage, Window, gate};
use crate::codec::{PacketId, Qos};
use crate::message::{Message, Step, Tag};
use crate::session::changes::Change;
use crate::session::copies::Copies;
use crate::session::outbox::Outbox;
use crate::session::settings::Settings;
use crate::session::shared::Returned;
use crate::topic::SubscriptionFilter;
use crate::topic::TopicRef;

impl Outbound {
    pub(in crate::session) fn take_waiting(
        &mut self,
        share: &SubscriptionFilter,
        max: usize,
        remembers: bool,
    ) -> Vec<Returned> {
        self.take_queued(max, remembers, |of| of == share)
    }

    pub(in crate::session) fn take_shared(&mut self) -> Vec<Returned> {
        let mut taken = self.take_unacknowledged(&|_| true);
        taken.extend(self.take_queued(usize::MAX, false, |_| true));
        taken
    }

    /// Removes the matching shared messages that are in flight at QoS 1.
    pub(in crate::session) fn take_unacknowledged(
        &mut self,
        wanted: &dyn Fn(&SubscriptionFilter) -> bool,
    ) -> Vec<Returned> {
        let mut taken = Vec::new();
        let Self { journal, history, steps, .. } = self;
        self.inflight.retain_mut(|entry| {
            let Stage::Published(pending) = &mut entry.stage else { return true };
            let returned = if pending.qos == Qos::AtLeastOnce {
                pending.give_back(wanted, history, steps)
            } else {
                None
            };
            let is_kept = returned.is_none();
            if !is_kept {
                journal.note(|| pending.gone());
            }
            taken.extend(returned);
            is_kept
        });
        self.recount();
        taken
    }

    /// Removes up to `max` of the oldest matching shared messages, without scanning further. If it `remembers`, those at
    /// QoS 2 enter the dedup window.
    fn take_queued(
        &mut self,
        max: usize,
        remembers: bool,
        wanted: impl Fn(&SubscriptionFilter) -> bool,
    ) -> Vec<Returned> {
        let (mut taken, mut passed) = (Vec::new(), Vec::new());
        while taken.len() < max
            && let Some(mut pending) = self.queue.pop_front()
        {
            let Some(returned) = pending.give_back(&wanted, &self.history, &mut self.steps) else {
                passed.push(pending);
                continue;
            };
            self.journal.note(|| pending.gone());
            self.queue_bytes -= pending.bytes();
            if remembers && pending.qos == Qos::ExactlyOnce {
                self.history.note(pending.name);
            }
            taken.push(returned);
        }
        passed.into_iter().rev().for_each(|pending| self.queue.push_front(pending));
        taken
    }

    /// Counts the topic's expired messages in the queue. They are dropped when they reach the front.
    pub(in crate::session) fn expired(&self, now: Instant, topic: TopicRef<'_>) -> usize {
        let of_topic = self.queue.iter().filter(|it| it.message.topic().as_ref() == topic);
        of_topic.filter(|it| matches!(it.message.remaining_expiry(now), Some(Err(_)))).count()
    }

    /// Drops the expired messages of a full queue [MQTT5-3.3.2-5] and returns their number. Spilled messages
    /// are skipped, since their expiry is only on disk. Runs at most once a second, since the queue may be
    /// long.
    pub(super) fn drop_expired(&mut self, now: Instant) -> usize {
        if self.extras.cleared_at().is_some_and(|at| now < at + CLEAR_PAUSE) {
            return 0;
        }
        *self.extras.cleared_at() = Some(now);
        self.retain_queue(Step::Expired, |message| !matches!(message.remaining_expiry(now), Some(Err(_))))
    }

    /// Drops the queued and in-flight messages that fail `is_allowed`, and returns their number.
    pub(in crate::session) fn withhold(&mut self, is_allowed: impl Fn(&Message) -> bool) -> usize {
        let before = self.load();
        self.retain_queue(Step::NotAuthorized, &is_allowed);
        let Self { journal, history, steps, extras, .. } = self;
        self.inflight.retain(|entry| {
            let is_kept = match &entry.stage {
                Stage::Published(pending) => is_allowed(&pending.message),
                Stage::Released => true,
            };
            if !is_kept {
                journal.note(|| entry.gone());
                entry.pending().inspect(|pending| steps.note(pending.tag(history), Step::NotAuthorized));
                extras.observe(Step::NotAuthorized, entry.pending());
            }
            is_kept
        });
        self.recount();
        before - self.load()
    }

    pub(in crate::session) fn set_gate(&mut self, new: Option<Gate>) {
        gate::unpark(&mut self.queue);
        self.extras.set_gate(new);
    }

    /// Takes a new copy that the gate stops.
    #[cold]
    pub(super) fn park(
        &mut self,
        now: Instant,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
        window: Option<&Window>,
        settings: &Settings,
        out: &mut Outbox,
    ) {
        let qos = copies.publication().qos.min(delivery.qos_max);
        if qos == Qos::AtMostOnce {
            out.tally.withheld += 1;
            return self.note_new(copies, qos, Step::NotAuthorized);
        }
        self.enqueue(copies, qos, &Delivery { receipt: None, ..*delivery }, settings, out);
        window.inspect(|window| self.pump(now, window, settings, out));
    }

    /// Sends the queued message with this tag at once, if it is in memory. Returns false if there is no room for it now.
    pub(in crate::session) fn promote(
        &mut self,
        now: Instant,
        tag: Tag,
        window: &Window,
        settings: &Settings,
        out: &mut Outbox,
    ) -> bool {
        let Some(at) = self.queue.iter().position(|it| it.tag(&self.history) == tag) else { return true };
        let fits =
            self.has_room(window) && !self.is_heavy(settings) && out.has_room(settings.outbox_bytes_max);
        let is_stopped = self.extras.stops(self.queue[at].message.topic().as_ref());
        if self.is_held || self.sent < self.inflight.len() || !fits || is_stopped {
            return false;
        }
        if let Some(mut pending) = self.queue.remove(at) {
            self.queue_bytes -= pending.bytes();
            // A new position keeps the order of a retransmission after a restart.
            let gone = pending.gone();
            pending.place = 0;
            self.start(now, window, pending, out);
            self.journal.note(|| gone);
        }
        true
    }

    /// Drops an unacknowledged message. Returns false if there is none with this identifier.
    pub(in crate::session) fn drop_sent(&mut self, id: PacketId, reason: Step) -> bool {
        self.finish(id, reason, |stage| matches!(stage, Stage::Published(_)))
    }

    /// Drops up to `max` of the oldest messages and returns their number.
    pub(in crate::session) fn purge(&mut self, max: usize, reason: Step) -> usize {
        let before = self.pending();
        let sent =
            self.inflight.iter().filter(|entry| entry.pending().is_some_and(|it| it.qos == Qos::AtLeastOnce));
        let sent: Vec<PacketId> = sent.map(|entry| entry.id).take(max).collect();
        sent.iter().for_each(|id| _ = self.drop_sent(*id, reason));
        for _ in sent.len()..max {
            if let Some(pending) = self.queue.pop_front() {
                self.queue_bytes -= pending.bytes();
                self.journal.note(|| pending.gone());
                self.note(&pending, reason);
            } else {
                let Some(spilled) = self.spilled.pop_front() else { break };
                self.journal.note(|| Change::Forgotten { place: spilled.place });
                self.steps.note(self.history.tag(spilled.name), reason);
            }
        }
        before - self.pending()
    }

    fn retain_queue(&mut self, reason: Step, is_kept: impl Fn(&Message) -> bool) -> usize {
        let before = self.queue.len();
        let Self { journal, queue_bytes, history, steps, extras, .. } = self;
        self.queue.retain(|pending| {
            let is_kept = is_kept(&pending.message);
            if !is_kept {
                journal.note(|| pending.gone());
                steps.note(pending.tag(history), reason);
                extras.observe(reason, Some(pending));
                *queue_bytes -= pending.bytes();
            }
            is_kept
        });
        before - self.queue.len()
    }
}
