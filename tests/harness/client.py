"""A blocking MQTT client. Load generators use its sockets and the codec directly."""

import socket
import struct
from collections import deque
from contextlib import suppress
from typing import Any, Protocol

from tests.harness import TIMEOUT_S, mqtt
from tests.harness.mqtt import Message, Packet

NO_LINGER = struct.pack("ii", 1, 0)


class Stream(Protocol):
    def sendall(self, data: bytes, /) -> None: ...
    def recv(self, size: int, /) -> bytes: ...
    def close(self) -> None: ...


class Refused(ConnectionError):
    """The broker has sent a reason code of failure."""

    def __init__(self, request: str, code: int) -> None:
        super().__init__(f"{request} was refused with {code:#x}")
        self.code = code


def dial(
    port: int, host: str = "127.0.0.1", timeout_s: float = TIMEOUT_S, source: str = "", resets: bool = False
) -> socket.socket:
    """Opens a connection with TCP_NODELAY. One that `resets` leaves no port in TIME_WAIT when it is closed."""
    stream = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    try:
        stream.settimeout(timeout_s)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if resets:
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
        if source:
            stream.bind((source, 0))
        stream.connect((host, port))
    except OSError:
        stream.close()
        raise
    return stream


def read_exactly(stream: Stream, count: int) -> bytes:
    data = b""
    while len(data) < count:
        if not (more := stream.recv(count - len(data))):
            raise ConnectionError(f"the connection was closed after {data!r:.200}")
        data += more
    return data


def expect_bytes(stream: Stream, expected: bytes) -> None:
    if (found := read_exactly(stream, len(expected))) != expected:
        raise ConnectionError(f"expected {expected!r:.200}, found {found!r:.200}")


class Client:
    """One connection with one request at a time. Every PUBLISH that it reads goes to the inbox, duplicates too."""

    def __init__(self, stream: Stream, version: int = 4) -> None:
        self.stream, self.version, self.session_present = stream, version, False
        self.inbox: deque[Message] = deque()
        self.packets: deque[Packet] = deque()
        self.unread = b""

    def connect(self, client_id: str = "", **options: Any) -> int:
        """Takes the options of mqtt.connect, and returns the reason code."""
        body = self.request(mqtt.connect(client_id, version=self.version, **options), mqtt.CONNACK)
        self.session_present = bool(body[0])
        return body[1]

    def subscribe(self, topic_filter: str, qos: int, properties: bytes = b"") -> None:
        """Fails unless this QoS is granted."""
        code = self.request(mqtt.subscribe([topic_filter], qos, 1, properties, self.version), mqtt.SUBACK)[-1]
        if code != qos:
            raise Refused(f"SUBSCRIBE to {topic_filter} at QoS {qos}", code)

    def publish(self, message: Message) -> None:
        """Returns when the flow of the message's QoS is complete."""
        self.stream.sendall(mqtt.publish(*message, version=self.version))
        for kind in ((), (mqtt.PUBACK,), (mqtt.PUBREC, mqtt.PUBCOMP))[message.qos]:
            if (body := self.until(kind))[2:3] >= b"\x80":
                raise Refused(f"PUBLISH to {message.topic}", body[2])
            if kind == mqtt.PUBREC:
                self.stream.sendall(mqtt.response(kind, body))

    def receive(self, count: int) -> list[Message]:
        while len(self.inbox) < count:
            self.handle(*self.read())
        return [self.inbox.popleft() for _ in range(count)]

    def poll(self) -> int:
        """Reads up to the response to a ping, and returns the size of the inbox."""
        self.request(mqtt.packet(mqtt.PINGREQ), mqtt.PINGRESP)
        return len(self.inbox)

    def close(self) -> None:
        """Disconnects, and waits until the broker has closed the connection. `stream.close()` triggers the Will."""
        with suppress(OSError):
            self.stream.sendall(mqtt.packet(mqtt.DISCONNECT))
            while self.stream.recv(4096):
                pass
        self.stream.close()

    def request(self, data: bytes, response: int) -> bytes:
        self.stream.sendall(data)
        return self.until(response)

    def until(self, first: int) -> bytes:
        """Returns the body of the next packet with this first byte. Only deliveries may come before it."""
        while (packet := self.read())[0] != first:
            self.handle(*packet)
        return packet[1]

    def handle(self, first: int, body: bytes) -> None:
        if first & 0xF0 == mqtt.PUBLISH:
            self.inbox.append(mqtt.message(first, body, self.version))
        elif first != mqtt.PUBREL:
            raise ConnectionError(f"unexpected packet {first:#x}: {body!r:.200}")
        if response := mqtt.response(first, body):
            self.stream.sendall(response)

    def read(self) -> Packet:
        """Returns the next packet without acknowledging it."""
        while not self.packets:
            if not (more := self.stream.recv(1 << 16)):
                raise ConnectionError("the broker closed the connection")
            packets, self.unread = mqtt.split(self.unread + more)
            self.packets += packets
        return self.packets.popleft()


def connect(port: int, client_id: str = "", version: int = 4, **options: Any) -> Client:
    """Returns a client on loopback, or raises Refused. Takes the options of mqtt.connect."""
    client = Client(dial(port), version)
    if code := client.connect(client_id, **options):
        client.stream.close()
        raise Refused(f"CONNECT of {client_id}", code)
    return client
