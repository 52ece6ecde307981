//! MQTT 3.1.1 and 5.0 as far as a client of these tests needs them: packets as bytes and back.

use std::fmt;

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    V311,
    V5,
}

/// The fields of a CONNECT.
#[derive(Clone, Debug)]
pub(crate) struct Connect {
    pub(crate) version: Version,
    pub(crate) id: String,
    /// Clean Session, or Clean Start.
    pub(crate) clean: bool,
    pub(crate) keep_alive_s: u16,
    /// Session Expiry Interval; version 3.1.1 has none, and `clean` decides.
    pub(crate) expiry_s: u32,
    /// Receive Maximum; version 3.1.1 has none.
    pub(crate) receive_maximum: u16,
    pub(crate) will: Option<Will>,
    /// The User Name, also used as the password.
    pub(crate) user: Option<&'static str>,
}

/// A Will Message.
#[derive(Clone, Debug)]
pub(crate) struct Will {
    pub(crate) topic: String,
    pub(crate) payload: Vec<u8>,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
}

/// A PUBLISH.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Publish {
    pub(crate) topic: String,
    pub(crate) payload: Vec<u8>,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) dup: bool,
    /// 0 for QoS 0.
    pub(crate) id: u16,
}

/// A packet with a Packet Identifier and little else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ack {
    Puback,
    Pubrec,
    Pubrel,
    Pubcomp,
}

impl Ack {
    fn first_byte(self) -> u8 {
        match self {
            Self::Puback => 0x40,
            Self::Pubrec => 0x50,
            Self::Pubrel => 0x62,
            Self::Pubcomp => 0x70,
        }
    }
}

/// A packet that a broker may send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Packet {
    Connack {
        present: bool,
        reason: u8,
    },
    Publish(Publish),
    Ack {
        kind: Ack,
        id: u16,
        reason: u8,
    },
    /// `user` are the User Properties.
    Suback {
        id: u16,
        reasons: Vec<u8>,
        user: Vec<(String, String)>,
    },
    Unsuback {
        id: u16,
        reasons: Vec<u8>,
    },
    Pingresp,
    Disconnect {
        reason: u8,
    },
}

/// Bytes that are not a valid packet from a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) &'static str);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "malformed packet: {}", self.0)
    }
}

impl std::error::Error for Malformed {}

// Writing.

pub(crate) fn connect(connect: &Connect) -> Vec<u8> {
    let v5 = connect.version == Version::V5;
    let mut body = Vec::with_capacity(64);
    text(&mut body, b"MQTT");
    body.push(if v5 { 5 } else { 4 });
    let will_flags =
        connect.will.as_ref().map_or(0, |will| 0x04 | (will.qos << 3) | (u8::from(will.retain) << 5));
    let user_flags = if connect.user.is_some() { 0xc0 } else { 0 };
    body.push((u8::from(connect.clean) << 1) | will_flags | user_flags);
    body.extend(connect.keep_alive_s.to_be_bytes());
    if v5 {
        let mut properties = vec![0x11];
        properties.extend(connect.expiry_s.to_be_bytes());
        properties.push(0x21);
        properties.extend(connect.receive_maximum.to_be_bytes());
        length(&mut body, properties.len());
        body.extend(properties);
    }
    text(&mut body, connect.id.as_bytes());
    if let Some(will) = &connect.will {
        if v5 {
            body.push(0);
        }
        text(&mut body, will.topic.as_bytes());
        text(&mut body, &will.payload);
    }
    if let Some(user) = connect.user {
        text(&mut body, user.as_bytes());
        text(&mut body, user.as_bytes());
    }
    packet(0x10, &body)
}

pub(crate) fn publish(version: Version, publish: &Publish) -> Vec<u8> {
    let mut body = Vec::with_capacity(publish.topic.len() + publish.payload.len() + 5);
    text(&mut body, publish.topic.as_bytes());
    if publish.qos > 0 {
        body.extend(publish.id.to_be_bytes());
    }
    if version == Version::V5 {
        body.push(0);
    }
    body.extend_from_slice(&publish.payload);
    let flags = (u8::from(publish.dup) << 3) | (publish.qos << 1) | u8::from(publish.retain);
    packet(0x30 | flags, &body)
}

pub(crate) fn ack(kind: Ack, id: u16) -> Vec<u8> {
    packet(kind.first_byte(), &id.to_be_bytes())
}

