//! The requests that a session makes of its driver.

#[cfg(doc)]
use super::Session;
use super::{Incoming, Settings, Subscription};
use crate::codec::{PacketId, ReasonCode, Unsubscribe};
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

pub(super) fn on_unsubscribe<'a>(unsubscribe: &Unsubscribe<'_>, settings: &Settings) -> Request<'a> {
    let filters = unsubscribe.filters.iter();
    let filters =
        filters.map(|text| SubscriptionFilter::parse(text).map_err(|_| ReasonCode::TopicFilterInvalid));
    let filters = filters.map(|filter| settings.mount_filter(filter?));
    Request::Unsubscribe { packet_id: unsubscribe.packet_id, filters: filters.collect() }
}

/// Whether a client may put the code into its DISCONNECT (table 3-10); the codec knows no direction.
pub(super) fn is_said_by_clients(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::NormalDisconnection
            | ReasonCode::DisconnectWithWill
            | ReasonCode::UnspecifiedError
            | ReasonCode::MalformedPacket
            | ReasonCode::ProtocolError
            | ReasonCode::ImplementationSpecificError
            | ReasonCode::TopicNameInvalid
            | ReasonCode::ReceiveMaximumExceeded
            | ReasonCode::TopicAliasInvalid
            | ReasonCode::PacketTooLarge
            | ReasonCode::MessageRateTooHigh
            | ReasonCode::QuotaExceeded
            | ReasonCode::AdministrativeAction
            | ReasonCode::PayloadFormatInvalid
    )
}
