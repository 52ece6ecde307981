//! An adopter's record of the nodes that send it an owner's messages. Sans-io.

use std::collections::{BTreeMap, BTreeSet};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::MessageId;

use super::frame::Answer;
use crate::node_id::NodeId;

/// Most messages that are remembered from the start of one spool. The owner can have received only the first ones.
const FIRST_MAX: usize = 1 << 16;

/// The origins of one adoption's messages.
#[derive(Debug, Default)]
pub(super) struct Origins {
    /// The nodes that may have stopped spooling for the owner.
    redirected: BTreeSet<NodeId>,
    /// The nodes that are being asked to.
    asked: BTreeSet<NodeId>,
    /// The incarnations whose messages have come from their own adopters. Each still has them if it runs after all.
    inherited: BTreeSet<(NodeId, u64)>,
    /// The first messages that each node had spooled for the owner, with their positions.
    first: BTreeMap<NodeId, Vec<(LogPosition, MessageId)>>,
}

impl Origins {
    /// The nodes that may have sent messages for the owner to the adopter alone.
    pub(super) fn redirected(&self) -> BTreeSet<NodeId> {
        let inherited = self.inherited.iter().map(|(origin, _)| origin);
        self.redirected.iter().chain(&self.asked).chain(inherited).copied().collect()
    }

    /// Whether messages have come from the spool of a node that has failed over, and is not known to run.
    pub(super) fn has_inherited(&self) -> bool {
        !self.inherited.is_empty()
    }

    /// Records that these nodes are about to be asked for their spools.
    pub(super) fn on_asking(&mut self, nodes: &[NodeId]) {
        self.asked.extend(nodes);
    }

    /// Records a node's answer. Silence counts as consent, because the answer may have been lost.
    pub(super) fn on_answer(&mut self, node: NodeId, answer: Option<Answer>) {
        self.asked.remove(&node);
        if !matches!(answer, Some(Answer::No | Answer::OwnerAlive)) {
            self.redirected.insert(node);
        }
    }

    /// Records the next message of a spool. The origin may be dead, and the message passed on by its own adopter.
    pub(super) fn on_message(&mut self, from: NodeId, origin: NodeId, position: LogPosition, id: MessageId) {
        match from == origin {
            true => self.redirected.insert(origin),
            false => self.inherited.insert((origin, position.incarnation)),
        };
        let first = self.first.entry(origin).or_default();
        if first.len() < FIRST_MAX {
            first.push((position, id));
        }
    }

    /// Records that these incarnations run, and so send the owner what their adopters have passed on for them.
    pub(super) fn on_running(&mut self, running: &BTreeSet<(NodeId, u64)>) {
        self.inherited.retain(|origin| !running.contains(origin));
    }

    /// The messages that the owner had received, given the last position that it took from each spool. Only a position
    /// among the redirected ones proves anything: the owner may have taken a later one after its return.
    pub(super) fn received(&self, watermarks: &[(NodeId, LogPosition)]) -> Vec<MessageId> {
        let through = |(origin, last): &(NodeId, LogPosition)| {
            let first = self.first.get(origin)?;
            first.get(..=first.binary_search_by_key(last, |(position, _)| *position).ok()?)
        };
        watermarks.iter().filter_map(through).flatten().map(|(_, id)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId::new(1);

    #[test]
    fn origin_counts_as_redirected_unless_it_has_always_refused() {
        let table = [
            (&[Some(Answer::No), Some(Answer::OwnerAlive)][..], false),
            (&[None], true),
            (&[Some(Answer::Wait), Some(Answer::No)], true),
            (&[Some(Answer::Done)], true),
        ];
        for (answers, is_redirected) in table {
            let mut origins = Origins::default();
            for answer in answers {
                origins.on_asking(&[PEER]);
                assert!(origins.redirected().contains(&PEER), "while it is asked");
                origins.on_answer(PEER, *answer);
            }
            assert_eq!(origins.redirected().contains(&PEER), is_redirected, "{answers:?}");
        }
    }

    #[test]
    fn adopted_origin_answers_for_its_messages_only_if_the_same_incarnation_runs() {
        let (adopter, id) = (NodeId::new(2), MessageId { node: 1, incarnation: 7, seq: 1 });
        for (from, running, is_redirected) in [(adopter, 7, false), (adopter, 8, true), (PEER, 7, true)] {
            let mut origins = Origins::default();
            origins.on_message(from, PEER, LogPosition { incarnation: 7, seq: 1 }, id);
            assert!(origins.redirected().contains(&PEER));
            origins.on_running(&BTreeSet::from([(PEER, running)]));
            assert_eq!(origins.redirected().contains(&PEER), is_redirected, "{from} {running}");
            assert_eq!(origins.has_inherited(), from == adopter && is_redirected, "{from} {running}");
        }
    }

    #[test]
    fn owner_has_the_redirected_messages_through_its_watermark() {
        let (mut origins, at) = (Origins::default(), |seq| LogPosition { incarnation: 7, seq });
        (5..=8).for_each(|seq| {
            origins.on_message(PEER, PEER, at(seq), MessageId { node: 1, incarnation: 7, seq })
        });
        for (watermark, count) in [(4, 0), (5, 1), (7, 3), (8, 4), (9, 0)] {
            assert_eq!(origins.received(&[(PEER, at(watermark))]).len(), count, "{watermark}");
        }
        assert_eq!(origins.received(&[(NodeId::new(2), at(7))]), []);
    }
}
