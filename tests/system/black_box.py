"""Compares the answers of the black box with what the clients recorded, under faults at random.

Each round publishes to three nodes while nodes are killed or paused and subscribers lose their connections, move, stop
acknowledging or start clean. Then it asks for every message of the round. An answer is one subscriber's state for one
message. The exit code is 0 if no answer is wrong.

    tests/system/run black-box target/release/flockmq --answers 1000000 --seed 1
"""

import asyncio
import json
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import Any

from tests.harness import mqtt, script
from tests.harness.cluster import Cluster
from tests.harness.node import Node

TOPICS = 3
PUBLISHERS = 3
FAULTS_PER_ROUND = 12
QUEUE = 300
# Nothing arrives for so long before the round's messages are asked for.
QUIET_S = 1.5


@dataclass
class Client:
    """An MQTT 3.1.1 client that records each message before it acknowledges it."""

    name: str
    topic_filter: str = ""
    qos: int = 0
    is_persistent: bool = False
    received: set[int] = field(default_factory=set)
    transport: asyncio.Transport | None = None
    buffer: bytes = b""
    # The acknowledgements that are held back; None while the client acknowledges.
    held: bytes | None = None
    is_ready: bool = False
    node_name: str = ""
    # The times of the last CONNACK and the last PUBLISH.
    connected_at: float = 0.0
    heard_at: float = 0.0

    async def connect(self, node: Node, is_clean: bool = False) -> None:
        self.cut()
        self.node_name = node.name
        with suppress(OSError):
            loop = asyncio.get_running_loop()
            self.transport, _ = await loop.create_connection(lambda: Line(self), "127.0.0.1", node.mqtt)
            self.transport.write(mqtt.connect(self.name, clean=is_clean or not self.is_persistent))
            if self.topic_filter:
                self.transport.write(mqtt.subscribe([self.topic_filter], self.qos))

    def cut(self) -> None:
        if self.transport:
            self.transport.abort()
        self.transport, self.buffer, self.held, self.is_ready = None, b"", None, False

    def release(self) -> None:
        if self.transport and self.held:
            self.transport.write(self.held)
        self.held = None

    def on_bytes(self, data: bytes) -> None:
        packets, self.buffer = mqtt.split(self.buffer + data)
        answers = [self.on_packet(*packet) for packet in packets]
        if self.held is not None:
            self.held += b"".join(answers)
        elif self.transport:
            self.transport.write(b"".join(answers))

    def on_packet(self, first: int, body: bytes) -> bytes:
        if first == mqtt.CONNACK:
            self.is_ready, self.connected_at = body[1] == 0, time.time()
        if first & 0xF0 == mqtt.PUBLISH:
            self.received.add(int(mqtt.message(first, body).payload))
            self.heard_at = time.time()
        return mqtt.response(first, body)


class Line(asyncio.Protocol):
    """One connection of a client."""

    def __init__(self, client: Client) -> None:
        self.client = client

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        if self.client.transport is self.transport:
            self.client.on_bytes(data)

    def connection_lost(self, _error: Exception | None) -> None:
        if self.client.transport is self.transport:
            self.client.cut()


def subscribers() -> Iterator[Client]:
    for topic in range(TOPICS):
        for copy in range(2):
            for qos, is_persistent in [(0, False), (1, False), (0, True), (1, True), (2, True)]:
                name = f"s{topic}-{copy}-q{qos}{'p' if is_persistent else ''}"
                yield Client(name, f"t/{topic}", qos, is_persistent)
    for member in range(4):
        yield Client(f"member{member}", "$share/g/t/+", 1, member % 2 == 0)


