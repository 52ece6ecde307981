//! Listener settings.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use ipnet::IpNet;

use crate::session;

/// All listeners of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// At least one; no two with the same address.
    pub listeners: Vec<Listener>,
}

/// One TCP listener for MQTT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// Address and port; port 0 takes a free one.
    pub bind: SocketAddr,
    /// Most concurrent connections. At the limit a new one evicts a silent handshake, or is closed at once.
    pub connections_max: usize,
    /// Most concurrent connections whose CONNECT is not yet accepted. At the limit, the one that has been
    /// silent longest is evicted; if none has been silent for a second, the new one is refused.
    pub handshakes_max: usize,
    /// Most new connections per second; further ones are delayed, then refused. `None` means unlimited.
    pub connect_rate_max: Option<NonZeroU32>,
    /// Longest delay that the connect rate limit imposes on a new connection.
    pub connect_wait_max: Duration,
    /// Time allowed for a new connection to send its CONNECT.
    pub connect_timeout: Duration,
    /// Networks of the load balancers that connections come from, each with a header of the PROXY protocol in front;
    /// connections from elsewhere are closed. Empty: clients connect directly, and no header is expected.
    pub proxies: Vec<IpNet>,
    /// Session limits for this listener's clients; `None` uses the node-wide limits.
    pub session: Option<session::Settings>,
}

impl Listener {
    /// A listener with the default limits.
    #[must_use]
    pub fn new(bind: SocketAddr) -> Self {
        Self {
            bind,
            connections_max: 100_000,
            // At 35 us of CPU per CONNECT, two cores accept no more in the second that each handshake is
            // granted. Silent handshakes use at most 50 MB.
            handshakes_max: 10_000,
            connect_rate_max: NonZeroU32::new(5_000),
            connect_wait_max: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(10),
            proxies: Vec::new(),
            session: None,
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self { listeners: vec![Listener::new(SocketAddr::from(([127, 0, 0, 1], 1883)))] }
    }
}
