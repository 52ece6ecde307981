//! The Topic Filters that each node wants: the route table, its replication, and the SUBACK barrier.

pub(crate) mod detour;
pub mod driver;
pub mod frame;
pub(super) mod offline_interest;
pub mod snapshot;
pub(super) mod suback_barrier;
pub(super) mod summary;
pub mod sync;
pub mod table;
