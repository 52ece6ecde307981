//! Publishes on their way to peers. A peer's outbox keeps frames until they are received, its spool keeps messages for persistent
//! sessions until they are durable.

pub(super) mod congestion;
pub mod driver;
pub mod frame;
pub(super) mod outbox;
pub(super) mod peer_queue;
pub(super) mod peer_queues;
pub mod spool;
pub(super) mod watermark;
