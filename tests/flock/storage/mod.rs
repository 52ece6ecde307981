//! Storage: durability, queues on disk, repair, the Redis store, and backup and restore.

mod backup;
pub(crate) mod durability;
pub(crate) mod overflow;
mod power_cuts;
#[cfg(feature = "redis")]
mod redis_sentinel;
#[cfg(feature = "redis")]
mod redis_store;
mod repair;
mod spilling;
