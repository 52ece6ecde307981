//! Deduplicates and acknowledges session tails, which the old node resends until they are confirmed as
//! stored.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use crate::node_id::NodeId;
use crate::takeover::frame::SessionFrame;
use crate::takeover::{Action, DEPARTURE_MAX, Takeover};

/// Recently received tails by sender and request number, each with whether it is durable here.
#[derive(Debug, Default)]
pub(in crate::takeover) struct Tails {
    taken: BTreeMap<(NodeId, u64), bool>,
    /// The entries in order of arrival, for expiry.
    order: VecDeque<(Instant, (NodeId, u64))>,
}

impl Tails {
    pub(in crate::takeover) fn note(&mut self, now: Instant, from: NodeId, request: u64) {
        while let Some((_, old)) = self.order.pop_front_if(|(at, _)| *at + DEPARTURE_MAX <= now) {
            self.taken.remove(&old);
        }
        self.taken.insert((from, request), false);
        self.order.push_back((now, (from, request)));
    }

    pub(in crate::takeover) fn has(&self, from: NodeId, request: u64) -> bool {
        self.taken.contains_key(&(from, request))
    }
}

impl Takeover {
    /// Confirms that a tail is durable here, so the old node may drop it.
    pub fn on_tail_kept(&mut self, from: NodeId, request: u64, out: &mut Vec<Action>) {
        if let Some(is_kept) = self.tails.taken.get_mut(&(from, request)) {
            *is_kept = true;
        }
        out.push(Action::Send { to: from, frame: SessionFrame::Closed { request } });
    }

    /// Refuses a tail whose session has moved on, so the old node keeps it.
    pub fn on_tail_unwanted(&mut self, from: NodeId, request: u64, out: &mut Vec<Action>) {
        self.tails.taken.remove(&(from, request));
        out.push(Action::Send { to: from, frame: SessionFrame::Refuse { request } });
    }

    /// Answers a repeated or unexpected tail.
    pub(in crate::takeover) fn on_tail_again(&mut self, from: NodeId, request: u64, out: &mut Vec<Action>) {
        match self.tails.taken.get(&(from, request)) {
            Some(true) => out.push(Action::Send { to: from, frame: SessionFrame::Closed { request } }),
            Some(false) => {} // The reply is sent once the tail is stored.
            None => out.push(Action::Send { to: from, frame: SessionFrame::Refuse { request } }),
        }
    }
}
