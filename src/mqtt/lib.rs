//! MQTT itself: packets, topics, messages and the protocol state of one client.
//!
//! Everything here is sans-io. The crate knows no socket, clock, task or other node, and has no async runtime among its
//! dependencies.

pub mod codec;
#[doc(hidden)]
pub mod compat;
pub mod hashing;
pub mod log_position;
pub mod message;
pub mod seeded_bugs;
pub mod session;
pub mod session_log;
pub mod sorting;
#[cfg(test)]
mod test_clock;
pub mod topic;
pub mod visible;
