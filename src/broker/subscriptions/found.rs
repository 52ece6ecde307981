//! The subscriptions that match a topic, copied so that the index lock can be released.

use std::sync::Arc;

use flockmq_mqtt::message::Publication;
use flockmq_mqtt::topic::{SubscriptionFilter, SubscriptionKind, TopicFilter};

use super::groups::SharedTarget;
use super::{Overlap, Subscriber, Target, Targets};
use crate::clients::Client;
use crate::settings::Overlapping;
use crate::strategy::Chooser;

/// The parameters for explaining a group's choice.
#[derive(Clone, Copy)]
pub(super) struct Asked<'a> {
    pub(super) chooser: Chooser,
    pub(super) publication: &'a Publication<'a>,
    /// Restricts the result to this client.
    pub(super) only: Option<&'a Arc<Client>>,
    /// Maximum number of members listed.
    pub(super) found_max: usize,
}

/// Matching subscriptions, in the order in which their copies are made.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) plain: Vec<FoundPlain>,
    /// Subscriptions of the publisher that No Local excludes.
    pub(crate) own: Vec<FoundPlain>,
    pub(crate) groups: Vec<FoundGroup>,
    pub(super) overlapping: Overlapping,
    /// Number of further matches that are not listed.
    pub(crate) unlisted: usize,
}

/// A matching non-shared subscription.
pub(crate) struct FoundPlain {
    subscriber: Subscriber,
    filter: SubscriptionFilter,
}

/// A matching shared subscription: some of its members, and the one that would be chosen.
pub(crate) struct FoundGroup {
    pub(crate) chosen: SharedTarget,
    pub(crate) members: Vec<Target>,
    /// Total number of members.
    pub(crate) count: usize,
}

impl Found {
    pub(super) fn add_plain(
        &mut self,
        asked: &Asked<'_>,
        kind: SubscriptionKind,
        filter: &TopicFilter,
        subscriber: &Subscriber,
    ) {
        if self.len() >= asked.found_max {
            self.unlisted += 1;
            return;
        }
        let filter = SubscriptionFilter { kind, filter: filter.clone() };
        let list =
            if subscriber.is_excluded_from(asked.publication) { &mut self.own } else { &mut self.plain };
        list.push(FoundPlain { subscriber: subscriber.clone(), filter });
    }

    pub(super) fn add_group(&mut self, asked: &Asked<'_>, group: FoundGroup) {
        if self.len() >= asked.found_max {
            self.unlisted += group.count;
            return;
        }
        if asked.only.is_none() {
            self.unlisted += group.count - group.members.len();
        }
        self.groups.push(group);
    }

    /// Merges overlapping subscriptions into targets, as for a PUBLISH.
    pub(crate) fn targets(&self, plain: &[FoundPlain]) -> Targets {
        let may_repeat = self.overlapping == Overlapping::Once;
        let mut overlap = Overlap { may_repeat, ..Overlap::new(self.overlapping) };
        plain.iter().for_each(|found| overlap.add(&found.subscriber));
        Targets { plain: overlap.finish(), ..Targets::default() }
    }

    /// Removes from `left` the subscriptions that bring the next copy of this target. Returns their filters, sorted.
    pub(crate) fn take_filters(&self, left: &mut Vec<&FoundPlain>, target: &Target) -> Vec<String> {
        let merged_max = if self.overlapping == Overlapping::Once { usize::MAX } else { 1 };
        let of_client = left.extract_if(.., |found| Arc::ptr_eq(&found.subscriber.client, &target.client));
        let mut filters: Vec<String> =
            of_client.take(merged_max).map(|found| found.filter.to_string()).collect();
        filters.sort_unstable();
        filters
    }

    fn len(&self) -> usize {
        self.plain.len() + self.own.len() + self.groups.iter().map(|group| group.members.len()).sum::<usize>()
    }
}
