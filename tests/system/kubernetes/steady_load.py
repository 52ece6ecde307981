"""Persistent MQTT 3.1.1 clients that reconnect through a Service, and a record of what they were promised and got."""

import itertools
import random
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from tests.harness import mqtt
from tests.harness.checks import Failure, expect
from tests.harness.client import Client, dial, expect_bytes
from tests.system.kubernetes.control_plane import wait

USER, PASSWORD = "fin", "feathers"
TOPIC = "load"
PUBLISHERS, SUBSCRIBERS = 2, 8
PUBLISH_PAUSE_S, RECONNECT_PAUSE_S = 0.2, 0.5
# A connection that is silent for this long is opened anew, as after a missed Keep Alive.
SILENCE_S = 15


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
            wait("all messages arrive", lambda: not any(lost().values()), timeout_s=60)
        if any(lost().values()) or self.sessions_missed:
            raise Failure(f"lost messages: {lost()}; connected without their sessions: {self.sessions_missed}")
        self.asleep = self.sleepers
        repeats = sum(got[number] - 1 for got in self.received.values() for number in promised)
        return f"{len(promised)} messages acknowledged, none lost, {repeats} deliveries repeated"

    def start(self, kind: str, count: int, work: Callable[[Client, str], None]) -> None:
        for number in range(count):
            threading.Thread(target=self.reconnect, args=(f"{kind}-{number}", work), daemon=True).start()

    def reconnect(self, name: str, work: Callable[[Client, str], None]) -> None:
        while not self.stopped.wait(RECONNECT_PAUSE_S):
            if name in self.asleep or not (addresses := self.addresses()):
                continue
            with suppress(OSError), dial(1883, random.choice(addresses), SILENCE_S) as stream:
                client = Client(stream)
                if client.connect(name, clean=False, login=(USER, PASSWORD)):
                    continue
                if name in self.received and not client.session_present:
                    self.sessions_missed.append(name)
                work(client, name)

    def publish(self, client: Client, _name: str) -> None:
        while not self.stopped.wait(PUBLISH_PAUSE_S):
            number = next(self.numbers)
            packet_id = number % 0xFFFF + 1
            client.stream.sendall(mqtt.publish(TOPIC, b"%d" % number, 1, packet_id=packet_id))
            expect_bytes(client.stream, mqtt.ack(mqtt.PUBACK, packet_id))
            self.acknowledged.append(number)

    def receive(self, client: Client, name: str) -> None:
        """Subscribes only once, so that a lost subscription shows."""
        if name not in self.received:
            client.subscribe(TOPIC, 1)
            self.received[name] = Counter()
        while name not in self.asleep and not self.stopped.is_set():
            packet = client.read()
            message = mqtt.message(*packet)
            expect("topic and QoS", (message.topic, message.qos), (TOPIC, 1))
            self.received[name][int(message.payload)] += 1
            client.stream.sendall(mqtt.response(*packet))
