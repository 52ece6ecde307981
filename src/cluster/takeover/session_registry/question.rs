//! Registry lookups for this node's claims.

use std::collections::BTreeSet;
use std::time::Instant;

use flockmq_mqtt::session::ClientId;

use super::frame::RegistryFrame;
use super::{Action, Claimed, Fallback, Located, SessionRegistry, Start, Telling};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// A pending lookup and the answers so far.
#[derive(Debug)]
pub(super) struct Question {
    waiting: BTreeSet<NodeId>,
    owners: BTreeSet<NodeId>,
    asks_everybody: bool,
    deadline: Instant,
}

impl SessionRegistry {
    /// Starts the lookup for a claim, if the registry is in use. Call [`SessionRegistry::close`] when the
    /// claim has ended.
    pub fn ask(
        &mut self,
        now: Instant,
        request: u64,
        client: &ClientId,
        epoch: Stamp,
        out: &mut Vec<Action>,
    ) -> Start {
        self.claimed.insert(client.clone(), Claimed { request, number: self.number, epoch });
        if self.view == 0 {
            return Start { asks_everybody: true, is_locating: false };
        }
        let asks_everybody = !self.is_settled();
        if asks_everybody {
            out.push(Action::Fallback(Fallback::Unsettled));
        }
        if self.telling == Telling::No {
            // The upcoming round registers this claim along with the sessions.
            return Start { asks_everybody: true, is_locating: false };
        }
        let mut question = Question {
            waiting: BTreeSet::new(),
            owners: BTreeSet::new(),
            asks_everybody,
            deadline: now + self.answer_max,
        };
        let number = self.number;
        for registry_node in self.registry_nodes(client) {
            if registry_node == self.me {
                let sessions = vec![(client.clone(), epoch)];
                self.hear(registry_node, RegistryFrame::Records { number, sessions });
                question.owners.extend(self.owners(client, registry_node));
                // A settled node has heard from all peers, but may have hit the record limit.
                question.give_up_unless(self.knows_all(), Fallback::Incomplete, request, out);
            } else {
                question.waiting.insert(registry_node);
                let frame = RegistryFrame::Where { number, request, client: client.clone(), epoch };
                out.push(Action::Send { to: registry_node, frame });
            }
        }
        let asks_everybody = question.asks_everybody;
        self.queries.insert(request, question);
        self.end_if_answered(request, out);
        Start { asks_everybody, is_locating: true }
    }

    pub(super) fn on_known(
        &mut self,
        from: NodeId,
        request: u64,
        is_all: bool,
        owners: Vec<NodeId>,
        out: &mut Vec<Action>,
    ) {
        let Some(question) = self.queries.get_mut(&request) else { return };
        if !question.waiting.remove(&from) {
            return;
        }
        question.owners.extend(owners);
        question.give_up_unless(is_all, Fallback::Incomplete, request, out);
        self.end_if_answered(request, out);
    }

    pub(super) fn on_registry_node_gone(&mut self, peer: NodeId, out: &mut Vec<Action>) {
        let asked: Vec<u64> =
            self.queries.iter().filter(|(_, it)| it.waiting.contains(&peer)).map(|(id, _)| *id).collect();
        for request in asked {
            if let Some(question) = self.queries.get_mut(&request) {
                question.waiting.remove(&peer);
                question.give_up_unless(false, Fallback::Late, request, out);
            }
            self.end_if_answered(request, out);
        }
    }

    /// Ends lookups that have timed out, and frees some void records.
    pub fn on_timeout(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.void.free_some();
        let due: Vec<u64> =
            self.queries.iter().filter(|(_, it)| it.deadline <= now).map(|(id, _)| *id).collect();
        for request in due {
            if let Some(question) = self.queries.get_mut(&request) {
                question.waiting.clear();
                question.give_up_unless(false, Fallback::Late, request, out);
            }
            self.end_if_answered(request, out);
        }
    }

    fn end_if_answered(&mut self, request: u64, out: &mut Vec<Action>) {
        let Some(question) = self.queries.get(&request).filter(|it| it.waiting.is_empty()) else { return };
        // Skip unlinked owners; they would not be asked without the registry either.
        let owners = question.owners.iter().filter(|owner| self.linked.contains_key(owner)).copied();
        out.push(Action::Located { request, at: Located::At(owners.collect()), is_done: true });
        self.queries.remove(&request);
    }

    /// Ends a claim. `is_here` says whether the client's session is now on this node.
    pub fn close(&mut self, request: u64, client: &ClientId, is_here: bool, out: &mut Vec<Action>) {
        self.queries.remove(&request);
        let is_it = self.claimed.get(client).is_some_and(|claimed| claimed.request == request);
        let Some(Claimed { epoch, .. }) = is_it.then(|| self.claimed.remove(client)).flatten() else {
            return;
        };
        if !is_here {
            self.forget(client, epoch, out);
        }
    }
}

impl Question {
    fn give_up_unless(&mut self, is_all: bool, reason: Fallback, request: u64, out: &mut Vec<Action>) {
        if !is_all && !self.asks_everybody {
            self.asks_everybody = true;
            out.push(Action::Fallback(reason));
            out.push(Action::Located { request, at: Located::Everywhere, is_done: false });
        }
    }
}