/// Encodes a SUBSCRIBE. A stream is read from its earliest message.
pub(crate) fn subscribe(version: Version, id: u16, filter: &str, qos: u8) -> Vec<u8> {
    let mut body = id.to_be_bytes().to_vec();
    if version == Version::V5 {
        let mut properties = Vec::new();
        if filter.starts_with("$stream/") {
            properties.push(0x26);
            text(&mut properties, b"stream-offset");
            text(&mut properties, b"earliest");
        }
        length(&mut body, properties.len());
        body.extend(properties);
    }
    text(&mut body, filter.as_bytes());
    body.push(qos);
    packet(0x82, &body)
}

pub(crate) fn unsubscribe(version: Version, id: u16, filter: &str) -> Vec<u8> {
    let mut body = id.to_be_bytes().to_vec();
    if version == Version::V5 {
        body.push(0);
    }
    text(&mut body, filter.as_bytes());
    packet(0xa2, &body)
}

pub(crate) const PINGREQ: [u8; 2] = [0xc0, 0];
pub(crate) const DISCONNECT: [u8; 2] = [0xe0, 0];

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(body.len() + 5);
    bytes.push(first);
    length(&mut bytes, body.len());
    bytes.extend_from_slice(body);
    bytes
}

fn length(bytes: &mut Vec<u8>, mut value: usize) {
    loop {
        let low = (value & 0x7f) as u8;
        value >>= 7;
        if value == 0 {
            bytes.push(low);
            return;
        }
        bytes.push(low | 0x80);
    }
}

fn text(bytes: &mut Vec<u8>, text: &[u8]) {
    // Topics and payloads of Wills in these tests are far shorter.
    bytes.extend((text.len() as u16).to_be_bytes());
    bytes.extend_from_slice(text);
}

// Reading.

/// Decodes the first packet of `bytes` and returns it with its length. `None` if the packet is incomplete.
pub(crate) fn decode(version: Version, bytes: &[u8]) -> Result<Option<(Packet, usize)>, Malformed> {
    let Some(first) = bytes.first() else { return Ok(None) };
    let Some((size, header)) = variable(&bytes[1..])? else { return Ok(None) };
    let start = 1 + header;
    let Some(body) = bytes.get(start..start + size) else { return Ok(None) };
    let packet = decode_body(version, *first, Reader(body))?;
    Ok(Some((packet, start + size)))
}

fn decode_body(version: Version, first: u8, mut body: Reader<'_>) -> Result<Packet, Malformed> {
    let v5 = version == Version::V5;
    let packet = match (first >> 4, first & 0x0f) {
        (2, 0) => {
            let flags = body.byte()?;
            let reason = body.byte()?;
            if flags > 1 {
                return Err(Malformed("flags of CONNACK"));
            }
            if v5 {
                body.properties()?;
            }
            Packet::Connack { present: flags == 1, reason }
        }
        (3, flags) => return publish_body(v5, flags, body),
        (4, 0) => ack_body(Ack::Puback, v5, &mut body)?,
        (5, 0) => ack_body(Ack::Pubrec, v5, &mut body)?,
        (6, 2) => ack_body(Ack::Pubrel, v5, &mut body)?,
        (7, 0) => ack_body(Ack::Pubcomp, v5, &mut body)?,
        (9, 0) => {
            let id = body.short()?;
            let user = if v5 { body.properties()? } else { Vec::new() };
            Packet::Suback { id, reasons: body.rest().to_vec(), user }
        }
        (11, 0) => {
            let id = body.short()?;
            if v5 {
                body.properties()?;
            }
            Packet::Unsuback { id, reasons: body.rest().to_vec() }
        }
        (13, 0) => Packet::Pingresp,
        (14, 0) if v5 => {
            let reason = if body.0.is_empty() { 0 } else { body.byte()? };
            if !body.0.is_empty() {
                body.properties()?;
            }
            Packet::Disconnect { reason }
        }
        _ => return Err(Malformed("no packet of a broker")),
    };
    if body.0.is_empty() { Ok(packet) } else { Err(Malformed("bytes after the end")) }
}

fn publish_body(v5: bool, flags: u8, mut body: Reader<'_>) -> Result<Packet, Malformed> {
    let qos = (flags >> 1) & 3;
    if qos == 3 {
        return Err(Malformed("QoS 3"));
    }
    let topic = body.text()?;
    let id = if qos > 0 { body.short()? } else { 0 };
    if qos > 0 && id == 0 {
        return Err(Malformed("Packet Identifier 0"));
    }
    if v5 {
        body.properties()?;
    }
    let payload = body.rest().to_vec();
    Ok(Packet::Publish(Publish { topic, payload, qos, retain: flags & 1 == 1, dup: flags & 8 == 8, id }))
}

