"""Measures logins through an HTTP source, and the cost of long lists of rules.

    scripts/benchmarks identity target/release/flockmq

Starts nodes and a slow service on loopback, and ends them.
"""

import asyncio
import multiprocessing
import random
import socket
import subprocess
import time
from contextlib import ExitStack
from multiprocessing.connection import Connection

from benches.support.sessions import subscriber
from tests.harness import TIMEOUT_S, mqtt, script
from tests.harness.client import dial, expect_bytes
from tests.harness.node import Node, start_node

ACCEPTED = mqtt.connack()
SOURCE_DELAY_S = 0.2


def serve(listener: socket.socket) -> None:
    """Allows every login, after the delay."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await reader.readuntil(b"}"):
                await asyncio.sleep(SOURCE_DELAY_S)
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        except asyncio.IncompleteReadError, OSError:
            writer.close()

    async def run() -> None:
        await (await asyncio.start_server(answer, sock=listener, backlog=4096)).serve_forever()

    asyncio.run(run())


def start(stack: ExitStack, program: str, lines: str) -> Node:
    return start_node(stack, program, lines, "max_connect_rate = 0")


def log_in(node: Node, name: str) -> socket.socket:
    """Sends the CONNECT, and reads nothing."""
    stream = dial(node.mqtt, resets=True)
    stream.sendall(mqtt.connect(name, login=(name, "feather")))
    return stream


def cached_logins(node: Node, rounds: int) -> str:
    def one_round() -> None:
        for stream in [log_in(node, f"cached-{number}") for number in range(100)]:
            with stream:
                expect_bytes(stream, ACCEPTED)

    one_round()
    began, cpu = time.monotonic(), node.cpu_seconds()
    for _ in range(rounds):
        one_round()
    seconds, cpu = time.monotonic() - began, node.cpu_seconds() - cpu
    return f"{rounds * 100 / seconds:,.0f} a second, {cpu / rounds * 1e4:.0f} µs of CPU each"


def probe(node: Node, pipe: Connection) -> None:
    """Sends messages to itself until the pipe asks for the 99th percentile of their times."""
    stream, message, times = subscriber(node, "probe", "probe"), mqtt.publish("probe"), []
    pipe.send(None)
    while not pipe.poll(0.002):
        began = time.monotonic()
        stream.sendall(message)
        expect_bytes(stream, message)
        times.append(time.monotonic() - began)
    pipe.send(sorted(times)[len(times) * 99 // 100])


async def storm(stack: ExitStack, node: Node, clients: int) -> int:
    """Connects clients that are new to the cache, and returns the refusals. A refused one retries within 0.5 s."""

    async def come(number: int) -> int:
        refusals = 0
        while True:
            stream = stack.enter_context(log_in(node, f"device-{number}"))
            stream.setblocking(False)
            if await asyncio.get_running_loop().sock_recv(stream, 4) == ACCEPTED:
                return refusals
            stream.close()
            refusals += 1
            await asyncio.sleep(random.uniform(0.1, 0.5))

    return sum(await asyncio.wait_for(asyncio.gather(*map(come, range(clients))), TIMEOUT_S))


def returning_clients(node: Node, clients: int) -> str:
    ours, theirs = multiprocessing.Pipe()
    multiprocessing.get_context("fork").Process(target=probe, args=(node, theirs), daemon=True).start()
    ours.recv()
    with ExitStack() as stack:
        began = time.monotonic()
        refusals = asyncio.run(storm(stack, node, clients))
        seconds = time.monotonic() - began
        ours.send(None)
        return f"{seconds:.1f} s, after {refusals:,} refusals; p99 of a connected client {ours.recv() * 1e3:.1f} ms"


def publish_cost(program: str, rules: int) -> str:
    """The CPU time for a message between pairs of clients. Only the last rule matches it."""
    topics = [(f"plant/{n}/#", f"site/+/{n}", f"device/%c/{n}/+")[n % 3] for n in range(rules - 1)] + ["#"]
    lines = "".join(f'[[auth.rule]]\npermission = "allow"\ntopic = ["{topic}"]\n' for topic in topics[:rules])
    with ExitStack() as stack:
        node = start(stack, program, lines)
        cpu = node.cpu_seconds()
        load = [program, "bench", "p2p", "--pairs", "50", "-q", "1", "--nodes", f"127.0.0.1:{node.mqtt}"]
        subprocess.run(load, check=True, stdout=subprocess.DEVNULL)
        return f"{(node.cpu_seconds() - cpu) / node.metric('messages_received_total') * 1e6:.2f} µs of CPU"


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--clients", type=int, default=10_000)
    arguments = parser.parse_args()
    program = arguments.program
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        multiprocessing.get_context("fork").Process(target=serve, args=(listener,), daemon=True).start()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        node = start(stack, program, f'[[auth.source]]\ntype = "http"\nurl = "{url}"')
        print("logins from the cache:", cached_logins(node, 300))
        print(f"{arguments.clients:,} clients back:", returning_clients(node, arguments.clients))
    for rules in (0, 1_000):
        print(f"a message under {rules:,} rules:", publish_cost(program, rules))


if __name__ == "__main__":
    script.run(main)
