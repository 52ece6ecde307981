//! Decides where the spooled messages of failed-over nodes go. Sans-io.
//!
//! Messages that waited for such a node go to its adopter. Those that waited at it are *inherited* by its adopter, which passes
//! them on to their targets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;

use super::AdopterRank;
use super::frame::Redirect;
use super::inherited::Inherited;
use crate::node_id::NodeId;

#[derive(Default)]
pub(super) struct Redirects {
    /// The adopter of each adopted node, and its last notice.
    adopters: BTreeMap<NodeId, (NodeId, Redirect)>,
    /// The absent nodes that have failed over, by the stored facts. Those outlast the restarts of all nodes.
    failed_over: BTreeSet<NodeId>,
    /// The adopter of each adopted incarnation whose node has returned, and the time of the return.
    returned: BTreeMap<(NodeId, u64), (NodeId, Instant)>,
    /// The messages of adopted nodes, by target and origin.
    inherited: BTreeMap<(NodeId, NodeId), Inherited>,
    /// The last time at which this node heard of an adoption in progress, or the start of a recent one, by owner and
    /// adopter.
    adopted_at: BTreeMap<(NodeId, NodeId), Instant>,
    /// The targets for which a task is sending.
    pub(super) sending: BTreeSet<NodeId>,
}

/// The messages that go to a target next.
pub(super) enum Next<'a> {
    /// Those that this origin had spooled.
    Inherited(NodeId, &'a Inherited),
    /// Those of this node's own spool, because the target has an adopter.
    OwnSpool,
    Nothing,
}

impl Redirects {
    /// Notes that an adoption was running at this time, so that a claim may have missed its sessions.
    pub(super) fn on_adopting(&mut self, owner: NodeId, adopter: NodeId, at: Instant) {
        let known = self.adopted_at.entry((owner, adopter)).or_insert(at);
        *known = at.max(*known);
    }

    /// Redirects the messages for an owner. Returns false if they go to a better adopter that is among the `present` nodes.
    pub(super) fn redirect(&mut self, adopter: NodeId, notice: Redirect, present: &BTreeSet<NodeId>) -> bool {
        let is_better = |(other, known): &(NodeId, Redirect)| {
            AdopterRank::new(notice.position, adopter) < AdopterRank::new(known.position, *other)
                && present.contains(other)
        };
        if self.adopters.get(&notice.owner).is_some_and(is_better) {
            return false;
        }
        self.adopters.insert(notice.owner, (adopter, notice));
        true
    }

    /// Handles a node that has shown itself.
    pub(super) fn on_returned(&mut self, now: Instant, owner: NodeId) {
        self.failed_over.remove(&owner);
        self.forget_adopter(now, owner);
    }

    pub(super) fn forget_adopter(&mut self, now: Instant, owner: NodeId) {
        if let Some((adopter, notice)) = self.adopters.remove(&owner) {
            self.returned.insert((owner, notice.position.incarnation), (adopter, now));
        }
    }

    /// Takes the stored failovers. Returns the nodes that are or were among them.
    ///
    /// Any peer may report a failover, even before this node has the routes of the new owner. Until then only the spool
    /// reaches those sessions, so a new failover is ignored unless this node `has_all_routes`.
    pub(super) fn set_failed_over(
        &mut self,
        mut nodes: BTreeSet<NodeId>,
        has_all_routes: bool,
    ) -> BTreeSet<NodeId> {
        nodes.retain(|node| has_all_routes || self.has_stored_failover(*node) || self.is_adopted(*node));
        let mut affected = std::mem::replace(&mut self.failed_over, nodes);
        affected.extend(&self.failed_over);
        affected
    }

    pub(super) fn has_stored_failover(&self, owner: NodeId) -> bool {
        self.failed_over.contains(&owner)
    }

    /// The node's adopter, and its last notice.
    pub(super) fn adoption_of(&self, owner: NodeId) -> Option<(NodeId, Redirect)> {
        self.adopters.get(&owner).copied()
    }

    /// The node that got the messages for an incarnation before its return.
    pub(super) fn former_adopter(&self, owner: (NodeId, u64)) -> Option<NodeId> {
        self.returned.get(&owner).map(|(adopter, _)| *adopter)
    }

    /// Whether the node's sessions can be claimed at its adopter.
    pub(super) fn is_adopted(&self, owner: NodeId) -> bool {
        self.adopters.get(&owner).map_or(self.has_stored_failover(owner), |(_, notice)| notice.is_done)
    }

