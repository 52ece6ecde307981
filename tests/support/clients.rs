//! The common interface of the real MQTT clients that tests use.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::inbox::{Message, Properties};
use super::mqtt::Version;

/// One kind of real client program: mosquitto's, paho-mqtt, mqtt.js.
pub(crate) trait Family {
    fn name(&self) -> &'static str;

    /// Connects a client under `name`, subscribes and returns after the SUBACK.
    fn subscribe(&mut self, name: &str, at: SocketAddr, version: Version, filter: &str, qos: u8) {
        self.subscribe_with(name, at, version, filter, qos, None);
    }

    /// As `subscribe`, with a User Property in the SUBSCRIBE.
    fn subscribe_with(
        &mut self,
        name: &str,
        at: SocketAddr,
        version: Version,
        filter: &str,
        qos: u8,
        user: Option<(&str, &str)>,
    );

    /// Publishes the payloads in order over one connection.
    fn publish(
        &mut self,
        at: SocketAddr,
        version: Version,
        topic: &str,
        payloads: &[&str],
        qos: u8,
        properties: &Properties,
    );

    /// Returns all of the subscriber's messages, once there are at least `count` or `limit` has passed.
    fn received(&self, name: &str, count: usize, limit: Duration) -> Vec<Message>;
}

/// The path of a client library installed by `scripts/setup-tests`.
///
/// # Panics
///
/// If the script has not run: a test that silently skips its clients would prove nothing.
pub(crate) fn installed(path: &str) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("target/clients").join(path);
    assert!(path.exists(), "{} is missing: run scripts/setup-tests first", path.display());
    path
}

/// A source file of a driver.
pub(crate) fn driver_source(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(name)
}
