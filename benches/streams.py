"""Measures a stream on one node with a synced disk: scripts/benchmarks streams BINARY [--only PART]

replay   messages of 100 bytes a second that one reader gets at QoS 0
large    on a stream of --size-mb in messages of 1 KB: the time from SUBSCRIBE to the first message at random offsets,
         the node's peak memory with --readers at such offsets, and the time until it is readable after a kill
disk     the largest size of the data directory while ten times --max-mib pass through a stream with that limit;
         fails beyond the margin that docs/streams.md states

Payloads are random, so the store cannot compress them. The data is kept below target, because /tmp may be in memory.
"""

import argparse
import os
import random
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from tests.harness import ROOT, TIMEOUT_S, mqtt, script
from tests.harness.checks import expect, wait
from tests.harness.client import Client, connect
from tests.harness.node import Node, start_node
from tests.harness.process import scratch

PARTS = ("replay", "large", "disk")
MIB = 1 << 20
DISK_MARGIN_MIB = 768
WINDOW = 100
SEEKS = 200
TOPIC = "sensors/bench"


def expect_packet(client: Client, kind: int) -> bytes:
    first, body = client.read()
    expect("the next packet", first, kind)
    return body


def publish(client: Client, count: int, size: int) -> Iterator[int]:
    """Publishes at QoS 1, a window at a time. Yields the time before each window, in microseconds."""
    for first in range(0, count, WINDOW):
        yield time.time_ns() // 1_000
        ids = range(1, 1 + min(WINDOW, count - first))
        packets = (mqtt.publish(TOPIC, random.randbytes(size), 1, packet_id=it, version=5) for it in ids)
        client.stream.sendall(b"".join(packets))
        if any(b"\x80" <= expect_packet(client, mqtt.PUBACK)[2:3] for _ in ids):
            raise ConnectionError("a message was refused")


def subscribe(client: Client, offset: int) -> None:
    client.subscribe("$stream/bench", 0, mqtt.user_property("stream-offset", str(offset)))
    expect("messages before the SUBACK", len(client.inbox), 0)


def skip(client: Client, count: int) -> None:
    """Reads at least so many messages. They are counted by their topic, since parsing would be the bottleneck."""
    mark, rest, count = mqtt.field(TOPIC), client.unread, count - len(client.packets)
    while 0 < (count := count - rest.count(mark)):
        if not (more := client.stream.recv(MIB)):
            raise ConnectionError(f"closed with {count} messages to come")
        rest = rest[1 - len(mark) :] + more


class Run:
    """The node and the clients of one measurement."""

    def __init__(self, stack: ExitStack, program: str, max_mib: int) -> None:
        lines = f"durability = 'sync'\n[[stream]]\nname = 'bench'\nsource = 'sensors/#'\nmax_bytes = '{max_mib}MiB'"
        self.node = start_node(stack, program, lines, directory=scratch(stack, ROOT / "target"), durable=True)
        self.clients = stack.enter_context(ExitStack())
        self.wait_stored(0)

    def client(self) -> Client:
        client = connect(self.node.mqtt, version=5)
        self.clients.callback(client.stream.close)
        return client

    def wait_stored(self, count: int) -> None:
        def is_stored() -> bool:
            stream = self.node.api("streams")["streams"][0]
            return bool(stream["ready"] and count <= stream["next_position"])

        wait(is_stored, 10 * TIMEOUT_S)

    def fill(self, count: int, size: int) -> list[int]:
        """Stores the messages, and returns offsets that are spread evenly over them."""
        offsets = list(publish(self.client(), count, size))
        self.wait_stored(count)
        return offsets

    def disk_mib(self) -> int:
        blocks = 0
        for folder, _, names in os.walk(self.node.data):
            for name in names:
                with suppress(FileNotFoundError):
                    blocks += Path(folder, name).stat().st_blocks
        return blocks * 512 // MIB


def replay(run: Run, messages: int) -> str:
    run.fill(messages, 100)
    reader, began, cpu_before = run.client(), time.monotonic(), run.node.cpu_seconds()
    subscribe(reader, 0)
    skip(reader, messages)
    rate, cpu = messages / (time.monotonic() - began), run.node.cpu_seconds() - cpu_before
    return f"replay of {messages:,} messages: {rate:,.0f} a second, {cpu * 1e6 / messages:.2f} CPU s per million"


def seek_ms(node: Node, offset: int) -> float:
    reader, began = connect(node.mqtt, version=5), time.monotonic()
    with closing(reader.stream):
        subscribe(reader, offset)
        expect_packet(reader, mqtt.PUBLISH)
        return (time.monotonic() - began) * 1_000


def large(run: Run, megabytes: int, readers: int) -> str:
    offsets = run.fill(megabytes * 1_000, 1_000)
    written_mib = run.node.peak_mib()
    seeks = [seek_ms(run.node, random.choice(offsets)) for _ in range(SEEKS)]
    clients = [run.client() for _ in range(readers)]
    for client in clients:
        subscribe(client, random.choice(offsets))
    for client in clients:
        skip(client, WINDOW)
    read_mib = run.node.peak_mib()
    run.clients.close()
    run.node.kill()
    began = time.monotonic()
    run.node.start()
    run.wait_stored(0)
    return (
        f"peak memory while {megabytes:,} MB are written: {written_mib} MiB\n"
        f"peak memory with {readers:,} readers: {read_mib} MiB\n"
        f"first message from a random offset, median: {statistics.median(seeks):.1f} ms\n"
        f"the same, worst of {SEEKS}: {max(seeks):.1f} ms\n"
        f"from a kill until it is readable: {time.monotonic() - began:.1f} s"
    )


def disk(run: Run, max_mib: int) -> str:
    size = 16 << 10
    count = 10 * max_mib * MIB // size
    peak = max(run.disk_mib() for _ in publish(run.client(), count, size))
    run.wait_stored(count)
    peak, allowed = max(peak, run.disk_mib()), 3 * max_mib + DISK_MARGIN_MIB
    result = f"disk: at most {peak} MiB for a limit of {max_mib} MiB; {allowed} MiB are allowed"
    if allowed < peak:
        sys.exit(result)
    return result


def positive(value: str) -> int:
    if int(value) < 1:
        raise argparse.ArgumentTypeError("expected 1 or more")
    return int(value)


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--only", action="append", choices=PARTS, help="run this part; may be repeated")
    parser.add_argument("--messages", type=positive, default=2_000_000, help="the messages of the part replay")
    parser.add_argument("--size-mb", type=positive, default=5_000, help="the payloads of the part large")
    parser.add_argument("--readers", type=positive, default=1_000, help="the readers of the part large")
    parser.add_argument("--max-mib", type=positive, default=256, help="max_bytes in the part disk")
    arguments = parser.parse_args()
    for part in arguments.only or PARTS:
        with ExitStack() as stack:
            run = Run(stack, arguments.program, arguments.max_mib if part == "disk" else 1 << 20)
            if part == "replay":
                result = replay(run, arguments.messages)
            elif part == "large":
                result = large(run, arguments.size_mb, arguments.readers)
            else:
                result = disk(run, arguments.max_mib)
            print(result, flush=True)


if __name__ == "__main__":
    script.run(main)
