//! Invariants that hold for arbitrary bytes. The fuzz targets also compile this file, so it uses only the
//! codec's public API, which has the same relative path in both.

use super::codec::{
    Outgoing, Packet, ProtocolVersion, Publish, PublishProperties, connect_version, decode, peek_in,
};

/// Checks that decoding does not panic, and that a decoded packet round-trips without growing. Returns true
/// if the bytes are a packet.
pub(super) fn check_bytes(version: ProtocolVersion, bytes: &[u8]) -> bool {
    let named_version = connect_version(bytes);
    if let Ok(properties) = PublishProperties::from_forwarded(bytes) {
        assert_eq!(*properties.forwarded(), *bytes, "what was relayed can be relayed again");
    }
    let header = peek_in(version, bytes, 1_000_000);
    let packet = match decode(version, bytes) {
        Ok(packet) => packet,
        Err(error) => {
            assert!(error.reason_code().is_error(), "{error}");
            return false;
        }
    };
    let header = header.expect("what decodes has a header").expect("which is complete");
    assert_eq!(header.total_len, bytes.len());
    if let Packet::Connect(connect) = &packet {
        assert_eq!(named_version, Some(connect.version));
    }
    // Something is already in the buffer, as in an outbox.
    let mut again = vec![0xAA];
    packet.encode(version, &mut again).expect("what was decoded can be encoded");
    assert_eq!(again.remove(0), 0xAA);
    assert_eq!(packet.encoded_len(version), Ok(again.len()), "encoded_len of {packet:?}");
    // Some clients cannot do without the length of a DISCONNECT's properties, so it is always there.
    let spare = usize::from(matches!(packet, Packet::Disconnect(_)));
    assert!(
        again.len() <= bytes.len() + spare,
        "the shortest form is never longer: {bytes:?} became {again:?}"
    );
    assert_eq!(decode(version, &again).as_ref(), Ok(&packet), "{bytes:?} encoded again");
    if let Packet::Publish(publish) = &packet {
        check_relaying(version, publish);
    }
    true
}

/// A message that is relayed means the same to its receiver.
pub(super) fn check_relaying(version: ProtocolVersion, publish: &Publish<'_>) {
    let forwarded = publish.properties.forwarded();
    let relayed = PublishProperties::from_forwarded(&forwarded).expect("relayed properties are valid");
    assert_eq!(relayed.forwarded(), forwarded);
    let outgoing = Outgoing {
        dup: publish.dup,
        qos: publish.qos,
        retain: publish.retain,
        topic: publish.topic,
        packet_id: publish.packet_id,
        message_expiry: publish.properties.message_expiry,
        topic_alias: publish.properties.topic_alias,
        subscription_ids: &publish.properties.subscription_ids,
        forwarded: &forwarded,
        payload: publish.payload,
    };
    let mut out = Vec::new();
    outgoing.encode(version, &mut out).expect("what was received can be sent");
    assert_eq!(out.len(), outgoing.encoded_len(version));
    assert_eq!(decode(version, &out).as_ref(), Ok(&Packet::Publish(publish.clone())));
}
