//! An owner's return to one peer after a pause or a partition. That peer may have given its messages to an adopter, so
//! newer ones are held in the sessions' queues until the adopted sessions have been merged.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::timer::FailoverTimer;
use crate::node_id::NodeId;
use crate::settings::Settings;
use crate::standby::frame::Answer;

/// The idle time is counted in this many steps, so that a stall of this node uses up only one.
const IDLE_STEPS: u32 = 10;

/// Begins with messages held and fetches paused: the adopter must have the watermarks before it gives a session back.
pub(crate) struct Rejoin<'a> {
    settings: &'a Settings,
    phase: RejoinPhase,
    deadline: Instant,
    /// The peer, or the last adopter that was named.
    target: NodeId,
    asked: BTreeSet<NodeId>,
    /// `None` once the messages are released.
    held_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RejoinPhase {
    Locating {
        until: Instant,
        timeout: Duration,
    },
    /// `idle_steps` is `None` during a fetch.
    Merging {
        idle_steps: Option<u32>,
        remind_at: Instant,
    },
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejoinAction {
    /// Ask who has adopted this node, with this timeout: [`Rejoin::on_response`].
    Ask(NodeId, Duration),
    ResumeFetches,
    /// The adopter keeps the sessions for as long as it is reminded.
    Remind(NodeId),
    Release {
        is_late: bool,
    },
    End,
}

type Actions = VecDeque<RejoinAction>;

impl<'a> Rejoin<'a> {
    pub(crate) fn new(now: Instant, settings: &'a Settings, peer: NodeId, hold_max: Duration) -> Self {
        let until = now + FailoverTimer::Reconnect.duration(settings);
        let phase = RejoinPhase::Locating { until, timeout: FailoverTimer::FastRetry.duration(settings) };
        let (asked, held_until) = (BTreeSet::from([peer]), Some(now + hold_max));
        Self { settings, phase, deadline: now, target: peer, asked, held_until }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.held_until.map_or(self.deadline, |until| until.min(self.deadline))
    }

    pub(crate) fn on_timeout(&mut self, now: Instant, out: &mut Actions) {
        let hold_left = self.held_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now));
        match &mut self.phase {
            // A node that does not respond may be the adopter.
            RejoinPhase::Locating { until, .. } if *until <= now || hold_left.is_zero() => {
                self.merge(now, out)
            }
            RejoinPhase::Locating { timeout, .. } => {
                // A response is lost while the peer's own connection is not open yet, so the first retries come soon.
                *timeout = (2 * *timeout).min(self.settings.forward_timeout);
                out.push_back(RejoinAction::Ask(self.target, hold_left.min(*timeout)));
            }
            RejoinPhase::Merging { idle_steps, remind_at } => {
                *idle_steps = idle_steps.map(|steps| steps + 1);
                if self.held_until.take_if(|until| *until <= now).is_some() {
                    *idle_steps = idle_steps.and(Some(0));
                    out.push_back(RejoinAction::Release { is_late: true });
                }
                if *remind_at <= now {
                    *remind_at = now + FailoverTimer::Reminder.duration(self.settings);
                    out.push_back(RejoinAction::Remind(self.target));
                }
                if *idle_steps == Some(IDLE_STEPS) { self.end(out) } else { self.schedule(now) }
            }
            RejoinPhase::Ended => unreachable!("an ended rejoin has no timer"),
        }
    }

    pub(crate) fn on_response(&mut self, now: Instant, response: Option<Answer>, out: &mut Actions) {
        let RejoinPhase::Locating { until, .. } = &mut self.phase else {
            unreachable!("no request in {:?}", self.phase)
        };
        let prolonged = now + FailoverTimer::Reconnect.duration(self.settings);
        self.deadline = now + FailoverTimer::FastRetry.duration(self.settings);
        match response {
            None => {}
            Some(Answer::Wait) => *until = prolonged,
            Some(Answer::AdoptedBy(adopter)) if self.asked.insert(adopter) => {
                (self.target, *until, self.deadline) = (adopter, prolonged, now);
            }
            Some(Answer::Done) => self.merge(now, out),
            Some(_) => {
                out.push_back(RejoinAction::ResumeFetches);
                self.end(out);
            }
        }
    }

    /// Takes whether sessions are being fetched, whenever that may have changed.
    pub(crate) fn on_fetches(&mut self, now: Instant, is_fetching: bool) {
        if let RejoinPhase::Merging { idle_steps, .. } = &mut self.phase
            && idle_steps.is_some() == is_fetching
        {
            *idle_steps = (!is_fetching).then_some(0);
            self.schedule(now);
        }
    }

    fn merge(&mut self, now: Instant, out: &mut Actions) {
        let remind_at = now + FailoverTimer::Reminder.duration(self.settings);
        self.phase = RejoinPhase::Merging { idle_steps: Some(0), remind_at };
        self.schedule(now);
        out.push_back(RejoinAction::ResumeFetches);
    }

    fn schedule(&mut self, now: Instant) {
        self.deadline = match self.phase {
            RejoinPhase::Merging { idle_steps: None, remind_at } => remind_at,
            _ => now + FailoverTimer::Idle.duration(self.settings) / IDLE_STEPS,
        };
    }

    fn end(&mut self, out: &mut Actions) {
        self.phase = RejoinPhase::Ended;
        out.extend(self.held_until.take().map(|_| RejoinAction::Release { is_late: false }));
        out.push_back(RejoinAction::End);
    }
}
