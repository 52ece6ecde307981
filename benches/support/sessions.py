"""Persistent MQTT 3.1.1 sessions with one subscription at QoS 1."""

import socket
from collections import deque

from tests.harness import mqtt
from tests.harness.client import dial, expect_bytes
from tests.harness.node import Node

CONNECTING_MAX = 400
SUBSCRIBED = mqtt.connack() + mqtt.suback(1)


def request_session(node: Node, name: str, topic: str) -> socket.socket:
    """Sends CONNECT and SUBSCRIBE, and reads nothing."""
    stream = dial(node.mqtt, resets=True)
    stream.sendall(mqtt.connect(name, clean=False) + mqtt.subscribe([topic], 1))
    return stream


def subscriber(node: Node, name: str, topic: str) -> socket.socket:
    stream = request_session(node, name, topic)
    expect_bytes(stream, SUBSCRIBED)
    return stream


def add_sessions(node: Node, sessions: int) -> None:
    """Leaves the sessions offline."""
    waiting: deque[socket.socket] = deque()
    for number in range(sessions):
        waiting.append(request_session(node, f"device-{number}", f"devices/{number}/#"))
        while len(waiting) > (CONNECTING_MAX if number + 1 < sessions else 0):
            with waiting.popleft() as stream:
                expect_bytes(stream, SUBSCRIBED)
