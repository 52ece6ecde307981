//! Routing between nodes: subscriptions, shared subscriptions, and retained and delayed messages.

mod backpressure;
mod clean_sessions_and_qos_0;
mod client_matrix;
mod delayed_and_exclusive;
mod many_routes;
pub(crate) mod retained;
mod retained_faults;
mod routes;
mod shared;
mod shared_faults;
mod single_node_equivalence;
mod subacks;
mod topic_rules;
