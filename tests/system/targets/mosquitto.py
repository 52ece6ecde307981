"""mosquitto. The link answers with each reason code of MQTT 5."""

from collections.abc import Sequence
from contextlib import ExitStack

from tests.harness import mqtt
from tests.harness.client import connect
from tests.harness.mqtt import Message
from tests.harness.ports import free_port, is_listening
from tests.harness.process import scratch, spawn
from tests.system.targets.base import Fault, Mark, Source, marks
from tests.system.targets.link import HOST, Answer, Link, Read

PUBACK_ENDS = dict.fromkeys(("80", "83", "87", "90", "99"), "dead letters") | dict.fromkeys(("91", "97"), "queue")
CONNACK_CODES = bytes.fromhex("80 81 82 83 84 85 86 87 88 89 8a 8c 90 95 97 99 9a 9b 9c 9d 9f")
DISCONNECT_CODES = bytes.fromhex("00 80 81 82 83 87 89 8b 8d 8e 8f 90 93 94 95 96 97 98 99 9a 9b 9c 9d 9e 9f a0 a1 a2")
# The server is busy, shuts down, or limits the rate or a quota. A takeover is about no message.
DISCONNECT_ENDS = dict.fromkeys((0x89, 0x8B, 0x96, 0x97, 0x9F), "queue") | {0x8E: ""}


def packet(read: Read) -> bytes:
    head = read(2)
    while head[-1] & 0x80:
        head += read(1)
    length = mqtt.read_varint(head, 1)[0]
    return head + (read(length) if length else b"")


class Mosquitto(Source):
    kind = "mqtt"
    faults = (
        *(Fault(f"PUBACK {code}", end) for code, end in PUBACK_ENDS.items()),
        *(Fault(f"CONNACK {code:02x}", "") for code in CONNACK_CODES),
        *(Fault(f"DISCONNECT {code:02x}", DISCONNECT_ENDS.get(code, "either")) for code in DISCONNECT_CODES),
        Fault("close 00"),
    )

    def __init__(self, stack: ExitStack) -> None:
        super().__init__()
        self.port, config = free_port(), scratch(stack) / "config"
        config.write_text(f"listener {self.port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\n")
        server = spawn(stack, "mosquitto", "-c", config, log=config.with_name("log"))
        server.wait_until(lambda: is_listening(self.port))
        self.link = Link(stack, self.port, (packet, packet), self.intercept)
        self.client = connect(self.port, "test")
        self.client.subscribe("#", 0)

    def intercept(self, request: bytes) -> Answer | None:
        if not (fault := self.fault_of(request)):
            return None
        [(first, body)], (kind, code) = mqtt.split(request)[0], fault.split()
        if first == mqtt.CONNECT:
            refusal = Answer(mqtt.packet(mqtt.CONNACK, bytes.fromhex(f"00{code}00")), True)
            return refusal if kind == "CONNACK" else None
        if kind == "PUBACK":
            return Answer(mqtt.packet(mqtt.PUBACK, mqtt.U16(mqtt.packet_id(first, body)) + bytes.fromhex(code)))
        return Answer(mqtt.packet(mqtt.DISCONNECT, bytes.fromhex(code)) if kind == "DISCONNECT" else b"", True)

    def connection(self, name: str) -> str:
        return f"servers = ['mqtt://{HOST}:{self.port}']\nclient_id = '{Mark(name, 'bridge', 0).payload().decode()}'"

    def create(self, place: str) -> None:
        """The server needs no preparation."""

    def read(self, place: str) -> list[Mark]:
        self.client.poll()
        return [mark for it in self.client.inbox if it.topic == place for mark in marks(it.payload)]

    def write(self, place: str, payloads: Sequence[bytes]) -> None:
        for payload in payloads:
            self.client.publish(Message(place, payload, 1))
