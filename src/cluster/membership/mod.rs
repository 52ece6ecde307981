//! The nodes of the flock: gossip, the state of each peer, joining, forgetting and readiness.

pub mod driver;
pub(super) mod facts;
pub(super) mod forgotten;
pub mod frame;
pub mod gossip;
pub(crate) mod minority;
pub(super) mod past;
pub(super) mod peers;
pub(super) mod roster;
pub(super) mod seeds;
pub(super) mod twins;
pub(super) mod voters;
