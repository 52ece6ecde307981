"""Kafka and Pulsar, which advertise the link's address. It answers writes with the error codes of their protocols."""

import struct
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack

from tests.harness.mqtt import read_varint, varint
from tests.harness.process import scratch
from tests.system import kafka_pulsar
from tests.system.targets.base import Fault, Mark, Source, marks
from tests.system.targets.link import HOST, Answer, Link, length_prefixed

# The errors of a Produce response. A duplicate sequence number (46) means that the batch is stored.
KAFKA_ENDS = (
    dict.fromkeys((-1, 2, 3, 17, 21, 29, 31, 32, 43, 44, 45, 47, 59, 76, 100), "either")
    | dict.fromkeys((5, 6, 7, 19, 20, 56, 89), "queue")
    | dict.fromkeys((10, 18, 87), "dead letters")
)
PULSAR_SEND, PULSAR_SEND_ERROR, PULSAR_ERRORS = 6, 8, range(26)


class Log(Source):
    def __init__(self, stack: ExitStack, server: kafka_pulsar.Server, settings: str) -> None:
        super().__init__()
        self.stack, self.server = stack, server
        self.link = Link(stack, server.port, (length_prefixed, length_prefixed), self.intercept)
        self.readers: dict[str, Iterator[kafka_pulsar.Item | None]] = {}
        self.stored: defaultdict[str, list[Mark]] = defaultdict(list)
        server.start(settings)

    def intercept(self, request: bytes) -> Answer | None:
        response = self.refuse(request, int(code)) if (code := self.fault_of(request)) else None
        return Answer(len(response).to_bytes(4, "big") + response) if response else None

    def refuse(self, request: bytes, code: int) -> bytes | None:
        raise NotImplementedError

    def connection(self, name: str) -> str:
        return f"servers = ['{HOST}:{self.server.port}']\ngroup = '{name}'"

    def start(self) -> str:
        return "start = 'earliest'\n"

    def create(self, place: str) -> None:
        self.server.create(place, partitions=1)
        self.readers[place] = self.server.consume(self.stack, place)

    def read(self, place: str) -> list[Mark]:
        while item := next(self.readers[place]):
            self.stored[place] += marks(item.value)
        return self.stored[place]

    def write(self, place: str, payloads: Sequence[bytes]) -> None:
        self.server.write(place, payloads)


class Kafka(Log):
    kind, faults = "kafka", tuple(Fault(str(code), end) for code, end in KAFKA_ENDS.items())

    def __init__(self, stack: ExitStack) -> None:
        server = kafka_pulsar.Kafka(stack, scratch(stack))
        others = f"SASL_SSL://127.0.0.1:{server.port + 1},SSL://127.0.0.1:{server.port + 3}"
        super().__init__(stack, server, f"advertised.listeners=PLAINTEXT://{HOST}:{server.port},{others}\n")

    def refuse(self, request: bytes, code: int) -> bytes | None:
        """Answers a Produce request of version 9 or later for the only partition of one topic."""
        api, version, correlation, client_length = struct.unpack_from("!hhih", request, 4)
        if api != 0:
            return None
        # Behind the client id are the tags, the transactional id, acks, the timeout and the number of topics.
        at = 14 + client_length + 9
        topic = request[at : at + (16 if 13 <= version else request[at])]
        partition = struct.pack("!ihqqq", 0, code, -1, -1, -1) + b"\1\0\0"
        return struct.pack("!i", correlation) + b"\0\2" + topic + b"\2" + partition + bytes(6)


class Pulsar(Log):
    kind, faults = "pulsar", tuple(Fault(str(code)) for code in PULSAR_ERRORS)

    def __init__(self, stack: ExitStack) -> None:
        server = kafka_pulsar.Pulsar(stack, scratch(stack))
        Link(stack, server.port + 1)
        super().__init__(stack, server, f"advertisedAddress={HOST}\n")

    def refuse(self, request: bytes, code: int) -> bytes | None:
        """Answers a CommandSend with its producer id and sequence id, which are its first two fields."""
        if request[9] != PULSAR_SEND:
            return None
        start = read_varint(request, 11)[1]
        end = read_varint(request, read_varint(request, start + 1)[1] + 1)[1]
        error = request[start:end] + b"\x18" + varint(code) + b"\x22\x08injected"
        command = bytes([8, PULSAR_SEND_ERROR, PULSAR_SEND_ERROR << 3 | 2, len(error)]) + error
        return len(command).to_bytes(4, "big") + command