fn ack_body(kind: Ack, v5: bool, body: &mut Reader<'_>) -> Result<Packet, Malformed> {
    let id = body.short()?;
    let mut reason = 0;
    if v5 && !body.0.is_empty() {
        reason = body.byte()?;
        if !body.0.is_empty() {
            body.properties()?;
        }
    }
    Ok(Packet::Ack { kind, id, reason })
}

/// A Variable Byte Integer and its length; `None` when it is not complete.
fn variable(bytes: &[u8]) -> Result<Option<(usize, usize)>, Malformed> {
    let mut value = 0;
    for place in 0..4 {
        let Some(byte) = bytes.get(place) else { return Ok(None) };
        value |= usize::from(byte & 0x7f) << (7 * place);
        if byte & 0x80 == 0 {
            return Ok(Some((value, place + 1)));
        }
    }
    Err(Malformed("length of more than four bytes"))
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(Malformed("too short"))?;
        self.0 = rest;
        Ok(taken)
    }

    fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    fn byte(&mut self) -> Result<u8, Malformed> {
        Ok(self.take(1)?[0])
    }

    fn short(&mut self) -> Result<u16, Malformed> {
        let bytes = self.take(2)?;
        Ok(u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    fn text(&mut self) -> Result<String, Malformed> {
        let size = usize::from(self.short()?);
        String::from_utf8(self.take(size)?.to_vec()).map_err(|_| Malformed("text that is not UTF-8"))
    }

    /// Reads all properties, of which only the User Properties matter here.
    fn properties(&mut self) -> Result<Vec<(String, String)>, Malformed> {
        let (size, header) = variable(self.0)?.ok_or(Malformed("too short"))?;
        self.take(header)?;
        let mut properties = Reader(self.take(size)?);
        let mut user = Vec::new();
        while !properties.0.is_empty() {
            match properties.byte()? {
                0x01 | 0x17 | 0x19 | 0x24 | 0x25 | 0x28 | 0x29 | 0x2a => {
                    properties.take(1)?;
                }
                0x13 | 0x21 | 0x22 | 0x23 => {
                    properties.take(2)?;
                }
                0x02 | 0x11 | 0x18 | 0x27 => {
                    properties.take(4)?;
                }
                0x0b => {
                    let (_, size) = variable(properties.0)?.ok_or(Malformed("too short"))?;
                    properties.take(size)?;
                }
                0x03 | 0x08 | 0x09 | 0x12 | 0x15 | 0x16 | 0x1a | 0x1c | 0x1f => {
                    let size = usize::from(properties.short()?);
                    properties.take(size)?;
                }
                0x26 => user.push((properties.text()?, properties.text()?)),
                _ => return Err(Malformed("unknown property")),
            }
        }
        Ok(user)
    }
}

#[cfg(test)]
mod tests {
    use super::{Ack, Connect, Malformed, Packet, Publish, Version, Will};

    #[track_caller]
    fn check(version: Version, bytes: &[u8], expected: Result<Packet, Malformed>) {
        let decoded = super::decode(version, bytes);
        match expected {
            Ok(packet) => {
                assert_eq!(decoded, Ok(Some((packet, bytes.len()))));
                for end in 0..bytes.len() {
                    assert_eq!(super::decode(version, &bytes[..end]), Ok(None), "cut at {end}");
                }
            }
            Err(error) => assert_eq!(decoded, Err(error)),
        }
    }

    #[test]
    fn packets_of_a_broker_are_read() {
        use Version::{V5, V311};
        check(V311, &[0x20, 2, 1, 0], Ok(Packet::Connack { present: true, reason: 0 }));
        check(V5, &[0x20, 6, 0, 0x87, 3, 0x21, 0, 9], Ok(Packet::Connack { present: false, reason: 0x87 }));
        check(V311, &[0x40, 2, 1, 2], Ok(Packet::Ack { kind: Ack::Puback, id: 258, reason: 0 }));
        check(V5, &[0x50, 3, 0, 7, 0x97], Ok(Packet::Ack { kind: Ack::Pubrec, id: 7, reason: 0x97 }));
        check(V5, &[0x62, 4, 0, 7, 0, 0], Ok(Packet::Ack { kind: Ack::Pubrel, id: 7, reason: 0 }));
        check(V311, &[0xd0, 0], Ok(Packet::Pingresp));
        check(V5, &[0xe0, 1, 0x8e], Ok(Packet::Disconnect { reason: 0x8e }));
        check(V5, &[0xe0, 0], Ok(Packet::Disconnect { reason: 0 }));
        let publish =
            Publish { topic: "a/b".into(), payload: b"hi".to_vec(), qos: 1, retain: true, dup: true, id: 10 };
        check(V311, b"\x3b\x09\0\x03a/b\0\x0ahi", Ok(Packet::Publish(publish.clone())));
        check(V5, b"\x3b\x0a\0\x03a/b\0\x0a\0hi", Ok(Packet::Publish(publish)));
        let user = vec![("k".to_owned(), "v".to_owned())];
        let suback = Packet::Suback { id: 1, reasons: vec![2], user };
        check(V5, b"\x90\x0b\0\x01\x07\x26\0\x01k\0\x01v\x02", Ok(suback));
        check(V5, &[0xb0, 4, 0, 1, 0, 0x11], Ok(Packet::Unsuback { id: 1, reasons: vec![0x11] }));
    }

    #[test]
    fn malformed_broker_packets_are_refused() {
        check(Version::V5, &[0xc0, 0], Err(Malformed("no packet of a broker")));
        check(Version::V311, &[0xe0, 0], Err(Malformed("no packet of a broker")));
        check(Version::V311, &[0x36, 4, 0, 1, b'a', 0], Err(Malformed("QoS 3")));
        check(Version::V311, &[0x32, 5, 0, 1, b'a', 0, 0], Err(Malformed("Packet Identifier 0")));
        check(Version::V311, &[0x40, 3, 0, 1, 0], Err(Malformed("bytes after the end")));
        check(Version::V5, &[0x20, 0xff, 0xff, 0xff, 0xff], Err(Malformed("length of more than four bytes")));
        check(Version::V5, &[0x20, 4, 0, 0, 1, 0x55], Err(Malformed("unknown property")));
    }

    #[test]
    fn packets_of_a_client_are_written() {
        let connect = Connect {
            version: Version::V311,
            id: "c".into(),
            clean: true,
            keep_alive_s: 5,
            expiry_s: 0,
            receive_maximum: 9,
            will: None,
            user: None,
        };
        assert_eq!(super::connect(&connect), b"\x10\x0d\0\x04MQTT\x04\x02\0\x05\0\x01c");
        let will = Will { topic: "w".into(), payload: b"x".to_vec(), qos: 1, retain: false };
        let v5 = Connect { version: Version::V5, clean: false, expiry_s: 60, will: Some(will), ..connect };
        let expected: &[u8] =
            b"\x10\x1d\0\x04MQTT\x05\x0c\0\x05\x08\x11\0\0\0\x3c\x21\0\x09\0\x01c\0\0\x01w\0\x01x";
        assert_eq!(super::connect(&v5), expected);
        let known = Connect { user: Some("u"), will: None, version: Version::V311, ..v5 };
        assert_eq!(super::connect(&known), b"\x10\x13\0\x04MQTT\x04\xc0\0\x05\0\x01c\0\x01u\0\x01u");
        assert_eq!(super::subscribe(Version::V311, 1, "#", 2), b"\x82\x06\0\x01\0\x01#\x02");
        assert_eq!(super::subscribe(Version::V5, 1, "#", 2), b"\x82\x07\0\x01\0\0\x01#\x02");
        assert_eq!(super::unsubscribe(Version::V5, 1, "#"), b"\xa2\x06\0\x01\0\0\x01#");
        assert_eq!(super::ack(Ack::Pubrel, 258), [0x62, 2, 1, 2]);
    }

    #[test]
    fn a_publish_reads_back_whatever_its_size() {
        for size in [0, 1, 120, 121, 122, 16_375, 16_384, 70_000] {
            for version in [Version::V311, Version::V5] {
                let publish = Publish {
                    topic: "t/é".into(),
                    payload: vec![7; size],
                    qos: 2,
                    retain: false,
                    dup: false,
                    id: 65_535,
                };
                let bytes = super::publish(version, &publish);
                assert_eq!(super::decode(version, &bytes), Ok(Some((Packet::Publish(publish), bytes.len()))));
            }
        }
    }
}
