//! Lists subscriptions, sorted by Client Identifier and then by filter.

use flockmq_mqtt::session::Subscription;
use flockmq_mqtt::topic::{NameError, ShareName, SubscriptionFilter, SubscriptionKind, TopicName};
use serde::Serialize;
use utoipa::ToSchema;

use super::Listings;
use super::page::{Listed, Page, Sheet};
use super::pattern::Pattern;
use crate::clients::Client;
use crate::clients::readers::shown;

/// Separates the parts of a key. Neither part can contain it, and it sorts before every other character.
const BETWEEN: char = '\0';

/// Appended to a Client Identifier to form a key that sorts after all of the client's keys.
const BEHIND: char = '\u{1}';

/// Approximate size of a row, excluding its names.
const ROW_BYTES: usize = 200;

/// Which subscriptions are wanted; by default all.
#[derive(Clone, Debug, Default)]
pub struct SubscriptionQuery {
    /// By Client Identifier.
    pub client: Option<Pattern>,
    /// By the filter as the client writes it.
    pub filter: Option<Pattern>,
    /// By exact Share Name.
    pub share: Option<String>,
    /// By a topic that the filter must match; see [`SubscriptionQuery::matching`].
    pub topic: Option<TopicName>,
}

/// One subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SubscriptionListing {
    /// The Client Identifier.
    pub client: String,
    /// The filter, including any prefix.
    pub filter: String,
    /// The greatest QoS to deliver with.
    pub qos: u8,
    /// No Local.
    pub no_local: bool,
    /// Retain As Published.
    pub retain_as_published: bool,
    /// Retain Handling: 0, 1 or 2.
    pub retain_handling: u8,
    /// The Subscription Identifier.
    pub id: Option<u32>,
    /// The group of a shared subscription.
    pub share: Option<String>,
    /// Whether the subscription is exclusive.
    pub exclusive: bool,
}

impl SubscriptionQuery {
    /// Selects only the subscriptions that match `topic`.
    ///
    /// # Errors
    /// The Topic Name is invalid.
    pub fn matching(self, topic: &str) -> Result<Self, NameError> {
        Ok(Self { topic: Some(TopicName::parse(topic)?), ..self })
    }

    fn wants(&self, text: &str, subscription: &Subscription) -> bool {
        let filter = &subscription.filter;
        let is_share = |name: &String| filter.share().map(ShareName::as_str) == Some(name);
        self.share.as_ref().is_none_or(is_share)
            && self.topic.as_ref().is_none_or(|topic| filter.filter.matches(topic.as_ref()))
            && self.filter.as_ref().is_none_or(|pattern| pattern.matches(text))
    }
}

impl Listings {
    /// One page of the subscriptions of this node's clients.
    #[must_use]
    pub fn list_subscriptions(&self, query: &SubscriptionQuery, page: &Page) -> Listed<SubscriptionListing> {
        let after = page.after.as_deref().unwrap_or_default();
        let (first, _) = after.split_once(BETWEEN).unwrap_or((after, ""));
        let name_matches = |id: &str| query.client.as_ref().is_none_or(|pattern| pattern.matches(id));
        let mut sheet = Sheet::new(page);
        let mut last = None;
        for client in self.in_order(|id| first <= id && name_matches(id)) {
            if sheet.is_full() {
                return sheet.end(last);
            }
            let id = client.id().as_str();
            for (text, subscription) in wanted(&client, query, &mut sheet) {
                let key = format!("{id}{BETWEEN}{text}");
                if key.as_str() <= after {
                    continue;
                }
                if sheet.is_full() {
                    return sheet.end(last);
                }
                let bytes = key.len() + ROW_BYTES;
                sheet.add(row(&client, text, &subscription), bytes);
                last = Some(key);
            }
            last = Some(format!("{id}{BEHIND}"));
        }
        sheet.end(None)
    }
}

/// Returns the client's subscriptions that match the query, sorted by filter.
fn wanted(
    client: &Client,
    query: &SubscriptionQuery,
    sheet: &mut Sheet<SubscriptionListing>,
) -> Vec<(String, Subscription)> {
    let subscriptions = client.subscriptions();
    sheet.look(1 + subscriptions.len());
    let texts = subscriptions.into_iter().map(|subscription| (shown(&subscription.filter), subscription));
    let mut wanted: Vec<_> = texts.filter(|(text, subscription)| query.wants(text, subscription)).collect();
    wanted.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    wanted
}

fn row(client: &Client, filter: String, subscription: &Subscription) -> SubscriptionListing {
    let Subscription { filter: SubscriptionFilter { kind, .. }, options, id } = subscription;
    SubscriptionListing {
        client: client.id().as_str().to_owned(),
        filter,
        qos: options.qos as u8,
        no_local: options.no_local,
        retain_as_published: options.retain_as_published,
        retain_handling: options.retain_handling as u8,
        id: *id,
        share: match kind {
            SubscriptionKind::Shared(name) => Some(name.as_str().to_owned()),
            SubscriptionKind::Plain | SubscriptionKind::Exclusive => None,
        },
        exclusive: *kind == SubscriptionKind::Exclusive,
    }
}
