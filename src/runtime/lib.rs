//! The services that every driver uses: sockets and the clock, named tasks, files, TLS, metrics, the log and the
//! black box.
//!
//! The crate knows no session, no peer and no data directory.

pub mod black_box;
pub mod budget;
pub mod files;
pub mod headroom;
pub mod incidents;
pub mod json;
pub mod logs;
pub mod memory;
pub mod metrics;
pub mod net;
pub mod os;
pub mod plural;
pub mod secret;
#[cfg(feature = "simulation")]
pub mod simulated;
pub mod tasks;
pub mod tls;
pub mod trace;
pub mod workers;
