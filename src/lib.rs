//! FlockMQ: a leaderless clustered MQTT broker for MQTT 3.1, 3.1.1 and 5.0.
//!
//! # A node inside a Rust program
//!
//! [`config::load`] reads the same keys as the program `flockmq`, and [`node::Node`] runs on your Tokio runtime. This
//! node listens on free ports of the loopback address. Its client here is the crate `rumqttc`.
//!
//! ```
//! use flockmq::config::{self, Overrides};
//! use flockmq::node::Node;
//! use rumqttc::{AsyncClient, Event, MqttOptions, Packet, QoS};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let keys = Overrides::default()
//!         .with_listeners("example", ["127.0.0.1:0".to_owned()])
//!         .with("example", "http.bind", Some("127.0.0.1:0"));
//!     let node = Node::start(config::load(None, [], &keys)?).await?;
//!
//!     let options = MqttOptions::new("greeter", "127.0.0.1", node.mqtt_addresses()[0].port());
//!     let (client, mut events) = AsyncClient::new(options, 10);
//!     client.subscribe("greetings", QoS::AtMostOnce).await?;
//!     client.publish("greetings", QoS::AtMostOnce, false, "hello").await?;
//!     while !matches!(events.poll().await?, Event::Incoming(Packet::Publish(it)) if it.payload == "hello") {}
//!
//!     assert!(node.stop().await);
//!     Ok(())
//! }
//! ```
//!
//! The other modules below hold the types that [`config`] and [`node`] name. In the repository, docs/library.md has the
//! rule of compatibility, and docs/internals/architecture.md is the map of the code.

#[doc(hidden)]
pub mod cli;
pub mod config;
mod exports;
pub mod node;

#[doc(hidden)]
pub use crate::exports::mosquitto;
#[doc(inline)]
pub use crate::exports::mqtt::{codec, session};
#[doc(hidden)]
pub use crate::exports::mqtt::{hashing, log_position, message, seeded_bugs, session_log, topic, visible};
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use crate::exports::runtime::simulated;
#[doc(inline)]
pub use crate::exports::runtime::{black_box, logs, tls, trace};
#[doc(hidden)]
pub use crate::exports::runtime::{incidents, metrics, net, tasks};
#[doc(inline)]
pub use crate::exports::{auth, broker, cluster, http, server, storage};
