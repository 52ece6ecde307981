//! The route table as people read it, a piece at a time: all of it may be more than a reader is worth.

use std::collections::BTreeMap;

use serde::Serialize;

use super::RouteInspector;
use crate::cluster::node_id::NodeId;
use crate::cluster::routing::table::RouteKey;
use crate::topic::Walk;

/// Between the parts of a key, which no filter has.
const BETWEEN: char = '\0';

/// One entry of the route table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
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

/// How far a reader of the table is. What changes meanwhile may be met or not.
#[derive(Debug, Default)]
pub struct RouteCursor {
    walk: Walk,
    is_over: bool,
}

impl RouteInspector {
    /// The route table, for people.
    #[must_use]
    pub fn routes(&self) -> Vec<RouteListing> {
        let mut cursor = RouteCursor::default();
        std::iter::from_fn(|| self.next_routes(&mut cursor)).flatten().collect()
    }

    /// The next routes, in order among themselves; `None` behind the last.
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

    /// The first `limit` routes behind `after`, in order, and what the next ones are behind, if there are more.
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
            // One more than asked for says that there are more.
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
        let listing = |(key, nodes): (RouteKey, Vec<NodeId>)| RouteListing {
            filter: key.filter.as_str().to_owned(),
            share: key.share.map(|share| share.as_str().to_owned()),
            durable: key.durable,
            nodes: nodes.into_iter().map(name).collect(),
        };
        routes.into_iter().map(listing).collect()
    }
}

/// A key for people to give back. Texts are in the order of the keys.
fn text(key: &RouteKey) -> String {
    let share = key.share.as_ref().map_or("", |share| share.as_str());
    format!("{}{BETWEEN}{share}{BETWEEN}{}", key.filter.as_str(), u8::from(key.durable))
}
