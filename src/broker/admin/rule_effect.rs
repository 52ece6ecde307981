//! Predicts which subscriptions a new rule of the API restricts.

use std::collections::BTreeSet;
use std::sync::Arc;

use flockmq_auth::managed::TableRule;
use flockmq_auth::{Authorizer, RulesSettings};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::{Access, to_keep};
use crate::clients::Clients;
use crate::clients::readers::{shown, topics_of};

/// Most subscriptions that are named.
const EXAMPLES_MAX: usize = 10;

/// The existing subscriptions that a rule restricts, those of offline sessions included.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct RuleEffect {
    /// Subscriptions that stay, and deliver only the topics that are still allowed.
    pub narrowed: AffectedSubscriptions,
    /// Subscriptions that end, because nothing of them is allowed.
    pub ended: AffectedSubscriptions,
}

/// Subscriptions on which a rule has the same effect.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct AffectedSubscriptions {
    /// Their number.
    pub count: usize,
    /// The first ten, by Client Identifier.
    pub examples: BTreeSet<AffectedSubscription>,
}

/// One subscription that a rule restricts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
pub struct AffectedSubscription {
    /// The Client Identifier.
    pub client: String,
    /// The Topic Filter.
    pub filter: String,
}

impl RuleEffect {
    /// Judges all local subscriptions as if `rule` were among the built-in rules.
    pub(super) fn of(access: &Access, clients: &Clients, rule: TableRule) -> Self {
        let alone = Authorizer::with_table(&RulesSettings::default(), &Arc::default(), Some(rule.clone()));
        let among_all = access.authorizer_with(rule);
        let mut effect = Self::default();
        for client in clients.all() {
            let rights = client.with_state(|state| {
                let subject = state.subject();
                alone
                    .rights(subject.client_id, subject.user, subject.address)
                    .zip(among_all.rights_of(subject))
            });
            let Some((alone, among_all)) = rights else { continue };
            for subscription in client.subscriptions() {
                let (filter, qos) = (&topics_of(&subscription.filter), subscription.options.qos as u8);
                if alone.to_subscribe(filter, qos).is_allowed
                    || among_all.to_subscribe(filter, qos).is_allowed
                {
                    continue;
                }
                let stays = to_keep(&among_all, &subscription).keeps();
                let one = AffectedSubscription {
                    client: client.id().to_string(),
                    filter: shown(&subscription.filter),
                };
                if stays { &mut effect.narrowed } else { &mut effect.ended }.add(1, [one]);
            }
        }
        effect
    }

    /// Adds the effect on another node.
    pub fn add(&mut self, other: Self) {
        self.narrowed.add(other.narrowed.count, other.narrowed.examples);
        self.ended.add(other.ended.count, other.ended.examples);
    }
}

impl AffectedSubscriptions {
    fn add(&mut self, count: usize, examples: impl IntoIterator<Item = AffectedSubscription>) {
        self.count = self.count.saturating_add(count);
        self.examples.extend(examples);
        while EXAMPLES_MAX < self.examples.len() {
            self.examples.pop_last();
        }
    }
}
