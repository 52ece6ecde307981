"""Measures a long queue on three nodes with data directories: scripts/benchmarks backlog PROGRAM

One offline session collects the backlog. Its node is then killed or drained, and the client reads every message at the
node that has taken over. The nodes run on loopback, and need four times the backlog in the temporary directory.
"""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, closing

from benches.support.sessions import subscriber
from tests.harness import mqtt, script
from tests.harness.checks import wait
from tests.harness.client import connect, dial, expect_bytes
from tests.harness.cluster import Cluster
from tests.harness.node import Node

WINDOW = 32
MOVE_TIMEOUT_S = 900


def start(stack: ExitStack, program: str, copy_bytes: str) -> list[Node]:
    lines = f"""mqtt = {{ max_queue = 10000000, max_queue_bytes = "64GiB" }}
        sessions = {{ max_copy_bytes = "{copy_bytes}", max_queue_memory = "256MiB", max_queued_bytes = "64GiB" }}"""
    return Cluster(stack, program, lines, durable=True).start(3, replicas=2)


def peak(node: Node) -> str:
    return f"{node.peak_mib()} MiB"


def publish_header(size: int) -> bytes:
    """Returns the bytes of a PUBLISH at QoS 1 in front of its Packet Identifier."""
    return mqtt.publish("log", bytes(size), 1)[: -size - 2]


def fill(node: Node, count: int, size: int) -> None:
    """Queues numbered messages that no store can compress."""
    subscriber(node, "archive", "log").close()
    wait(lambda: node.metric("connections") == 0)
    with closing(connect(node.mqtt, "publisher").stream) as publisher:
        for first in range(0, count, WINDOW):
            ids = range(1, 1 + min(WINDOW, count - first))
            payloads = {it: (first + it - 1).to_bytes(8, "big") + os.urandom(size - 8) for it in ids}
            publisher.sendall(b"".join(mqtt.publish("log", payloads[it], 1, packet_id=it) for it in ids))
            expect_bytes(publisher, b"".join(mqtt.ack(mqtt.PUBACK, it) for it in ids))


def read(node: Node, count: int, size: int) -> float:
    """Checks that all messages come once and in order. Returns the time at which the first came."""
    header, first_at = publish_header(size), 0.0
    with dial(node.mqtt) as archive:
        archive.sendall(mqtt.connect("archive", clean=False))
        expect_bytes(archive, mqtt.connack(session_present=True))
        with archive.makefile("rb") as stream:
            for number in range(count):
                found, packet_id, payload = stream.read(len(header)), stream.read(2), stream.read(size)
                if (found, payload[:8]) != (header, number.to_bytes(8, "big")):
                    sys.exit(f"message {number} is missing")
                first_at = first_at or time.monotonic()
                archive.sendall(mqtt.packet(mqtt.PUBACK, packet_id))
    return first_at


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--megabytes", type=int, default=5_000, help="the size of the backlog")
    parser.add_argument("--size", type=int, default=10_000, help="the bytes of each payload")
    parser.add_argument("--max-copy-bytes", default="32MiB", help="the value of sessions.max_copy_bytes")
    parser.add_argument("--drain", action="store_true", help="drain the node instead of killing it")
    arguments = parser.parse_args()
    if not 8 <= arguments.size <= arguments.megabytes * 1_000_000:
        parser.error("--size must be at least 8, and at most the backlog")
    program, count = arguments.program, arguments.megabytes * 1_000_000 // arguments.size
    with ExitStack() as stack:
        owner, *others = start(stack, program, arguments.max_copy_bytes)
        began = time.monotonic()
        fill(owner, count, arguments.size)
        wait(owner.has_replicas, MOVE_TIMEOUT_S)
        heir = max(others, key=lambda node: node.metric("replica_sessions"))
        print(f"queueing {count:,} messages: {time.monotonic() - began:.1f} s")
        print(f"peak memory while queueing: {peak(owner)} at the owner, {peak(heir)} at the standby", flush=True)
        began = time.monotonic()
        if arguments.drain:
            command = f"cluster drain --node 127.0.0.1:{owner.http} --timeout {MOVE_TIMEOUT_S}".split()
            subprocess.run([program, *command], check=True, stdout=subprocess.DEVNULL)
            heir = max(others, key=lambda node: node.metric("sessions"))
        else:
            owner.send_signal(signal.SIGKILL)
        first_at = read(heir, count, arguments.size)
        print(f"first message at the new owner after: {first_at - began:.1f} s")
        print(f"last message after: {time.monotonic() - began:.1f} s")
        others.remove(heir)
        print(f"peak memory after the delivery: {peak(heir)} at the new owner, {peak(others[0])} at its standby")


if __name__ == "__main__":
    script.run(main)