    /// The owner and the time of each adoption that a claim may have missed. An owner can have two.
    pub(super) fn fresh_adoptions(&self) -> Vec<(NodeId, Instant)> {
        self.adopted_at.iter().map(|((owner, _), at)| (*owner, *at)).collect()
    }

    /// Takes over the spools of an adopted node, by target, in place of those from an earlier adoption.
    pub(super) fn inherit(&mut self, origin: NodeId, spools: BTreeMap<NodeId, Inherited>) {
        self.inherited.retain(|(_, from), _| *from != origin);
        self.inherited.extend(spools.into_iter().map(|(target, spool)| ((target, origin), spool)));
    }

    /// The targets of the messages that were inherited from this origin, or from any.
    pub(super) fn targets_of(&self, origin: Option<NodeId>) -> Vec<NodeId> {
        let keys = self.inherited.keys().filter(|(_, from)| origin.is_none_or(|origin| origin == *from));
        keys.map(|(target, _)| *target).collect()
    }

    /// The nodes for which messages may have to be passed on.
    pub(super) fn targets(&self) -> Vec<NodeId> {
        self.targets_of(None).into_iter().chain(self.adopters.keys().copied()).collect()
    }

    /// The node that takes the target's messages now.
    pub(super) fn receiver(&self, target: NodeId) -> NodeId {
        self.adoption_of(target).map_or(target, |(adopter, _)| adopter)
    }

