//! Listener settings.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::session::{self, Mountpoint};
use flockmq_runtime::tls;
use ipnet::IpNet;

/// All listeners of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// At least one; no two with the same address.
    pub listeners: Vec<Listener>,
}

/// The kind of socket that a listener opens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// A TCP port.
    Tcp,
    /// A Unix socket.
    Unix {
        /// The socket's file.
        path: PathBuf,
        /// The permissions of that file. Connecting takes the right to write.
        mode: u32,
    },
    /// A UDP port for QUIC.
    Quic,
}

/// The requests that a WebSocket listener accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebSocketSettings {
    /// The path of the request; `None` accepts all.
    pub path: Option<String>,
    /// The origins of the web pages that may connect; `None` accepts all.
    pub origins: Option<Vec<String>>,
}

/// The HTTP proxies that may name the clients of a WebSocket listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedSettings {
    /// The networks of the proxies. Headers from elsewhere are ignored.
    pub proxies: Vec<IpNet>,
    /// The header that they set; `None` reads both, and refuses a request in which they disagree.
    pub header: Option<ForwardedHeader>,
}

/// A header in which an HTTP proxy names its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardedHeader {
    /// `X-Forwarded-For`.
    XForwardedFor,
    /// `Forwarded`, of RFC 7239.
    Forwarded,
}

impl ForwardedHeader {
    /// The values in the configuration, which are the headers' names.
    pub const WORDS: &[(&str, Self)] =
        &[("X-Forwarded-For", Self::XForwardedFor), ("Forwarded", Self::Forwarded)];
}

/// The protection that a load balancer must report for each client in its PROXY header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyRequirement {
    /// The client has reached the balancer over TLS.
    Tls,
    /// The balancer has also verified a certificate of the client.
    Certificate,
}

impl ProxyRequirement {
    /// The values in the configuration.
    pub const WORDS: &[(&str, Self)] = &[("tls", Self::Tls), ("certificate", Self::Certificate)];
}

/// One listener for MQTT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The name in logs and metrics; unique on the node.
    pub name: String,
    /// The kind of socket.
    pub carrier: Carrier,
    /// Address and port; port 0 takes a free one. [`Listener::UNIX_ADDRESS`] for a Unix socket.
    pub bind: SocketAddr,
    /// Whether `[::]` leaves out the clients of IPv4.
    pub is_ipv6_only: bool,
    /// The name of the listeners whose connections count together towards `connections_max`.
    pub connection_group: Option<String>,
    /// Set for `tls`, `wss` and `quic`.
    pub tls: Option<tls::Settings>,
    /// Set for `ws` and `wss`.
    pub websocket: Option<Arc<WebSocketSettings>>,
    /// The prefix of every topic of this listener's clients.
    pub mountpoint: Option<Mountpoint>,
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
    /// Whether the Common Name of a certificate that the load balancer has verified is the client's user name.
    pub trusts_proxied_name: bool,
    /// The protection without which a load balancer's client is refused.
    pub proxy_requirement: Option<ProxyRequirement>,
    /// Set if HTTP proxies name the clients of a `ws` or `wss` listener.
    pub forwarded: Option<Arc<ForwardedSettings>>,
    /// Most plaintext in one TLS record to a client, which may ask for less. `None` means 16 KiB, the most that TLS allows.
    pub record_bytes_max: Option<u16>,
    /// Session limits for this listener's clients; `None` uses the node-wide limits.
    pub session: Option<session::Settings>,
}

impl Listener {
    /// The address that clients of a Unix socket have in logs, rules and bans.
    pub const UNIX_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    /// A TCP listener with the default limits.
    #[must_use]
    pub fn new(bind: SocketAddr) -> Self {
        Self {
            name: "tcp".to_owned(),
            carrier: Carrier::Tcp,
            bind,
            is_ipv6_only: false,
            connection_group: None,
            tls: None,
            websocket: None,
            mountpoint: None,
            connections_max: 100_000,
            // At 35 us of CPU per CONNECT, two cores accept no more in the second that each handshake is
            // granted. Silent handshakes use at most 50 MB.
            handshakes_max: 10_000,
            connect_rate_max: NonZeroU32::new(5_000),
            connect_wait_max: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(10),
            proxies: Vec::new(),
            trusts_proxied_name: false,
            proxy_requirement: None,
            forwarded: None,
            record_bytes_max: None,
            session: None,
        }
    }

