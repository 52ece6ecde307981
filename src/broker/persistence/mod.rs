//! The broker's use of the store apart from sessions, which each client writes under its own lock.

mod durability;
mod spool;
mod wall_clock;

pub use durability::{PublishDurability, Safety};
pub(super) use spool::DiskSpool;
pub(super) use wall_clock::WallClock;