class Run:
    def __init__(self, cluster: Cluster, seed: int, rate: int) -> None:
        self.cluster, self.chance, self.rate = cluster, random.Random(seed), rate
        self.faulty: Node | None = None
        self.subscribers = {client.name: client for client in subscribers()}
        self.publishers = [Client(f"publisher{number}") for number in range(PUBLISHERS)]
        self.published = 0
        self.counts: Counter[str] = Counter()
        self.slowest_s = 0.0

    def any_node(self) -> Node:
        return self.chance.choice([node for node in self.cluster.nodes if node is not self.faulty])

    async def fail(self, node: Node, is_killed: bool, seconds: float) -> None:
        self.faulty = node
        if is_killed:
            node.kill()
            await asyncio.sleep(seconds)
            node.start()
        else:
            with node.paused():
                await asyncio.sleep(seconds)
        self.faulty = None

    async def publish(self, seconds: float) -> None:
        """Publishes the round's messages. The payload is the message's number."""
        for _ in range(int(seconds * 50)):
            for publisher in self.publishers:
                if not publisher.transport:
                    await publisher.connect(self.any_node())
                for _ in range(self.rate // 50 // PUBLISHERS if publisher.is_ready else 0):
                    self.published += 1
                    qos, topic = self.chance.choice([0, 1, 1, 2]), f"t/{self.chance.randrange(TOPICS)}"
                    payload, packet_id = b"%d" % self.published, self.published % 65_535 + 1
                    if publisher.transport:
                        publisher.transport.write(mqtt.publish(topic, payload, qos, packet_id=packet_id))
            await asyncio.sleep(0.02)

    async def disturb(self, seconds: float) -> None:
        """Makes the round's faults: at most one of a node, and several of subscribers."""
        failures, node_fault = [], self.chance.choice(["kill", "pause", "none"])
        node_turn = self.chance.randrange(FAULTS_PER_ROUND)
        for turn in range(FAULTS_PER_ROUND):
            await asyncio.sleep(seconds / FAULTS_PER_ROUND)
            if turn == node_turn and node_fault != "none":
                failure = self.fail(self.any_node(), node_fault == "kill", self.chance.uniform(0.2, 5))
                failures.append(asyncio.create_task(failure))
                self.counts[f"fault: {node_fault} of a node"] += 1
            client = self.chance.choice(list(self.subscribers.values()))
            fault = self.chance.choice(["cut", "move", "move", "no acknowledgements", "clean start"])
            self.counts[f"fault: {fault}"] += 1
            if fault == "cut":
                client.cut()
            elif fault == "no acknowledgements":
                client.held = client.held or b""
            else:
                await client.connect(self.any_node(), is_clean=fault == "clean start")
        await asyncio.gather(*failures)

    async def settle(self) -> None:
        await asyncio.to_thread(self.cluster.wait_converged)
        began = time.time()
        while time.time() < max(began, *(it.heard_at for it in self.subscribers.values())) + QUIET_S:
            await asyncio.sleep(0.1)

    async def get(self, path: str) -> Any:
        return json.loads(await asyncio.to_thread(self.any_node().get, path))

    async def check(self, first: int) -> None:
        """Asks for the messages from this number on, newest first."""
        after: str | None = ""
        listed: set[int] = set()
        while after is not None:
            page = await self.get(f"/api/v1/messages?topic=t/%2B&limit=500{after and '&after=' + after}")
            messages = [it for it in page["messages"] if first <= int(it["payload"])]
            for message in messages:
                listed.add(int(message["payload"]))
                await self.check_message(message)
            after = page["next"] if messages or not page["messages"] else None
            for message in messages[:1]:
                began = time.monotonic()
                await self.get(f"/api/v1/messages/{message['id']}")
                self.slowest_s = max(self.slowest_s, time.monotonic() - began)
        received = {number for it in self.subscribers.values() for number in it.received if first <= number}
        self.counts["messages found"] += len(listed)
        self.counts["messages received, whose records died with a node"] += len(received - listed)

    async def check_message(self, message: Any) -> None:
        # A late delivery can overtake an answer, so a wrong answer is asked for once more, with the clients at rest.
        if list(self.errors(message)):
            await self.settle()
            self.counts["messages asked for again"] += 1
            message = (await self.get(f"/api/v1/messages/{message['id']}"))["messages"][0]
        for error in self.errors(message):
            self.counts["WRONG"] += 1
            if self.counts["WRONG"] <= 10:
                print(f"wrong: {error}: {json.dumps(message)}", file=sys.stderr)
        for answer in message["subscribers"]:
            self.counts["answers"] += 1
            self.counts[f"answer: {answer['state']} {answer['reason'] or ''}".strip()] += 1
        self.counts["messages marked incomplete"] += not message["complete"]

    def errors(self, message: Any) -> Iterator[str]:
        number, answers = int(message["payload"]), {it["client"]: it for it in message["subscribers"]}
        for name, client in self.subscribers.items():
            has_it, answer = number in client.received, answers.get(name)
            if answer is None:
                if has_it and message["complete"]:
                    yield f"{name} has it and is not listed"
                continue
            state, is_served = answer["state"], client.is_ready and client.held is None
            if state == "delivered" and not has_it:
                yield f"{name} does not have it"
            # QoS 0 has no acknowledgement, so a message can end with its connection. A node that was paused also
            # writes to connections that their clients have given up meanwhile.
            has_lasted = client.node_name == answer["node"] and client.connected_at < answer["at_ms"] / 1_000
            if state == "sent" and not has_it and is_served and has_lasted:
                yield f"{name} does not have it, and its connection has lasted"
            if state == "waiting" and is_served:
                yield f"nothing can wait for {name}, which is connected and idle"
            if state != "unknown" and has_it and not answer["was_sent"] and message["complete"]:
                yield f"{name} has it although it was never sent"

    async def round(self, seconds: float) -> None:
        for client in self.subscribers.values():
            client.release()
            if not client.is_ready:
                await client.connect(self.any_node())
        await self.settle()
        first = self.published + 1
        await asyncio.gather(self.publish(seconds), self.disturb(seconds))
        await self.settle()
        await self.check(first)


async def main() -> int:
    parser = script.parser(__doc__)
    parser.add_argument("--answers", type=int, default=1_000_000, help="answers to compare")
    parser.add_argument("--seed", type=int, default=1, help="chooses the faults")
    parser.add_argument("--rate", type=int, default=900, help="messages a second")
    parser.add_argument("--seconds", type=float, default=6, help="length of a round's publishing")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        cluster = Cluster(stack, arguments.program, f"mqtt.max_queue = {QUEUE}", durable=True)
        cluster.start(3)
        run = Run(cluster, arguments.seed, arguments.rate)
        await run.settle()
        while run.counts["answers"] < arguments.answers and not run.counts["WRONG"]:
            before = run.counts["answers"]
            await run.round(arguments.seconds)
            if run.counts["answers"] == before:
                raise RuntimeError("a round gave no answer")
    for name, count in sorted(run.counts.items()):
        print(f"{count:>9}  {name}")
    print(f"{run.counts['WRONG']} wrong; the slowest question for one message took {run.slowest_s:.3f} s")
    return 1 if run.counts["WRONG"] else 0


if __name__ == "__main__":
    script.run(lambda: asyncio.run(main()))
