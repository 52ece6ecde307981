//! One standby's vote on who adopts an owner that is gone. The winner fences the owner, and adopts if it also wins the
//! recount: only the fence stops the replicas from growing.

use std::collections::VecDeque;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};

use super::Responses;
use super::timer::FailoverTimer;
use crate::node_id::NodeId;
use crate::settings::Settings;
use crate::standby::AdopterRank;
use crate::standby::frame::{Answer, Redirect};

pub(crate) struct AdopterVote<'a> {
    settings: &'a Settings,
    me: NodeId,
    owner: (NodeId, u64),
    phase: VotePhase,
    began_at: Instant,
    /// The start of the rounds since the last failed fence.
    attempt_at: Instant,
    adopter_heard_at: Instant,
    restart_seen_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VotePhase {
    Waiting { until: Instant },
    Asking { through: Option<u64> },
    Appointing,
    Fencing { through: u64, is_overdue: bool },
    Recounting { through: u64 },
    Decided,
}

/// The result of one round of standings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tally {
    Out {
        is_obsolete: bool,
    },
    Obstructed,
    /// `is_late` if a shorter replica has already been adopted.
    Won {
        is_late: bool,
    },
}

/// The facts about this node at the time of an event.
#[derive(Clone, Debug, Default)]
pub(crate) struct VoteView {
    pub(crate) audience: Vec<NodeId>,
    /// The last batch of a full replica, and the length with which it stands in the vote.
    pub(crate) through: Option<u64>,
    pub(crate) standing: u64,
    /// The owner is still gone, and this node may adopt. Otherwise it withdraws, and keeps the replica.
    pub(crate) may_adopt: bool,
    /// This node may be the one that is isolated or paused, so it fences nobody.
    pub(crate) is_cut_off: bool,
    /// The owner may be running, and its release knows fences.
    pub(crate) needs_fence: bool,
    /// Whether a later incarnation needs the replica; `None` until one says so.
    pub(crate) is_needed: Option<bool>,
    pub(crate) has_restarted_with_disk: bool,
    /// This node is adopting another replica of the owner.
    pub(crate) is_busy: bool,
    /// The node to which the owner's messages are redirected, and whether it has been adopted itself.
    pub(crate) earlier: Option<(NodeId, Redirect)>,
    pub(crate) is_earlier_adopted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum VoteAction {
    /// Ask these nodes what they have of the owner: [`AdopterVote::on_standings`].
    Ask(Vec<NodeId>),
    /// Ask the Raft log, if there is one: [`AdopterVote::on_appointment`].
    Appoint,
    /// Fence the owner after this batch at all nodes: [`AdopterVote::on_fenced`].
    Fence(u64),
    /// Ask these nodes again, now that they enforce the fence: [`AdopterVote::on_recount`].
    Recount(Vec<NodeId>),
    Lift {
        is_behind: bool,
    },
    Adopt,
    Withdraw {
        is_obsolete: bool,
    },
}

type Actions = VecDeque<VoteAction>;

impl<'a> AdopterVote<'a> {
    pub(crate) fn new(now: Instant, settings: &'a Settings, me: NodeId, owner: (NodeId, u64)) -> Self {
        let (phase, [began_at, attempt_at, adopter_heard_at]) = (VotePhase::Waiting { until: now }, [now; 3]);
        Self { settings, me, owner, phase, began_at, attempt_at, adopter_heard_at, restart_seen_at: None }
    }

    pub(crate) fn deadline(&self) -> Instant {
        let VotePhase::Waiting { until } = self.phase else { unreachable!("no timer in {:?}", self.phase) };
        until
    }

    pub(crate) fn on_timeout(&mut self, now: Instant, view: &VoteView, out: &mut Actions) {
        // An attempt begins with its first round, however late the timer is.
        if self.deadline() == self.attempt_at {
            (self.attempt_at, self.adopter_heard_at, self.restart_seen_at) = (now, now, None);
        }
        let peers = self.voters(view.audience.clone());
        self.enter(VotePhase::Asking { through: view.through }, VoteAction::Ask(peers), out);
    }

    pub(crate) fn on_standings(&mut self, now: Instant, view: &VoteView, all: &Responses, out: &mut Actions) {
        let VotePhase::Asking { through } = self.phase else {
            unreachable!("no request in {:?}", self.phase)
        };
        match self.tally(now, view, through, all) {
            Tally::Out { is_obsolete } => {
                self.enter(VotePhase::Decided, VoteAction::Withdraw { is_obsolete }, out)
            }
            Tally::Obstructed => _ = self.wait(now, FailoverTimer::Retry),
            // The appointed adopter had a shorter log, so the rest of this replica must still be merged.
            Tally::Won { is_late: true } => self.fence(now, view, out),
            Tally::Won { is_late: false } => self.enter(VotePhase::Appointing, VoteAction::Appoint, out),
        }
    }

    pub(crate) fn on_appointment(&mut self, now: Instant, view: &VoteView, is_ours: bool, out: &mut Actions) {
        assert_eq!(self.phase, VotePhase::Appointing, "only the winner is appointed");
        if is_ours { self.fence(now, view, out) } else { _ = self.wait(now, FailoverTimer::Retry) }
    }

