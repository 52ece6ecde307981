"""The MQTT codec, without I/O. Version 3 is MQTT 3.1, and 4 is 3.1.1. Properties are encoded bytes, sent only in 5."""

import struct
from collections.abc import Iterable
from typing import NamedTuple

# The first byte of each packet. That of a PUBLISH also has flags in its low four bits.
CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = 0x10, 0x20, 0x30, 0x40, 0x50, 0x62, 0x70
SUBSCRIBE, SUBACK, PINGREQ, PINGRESP, DISCONNECT = 0x82, 0x90, 0xC0, 0xD0, 0xE0
U16 = struct.Struct("!H").pack

# The first byte and the body.
Packet = tuple[int, bytes]


class Message(NamedTuple):
    topic: str
    payload: bytes = b""
    qos: int = 0
    retain: bool = False
    properties: bytes = b""


def field(value: str | bytes) -> bytes:
    data = value.encode() if isinstance(value, str) else value
    return U16(len(data)) + data


def varint(number: int) -> bytes:
    return b"%c" % number if number < 0x80 else b"%c%b" % (number & 0x7F | 0x80, varint(number >> 7))


def packet(first: int, body: bytes = b"") -> bytes:
    length = len(body)
    if length < 0x80:
        return b"%c%c" % (first, length) + body
    return b"%c%c" % (first, length & 0x7F | 0x80) + varint(length >> 7) + body


def property_block(version: int, properties: bytes) -> bytes:
    return varint(len(properties)) + properties if version == 5 else b""


def content_type(name: str) -> bytes:
    return b"\x03" + field(name)


def subscription_id(number: int) -> bytes:
    return b"\x0b" + varint(number)


def session_expiry(seconds: int) -> bytes:
    return b"\x11" + seconds.to_bytes(4, "big")


def user_property(name: str, value: str) -> bytes:
    return b"\x26" + field(name) + field(value)


def connect(
    client_id: str = "",
    clean: bool = True,
    login: tuple[str, str] | None = None,
    will: Message | None = None,
    keep_alive: int = 0,
    properties: bytes = b"",
    version: int = 4,
) -> bytes:
    flags, rest = clean << 1, property_block(version, properties) + field(client_id)
    if will:
        flags |= 0x04 | will.qos << 3 | will.retain << 5
        rest += property_block(version, will.properties) + field(will.topic) + field(will.payload)
    if login:
        flags |= 0xC0
        rest += field(login[0]) + field(login[1])
    protocol = b"\0\6MQIsdp" if version == 3 else b"\0\4MQTT"
    return packet(CONNECT, protocol + (version << 24 | flags << 16 | keep_alive).to_bytes(4, "big") + rest)


def subscribe(filters: Iterable[str], qos: int, packet_id: int = 1, properties: bytes = b"", version: int = 4) -> bytes:
    parts, options = [U16(packet_id), property_block(version, properties)], b"%c" % qos
    for topic_filter in filters:
        data = topic_filter.encode()
        parts.append(U16(len(data)) + data + options)
    return packet(SUBSCRIBE, b"".join(parts))


def publish(
    topic: str,
    payload: bytes = b"",
    qos: int = 0,
    retain: bool = False,
    properties: bytes = b"",
    packet_id: int = 1,
    version: int = 4,
) -> bytes:
    """The first parameters are the fields of a Message."""
    name = topic.encode()  # `field` is inlined for the load generators.
    head = U16(len(name)) + name + U16(packet_id) if qos else U16(len(name)) + name
    if version == 5:
        head += varint(len(properties)) + properties if properties else b"\0"
    return packet(PUBLISH | qos << 1 | retain, head + payload)


def ack(first: int, packet_id: int = 1) -> bytes:
    """Encodes a PUBACK, PUBREC, PUBREL or PUBCOMP."""
    return (first << 24 | 2 << 16 | packet_id).to_bytes(4, "big")


def connack(session_present: bool = False) -> bytes:
    """The successful CONNACK of MQTT 3.1.1."""
    return packet(CONNACK, bytes([session_present, 0]))


def suback(qos: int, count: int = 1) -> bytes:
    """The SUBACK of MQTT 3.1.1 for Packet Identifier 1."""
    return packet(SUBACK, b"\0\1" + bytes([qos]) * count)


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns the number and the offset after it. Raises IndexError if the data ends before that."""
    number = shift = 0
    while data[at] & 0x80:
        number, shift, at = number | (data[at] & 0x7F) << shift, shift + 7, at + 1
    return number | data[at] << shift, at + 1


def split(data: bytes) -> tuple[list[Packet], bytes]:
    """Returns the complete packets and the remaining bytes."""
    packets, at, size = [], 0, len(data)
    while at + 1 < size:
        length, start = data[at + 1], at + 2
        if length & 0x80:
            try:
                length, start = read_varint(data, at + 1)
            except IndexError:
                break
        if start + length > size:
            break
        packets.append((data[at], data[start : start + length]))
        at = start + length
    return packets, data[at:]


def packet_id(first: int, body: bytes) -> int:
    """Reads the Packet Identifier of an acknowledgement, or of a PUBLISH at QoS 1 or 2."""
    at = 2 + (body[0] << 8 | body[1]) if first & 0xF0 == PUBLISH else 0
    return body[at] << 8 | body[at + 1]


def message(first: int, body: bytes, version: int = 4) -> Message:
    """Decodes a PUBLISH."""
    qos, topic_end = first >> 1 & 3, 2 + (body[0] << 8 | body[1])
    length, at = 0, topic_end + 2 if qos else topic_end
    if version == 5:
        length, at = read_varint(body, at)
    return Message(body[2:topic_end].decode(), body[at + length :], qos, bool(first & 1), body[at : at + length])


def response(first: int, body: bytes) -> bytes:
    """Returns the next packet of the QoS 1 or 2 flow, or no bytes if none is due."""
    if first & 0xF0 == PUBLISH and first & 6:
        at = 2 + (body[0] << 8 | body[1])
        return b"%c\2" % (PUBACK if first & 2 else PUBREC) + body[at : at + 2]
    return packet(PUBREL if first == PUBREC else PUBCOMP, body[:2]) if first in (PUBREC, PUBREL) else b""
