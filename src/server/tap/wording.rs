//! The fields of a packet, as a trace shows them. Passwords, authentication data, payloads and the values of User
//! Properties are never among them.

use std::fmt::Display;

use flockmq_broker::external::without_token;
use flockmq_mqtt::codec::{Packet, PacketId, PacketType, ReasonCode};
use flockmq_mqtt::visible::quoted;

/// Filters or reason codes that are shown of one packet.
const LISTED_MAX: usize = 16;

/// The name of a packet type in the standard.
pub(super) fn name(packet_type: PacketType) -> String {
    format!("{packet_type:?}").to_ascii_uppercase()
}

#[derive(Default)]
struct Fields(Vec<String>);

impl Fields {
    fn value(self, name: &str, value: impl Display) -> Self {
        self.optional(name, Some(value))
    }

    fn optional(mut self, name: &str, value: Option<impl Display>) -> Self {
        self.0.extend(value.map(|value| format!("{name}={}", quoted(&value.to_string()))));
        self
    }

    fn flag(mut self, name: &str, is_set: bool) -> Self {
        self.0.extend(is_set.then(|| name.to_owned()));
        self
    }

    fn list(self, name: &str, values: impl ExactSizeIterator<Item: Display>) -> Self {
        let more = values.len().checked_sub(LISTED_MAX).filter(|more| 0 < *more);
        values.take(LISTED_MAX).fold(self, |fields, value| fields.value(name, value)).optional("more", more)
    }

    fn answer(self, packet_id: PacketId, reason: ReasonCode) -> Self {
        self.value("packet_id", packet_id)
            .optional("reason", (reason != ReasonCode::Success).then(|| reason.name()))
    }
}

/// Lists the fields. `left_out` is the number of payload bytes that `packet` lacks.
pub(super) fn detail(packet: &Packet<'_>, left_out: usize) -> String {
    let fields = Fields::default();
    let fields = match packet {
        Packet::Connect(it) => fields
            .value("version", it.version)
            .flag("clean_start", it.clean_start)
            .value("keep_alive", it.keep_alive)
            .optional("session_expiry", it.properties.session_expiry)
            .optional("receive_maximum", it.properties.receive_maximum)
            .optional("max_packet_size", it.properties.packet_size_max)
            .optional("user", it.user_name.map(without_token))
            .flag("with_password", it.password.is_some())
            .optional("method", it.properties.authentication_method)
            .optional("will", it.will.as_ref().map(|will| will.topic)),
        Packet::ConnAck(it) => fields
            .value("reason", it.reason.name())
            .flag("session_present", it.session_present)
            .optional("keep_alive", it.properties.server_keep_alive)
            .optional("server", it.properties.server_reference),
        Packet::Publish(it) => fields
            .value("qos", u8::from(it.qos))
            .optional("packet_id", it.packet_id)
            .flag("retain", it.retain)
            .flag("dup", it.dup)
            .optional("alias", it.properties.topic_alias)
            .optional("expiry", it.properties.message_expiry)
            .value("bytes", it.payload.len() + left_out),
        Packet::PubAck(it) => fields.answer(it.packet_id, it.reason),
        Packet::PubRec(it) => fields.answer(it.packet_id, it.reason),
        Packet::PubRel(it) => fields.answer(it.packet_id, it.reason),
        Packet::PubComp(it) => fields.answer(it.packet_id, it.reason),
        Packet::Subscribe(it) => fields
            .value("packet_id", it.packet_id)
            .list("filter", it.filters.iter().map(|it| it.filter))
            .list("qos", it.filters.iter().map(|it| u8::from(it.options.qos))),
        Packet::SubAck(it) => {
            fields.value("packet_id", it.packet_id).list("reason", it.codes.iter().map(|it| it.name()))
        }
        Packet::Unsubscribe(it) => fields.value("packet_id", it.packet_id).list("filter", it.filters.iter()),
        Packet::UnsubAck(it) => {
            fields.value("packet_id", it.packet_id).list("reason", it.codes.iter().map(|it| it.name()))
        }
        Packet::PingReq | Packet::PingResp => fields,
        Packet::Disconnect(it) => fields
            .value("reason", it.reason.name())
            .optional("session_expiry", it.session_expiry)
            .optional("server", it.server_reference),
        Packet::Auth(it) => fields.value("reason", it.reason.name()).optional("method", it.method),
    };
    fields.0.join(" ")
}
