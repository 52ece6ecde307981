//! The cluster as operators see it: status, the paths of messages, route tables, and queries to other nodes.

pub(super) mod explain;
pub(super) mod ports;
pub mod remote_query;
pub(super) mod route_listing;
pub(super) mod route_views;
pub(super) mod status;

use std::sync::Arc;

use super::context::Context;
use super::forwarding::driver::ForwardingDriver;
use super::membership::driver::MembershipDriver;
use super::membership::driver::twins::TwinWatch;
use super::membership::gossip::task::Rounds;
use super::retained::driver::RetainedDriver;
use super::routing::driver::RoutingDriver;
use super::standby::driver::StandbyDriver;

/// Reports on the cluster, and changes nothing.
pub struct Admin {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    forwarding: Arc<ForwardingDriver>,
    retained: Arc<RetainedDriver>,
    standby: Arc<StandbyDriver>,
    twins: Arc<TwinWatch>,
    rounds: Arc<Rounds>,
}

impl Admin {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that it calls")]
    pub(super) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
        forwarding: &Arc<ForwardingDriver>,
        retained: &Arc<RetainedDriver>,
        standby: &Arc<StandbyDriver>,
        twins: &Arc<TwinWatch>,
        rounds: &Arc<Rounds>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            forwarding: Arc::clone(forwarding),
            retained: Arc::clone(retained),
            standby: Arc::clone(standby),
            twins: Arc::clone(twins),
            rounds: Arc::clone(rounds),
        })
    }
}

/// Lists the route table for people.
pub struct RouteInspector {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
}

impl RouteInspector {
    pub(super) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
        })
    }
}
