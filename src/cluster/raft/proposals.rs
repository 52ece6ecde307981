//! A node's commands on their way into the log. One batch is under way while the next one fills.

use std::collections::VecDeque;

use super::command::{Batch, ClientKey, Command};
use crate::node_id::NodeId;

/// Most commands that wait for a batch. Claims beyond that are refused.
const WAITING_MAX: usize = 1 << 16;

/// One attempt to connect a client on this node.
pub(super) type Ticket = (ClientKey, u64);

pub(super) struct Proposals {
    node: NodeId,
    life: u64,
    last_number: u64,
    batch_max: usize,
    waiting: VecDeque<(Command, Option<Ticket>)>,
    /// The number of waiting commands up to the last one for which somebody waits.
    urgent: usize,
    under_way: Option<(Batch, Vec<Option<Ticket>>)>,
}

impl Proposals {
    /// Batches are numbered above `last_number`.
    pub(super) fn new(node: NodeId, life: u64, last_number: u64, batch_max: usize) -> Self {
        Self { node, life, last_number, batch_max, waiting: VecDeque::new(), urgent: 0, under_way: None }
    }

    /// Adds a command that leaves with the next batch, without starting one.
    pub(super) fn add(&mut self, command: Command) {
        self.waiting.push_back((command, None));
    }

    /// Adds a claim. Returns false if too many commands wait.
    pub(super) fn add_claim(&mut self, command: Command, ticket: Ticket) -> bool {
        let has_room = self.waiting.len() < WAITING_MAX;
        if has_room {
            self.waiting.push_back((command, Some(ticket)));
            self.hurry();
        }
        has_room
    }

    /// Lets all waiting commands leave as soon as they can.
    pub(super) fn hurry(&mut self) {
        self.urgent = self.waiting.len();
    }

    /// The number of commands that may be added without delaying claims by more than one batch.
    pub(super) fn room(&self) -> usize {
        self.batch_max.saturating_sub(self.waiting.len())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.under_way.is_none()
    }

    /// Returns the batch under way, after starting one if that is due.
    pub(super) fn batch(&mut self) -> Option<&Batch> {
        if self.under_way.is_none() && 0 < self.urgent {
            let count = self.waiting.len().min(self.batch_max);
            let (commands, tickets) = self.waiting.drain(..count).unzip();
            self.urgent = self.urgent.saturating_sub(count);
            self.last_number += 1;
            let batch = Batch { node: self.node, life: self.life, number: self.last_number, commands };
            self.under_way = Some((batch, tickets));
        }
        self.under_way.as_ref().map(|(batch, _)| batch)
    }

    /// Ends the batch under way if the log has it. Returns the tickets of its commands.
    pub(super) fn on_applied(&mut self, life: u64, number: u64) -> Option<Vec<Option<Ticket>>> {
        let applied = self.under_way.take_if(|(batch, _)| (batch.life, batch.number) <= (life, number));
        applied.map(|(_, tickets)| tickets)
    }
}