    /// The value of `type` in the configuration.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match (&self.carrier, self.tls.is_some(), self.websocket.is_some()) {
            (Carrier::Unix { .. }, ..) => "unix",
            (Carrier::Quic, ..) => "quic",
            (Carrier::Tcp, false, false) => "tcp",
            (Carrier::Tcp, true, false) => "tls",
            (Carrier::Tcp, false, true) => "ws",
            (Carrier::Tcp, true, true) => "wss",
        }
    }

    /// The value of `bind` in the configuration.
    #[must_use]
    pub fn shown_bind(&self) -> String {
        match &self.carrier {
            Carrier::Unix { path, .. } => path.display().to_string(),
            Carrier::Tcp | Carrier::Quic => self.bind.to_string(),
        }
    }

    /// Whether a client's certificate can prove its user name.
    #[must_use]
    pub fn has_certified_users(&self) -> bool {
        self.trusts_proxied_name || self.tls.as_ref().is_some_and(|tls| tls.user_name().is_some())
    }

    /// Whether `other` can use this listener's open socket.
    pub(super) fn has_socket_for(&self, other: &Self) -> bool {
        let is_same_port = self.carrier == other.carrier && self.is_ipv6_only == other.is_ipv6_only;
        match (&self.carrier, &other.carrier) {
            (Carrier::Unix { path, .. }, Carrier::Unix { path: other, .. }) => path == other,
            // Each listener with port 0 has a port of its own.
            _ => {
                is_same_port && self.bind == other.bind && (self.bind.port() != 0 || self.name == other.name)
            }
        }
    }

    /// Whether `other` differs only in settings that a running acceptor can take.
    pub(super) fn can_become(&self, other: &Self) -> bool {
        let fixed = |it: &Self| {
            (
                it.name.clone(),
                it.kind(),
                it.carrier.clone(),
                it.bind,
                it.is_ipv6_only,
                it.connection_group.clone(),
                it.mountpoint.clone(),
                it.handshakes_max,
            )
        };
        fixed(self) == fixed(other)
    }
}

impl Settings {
    /// Whether an IPv6 wildcard address has to leave IPv4 to another listener on the same port.
    pub(super) fn is_split(&self, bind: SocketAddr) -> bool {
        let mut tcp = self.listeners.iter().filter(|it| it.carrier == Carrier::Tcp).map(|it| it.bind);
        bind.ip().is_unspecified()
            && tcp.any(|it| it.is_ipv4() && it.ip().is_unspecified() && it.port() == bind.port())
    }

    /// Whether `other` has the same listeners in the same order, so that a reload opens and closes no port.
    #[must_use]
    pub fn can_become(&self, other: &Self) -> bool {
        self.listeners.len() == other.listeners.len()
            && self.listeners.iter().zip(&other.listeners).all(|(old, new)| old.can_become(new))
    }
}

/// The rates of one client or user, in place of those of its listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RateLimitSettings {
    /// The connections to which they apply, each by itself.
    pub whom: Limited,
    /// PUBLISH packets per second; 0 is unlimited, and `None` keeps the listener's rate.
    pub message_rate_max: Option<u32>,
    /// Bytes per second, likewise.
    pub byte_rate_max: Option<u64>,
}

/// The subject of a rate limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limited {
    /// The client with this Client Identifier.
    Client(String),
    /// The clients of this authenticated user.
    User(String),
}

impl Default for Settings {
    fn default() -> Self {
        Self { listeners: vec![Listener::new(SocketAddr::from(([127, 0, 0, 1], 1883)))] }
    }
}
