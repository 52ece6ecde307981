//! Removal of pending messages that have expired or are no longer authorized.

use std::time::Instant;

use super::{CLEAR_PAUSE, Outbound, Stage};
use crate::message::{Message, Step};
use crate::topic::TopicRef;

impl Outbound {
    /// Counts the topic's expired messages in the queue. They are dropped when they reach the front.
    pub(in crate::session) fn expired(&self, now: Instant, topic: TopicRef<'_>) -> usize {
        let of_topic = self.queue.iter().filter(|it| it.message.topic().as_ref() == topic);
        of_topic.filter(|it| matches!(it.message.remaining_expiry(now), Some(Err(_)))).count()
    }

    /// Drops the expired messages of a full queue [MQTT5-3.3.2-5] and returns their number. Spilled messages
    /// are skipped, since their expiry is only on disk. Runs at most once a second, since the queue may be
    /// long.
    pub(super) fn drop_expired(&mut self, now: Instant) -> usize {
        if self.cleared_at.as_ref().is_some_and(|at| now < **at + CLEAR_PAUSE) {
            return 0;
        }
        self.cleared_at = Some(Box::new(now));
        self.retain_queue(Step::Expired, |message| !matches!(message.remaining_expiry(now), Some(Err(_))))
    }

    /// Drops the queued and in-flight messages that fail `is_allowed`, and returns their number.
    pub(in crate::session) fn withhold(&mut self, is_allowed: impl Fn(&Message) -> bool) -> usize {
        let before = self.load();
        self.retain_queue(Step::NotAuthorized, &is_allowed);
        let Self { journal, history, steps, .. } = self;
        self.inflight.retain(|entry| {
            let is_kept = match &entry.stage {
                Stage::Published(pending) => is_allowed(&pending.message),
                Stage::Released => true,
            };
            if !is_kept {
                journal.note(|| entry.gone());
                entry.pending().inspect(|pending| steps.note(pending.tag(history), Step::NotAuthorized));
            }
            is_kept
        });
        self.recount();
        before - self.load()
    }

    fn retain_queue(&mut self, reason: Step, is_kept: impl Fn(&Message) -> bool) -> usize {
        let before = self.queue.len();
        let Self { journal, queue_bytes, history, steps, .. } = self;
        self.queue.retain(|pending| {
            let is_kept = is_kept(&pending.message);
            if !is_kept {
                journal.note(|| pending.gone());
                steps.note(pending.tag(history), reason);
                *queue_bytes -= pending.bytes();
            }
            is_kept
        });
        before - self.queue.len()
    }
}
