//! Publishes on their way to peers. Each peer has one queue, which keeps volatile entries until they are
//! received and durable entries until they are stored.

pub(super) mod congestion;
pub mod driver;
pub mod frame;
pub(super) mod incoming;
pub(super) mod peer_queue;
pub(super) mod peer_queues;
pub mod queue;
pub(super) mod run;
pub(super) mod spool_store;
pub(super) mod watermark;
mod window;