    /// Takes the peers' responses to the fence, and whether it still holds at this node.
    pub(crate) fn on_fenced(&mut self, now: Instant, all: &Responses, holds: bool, out: &mut Actions) {
        let VotePhase::Fencing { through, is_overdue } = self.phase else {
            unreachable!("no fence in {:?}", self.phase)
        };
        let retry = all.iter().find_map(|(_, response)| match response {
            Some(Answer::OwnerAlive) => Some(FailoverTimer::Retry),
            _ if is_overdue => None,
            Some(Answer::Replica(batch)) if through < *batch => Some(FailoverTimer::BehindRetry),
            Some(_) => None,
            None => Some(FailoverTimer::Retry),
        });
        match retry.or((!holds).then_some(FailoverTimer::Retry)) {
            Some(retry) => self.lift(now, retry, out),
            None => {
                // An overdue vote does not wait for any peer again.
                let peers = all.iter().map(|(node, _)| *node).filter(|_| !is_overdue);
                let peers = self.voters(peers.collect());
                self.enter(VotePhase::Recounting { through }, VoteAction::Recount(peers), out);
            }
        }
    }

    /// Takes the standings from behind the fence, and whether it still holds at this node.
    pub(crate) fn on_recount(
        &mut self,
        now: Instant,
        view: &VoteView,
        all: &Responses,
        holds: bool,
        out: &mut Actions,
    ) {
        let VotePhase::Recounting { through } = self.phase else {
            unreachable!("no recount in {:?}", self.phase)
        };
        match self.tally(now, view, Some(through), all) {
            Tally::Won { .. } if holds => self.enter(VotePhase::Decided, VoteAction::Adopt, out),
            // The next round finds out whether this node withdraws.
            Tally::Won { .. } | Tally::Obstructed | Tally::Out { .. } => {
                self.lift(now, FailoverTimer::Retry, out)
            }
        }
    }

    /// Judges the responses to a request that was sent when this node's replica ended at `through`.
    fn tally(&mut self, now: Instant, view: &VoteView, through: Option<u64>, all: &Responses) -> Tally {
        let Some(own) = view.through.filter(|_| view.may_adopt) else {
            return Tally::Out { is_obsolete: false };
        };
        let is_as_long = |log: LogPosition| log.incarnation == self.owner.1 && own <= log.seq;
        let earlier = view.earlier.filter(|(_, it)| is_as_long(it.position));
        let batch = |response| if let Some(Answer::Adopted(batch)) = response { Some(batch) } else { None };
        let adopted = all.iter().filter_map(|(_, response)| batch(*response)).max();
        if view.is_needed == Some(false) || earlier.is_some_and(|(_, it)| it.is_done) || Some(own) <= adopted
        {
            return Tally::Out { is_obsolete: true };
        }
        let is_awaited = !view.is_earlier_adopted && earlier.is_some_and(|(by, _)| self.awaits(now, by, all));
        // A node that has restarted reads its disk before it says whether it needs the replica.
        let is_loading = view.has_restarted_with_disk
            && view.is_needed.is_none()
            && now < *self.restart_seen_at.get_or_insert(now) + FailoverTimer::Vote.duration(self.settings);
        // The responses are older than the last batch, so each standby might take its own replica for the longest.
        let has_grown = through != Some(own);
        if view.is_busy || is_awaited || is_loading || has_grown || self.is_opposed(now, view.standing, all) {
            Tally::Obstructed
        } else {
            Tally::Won { is_late: adopted.is_some() }
        }
    }

    fn voters(&self, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        nodes.retain(|node| ![self.me, self.owner.0].contains(node) && !seeded_bugs::has(Bug::StaleAdopter));
        nodes
    }

    fn lift(&mut self, now: Instant, retry: FailoverTimer, out: &mut Actions) {
        out.push_back(VoteAction::Lift { is_behind: retry == FailoverTimer::BehindRetry });
        self.attempt_at = self.wait(now, retry);
    }

    /// An adopter that has died has the better sessions, so its own adoption comes first.
    fn awaits(&mut self, now: Instant, adopter: NodeId, all: &Responses) -> bool {
        if all.iter().any(|(node, response)| *node == adopter && response.is_some()) {
            self.adopter_heard_at = now;
            return false;
        }
        now < self.adopter_heard_at + FailoverTimer::Reconnect.duration(self.settings)
    }

    fn is_opposed(&self, now: Instant, standing: u64, all: &Responses) -> bool {
        let rank = |seq, node| AdopterRank::new(LogPosition { incarnation: self.owner.1, seq }, node);
        all.iter().any(|(node, response)| match response {
            Some(Answer::Replica(other)) => rank(standing, self.me) < rank(*other, *node),
            Some(Answer::Adopting(other)) => standing <= *other,
            Some(other) => *other == Answer::OwnerAlive,
            None => now < self.attempt_at + FailoverTimer::Vote.duration(self.settings),
        })
    }

    fn fence(&mut self, now: Instant, view: &VoteView, out: &mut Actions) {
        if !view.needs_fence || seeded_bugs::has(Bug::LoneRelease) {
            self.enter(VotePhase::Decided, VoteAction::Adopt, out);
        } else if view.is_cut_off {
            self.attempt_at = self.wait(now, FailoverTimer::Retry);
        } else {
            let is_overdue = self.began_at + FailoverTimer::GiveUp.duration(self.settings) <= now;
            let through = view.through.unwrap_or_default();
            self.enter(VotePhase::Fencing { through, is_overdue }, VoteAction::Fence(through), out);
        }
    }

    fn wait(&mut self, now: Instant, timer: FailoverTimer) -> Instant {
        self.phase = VotePhase::Waiting { until: now + timer.duration(self.settings) };
        self.deadline()
    }

    fn enter(&mut self, phase: VotePhase, action: VoteAction, out: &mut Actions) {
        self.phase = phase;
        out.push_back(action);
    }
}
