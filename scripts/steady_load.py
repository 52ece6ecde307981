"""Persistent MQTT 3.1.1 clients that reconnect through a Service, and a record of what they were promised and got."""

import itertools
import random
import socket
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from control_plane import Failure, wait
from loopback import expect, packet, text

USER, PASSWORD = "fin", "feathers"
TOPIC = "load"
PUBLISHERS, SUBSCRIBERS = 2, 8
PUBLISH_PAUSE_S, RECONNECT_PAUSE_S = 0.2, 0.5
# A connection that is silent for this long is opened anew, as after a missed Keep Alive.
SILENCE_S = 15


def read(stream: socket.socket, count: int) -> bytes:
    received = b""
    while len(received) < count:
        if not (more := stream.recv(count - len(received))):
            raise ConnectionError("closed")
        received += more
    return received


def log_in(stream: socket.socket, name: str, is_anonymous: bool = False) -> tuple[bool, int]:
    """Returns Session Present and the return code."""
    flags, login = (0, b"") if is_anonymous else (0xC0, text(USER) + text(PASSWORD))
    stream.sendall(packet(0x10, text("MQTT") + bytes([4, flags, 0, 0]) + text(name) + login))
    connack = read(stream, 4)
    return bool(connack[2]), connack[3]


class Load:
    """Every subscriber gets every message at QoS 1. Half of them are offline except during `verify`."""

    def __init__(self, addresses: Callable[[], list[str]]) -> None:
        self.addresses, self.numbers = addresses, itertools.count()
        self.acknowledged: list[int] = []
        self.received: dict[str, Counter[int]] = {}
        self.sessions_missed: list[str] = []
        self.sleepers = {f"subscriber-{number}" for number in range(0, SUBSCRIBERS, 2)}
        self.asleep: set[str] = set()
        self.stopped = threading.Event()
        self.start("subscriber", SUBSCRIBERS, self.receive)
        wait("all clients have subscribed", lambda: len(self.received) == SUBSCRIBERS)
        self.start("publisher", PUBLISHERS, self.publish)

    def verify(self) -> str:
        """Waits for further messages, and until every subscriber has all that were acknowledged."""
        self.asleep, goal = set(), len(self.acknowledged) + 10
        wait("further messages are acknowledged", lambda: goal <= len(self.acknowledged))
        promised = set(self.acknowledged)

        def lost() -> dict[str, list[int]]:
            return {name: sorted(promised.difference(got.copy())) for name, got in self.received.items()}

        with suppress(Failure):
            wait("all messages arrive", lambda: not any(lost().values()), patience_s=60)
        if any(lost().values()) or self.sessions_missed:
            raise Failure(f"lost messages: {lost()}; connected without their sessions: {self.sessions_missed}")
        self.asleep = self.sleepers
        repeats = sum(got[number] - 1 for got in self.received.values() for number in promised)
        return f"{len(promised)} messages acknowledged, none lost, {repeats} deliveries repeated"

    def start(self, kind: str, count: int, work: Callable[[socket.socket, str], None]) -> None:
        for number in range(count):
            threading.Thread(target=self.reconnect, args=(f"{kind}-{number}", work), daemon=True).start()

    def reconnect(self, name: str, work: Callable[[socket.socket, str], None]) -> None:
        while not self.stopped.wait(RECONNECT_PAUSE_S):
            if name in self.asleep or not (addresses := self.addresses()):
                continue
            with suppress(OSError), socket.create_connection((random.choice(addresses), 1883), SILENCE_S) as stream:
                has_session, refusal = log_in(stream, name)
                if refusal:
                    continue
                if name in self.received and not has_session:
                    self.sessions_missed.append(name)
                work(stream, name)

    def publish(self, stream: socket.socket, _name: str) -> None:
        while not self.stopped.wait(PUBLISH_PAUSE_S):
            number = next(self.numbers)
            identifier = (number % 0xFFFF + 1).to_bytes(2, "big")
            stream.sendall(packet(0x32, text(TOPIC) + identifier + str(number).encode()))
            expect(stream, packet(0x40, identifier))
            self.acknowledged.append(number)

    def receive(self, stream: socket.socket, name: str) -> None:
        """Subscribes only once, so that a lost subscription shows."""
        if name not in self.received:
            stream.sendall(packet(0x82, b"\x00\x01" + text(TOPIC) + b"\x01"))
            expect(stream, b"\x90\x03\x00\x01\x01")
            self.received[name] = Counter()
        while name not in self.asleep and not self.stopped.is_set():
            body = read(stream, read(stream, 2)[1]).removeprefix(text(TOPIC))
            self.received[name][int(body[2:])] += 1
            stream.sendall(packet(0x40, body[:2]))
