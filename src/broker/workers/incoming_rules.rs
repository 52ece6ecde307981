//! Remembers in a worker's session which rules `in` the worker has had, and on which node.
//!
//! The other system keeps a subscription when the worker moves. A node that lacks the rule then gets messages that match
//! none of its rules, as it also does after a rule has been removed. It must keep the former and may skip the latter.
//! The routes cannot tell them apart, because those of a node that has stopped are withdrawn.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flockmq_cluster::NodeId;

use super::Workers;
use super::flock::FlockView;
use crate::capture::{ConfiguredBridge, ExactTopic, WorkerAddress};
use crate::clients::Client;

/// The level of a mark's topic that follows the worker's Client Identifier.
const LEVEL: &str = "in";
/// The level of the mark `…/ignored/NODE`, which says that the operator does not want the rules of that unreachable node.
const IGNORED_LEVEL: &str = "ignored";

/// A rule `in`. Its other keys do not count, so editing `when` or a template does not make it another rule.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Rule {
    source: String,
    /// The number of earlier rules with the same source.
    repeat: usize,
}

/// The last node on which the worker had a rule. It is stored as a subscription to `…/in/NODE/REPEAT/SOURCE`.
struct Mark {
    node: NodeId,
    rule: Rule,
}

/// The rules `in` of one worker whose session is on this node.
pub(super) struct IncomingRules<'a> {
    pub(super) workers: &'a Workers,
    pub(super) bridge: &'a ConfiguredBridge,
    pub(super) address: &'a WorkerAddress,
    pub(super) client: &'a Arc<Client>,
}

impl IncomingRules<'_> {
    /// Records this node's rules in the session, and forgets those that are known to have been removed. Returns the
    /// sources of the others that this node lacks.
    pub(super) fn reconcile(&self) -> Vec<String> {
        let view = FlockView::new(&self.workers.context, &self.workers.capture);
        let Some(me) = view.me() else { return Vec::new() };
        let configured = self.configured();
        let mut unrecorded = configured.clone();
        let mut lacking = Vec::new();
        for mark in self.marks() {
            if mark.node == me && unrecorded.remove(&mark.rule) {
                continue;
            }
            // The node that had the rule now has this node's configuration, so the rule was removed there.
            let is_removed = mark.node == me || view.has_same_configuration(self.bridge, mark.node);
            if is_removed || configured.contains(&mark.rule) {
                self.set_mark(&mark, false);
            } else {
                lacking.push(mark.rule.source);
            }
        }
        for rule in unrecorded {
            self.set_mark(&Mark { node: me, rule }, true);
        }
        lacking
    }

    /// Whether another node may have a rule that this node lacks, and that the worker has never had.
    pub(super) fn may_be_elsewhere(&self) -> bool {
        let view = FlockView::new(&self.workers.context, &self.workers.capture);
        // This is read before the routes, so that routes which appear in between are not taken for missing.
        let unreachable = view.unreachable_nodes();
        let ignored = self.ignored_nodes();
        for returned in ignored.iter().filter(|node| !unreachable.contains(node)) {
            self.set_ignored(*returned, false);
        }
        unreachable.iter().any(|node| !ignored.contains(node)) || view.has_other_configuration(self.bridge)
    }

    /// Forgets the rules that this node lacks, and those that the unreachable nodes may have. Their messages are skipped
    /// from now on.
    pub(super) fn forget_lacking(&self) {
        if !self.bridge.bridge.incoming_sources().is_empty() {
            for node in FlockView::new(&self.workers.context, &self.workers.capture).unreachable_nodes() {
                self.set_ignored(node, true);
            }
        }
        let configured = self.configured();
        for mark in self.marks().iter().filter(|mark| !configured.contains(&mark.rule)) {
            self.set_mark(mark, false);
        }
    }

    fn configured(&self) -> BTreeSet<Rule> {
        let mut rules = BTreeSet::new();
        for source in self.bridge.bridge.incoming_sources() {
            let mut rule = Rule { source, repeat: 0 };
            while rules.contains(&rule) {
                rule.repeat += 1;
            }
            rules.insert(rule);
        }
        rules
    }

    fn marks(&self) -> Vec<Mark> {
        self.read_marks(LEVEL, |levels| {
            let mut levels = levels.split('/');
            let node = levels.next()?.parse().ok()?;
            let repeat = levels.next()?.parse().ok()?;
            let source = String::from_utf8(URL_SAFE_NO_PAD.decode(levels.next()?).ok()?).ok()?;
            Some(Mark { node, rule: Rule { source, repeat } })
        })
    }

    fn ignored_nodes(&self) -> Vec<NodeId> {
        self.read_marks(IGNORED_LEVEL, |node| node.parse().ok())
    }

    /// Parses what follows `level` in the topics of the session's marks.
    fn read_marks<T>(&self, level: &str, parse: impl Fn(&str) -> Option<T>) -> Vec<T> {
        let prefix = format!("{}/{level}/", self.address.client_id().as_str());
        let state = self.client.state.lock();
        state
            .session
            .subscriptions()
            .filter_map(|subscription| parse(subscription.filter.filter.as_str().strip_prefix(&prefix)?))
            .collect()
    }

    fn set_ignored(&self, node: NodeId, is_set: bool) {
        self.write_mark(&format!("{IGNORED_LEVEL}/{node}"), is_set);
    }

    fn set_mark(&self, Mark { node, rule }: &Mark, is_set: bool) {
        // A source may have wildcards, which the topic of a mark must not have.
        let source = URL_SAFE_NO_PAD.encode(&rule.source);
        self.write_mark(&format!("{LEVEL}/{node}/{}/{source}", rule.repeat), is_set);
    }

    fn write_mark(&self, levels: &str, is_set: bool) {
        let levels = format!("{}/{levels}", self.address.number);
        if let Some(topic) = ExactTopic::of_bridge(self.bridge.name(), &levels) {
            let _transaction = self.workers.context.transaction();
            self.workers.capture.queues.set_mark(&topic, self.client, is_set);
        }
    }
}
