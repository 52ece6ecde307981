//! The route table, and each node's replica of it.

use flockmq_cluster::{RouteListing, RoutePage, RouteViews};
use serde::Serialize;
use utoipa::ToSchema;

use crate::operation::operation;
use crate::parameters::Paging;
use crate::route::{Role, Route};

operation! {
    /// List the route table: the nodes that have subscribers for each filter.
    ///
    /// Without `limit` and `after`, the response is the whole table.
    #[derive(Default)]
    pub struct ListRoutes {
        pub paging: Paging,
    }
    route = Route::get("/api/v1/cluster/routes", Role::Viewer)
        .returns(200, "The table, or one page.");
    reply = RouteTablePage;
}

/// The route table, or one page of it.
#[derive(Serialize, ToSchema)]
#[schema(as = RouteTable)]
pub struct RouteTablePage {
    /// The routes.
    pub routes: Vec<RouteListing>,
    /// The `after` of the next page; `None` on the last page, and absent from the whole table.
    pub next: Option<String>,
}

operation! {
    /// Summarize this node's replica of each node's routes.
    pub struct GetRouteViews {}
    route = Route::get("/api/v1/cluster/beliefs", Role::Viewer)
        .returns(200, "One digest for each owner of routes.");
    reply = RouteViews;
}

operation! {
    /// List the routes that this node holds for one owner.
    pub struct ListRoutesOfOwner {
        /// The id of the node that owns the routes.
        #[schema(pattern = "^[0-9a-fA-F]{32}$")]
        pub owner: String,
        /// The `next` of the previous page.
        pub after: Option<usize>,
    }
    route = Route::get("/api/v1/cluster/beliefs/{owner}", Role::Viewer)
        .returns(200, "One page.")
        .errors(&[(404, "This node has no replica of that node's routes.")])
        .refuses_unknown_parameters(false);
    reply = RoutePage;
}
