//! The phases of one adoption. No client gets its session before the messages that were spooled for it.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use super::Responses;
use super::timer::FailoverTimer;
use crate::node_id::NodeId;
use crate::settings::Settings;
use crate::standby::frame::Answer;

pub(crate) struct AdoptionFlow<'a> {
    settings: &'a Settings,
    phase: AdoptionPhase,
    /// The owner, and the nodes that have nothing more for it.
    drained: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AdoptionPhase {
    Installing,
    Waiting { until: Instant },
    Redirecting { is_final: bool },
    Admitting,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AdoptionAction {
    /// Create the sessions and their routes: [`AdoptionFlow::on_installed`].
    Install,
    /// Ask these nodes for their spools: [`AdoptionFlow::on_redirected`].
    Redirect(Vec<NodeId>),
    /// Let clients have their sessions. This is the last action.
    Admit { is_late: bool },
}

type Actions = VecDeque<AdoptionAction>;

impl<'a> AdoptionFlow<'a> {
    pub(crate) fn new(settings: &'a Settings, owner: NodeId, out: &mut Actions) -> Self {
        out.push_back(AdoptionAction::Install);
        Self { settings, phase: AdoptionPhase::Installing, drained: BTreeSet::from([owner]) }
    }

    pub(crate) fn on_installed(&mut self, now: Instant) {
        assert_eq!(self.phase, AdoptionPhase::Installing, "sessions are installed once");
        self.phase = AdoptionPhase::Waiting { until: now };
    }

    pub(crate) fn deadline(&self) -> Instant {
        let AdoptionPhase::Waiting { until } = self.phase else {
            unreachable!("no timer in {:?}", self.phase)
        };
        until
    }

    /// While this node `is_relaying` the owner's own spools, they may still enter the tails that come with a response.
    pub(crate) fn on_timeout(&mut self, mut audience: Vec<NodeId>, is_relaying: bool, out: &mut Actions) {
        assert!(matches!(self.phase, AdoptionPhase::Waiting { .. }), "no timer in {:?}", self.phase);
        audience.retain(|node| !self.drained.contains(node));
        self.phase = AdoptionPhase::Redirecting { is_final: !is_relaying };
        out.push_back(AdoptionAction::Redirect(audience));
    }

    /// Takes the responses, and the last time at which messages arrived.
    pub(crate) fn on_redirected(
        &mut self,
        now: Instant,
        all: &Responses,
        progressed_at: Option<Instant>,
        out: &mut Actions,
    ) {
        let AdoptionPhase::Redirecting { is_final } = self.phase else {
            unreachable!("no request in {:?}", self.phase)
        };
        let drained = all.iter().filter(|(_, it)| is_final && matches!(it, Some(Answer::Done | Answer::No)));
        self.drained.extend(drained.map(|(node, _)| *node));
        let is_complete = is_final && all.iter().all(|(node, _)| self.drained.contains(node));
        let is_stuck =
            progressed_at.is_none_or(|at| at + FailoverTimer::GiveUp.duration(self.settings) <= now);
        self.phase = if is_complete || is_stuck {
            out.push_back(AdoptionAction::Admit { is_late: !is_complete });
            AdoptionPhase::Admitting
        } else {
            AdoptionPhase::Waiting { until: now + FailoverTimer::FastRetry.duration(self.settings) }
        };
    }
}
