"""The load of scripts/benchmarks devices: processes that each play many devices with raw MQTT 3.1.1 packets.

A device has a persistent session and a QoS 1 subscription to its own topic. Devices connect in groups, each group to
the next node. A device publishes to its partner in the next group, so that messages cross nodes and both ends are in
one process, which counts them.
"""

import math
import multiprocessing
import os
import select
import signal
import socket
import struct
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import NamedTuple

from tests.harness import TIMEOUT_S, mqtt
from tests.harness.client import NO_LINGER

# A process sends the messages that are due, and reads its sockets, at this interval.
TURN_S = 0.2
BATCH_MAX_S = 2
RETRY_S = 1
# A process sends nothing new while so many messages are under way, and nothing later than this after a phase's end.
UNDER_WAY_MAX = 3_000
LATE_S = 5
# A wait ends after TIMEOUT_S without a packet, or after this time.
WAIT_MAX_S = 180
KEEP_ALIVE_S = 65_535
# The number of a message, padded to 64 bytes.
PAYLOAD = struct.Struct("!I60x")
IP_BIND_ADDRESS_NO_PORT = 24


class Plan(NamedTuple):
    """The devices of one process."""

    numbers: range
    group: int
    ports: list[int]
    source: str


class Traffic(NamedTuple):
    """An order to publish between two times, and then to wait for the messages."""

    begin: float
    end: float
    period: float
    ports: list[int]


@dataclass
class Tally:
    """The outcome of one order."""

    sent: int = 0
    unsent: int = 0
    acknowledged: int = 0
    missing: int = 0
    repeated: int = 0
    disconnected: int = 0
    offline: int = 0
    sessions_lost: int = 0
    last_connack_at: float = 0
    cpu_seconds: float = 0
    delays: list[float] = field(default_factory=list)

    def outstanding(self) -> int:
        return self.sent - self.acknowledged + self.missing + self.offline