    pub(super) fn next(&self, target: NodeId) -> Next<'_> {
        match self.first_inherited(target) {
            Some((origin, _)) if self.is_held_back(target, origin) => Next::Nothing,
            Some((origin, messages)) => Next::Inherited(origin, messages),
            None if self.adopters.contains_key(&target) => Next::OwnSpool,
            None => Next::Nothing,
        }
    }

    /// The first inherited messages for a target, and their origin, even if they must still wait.
    pub(super) fn first_inherited(&self, target: NodeId) -> Option<(NodeId, &Inherited)> {
        let ((to, origin), messages) = self.inherited.range((target, NodeId::new(0))..).next()?;
        (*to == target).then_some((*origin, messages))
    }

    /// Changes an inherited spool, and drops it if that empties it.
    pub(super) fn change<T>(
        &mut self,
        target: NodeId,
        origin: NodeId,
        change: impl FnOnce(&mut Inherited) -> T,
    ) -> Option<T> {
        let result = self.inherited.get_mut(&(target, origin)).map(change);
        self.inherited.retain(|_, messages| !messages.is_empty());
        result
    }

    /// Removes the inherited messages that their receiver has stored.
    pub(super) fn on_stored(&mut self, target: NodeId, origin: NodeId, through: LogPosition) {
        self.change(target, origin, |messages| messages.remove_through(through));
    }

    /// Forgets the adoptions after `fresh`, and the returns after `linger`. Returns the number of inherited messages that were
    /// too old.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        fresh: Duration,
        linger: Duration,
        is_peer: impl Fn(NodeId) -> bool,
    ) -> u64 {
        self.adopted_at.retain(|_, at| now < *at + fresh);
        self.returned.retain(|_, (_, at)| now < *at + linger);
        // A standby that is still voting needs the record, even of an owner that has been replaced.
        if self.adopted_at.is_empty() && self.inherited.is_empty() {
            self.adopters.retain(|owner, _| is_peer(*owner));
        }
        let too_old = self.inherited.values_mut().map(|messages| messages.remove_too_old(now)).sum();
        self.inherited.retain(|_, messages| !messages.is_empty());
        too_old
    }

    /// Whether the origin's messages for a node wait for those for the nodes that it has adopted. The former reach the
    /// adopted sessions too, and would overtake the latter.
    fn is_held_back(&self, target: NodeId, origin: NodeId) -> bool {
        let is_adopted_by_target = |node| self.adopters.get(node).is_some_and(|(by, _)| *by == target);
        !self.adopters.contains_key(&target)
            && self.inherited.keys().any(|(to, from)| *from == origin && is_adopted_by_target(to))
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    const OWNER: NodeId = NodeId::new(1);
    const ADOPTER: NodeId = NodeId::new(2);
    const RIVAL: NodeId = NodeId::new(3);
    const FRESH: Duration = Duration::from_secs(10);
    const LINGER: Duration = Duration::from_secs(60);

    fn notice(owner: NodeId, seq: u64, is_done: bool) -> Redirect {
        let position = LogPosition { incarnation: 7, seq };
        Redirect { owner, position, routes: LogPosition::NONE, age_ms: 0, is_done }
    }

    #[test]
    fn the_longer_replica_gets_the_messages_while_its_node_is_present() {
        let mut redirects = Redirects::default();
        let both = BTreeSet::from([ADOPTER, RIVAL]);
        assert!(redirects.redirect(ADOPTER, notice(OWNER, 9, false), &both));
        assert!(!redirects.redirect(RIVAL, notice(OWNER, 8, true), &both));
        assert!(redirects.receiver(OWNER) == ADOPTER && !redirects.is_adopted(OWNER));

        assert!(redirects.redirect(RIVAL, notice(OWNER, 8, true), &BTreeSet::from([RIVAL])));
        assert!(redirects.receiver(OWNER) == RIVAL && redirects.is_adopted(OWNER));
        assert!(matches!(redirects.next(OWNER), Next::OwnSpool));
    }

    #[test]
    fn a_stored_failover_outlasts_its_adopter_and_ends_with_the_return() {
        let mut redirects = Redirects::default();
        let now = clock::now();
        redirects.redirect(ADOPTER, notice(OWNER, 9, true), &BTreeSet::new());
        assert_eq!(redirects.set_failed_over(BTreeSet::from([OWNER]), false), BTreeSet::from([OWNER]));
        redirects.forget_adopter(now, OWNER);
        assert!(redirects.is_adopted(OWNER) && matches!(redirects.next(OWNER), Next::Nothing));

        redirects.on_returned(now, OWNER);
        assert!(!redirects.is_adopted(OWNER));
        assert_eq!(redirects.former_adopter((OWNER, 7)), Some(ADOPTER));
        redirects.expire(now + LINGER, FRESH, LINGER, |_| true);
        assert_eq!(redirects.former_adopter((OWNER, 7)), None);
    }

    #[test]
    fn a_failover_that_another_node_reports_waits_for_the_routes() {
        let mut redirects = Redirects::default();
        let reported = BTreeSet::from([OWNER]);
        redirects.set_failed_over(reported.clone(), false);
        assert!(!redirects.is_adopted(OWNER));
        redirects.set_failed_over(reported.clone(), true);
        assert!(redirects.is_adopted(OWNER));
        redirects.set_failed_over(reported, false);
        assert!(redirects.is_adopted(OWNER), "a later fault does not resume the spool");
    }

    #[test]
    fn the_adopter_of_a_forgotten_node_is_kept_while_its_adoption_is_fresh() {
        let mut redirects = Redirects::default();
        let now = clock::now();
        redirects.redirect(ADOPTER, notice(OWNER, 9, true), &BTreeSet::new());
        redirects.on_adopting(OWNER, ADOPTER, now + FRESH);
        redirects.on_adopting(OWNER, ADOPTER, now);
        redirects.expire(now + FRESH, FRESH, LINGER, |_| false);
        assert_eq!(redirects.fresh_adoptions(), [(OWNER, now + FRESH)]);
        assert_eq!(redirects.receiver(OWNER), ADOPTER);

        redirects.expire(now + 2 * FRESH, FRESH, LINGER, |_| false);
        assert_eq!(redirects.receiver(OWNER), OWNER);
    }

    #[test]
    fn inherited_messages_for_an_adopter_wait_for_those_of_its_adopted_sessions() {
        let [origin, dead, adopter, other] = [1, 2, 3, 4].map(NodeId::new);
        let mut redirects = Redirects::default();
        redirects.inherit(origin, [dead, adopter, other].map(|target| (target, Inherited::default())).into());
        let held_back = |redirects: &Redirects| {
            [dead, adopter, other].map(|target| redirects.is_held_back(target, origin))
        };
        assert_eq!(held_back(&redirects), [false; 3], "nobody is adopted");
        redirects.redirect(adopter, notice(dead, 1, true), &BTreeSet::new());
        assert_eq!(held_back(&redirects), [false, true, false]);
        assert!(!redirects.is_held_back(adopter, other), "the messages of another origin");
        redirects.redirect(other, notice(adopter, 1, true), &BTreeSet::new());
        assert_eq!(held_back(&redirects), [false, false, true], "nothing waits for a dead adopter");
    }
}
