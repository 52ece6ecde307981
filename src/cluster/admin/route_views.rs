//! Route views: this node's replica of each owner's routes, exposed for comparison with other nodes.

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::tasks::in_bulk;
use serde::Serialize;
use utoipa::ToSchema;

use super::RouteInspector;
use crate::node_id::NodeId;
use crate::routing::table::{Digest, RouteKey, Scanned};

/// Maximum number of routes on one page.
const PAGE_ROUTES_MAX: usize = 20_000;

/// This node's view of every owner's routes.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct RouteViews {
    /// This node.
    pub id: NodeId,
    /// This node's name.
    pub name: String,
    /// One entry per owner, including this node, sorted by id.
    pub owners: Vec<RouteView>,
}

/// Digest of this node's replica of one owner's routes. Correct replicas at the same position have equal
/// digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct RouteView {
    /// The node that owns the routes.
    pub owner: NodeId,
    /// The owner's incarnation.
    pub incarnation: u64,
    /// Number of changes applied in that incarnation.
    pub seq: u64,
    /// Number of routes.
    pub count: u64,
    /// The set hash of the routes, as a number.
    pub hash: u64,
}

/// A part of one owner's routes, in order.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct RoutePage {
    /// Digest of the whole table. Pages with different positions come from different versions of the table.
    #[serde(flatten)]
    pub view: RouteView,
    /// The routes from `after` on, at most 20,000.
    pub routes: Vec<OwnedRoute>,
    /// Offset of the next page; `None` on the last page.
    pub next: Option<usize>,
}

/// One route of an owner.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub struct OwnedRoute {
    /// The Topic Filter.
    pub filter: String,
    /// The share group.
    pub share: Option<String>,
    /// Whether a persistent session holds it.
    pub durable: bool,
}

impl RouteView {
    fn new(owner: NodeId, digest: Digest) -> Self {
        let Digest { position: LogPosition { incarnation, seq }, count, hash } = digest;
        Self { owner, incarnation, seq, count, hash }
    }
}

impl From<&RouteKey> for OwnedRoute {
    fn from(key: &RouteKey) -> Self {
        Self {
            filter: key.filter.as_str().to_owned(),
            share: key.share.as_ref().map(|share| share.as_str().to_owned()),
            durable: key.durable,
        }
    }
}

impl RouteInspector {
    /// Returns this node's view of every owner's routes.
    #[must_use]
    pub fn route_views(&self) -> RouteViews {
        let digests = self.routing.table().digests();
        let owners = digests.into_iter().map(|(owner, digest)| RouteView::new(owner, digest)).collect();
        let identity = &self.context.identity;
        RouteViews { id: identity.id, name: identity.name.clone(), owners }
    }

    /// Returns a page of one owner's routes from offset `after`, or `None` for an unknown owner. Scans the
    /// whole table, so use it for diagnostics only.
    #[must_use]
    pub fn routes_of(&self, owner: NodeId, after: usize) -> Option<RoutePage> {
        let routes = self.routing.table().len();
        in_bulk(routes, || self.page_of(owner, after))
    }

    fn page_of(&self, owner: NodeId, after: usize) -> Option<RoutePage> {
        let mut scan = self.routing.table().start_scan(owner)?;
        loop {
            // A slice at a time, so that publishes are not held up.
            let scanned = self.routing.table().scan(&mut scan);
            match scanned {
                Scanned::More => {}
                Scanned::All => break,
                Scanned::Gone => return None,
            }
        }
        let (digest, mut keys) = (scan.digest(), scan.take_snapshot().keys);
        keys.sort_unstable();
        let end = after.saturating_add(PAGE_ROUTES_MAX);
        let next = (end < keys.len()).then_some(end);
        let routes = keys.iter().skip(after).take(PAGE_ROUTES_MAX).map(OwnedRoute::from).collect();
        Some(RoutePage { view: RouteView::new(owner, digest), routes, next })
    }
}