class Devices:
    """The devices of this process, by their index in the plan."""

    def __init__(self, plan: Plan):
        self.plan, self.ports, self.count = plan, plan.ports, len(plan.numbers)
        self.poller = select.epoll()
        self.devices: dict[int, int] = {}
        self.descriptors = [-1] * self.count
        self.is_online, self.has_subscribed = bytearray(self.count), bytearray(self.count)
        self.unread: dict[int, bytes] = {}
        self.retries: deque[tuple[float, int]] = deque()
        self.next_message = 0
        self.heard_at = 0.0
        # The message of each device and Packet Identifier, and the time at which each message was due.
        self.unacknowledged: dict[tuple[int, int], int] = {}
        self.undelivered: dict[int, float] = {}
        self.tally = Tally()

    def connect_all(self) -> None:
        for first in range(0, self.count, self.plan.group):
            end = min(first + self.plan.group, self.count)
            for device in range(first, end):
                self.dial(device, self.plan.numbers[device] // self.plan.group)
            for device in range(first, end):
                self.send_connect(device)
            if not self.await_online(first):
                return
        self.await_online(self.count)

    def await_online(self, count: int) -> bool:
        return self.run_until(lambda: 0 not in self.is_online[:count], 0.005)

    def publish_all(self, traffic: Traffic) -> None:
        self.ports, due = traffic.ports, traffic.begin
        while due < traffic.end and time.monotonic() < traffic.end + LATE_S:
            self.turn(TURN_S)
            # A process that is behind still reads between its batches.
            until = min(time.monotonic(), traffic.end, due + BATCH_MAX_S)
            while due < until and max(len(self.undelivered), len(self.unacknowledged)) < UNDER_WAY_MAX:
                self.publish(due)
                due += traffic.period / self.count
        self.tally.unsent = max(0, math.ceil((traffic.end - due) * self.count / traffic.period))
        self.await_messages()

    def await_messages(self) -> None:
        self.run_until(lambda: not (self.undelivered or self.unacknowledged or 0 in self.is_online), TURN_S)
        self.tally.missing = len(self.undelivered.keys() - self.unacknowledged.values())

    def is_silent(self) -> bool:
        return time.monotonic() > self.heard_at + TIMEOUT_S

    def run_until(self, is_done: Callable[[], bool], pause_s: float) -> bool:
        self.heard_at = time.monotonic()
        deadline = self.heard_at + WAIT_MAX_S
        while not is_done() and not self.is_silent() and time.monotonic() < deadline:
            self.turn(pause_s)
        return is_done()

    def turn(self, pause_s: float) -> None:
        time.sleep(pause_s)
        for descriptor, _ in self.poller.poll(0, self.count):
            self.read(self.devices[descriptor])
        while self.retries and self.retries[0][0] <= time.monotonic():
            _, device = self.retries.popleft()
            self.dial(device, self.plan.numbers[device])
            self.send_connect(device)

    def dial(self, device: int, node: int) -> None:
        stream = socket.socket()
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Closed with a reset, so that no port is left waiting.
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
        # With a source address for each process, the kernel finds a free port at once.
        stream.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        stream.bind((self.plan.source, 0))
        # A failure shows at the first read.
        stream.connect_ex(("127.0.0.1", self.ports[node % len(self.ports)]))
        descriptor = self.descriptors[device] = stream.detach()
        self.devices[descriptor] = device
        self.poller.register(descriptor, select.EPOLLIN)

    def send_connect(self, device: int) -> None:
        connect = mqtt.connect(f"device-{self.plan.numbers[device]}", clean=False, keep_alive=KEEP_ALIVE_S)
        self.send(device, connect if self.has_subscribed[device] else connect + self.subscription(device))

    def subscription(self, device: int) -> bytes:
        return mqtt.subscribe([self.topic(device)], 1, packet_id=0xFFFF)

    def topic(self, device: int) -> str:
        return f"devices/{self.plan.numbers[device]}/set"

    def publish(self, due: float) -> None:
        message, device = self.next_message, self.next_message % self.count
        self.next_message += 1
        self.tally.sent += 1
        self.unacknowledged[device, self.packet_id(message)] = message
        self.undelivered[message] = due
        if self.is_online[device]:
            self.send_message(message)

    def packet_id(self, message: int) -> int:
        return 1 + message // self.count

    def send_message(self, message: int) -> None:
        topic = self.topic((message + self.plan.group) % self.count)
        self.send(
            message % self.count, mqtt.publish(topic, PAYLOAD.pack(message), 1, packet_id=self.packet_id(message))
        )

    def send(self, device: int, data: bytes) -> None:
        with suppress(ConnectionError, TimeoutError):
            os.write(self.descriptors[device], data)

    def read(self, device: int) -> None:
        try:
            more = os.read(self.descriptors[device], 448)
        except OSError:
            more = b""
        data = self.unread.pop(device, b"") + more
        if not more:
            return self.on_closed(device)
        self.heard_at = time.monotonic()
        packets, data = mqtt.split(data)
        for kind, body in packets:
            self.on_packet(device, kind, body)
        if data:
            self.unread[device] = data

    def on_packet(self, device: int, kind: int, body: bytes) -> None:
        if kind & 0xF0 == mqtt.PUBLISH:
            self.send(device, mqtt.response(kind, body))
            due = self.undelivered.pop(PAYLOAD.unpack(body[-PAYLOAD.size :])[0], None)
            if due is None:
                self.tally.repeated += 1
            else:
                self.tally.delays.append(time.monotonic() - due)
        elif kind == mqtt.PUBACK:
            self.tally.acknowledged += self.unacknowledged.pop((device, mqtt.packet_id(kind, body)), None) is not None
        elif kind == mqtt.SUBACK and body[2] == 1:
            self.has_subscribed[device] = True
            self.on_online(device)
        elif kind == mqtt.CONNACK and body[1] == 0 and self.has_subscribed[device]:
            self.tally.last_connack_at = time.monotonic()
            if body[0]:
                self.on_online(device)
            else:
                self.tally.sessions_lost += 1
                self.send(device, self.subscription(device))

    def on_online(self, device: int) -> None:
        self.is_online[device] = True
        for message in range(device, self.next_message, self.count):
            if (device, self.packet_id(message)) in self.unacknowledged:
                self.send_message(message)

    def on_closed(self, device: int) -> None:
        os.close(self.descriptors[device])
        self.tally.disconnected += self.is_online[device]
        self.is_online[device] = False
        self.retries.append((time.monotonic() + RETRY_S, device))


def play(plan: Plan, orders: Connection) -> None:
    """Connects the devices, and then follows orders. Reports a tally after each. None means to go on waiting."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    devices, cpu_before = Devices(plan), 0.0
    devices.connect_all()
    with suppress(EOFError):
        while True:
            devices.tally.offline = devices.is_online.count(0)
            devices.tally.cpu_seconds = time.process_time() - cpu_before
            orders.send(devices.tally)
            if traffic := orders.recv():
                devices.tally, cpu_before = Tally(), time.process_time()
                devices.publish_all(traffic)
            else:
                devices.await_messages()


def start(stack: ExitStack, plan: Plan) -> Connection:
    """Starts a process, and returns the pipe for its orders and tallies. It is killed when the stack closes."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(target=play, args=(plan, theirs))
    process.start()
    theirs.close()
    stack.callback(process.kill)
    return ours
