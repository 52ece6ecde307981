//! The requests that a session makes of its driver.

#[cfg(doc)]
use super::Session;
use super::{Incoming, Subscription};
use crate::codec::{PacketId, ReasonCode};
use crate::topic::SubscriptionFilter;

/// The action that a packet requires of the driver.
#[derive(Debug)]
pub enum Request<'a> {
    /// Nothing: the session has answered by itself.
    None,
    /// Publish; then call [`Session::on_published`] if it has a Packet Identifier.
    Publish(Incoming<'a>),
    /// Subscribe; then call [`Session::on_granted`] for each and [`Session::on_subscribed`] once.
    Subscribe {
        /// The Packet Identifier, for the SUBACK.
        packet_id: PacketId,
        /// One for each filter of the packet, in its order; an error stands for the filter's own code.
        filters: Vec<Result<Subscription, ReasonCode>>,
    },
    /// Unsubscribe; then call [`Session::on_unsubscribed`].
    Unsubscribe {
        /// The Packet Identifier, for the UNSUBACK.
        packet_id: PacketId,
        /// One for each filter of the packet, in its order.
        filters: Vec<Result<SubscriptionFilter, ReasonCode>>,
    },
    /// Re-authenticate the client; then call [`Session::on_authentication`], or close with 0x87.
    Authenticate {
        /// The Authentication Method of its CONNECT.
        method: &'static str,
        /// Whether an exchange begins; else it goes on.
        begins: bool,
        /// The client's Authentication Data, empty when there was none.
        data: &'a [u8],
    },
    /// The client sent DISCONNECT: close the connection, then call [`Session::on_closed`].
    Disconnect,
}
