//! The adopter's time after an adoption: it takes the owner's messages until the owner is back or forgotten.

use std::collections::VecDeque;
use std::time::Instant;

use super::timer::FailoverTimer;
use crate::settings::Settings;

pub(crate) struct StandIn<'a> {
    settings: &'a Settings,
    phase: StandInPhase,
    reviewed_at: Instant,
    /// The last review at which the adopted incarnation could still return.
    needed_at: Instant,
    /// The last review at which the owner may have been fetching, or unable to.
    unsettled_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StandInPhase {
    Waiting { until: Instant },
    Verifying,
    Ended,
}

/// The facts about this node at the time of a review.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StandInView {
    pub(crate) hears_owner: bool,
    /// The owner is a member, and no later incarnation has had a handshake.
    pub(crate) is_awaited: bool,
    /// No session is moving, and every peer responds.
    pub(crate) is_calm: bool,
    /// The last time at which the owner has asked for its sessions.
    pub(crate) asked_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StandInAction {
    /// A slow owner may have missed the list of its reserved sessions, or given up a fetch.
    AnnounceReserved,
    AnnounceUnused,
    /// Ask the owner whether it still has one of the unused sessions: [`StandIn::on_verified`].
    Verify,
    /// Forget the adoption. The unused sessions end if the owner has taken its own back, and otherwise stay.
    End {
        is_taken_back: bool,
    },
}

type Actions = VecDeque<StandInAction>;

impl<'a> StandIn<'a> {
    pub(crate) fn new(now: Instant, settings: &'a Settings) -> Self {
        let phase = StandInPhase::Waiting { until: now };
        Self { settings, phase, reviewed_at: now, needed_at: now, unsettled_at: now }
    }

    pub(crate) fn deadline(&self) -> Instant {
        let StandInPhase::Waiting { until } = self.phase else {
            unreachable!("no timer in {:?}", self.phase)
        };
        until
    }

    pub(crate) fn on_timeout(&mut self, now: Instant, view: StandInView, out: &mut Actions) {
        assert!(matches!(self.phase, StandInPhase::Waiting { .. }), "no timer in {:?}", self.phase);
        let is_over = |since: Instant, timer: FailoverTimer| since + timer.duration(self.settings) <= now;
        let period = FailoverTimer::Review.duration(self.settings);
        // This node cannot have heard reminders during a stall of its own.
        let has_stalled = std::mem::replace(&mut self.reviewed_at, now) + 2 * period <= now;
        if has_stalled || !view.hears_owner || !view.is_calm {
            self.unsettled_at = now;
        } else if self.unsettled_at + 2 * period <= now {
            out.push_back(StandInAction::AnnounceReserved);
        }
        if view.is_awaited {
            self.needed_at = now;
        }
        // An owner that has not asked yet may still be waiting for other nodes.
        let seems_taken_back = match view.asked_at {
            Some(asked_at) => is_over(self.unsettled_at.max(asked_at), FailoverTimer::TakenBack),
            None => is_over(self.unsettled_at, FailoverTimer::Linger),
        };
        self.phase = if seems_taken_back {
            out.push_back(StandInAction::Verify);
            StandInPhase::Verifying
        } else if is_over(self.needed_at, FailoverTimer::Linger) {
            out.push_back(StandInAction::End { is_taken_back: false });
            StandInPhase::Ended
        } else {
            StandInPhase::Waiting { until: now + period }
        };
    }

    pub(crate) fn on_verified(&mut self, now: Instant, is_taken_back: bool, out: &mut Actions) {
        assert_eq!(self.phase, StandInPhase::Verifying, "the owner was asked");
        if is_taken_back {
            self.phase = StandInPhase::Ended;
            return out.push_back(StandInAction::End { is_taken_back });
        }
        self.unsettled_at = self.reviewed_at;
        self.phase = StandInPhase::Waiting { until: now + FailoverTimer::Review.duration(self.settings) };
        out.push_back(StandInAction::AnnounceUnused);
    }
}
