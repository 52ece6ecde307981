"""Nodes on loopback and raw MQTT 3.1.1 packets, for the benchmark scripts."""

import os
import random
import socket
import struct
import subprocess
import time
import urllib.request
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

PATIENCE_S = 60
CONNECTING_MAX = 400


class Node(NamedTuple):
    pid: int
    mqtt: int
    http: int

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self) -> int:
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def get(self, path: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{self.http}{path}", timeout=PATIENCE_S) as answer:
            return str(answer.read().decode())

    def metric(self, name: str) -> float:
        lines = self.get("/metrics").splitlines()
        return sum(
            float(line.split()[-1]) for line in lines if line.startswith((f"flockmq_{name} ", f"flockmq_{name}{{"))
        )

    def client(self, name: str, topic: str) -> socket.socket:
        """Connects with a persistent session, and subscribes to the topic at QoS 1."""
        stream = socket.socket()
        stream.connect(("127.0.0.1", self.mqtt))
        stream.settimeout(PATIENCE_S)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Closed with a reset, so that no port is left waiting.
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connect = packet(0x10, text("MQTT") + b"\x04\x00\x00\x00" + text(name))
        stream.sendall(connect + packet(0x82, b"\x00\x01" + text(topic) + b"\x01"))
        return stream


def text(value: str) -> bytes:
    return len(value).to_bytes(2, "big") + value.encode()


def packet(first_byte: int, body: bytes) -> bytes:
    header, length = [first_byte], len(body)
    while length >= 0x80:
        header.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*header, length]) + body


def expect(stream: socket.socket, expected: bytes) -> None:
    received = b""
    while len(received) < len(expected) and (more := stream.recv(len(expected) - len(received))):
        received += more
    if received != expected:
        raise ConnectionError(f"{received!r} in place of {expected!r}")


def expect_subscribed(stream: socket.socket) -> None:
    expect(stream, b"\x20\x02\x00\x00\x90\x03\x00\x01\x01")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def free_ports(count: int) -> int:
    """Returns the first of several free ports in a row. No outgoing connection takes one while its server restarts."""
    while True:
        first = random.randrange(20_000, 30_000)
        with suppress(OSError):
            for port in range(first, first + count):
                socket.create_server(("127.0.0.1", port)).close()
            return first


def wait(is_done: Callable[[], bool], patience_s: float = PATIENCE_S, pause_s: float = 0.05) -> float:
    """Returns the seconds until the condition holds."""
    began = time.monotonic()
    while time.monotonic() < began + patience_s:
        with suppress(OSError):
            if is_done():
                return time.monotonic() - began
        time.sleep(pause_s)
    raise TimeoutError("the nodes did not get there")


def spawn(stack: ExitStack, program: str, config: Path, lines: str, listener_lines: str = "") -> Node:
    """Starts a node with these top-level lines. It is killed when the stack closes."""
    mqtt = http = free_port()
    while http == mqtt:
        http = free_port()
    config.write_text(
        f'node.name = "{config.stem}"\nhttp.bind = "127.0.0.1:{http}"\n{lines}\n'
        f'[[listener]]\nbind = "127.0.0.1:{mqtt}"\n{listener_lines}\n'
    )
    command = [program, "serve", "--config", str(config)]
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    stack.callback(process.kill)
    return Node(process.pid, mqtt, http)


def add_sessions(node: Node, sessions: int) -> None:
    """Creates offline sessions, each with one subscription."""
    waiting: deque[socket.socket] = deque()
    for number in range(sessions):
        waiting.append(node.client(f"device-{number}", f"devices/{number}/#"))
        while len(waiting) > (CONNECTING_MAX if number + 1 < sessions else 0):
            with waiting.popleft() as stream:
                expect_subscribed(stream)
