//! Failover: sessions, messages and Wills outlive their node, through standbys, fencing and spools.

mod cluster_restart;
mod fast_failover;
pub(crate) mod fencing;
mod long_queues;
pub(crate) mod presence;
pub(crate) mod spool;
pub(crate) mod standbys;
mod standbys_under_load;
mod transient_faults;
pub(crate) mod unreachable_sessions;
pub(crate) mod wills;
mod zones;
