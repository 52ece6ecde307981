//! Cluster membership: how nodes find and authenticate each other, join, fail and leave.

mod clock_skew;
mod cloned_nodes;
mod discovery;
pub(crate) mod invitations;
mod lifecycle;
pub(crate) mod mutual_tls;
mod node_loss;
mod pauses;
mod removal;
pub(crate) mod secret_rotation;
mod slow_links;
mod unauthorized_nodes;
