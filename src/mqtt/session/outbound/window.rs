//! The limits of the present connection, and the packets that fit them.

use super::Delivery;
use crate::codec::{PacketId, ProtocolVersion, Qos};
use crate::session::copies::{Address, Copies};
use crate::session::mountpoint::Mountpoint;

/// The limits of the present connection.
#[derive(Clone, Debug)]
pub(in crate::session) struct Window {
    pub(in crate::session) version: ProtocolVersion,
    pub(in crate::session) inflight_max: u16,
    pub(in crate::session) packet_size_max: u32,
    pub(in crate::session) mountpoint: Option<Mountpoint>,
}

impl Window {
    /// Whether the packet fits the client's Maximum Packet Size. Omits a new Topic Alias if that makes it
    /// fit.
    #[inline]
    pub(super) fn takes(&self, address: &mut Address<'_>, len: impl Fn(&Address<'_>) -> usize) -> bool {
        let max = self.packet_size_max as usize;
        if self.packet_size_max == u32::MAX || len(address) <= max {
            return true;
        }
        let was_new = address.alias.take_if(|alias| !alias.is_known).is_some();
        was_new && len(address) <= max
    }

    /// The bytes of a topic that the mountpoint hides; `None` if the topic is outside it. A session that came from
    /// another listener may have subscriptions and messages there.
    #[inline]
    pub(super) fn hidden_len(&self, topic: &str) -> Option<usize> {
        self.mountpoint.as_ref().map_or(Some(0), |mountpoint| mountpoint.hidden_len(topic))
    }
}

/// Whether the message is inside the client's mountpoint, and its packet fits the Maximum Packet Size.
pub(in crate::session) fn fits(
    copies: &Copies<'_>,
    qos: Qos,
    delivery: &Delivery<'_>,
    window: &Window,
) -> bool {
    let Some(hidden_len) = window.hidden_len(copies.publication().topic.as_str()) else { return false };
    if window.packet_size_max == u32::MAX {
        return true;
    }
    let address = Address {
        version: window.version,
        qos,
        retain: delivery.retain,
        packet_id: (qos != Qos::AtMostOnce).then_some(PacketId::MAX),
        subscription_ids: delivery.subscription_ids,
        alias: None,
        hidden_len,
    };
    copies.encoded_len(&address) <= window.packet_size_max as usize
}
