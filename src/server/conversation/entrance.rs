//! The state that a connection needs only until its client is attached to a session.

use std::net::SocketAddr;
use std::sync::Weak;
use std::time::{Duration, Instant};

use flockmq_runtime::net::places;

use super::hold::Hold;
use crate::connect_queue::Place;
use crate::connection::Connection;
use crate::newcomers::Newcomer;
use crate::transport::Security;
use crate::unfinished::Unfinished;

/// The state of a connection until its client is admitted.
pub(crate) struct Entrance {
    /// The client's address; behind a load balancer, taken from the PROXY header.
    pub(crate) address: SocketAddr,
    /// Set if the node is too busy for the client: the delay after which it may retry.
    pub(crate) busy: Option<Duration>,
    pub(crate) handshake: places::Place<Weak<Connection>>,
    /// The entry among the connections whose CONNECT has not been handled.
    pub(crate) newcomer: Option<Newcomer>,
    /// An older connection has a CONNECT of the same client that has not been handled.
    pub(crate) is_behind: bool,
    /// The Client Identifier and User Name, once the CONNECT has arrived.
    pub(crate) names: Option<Box<(String, Option<String>)>>,
    /// The client's Maximum Packet Size, once known from its CONNECT.
    pub(crate) packet_size_max: u32,
    /// The facts of the transport, once the CONNECT has arrived and if there are any.
    pub(crate) security: Option<Box<Security>>,
    /// The time at which the connection was accepted, or since which it may have waited for that.
    pub(crate) came: Instant,
    /// Whether the client has closed its side; `None` if not checked.
    pub(crate) has_end: Option<bool>,
    /// This connection's share of the budget for buffered handshake bytes.
    pub(crate) unfinished: Unfinished,
    /// The position among the client's waiting connections.
    pub(crate) place: Option<Place>,
    /// The size of the CONNECT, once it has arrived.
    pub(crate) connect_bytes: u32,
    /// Set once the CONNECT waits for the end of a fault.
    pub(crate) hold: Option<Box<Hold>>,
}
