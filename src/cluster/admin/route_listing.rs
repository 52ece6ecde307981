//! Human-readable listing of the route table, in batches because the table may be very large.

use std::collections::BTreeMap;

use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::topic::Walk;
use serde::Serialize;
use utoipa::ToSchema;

use super::RouteInspector;
use crate::node_id::NodeId;
use crate::routing::table::RouteKey;

/// Separates the parts of a cursor. No filter contains this character.
const BETWEEN: char = '\0';

/// One entry of the route table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct RouteListing {
    /// The Topic Filter.
    pub filter: String,
    /// The share group.
    pub share: Option<String>,
    /// Whether a persistent session holds it.
    pub durable: bool,
    /// Names of the nodes that have it; the short id where a name is not known.
    pub nodes: Vec<String>,
}

/// A reader's position in the table. Concurrent changes may or may not be seen.
#[derive(Debug, Default)]
pub struct RouteCursor {
    walk: Walk,
    is_over: bool,
}

impl RouteInspector {
    /// Lists the whole route table, for diagnostics.
    #[must_use]
    pub fn routes(&self) -> Vec<RouteListing> {
        let mut cursor = RouteCursor::default();
        std::iter::from_fn(|| self.next_routes(&mut cursor)).flatten().collect()
    }

    /// The next batch of routes, sorted within the batch; `None` after the last.
    #[must_use]
    pub fn next_routes(&self, cursor: &mut RouteCursor) -> Option<Vec<RouteListing>> {
        if cursor.is_over {
            return None;
        }
        let mut found = Vec::new();
        let has_more = self.routing.table().list(&mut cursor.walk, |key, owners| found.push((key, owners)));
        cursor.is_over = !has_more;
        found.sort_unstable();
        Some(self.name_owners(found))
    }

    /// The first `limit` routes after the cursor `after`, in order, and the next cursor if there are more.
    #[must_use]
    pub fn routes_after(&self, after: &str, limit: usize) -> (Vec<RouteListing>, Option<String>) {
        let mut page = BTreeMap::new();
        let mut walk = Walk::default();
        let mut add = |key: RouteKey, owners: Vec<NodeId>| {
            let is_on_page =
                page.len() <= limit || page.last_key_value().is_some_and(|(last, _)| key < *last);
            if is_on_page && (after.is_empty() || after < text(&key).as_str()) {
                page.insert(key, owners);
            }
            // Keep one extra entry to detect a further page.
            if limit + 1 < page.len() {
                page.pop_last();
            }
        };
        while self.routing.table().list(&mut walk, &mut add) {}
        let next = if limit < page.len() {
            page.pop_last();
            page.last_key_value().map(|(key, _)| text(key))
        } else {
            None
        };
        (self.name_owners(page), next)
    }

    fn name_owners(&self, routes: impl IntoIterator<Item = (RouteKey, Vec<NodeId>)>) -> Vec<RouteListing> {
        let name = |id: NodeId| {
            if id == self.context.me() {
                return self.context.identity.name.clone();
            }
            let known = self.membership.with_peers(|peers| peers.get(id).map(|peer| peer.name.clone()));
            known.filter(|name| !name.is_empty()).unwrap_or_else(|| id.short())
        };
        let names = |nodes: Vec<NodeId>| {
            let mut names: Vec<String> = nodes.into_iter().map(name).collect();
            names.sort_cold();
            names
        };
        let listing = |(key, nodes): (RouteKey, Vec<NodeId>)| RouteListing {
            filter: key.filter.as_str().to_owned(),
            share: key.share.map(|share| share.as_str().to_owned()),
            durable: key.durable,
            nodes: names(nodes),
        };
        routes.into_iter().map(listing).collect()
    }
}

/// The pagination cursor for a key. Cursors sort like their keys.
fn text(key: &RouteKey) -> String {
    let share = key.share.as_ref().map_or("", |share| share.as_str());
    format!("{}{BETWEEN}{share}{BETWEEN}{}", key.filter.as_str(), u8::from(key.durable))
}
