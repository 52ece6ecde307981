"""An MQTT 5 client over TLS that reconnects and retransmits, as client libraries do."""

import asyncio
import random
import ssl
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from tests.harness import mqtt
from tests.harness.mqtt import Message

KEEP_ALIVE_S = 10
RESPONSE_TIMEOUT_S = 15
PASSWORD = "secret"
DUP = 0x08


@dataclass
class Endpoint:
    """The load balancer, and what all clients have experienced there."""

    port: int
    tls: ssl.SSLContext
    events: Counter[str] = field(default_factory=Counter)
    lost_sessions: list[str] = field(default_factory=list)


class Session:
    """Has one request in flight at a time. `talk` is the client's behaviour during a connection."""

    def __init__(
        self,
        endpoint: Endpoint,
        name: str,
        user: str,
        topic_filter: str,
        on_message: Callable[[bytes], None],
        qos: int = 1,
        properties: bytes = b"",
        expiry_s: int = 86_400,
    ) -> None:
        self.endpoint, self.name, self.user, self.expiry_s = endpoint, name, user, expiry_s
        self.subscription, self.on_message = mqtt.subscribe([topic_filter], qos, 1, properties, 5), on_message
        self.will: Message | None = None
        self.is_subscribed = self.is_connected = False
        self.packet_id = 1
        # The PUBLISH or PUBREL that awaits its response, and what to call when the flow is complete.
        self.in_flight: tuple[bytes, Callable[[], None]] | None = None
        self.unreleased: set[int] = set()

    async def run(self) -> None:
        while True:
            await self.stay()

    async def stay(self) -> None:
        """Reconnects until `talk` returns."""
        while not await self.attempt():
            await asyncio.sleep(random.uniform(0.2, 2))

    async def attempt(self) -> bool:
        try:
            opening = asyncio.open_connection("127.0.0.1", self.endpoint.port, ssl=self.endpoint.tls)
            reader, self.writer = await asyncio.wait_for(opening, RESPONSE_TIMEOUT_S)
        except OSError:
            self.endpoint.events["failed attempts"] += 1
            return False
        self.responses: asyncio.Queue[mqtt.Packet | None] = asyncio.Queue()
        reading = asyncio.create_task(self.read(reader))
        try:
            await self.connect()
            await self.talk()
            return True
        except OSError:
            self.endpoint.events["broken connections" if self.is_connected else "failed attempts"] += 1
            return False
        finally:
            self.is_connected = False
            self.writer.transport.abort()
            await reading

    async def connect(self) -> None:
        login, expiry = (self.user, PASSWORD), mqtt.session_expiry(self.expiry_s)
        connack = await self.request(mqtt.connect(self.name, False, login, self.will, KEEP_ALIVE_S, expiry, 5))
        if connack[1]:
            self.endpoint.events[f"CONNACK {connack[1]:#x}"] += 1
            raise ConnectionRefusedError
        self.endpoint.events["connections"] += 1
        if self.is_subscribed and not connack[0] and self.expiry_s:
            self.endpoint.lost_sessions.append(self.name)
            self.is_subscribed = False
        if not self.is_subscribed:
            if (code := (await self.request(self.subscription))[-1]) >= 0x80:
                self.endpoint.events[f"SUBACK {code:#x}"] += 1
                raise ConnectionRefusedError
            self.is_subscribed = True
        self.is_connected = True
        await self.complete_flow()

    async def talk(self) -> None:
        while True:
            await self.ping()
            await asyncio.sleep(1)

    async def ping(self) -> None:
        await self.request(mqtt.packet(mqtt.PINGREQ))

    async def disconnect(self) -> None:
        self.writer.write(mqtt.packet(mqtt.DISCONNECT))
        await asyncio.wait_for(self.responses.get(), RESPONSE_TIMEOUT_S)

    async def publish(self, message: Message, on_acknowledged: Callable[[], None] = lambda: None) -> None:
        self.packet_id = self.packet_id % 0xFFFE + 2
        self.in_flight = mqtt.publish(*message, packet_id=self.packet_id, version=5), on_acknowledged
        await self.complete_flow()

    async def complete_flow(self) -> None:
        while self.in_flight:
            packet, on_acknowledged = self.in_flight
            is_publish = packet[0] & 0xF0 == mqtt.PUBLISH
            if is_publish:
                self.in_flight = bytes([packet[0] | DUP]) + packet[1:], on_acknowledged
            body = await self.request(packet)
            self.in_flight = None
            if is_publish and body[2:3] >= b"\x80":
                self.endpoint.events[f"PUBLISH refused with {body[2]:#x}"] += 1
            elif is_publish:
                on_acknowledged()
                if packet[0] & 6 == 4:
                    self.in_flight = mqtt.packet(mqtt.PUBREL, body[:2]), on_acknowledged

    async def request(self, packet: bytes) -> bytes:
        self.writer.write(packet)
        response = await asyncio.wait_for(self.responses.get(), RESPONSE_TIMEOUT_S)
        if response is None or response[0] == mqtt.DISCONNECT:
            raise ConnectionResetError
        return response[1]

    async def read(self, reader: asyncio.StreamReader) -> None:
        unread = b""
        with suppress(OSError):
            while more := await reader.read(1 << 16):
                packets, unread = mqtt.split(unread + more)
                acknowledgements = b"".join(self.handle(*it) for it in packets)
                if acknowledgements and not self.writer.is_closing():
                    self.writer.write(acknowledgements)
        self.responses.put_nowait(None)

    def handle(self, first: int, body: bytes) -> bytes:
        if first == mqtt.PUBREL:
            self.unreleased.discard(mqtt.packet_id(first, body))
        elif first & 0xF0 != mqtt.PUBLISH:
            self.responses.put_nowait((first, body))
            return b""
        elif (message := mqtt.message(first, body, 5)).qos < 2:
            self.on_message(message.payload)
        elif (packet_id := mqtt.packet_id(first, body)) not in self.unreleased:
            self.unreleased.add(packet_id)
            self.on_message(message.payload)
        return mqtt.response(first, body)
