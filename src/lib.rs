//! FlockMQ: a leaderless clustered MQTT broker for MQTT 3.1, 3.1.1 and 5.0.
//!
//! docs/internals/architecture.md is the map of the modules below and of what each may import.

pub mod auth;
pub mod black_box;
pub mod broker;
pub mod cli;
pub mod cluster;
pub mod codec;
pub mod config;
pub mod hashing;
pub mod http;
pub mod incidents;
pub mod log_position;
pub mod logs;
pub mod message;
pub mod metrics;
pub mod mosquitto;
pub mod net;
pub mod node;
pub mod seeded_bugs;
pub mod server;
pub mod session;
pub mod session_log;
#[cfg(feature = "simulation")]
pub mod simulated;
pub mod storage;
pub mod tasks;
pub mod tls;
pub mod topic;
pub mod trace;
pub mod visible;
