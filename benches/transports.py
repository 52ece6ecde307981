"""Measures TLS and WebSocket beside plain TCP, in FlockMQ and in mosquitto: scripts/benchmarks transports PROGRAM

Each figure comes from a fresh broker on loopback. `flockmq bench` makes the messages, and this script carries them
through TLS or WebSocket. Only the broker's own CPU time and memory are counted.
"""

import asyncio
import json
import os
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from benches.support import SETTLE_S
from tests.harness import mqtt, script, websocket
from tests.harness.client import dial, expect_bytes
from tests.harness.ports import free_port
from tests.harness.process import Process, spawn
from tests.harness.websocket import UPGRADE

CONNECT, CONNACK, PINGREQ = mqtt.connect(), mqtt.connack(), mqtt.packet(mqtt.PINGREQ)
KINDS = ("tcp", "tls", "ws")


class Broker(NamedTuple):
    process: Process
    ports: dict[str, int]
    context: ssl.SSLContext

    def open(self, kind: str) -> socket.socket:
        return dial(self.ports[kind], timeout_s=30)

    def tls_client(self) -> socket.socket:
        stream = self.context.wrap_socket(self.open("tls"), server_hostname="localhost")
        stream.sendall(CONNECT)
        expect_bytes(stream, CONNACK)
        return stream


@contextmanager
def start(program: str, directory: Path) -> Iterator[Broker]:
    ports = {kind: free_port() for kind in KINDS}
    cert, key = directory / "server.crt", directory / "server.key"
    if program == "mosquitto":
        own = {"tcp": "", "tls": f"certfile {cert}\nkeyfile {key}\n", "ws": "protocol websockets\nsocket_domain ipv4\n"}
        config = "allow_anonymous true\nset_tcp_nodelay true\nlog_dest none\n"
        config += "user root\n" if os.geteuid() == 0 else ""
        config += "".join(f"listener {ports[kind]} 127.0.0.1\n{own[kind]}" for kind in KINDS)
        command = ["mosquitto", "-c", "config"]
    else:
        config = 'http.bind = "127.0.0.1:0"\n'
        for kind in KINDS:
            config += f'[[listener]]\ntype = "{kind}"\nbind = "127.0.0.1:{ports[kind]}"\n'
            config += f'tls = {{ cert = "{cert}", key = "{key}" }}\n' if kind == "tls" else ""
        command = [program, "serve", "--config", "config"]
    (directory / "config").write_text(config)
    with ExitStack() as stack:
        process = spawn(stack, *command, cwd=directory, stderr=subprocess.DEVNULL)
        broker = Broker(process, ports, ssl.create_default_context(cafile=directory / "ca.crt"))
        process.wait_until(broker.tls_client)
        yield broker


async def carry(broker: Broker, kind: str, near: tuple[asyncio.StreamReader, asyncio.StreamWriter]) -> None:
    """Carries one plain connection to the broker's listener of this kind."""
    context = broker.context if kind == "tls" else None
    far = await asyncio.open_connection("127.0.0.1", broker.ports[kind], ssl=context)
    if kind == "ws":
        far[1].write(UPGRADE)
        await far[0].readuntil(b"\r\n\r\n")

    async def up() -> None:
        while data := await near[0].read(65_535):
            far[1].write(websocket.frame(data) if kind == "ws" else data)
            await far[1].drain()

    async def frame() -> bytes:
        length = (await far[0].readexactly(2))[1]
        if length >= 126:
            length = int.from_bytes(await far[0].readexactly(2 if length == 126 else 8), "big")
        return await far[0].readexactly(length)

    async def down() -> None:
        while data := await (frame() if kind == "ws" else far[0].read(1 << 16)):
            near[1].write(data)
            await near[1].drain()

    # The end of the measurement cancels this task.
    with suppress(asyncio.CancelledError):
        await asyncio.gather(up(), down(), return_exceptions=True)


async def message_cost(broker: Broker, kind: str, program: str) -> float:
    """Returns CPU seconds per million messages of 50 pairs at QoS 1."""
    server = await asyncio.start_server(lambda *near: carry(broker, kind, near), "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    arguments = f"bench p2p --pairs 50 -q 1 --duration 3 --json --pid {broker.process.pid} --nodes {address}".split()
    bench = await asyncio.create_subprocess_exec(program, *arguments, stdout=subprocess.PIPE)
    result = json.loads((await bench.communicate())[0])
    server.close()
    return float(result["cost"]["broker_cpu_seconds_per_million"])


def handshakes_per_cpu_second(broker: Broker) -> float:
    count, before = 1_000, broker.process.cpu_seconds()
    for _ in range(count):
        broker.tls_client().close()
    return count / (broker.process.cpu_seconds() - before)


def idle_bytes(broker: Broker, count: int) -> float:
    before = broker.process.resident_bytes()
    with ExitStack() as streams:
        for _ in range(count):
            streams.enter_context(broker.tls_client())
        time.sleep(SETTLE_S)
        return (broker.process.resident_bytes() - before) / count


def beside_stalled_handshakes(broker: Broker) -> tuple[float, float]:
    """Returns the p99 in ms of 100 clients' connects and pings, and the bytes of each of 2,000 stalled handshakes."""
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        broker.context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    hello = outgoing.read()
    beginnings = [("tls", hello), ("tls", hello[:100]), ("ws", UPGRADE[:100]), ("ws", UPGRADE)]
    times: list[float] = []
    with ExitStack() as streams:
        before = broker.process.resident_bytes()
        honest: list[socket.socket] = []
        for number in range(2_000):
            kind, beginning = beginnings[number % len(beginnings)]
            streams.enter_context(broker.open(kind)).sendall(beginning)
            began = time.monotonic()
            if number % 20 == 0:
                honest.append(streams.enter_context(broker.tls_client()))
            else:
                honest[number % len(honest)].sendall(PINGREQ)
                honest[number % len(honest)].recv(2)
            times.append(time.monotonic() - began)
        return sorted(times)[len(times) * 99 // 100] * 1_000, (broker.process.resident_bytes() - before) / 2_000


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("--idle", type=int, default=10_000, help="the number of idle TLS connections")
    arguments = parser.parse_args()
    program = arguments.program
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        subprocess.run([program, "cert", "demo", name], check=True, stdout=subprocess.DEVNULL)
        for title, measured in (("FlockMQ", program), ("mosquitto", "mosquitto")):
            for kind in KINDS:
                with start(measured, directory) as broker:
                    cost = asyncio.run(message_cost(broker, kind, program))
                    print(f"[{title}] CPU s per million messages over {kind}: {cost:.2f}", flush=True)
            with start(measured, directory) as broker:
                print(f"[{title}] full handshakes per CPU second: {handshakes_per_cpu_second(broker):,.0f}", flush=True)
            with start(measured, directory) as broker:
                print(f"[{title}] idle TLS connection, B: {idle_bytes(broker, arguments.idle):,.0f}", flush=True)
            with start(measured, directory) as broker:
                p99, each = beside_stalled_handshakes(broker)
                print(f"[{title}] stalled handshake, B: {each:,.0f}")
                print(f"[{title}] p99 beside 2,000 stalled handshakes, ms: {p99:.1f}", flush=True)


if __name__ == "__main__":
    script.run(main)
