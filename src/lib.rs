//! FlockMQ: a leaderless clustered MQTT broker for MQTT 3.1, 3.1.1 and 5.0.
//!
//! docs/internals/architecture.md is the map of the modules below and of what each may import.

pub mod cli;
pub mod config;
pub mod mosquitto;
pub mod node;

pub use flockmq_auth as auth;
pub use flockmq_broker as broker;
pub use flockmq_cluster as cluster;
pub use flockmq_http as http;
pub use flockmq_mqtt::{
    codec, hashing, log_position, message, seeded_bugs, session, session_log, topic, visible,
};
#[cfg(feature = "simulation")]
pub use flockmq_runtime::simulated;
pub use flockmq_runtime::{black_box, incidents, logs, metrics, net, tasks, tls, trace};
pub use flockmq_server as server;
pub use flockmq_storage as storage;
